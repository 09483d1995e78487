// What the cluster does by itself: racks, the balancer, the backup and scrubs. And its settings.

import { useGet } from "../api";
import { bytes, count, sum } from "../format";
import { topicLink, withCode } from "../links";
import { showSetting } from "../settings";
import { type Columns, Loaded, Table } from "../table";
import { Backup } from "./backup";
import { Integrity } from "./integrity";
import type { Health, Node } from "./overview";

interface Move {
  topic: string;
  partition: number;
  adding: number[];
  removing: number[];
}

type Rack = [name: string | null, nodes: Node[]];

const RACK_COLUMNS: Columns<Rack> = {
  Rack: ([name]) => name ?? "none",
  Nodes: ([, nodes]) => nodes.map((node) => node.id).join(", "),
  State: ([, nodes]) => {
    const down = nodes.filter((node) => !node.alive).length;
    return <b class={down ? "critical" : "good"}>{down ? `${down} down` : "up"}</b>;
  },
  "Leaders#": ([, nodes]) => count(sum(nodes.map((node) => node.leaders))),
  "Replicas#": ([, nodes]) => count(sum(nodes.map((node) => node.replicas))),
  "Size#": ([, nodes]) => bytes(sum(nodes.map((node) => node.bytes))),
};

const MOVE_COLUMNS: Columns<Move> = {
  Topic: (move) => topicLink(move.topic),
  "Partition#": (move) => move.partition,
  "From nodes": (move) => move.removing.join(", "),
  "To nodes": (move) => move.adding.join(", "),
};

const SETTING_COLUMNS: Columns<[string, string]> = {
  Setting: ([name]) => <code>{name}</code>,
  Value: ([name, value]) => showSetting(name, value) || null,
};

const BALANCE: Record<string, string> = {
  off: "The balancer is off.",
  leaders: "The balancer returns leaderships, and moves no replicas.",
  all: "The balancer returns leaderships, repairs racks, replaces dead replicas and fills new nodes.",
};

export function Cluster() {
  const nodes = useGet<{ nodes: Node[] }>("/v1/nodes", {}, 3_000);
  const health = useGet<Health>("/v1/health", {}, 5_000);
  const moves = useGet<{ moves: Move[] }>("/v1/moves", {}, 3_000);
  const settings = useGet<{ settings: Record<string, string> }>("/v1/settings", {}, 10_000);
  const findings = (kinds: RegExp) =>
    health.data?.findings
      .filter(({ kind }) => kinds.test(kind))
      .map(({ severity, what, advice }) => (
        <p class={`notice ${severity}`}>
          {what}: {withCode(advice)}
        </p>
      ));
  return (
    <>
      <h1>Cluster</h1>
      <div class="columns">
        <section>
          <h2>Racks</h2>
          {findings(/rack/)}
          <Loaded of={nodes}>
            {({ nodes }) => <Table rows={racksOf(nodes)} columns={RACK_COLUMNS} />}
          </Loaded>
        </section>
        <section>
          <h2>Balancer</h2>
          <p>{BALANCE[settings.data?.settings.balance ?? ""]}</p>
          {findings(/^balanc/)}
          <Loaded of={moves}>
            {({ moves }) => (
              <Table rows={moves} columns={MOVE_COLUMNS} empty="No replica is being moved." />
            )}
          </Loaded>
        </section>
      </div>
      <Backup />
      <Integrity />
      <section>
        <details>
          <summary>Settings</summary>
          <Loaded of={settings}>
            {({ settings }) => <Table rows={Object.entries(settings)} columns={SETTING_COLUMNS} />}
          </Loaded>
        </details>
      </section>
    </>
  );
}

function racksOf(nodes: Node[]): Rack[] {
  const names = [...new Set(nodes.map((node) => node.rack))];
  return names.map((name) => [name, nodes.filter((node) => node.rack === name)]);
}
