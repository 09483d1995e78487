// The cluster's health, what has stopped, its nodes, and the state of an upgrade.

import { AccessError } from "client/errors";
import { href } from "../address";
import { type Loading, useGet } from "../api";
import { bytes, count } from "../format";
import { withCode } from "../links";
import { type Columns, Failure, Loaded, Table } from "../table";
import { LatencyTargets } from "./latency";
import { STOPPAGE_FINDINGS, Stoppages, useStoppages } from "./stopped";
import { TrafficPlots } from "./traffic";

export interface Health {
  healthy: boolean;
  findings: { kind: string; severity: string; what: string; advice: string }[];
}

export interface Node {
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
  if (health.error instanceof AccessError) {
    return (
      <section>
        <h1>Welcome</h1>
        <p>
          You may not describe the cluster, so its health is hidden. Go on to{" "}
          <a href={href("topics")}>your topics</a> or <a href={href("groups")}>groups</a>.
        </p>
      </section>
    );
  }
  return (health.data ?? health.error) ? <Details health={health} /> : <p class="dim">Loading…</p>;
}

function Details({ health }: { health: Loading<Health> }) {
  const cluster = useGet<{ nodes: Node[]; level: number }>("/v1/nodes", {}, 3_000);
  const stoppages = useStoppages();
  const stopped = stoppages.error ? [] : (stoppages.data?.rows ?? []);
  const isMeasured = stoppages.error ? false : stoppages.data?.isComplete;
  return (
    <>
      <section>
        <Loaded of={health.error ? { error: health.error } : health}>
          {(health) => (
            <Verdict {...health} hasStoppages={stopped.length > 0} isMeasured={isMeasured} />
          )}
        </Loaded>
        {!health.error && <Failure error={stoppages.error} />}
      </section>
      {stopped.length > 0 && <Stoppages rows={stopped} />}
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
    </>
  );
}

/** `isMeasured`: whether all groups, handlers and rules have answered; undefined until it is known. */
function Verdict(props: Health & { hasStoppages: boolean; isMeasured?: boolean }) {
  const { healthy, findings, hasStoppages, isMeasured } = props;
  const isCritical = findings.some((finding) => finding.severity === "critical");
  const others = findings.filter(({ kind }) => !STOPPAGE_FINDINGS.includes(kind));
  const [colour, verdict] = isCritical
    ? ["critical", "Parts of the cluster are unavailable"]
    : !healthy
      ? [hasStoppages ? "critical" : "warning", "The cluster needs attention"]
      : hasStoppages || others.length < findings.length
        ? ["critical", "The nodes are healthy, but applications have stopped"]
        : isMeasured
          ? ["good", "The cluster is healthy"]
          : [isMeasured === false ? "warning" : "dim", "The nodes are healthy"];
  return (
    <>
      <h1 class={colour}>{verdict}</h1>
      {colour === "good" && !findings.length && <p class="dim">There is nothing to do.</p>}
      {isMeasured === false && (
        <p class="notice warning">
          Some groups, handlers or rules could not be measured, and may have stopped. See{" "}
          <a href={href("groups")}>the groups</a> and <a href={href("rules")}>the rules</a>.
        </p>
      )}
      {(hasStoppages ? others : findings).map(({ severity, what, advice }) => (
        <p>
          <b class={severity}>{severity}:</b> {withCode(what)}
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
