// The cluster's health, its nodes, and the state of an upgrade.

import { useGet } from "../api";
import { bytes, count } from "../format";
import { type Columns, Loaded, Table } from "../table";
import { Backup } from "./backup";
import { Integrity } from "./integrity";
import { LatencyTargets } from "./latency";
import { TrafficPlots } from "./traffic";

interface Health {
  healthy: boolean;
  findings: { severity: string; what: string; advice: string }[];
}

interface Node {
  id: number;
  address: string;
  rack: string | null;
  alive: boolean;
  state: string;
  version: string;
  level_max: number | null;
  leaders: number;
  replicas: number;
  bytes: number;
}

const NODE_COLUMNS: Columns<Node> = {
  Node: (node) => node.id,
  State: ({ alive, state }) => (
    <b class={alive ? "good" : "critical"}>● {alive ? state : "down"}</b>
  ),
  Address: (node) => node.address,
  Rack: (node) => node.rack,
  Version: (node) => node.version,
  "Leaders#": (node) => count(node.leaders),
  "Replicas#": (node) => count(node.replicas),
  "Size#": (node) => bytes(node.alive ? node.bytes : null),
};

export function Overview() {
  const health = useGet<Health>("/v1/health", {}, 3_000);
  const cluster = useGet<{ nodes: Node[]; level: number }>("/v1/nodes", {}, 3_000);
  return (
    <>
      <section>
        <Loaded of={health.error ? { error: health.error } : health}>
          {(health) => <Verdict {...health} />}
        </Loaded>
      </section>
      <TrafficPlots />
      <LatencyTargets />
      <section>
        <h2>Nodes</h2>
        <Loaded of={cluster}>
          {({ nodes, level }) => (
            <>
              <Table rows={nodes} columns={NODE_COLUMNS} />
              <p class="dim">{withCode(upgradeState(nodes, level))}</p>
            </>
          )}
        </Loaded>
      </section>
      <Backup />
      <Integrity />
    </>
  );
}

function Verdict({ healthy, findings }: Health) {
  const isCritical = findings.some((finding) => finding.severity === "critical");
  const [colour, verdict] = healthy
    ? ["good", "The cluster is healthy"]
    : isCritical
      ? ["critical", "Parts of the cluster are unavailable"]
      : ["warning", "The cluster serves, but needs attention"];
  return (
    <>
      <h1 class={colour}>{verdict}</h1>
      {!findings.length && <p class="dim">There is nothing to do.</p>}
      {findings.map(({ severity, what, advice }) => (
        <p>
          <b class={severity}>{severity}:</b> {what}
          <br />
          <span class="dim">{withCode(advice)}</span>
        </p>
      ))}
    </>
  );
}

function upgradeState(nodes: Node[], level: number): string {
  const ready = nodes.filter((node) => (node.level_max ?? 0) > level).length;
  const isMixed = new Set(nodes.map((node) => node.version)).size > 1;
  const state =
    ready === nodes.length
      ? "All nodes are upgraded, and can go back until you run `quipu upgrade finalize`."
      : ready || isMixed
        ? "An upgrade is under way: the nodes run different builds."
        : "No upgrade is under way.";
  return `Feature level ${level}. ${state}`;
}

function withCode(text: string) {
  return text.split("`").map((part, index) => (index % 2 ? <code>{part}</code> : part));
}
