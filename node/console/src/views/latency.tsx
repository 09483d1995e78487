// Plots each topic's p99 against its latency target, and lists the work that is held back.

import { send, useSamples } from "../api";
import { count, duration } from "../format";
import { Plot } from "../plot";
import { type Columns, Failure, Table } from "../table";

interface Flow {
  work: string;
  topic: string;
  requests: number;
  held: number;
  held_us: number;
}

interface Report {
  time: number;
  targets_ms: Record<string, number>;
  nodes: { node_id: number; targets: { topic: string; p99_us: number }[]; flows: Flow[] }[];
}

const SAMPLES_MAX = 100;
const PLOTS_MAX = 6;

const FLOW_COLUMNS: Columns<Flow & { node_id: number }> = {
  Work: (flow) => flow.work,
  Topic: (flow) => flow.topic,
  Node: (flow) => flow.node_id,
  "Requests#": (flow) => count(flow.requests),
  "Held back#": (flow) => count(flow.held),
  "Mean wait#": (flow) => duration(flow.held_us / flow.held / 1000),
};

export function LatencyTargets() {
  const { samples: reports, error } = useSamples("latency", sample, 3_000, SAMPLES_MAX);
  const last = reports.at(-1);
  if (error) return <Failure error={error} />;
  if (!last) return null;
  const ratio = (topic: string) => (p99Ms(last, topic) ?? 0) / last.targets_ms[topic]!;
  const worst = Object.keys(last.targets_ms).sort((a, b) => ratio(b) - ratio(a));
  const held = last.nodes.flatMap(({ node_id, flows }) =>
    flows.filter((flow) => flow.held).map((flow) => ({ node_id, ...flow })),
  );
  const plot = (topic: string) => (
    <Plot
      key={topic}
      title={`Latency of ${topic}`}
      times={reports.map((report) => report.time)}
      format={duration}
      series={{
        p99: reports.map((report) => p99Ms(report, topic)),
        target: reports.map((report) => Number(report.targets_ms[topic]) || null),
      }}
    />
  );
  return (
    <>
      {worst.length > 0 && <div class="columns">{worst.slice(0, PLOTS_MAX).sort().map(plot)}</div>}
      {held.length > 0 && (
        <section>
          <h2>Held back in the last 10 s</h2>
          <Table rows={held} columns={FLOW_COLUMNS} />
        </section>
      )}
    </>
  );
}

async function sample(signal: AbortSignal): Promise<Report> {
  const report = await send<Report>("GET", "/v1/latency", { signal, parseJson: JSON.parse });
  return { ...report, time: Date.now() / 1000 };
}

/** That of the slowest node. */
function p99Ms(report: Report, topic: string): number | null {
  const targets = report.nodes.flatMap((node) => node.targets).filter((it) => it.topic === topic);
  return Math.max(0, ...targets.map((target) => target.p99_us)) / 1000 || null;
}
