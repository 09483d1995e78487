// Plots rates and latency, from the differences between the nodes' counters.

import { send, useSamples } from "../api";
import { bytes, compact, duration, sum } from "../format";
import { Plot } from "../plot";
import { Failure } from "../table";

interface Counters {
  id: number;
  appended_records: number;
  appended_bytes: number;
  read_bytes: number;
  append_seconds: number[];
  append_counts: number[];
}

interface Sample {
  time: number;
  nodes: Counters[];
}

const SAMPLES_MAX = 300;

export function TrafficPlots() {
  const { samples, error } = useSamples("traffic", sample, 1_000, SAMPLES_MAX);
  const points = samples.slice(1).map((sample, index) => between(samples[index]!, sample));
  const times = points.map((point) => point.time);
  const of = (name: keyof (typeof points)[0]) => points.map((point) => point[name]);
  if (error) return <Failure error={error} />;
  return (
    <div class="columns">
      <Plot
        title="Records a second"
        times={times}
        format={compact}
        series={{ appended: of("records") }}
      />
      <Plot
        title="Bytes a second"
        times={times}
        format={bytes}
        series={{ appended: of("appended"), read: of("read") }}
      />
      <Plot
        title="Append latency"
        times={times}
        format={duration}
        series={{ p50: of("p50"), p99: of("p99") }}
      />
    </div>
  );
}

async function sample(signal: AbortSignal): Promise<Sample> {
  const { nodes } = await send<{ nodes: Counters[] }>("GET", "/v1/traffic", {
    signal,
    parseJson: JSON.parse,
  });
  return { time: Date.now() / 1000, nodes };
}

function between(before: Sample, { time, nodes }: Sample) {
  // A restarted node counts from 0 again.
  const growth = (counter: (node: Counters) => number) =>
    sum(
      nodes.map((node) =>
        Math.max(0, counter(node) - counter(before.nodes.find(({ id }) => id === node.id) ?? node)),
      ),
    );
  const bounds = nodes[0]?.append_seconds ?? [];
  const counts = bounds.map((_, bucket) => growth((node) => node.append_counts[bucket] ?? 0));
  const seconds = time - before.time;
  return {
    time,
    records: growth((node) => node.appended_records) / seconds,
    appended: growth((node) => node.appended_bytes) / seconds,
    read: growth((node) => node.read_bytes) / seconds,
    p50: quantileMs(0.5, bounds, counts),
    p99: quantileMs(0.99, bounds, counts),
  };
}

/** Interpolates within a bucket, as Prometheus does. */
function quantileMs(quantile: number, bounds: number[], counts: number[]): number | null {
  let rank = quantile * sum(counts);
  for (const [bucket, count] of counts.entries()) {
    const lower = bounds[bucket - 1] ?? 0;
    if (count && rank <= count) return 1000 * (lower + ((bounds[bucket]! - lower) * rank) / count);
    rank -= count;
  }
  return null;
}
