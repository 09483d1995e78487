// Lists each node's last scrub, and the erasures that are not complete.

import { send, useLoad } from "../api";
import { bytes, count, time } from "../format";
import { type Columns, Failure, Table } from "../table";

interface NodeIntegrity {
  node_id: number;
  scrubbed_ms: number | null;
  scrub: { bytes_done: number; bytes_total: number; done: boolean } | null;
  repaired: number;
  damage: string[];
}

interface Erasure {
  id: number;
  topic: string;
  due_ms: number;
  done_ms: number | null;
  missing: string[];
}

interface Report {
  nodes: NodeIntegrity[];
  erasures: Erasure[];
}

const ERASURES_MAX = 50;

const SCRUB_COLUMNS: Columns<NodeIntegrity> = {
  Node: (node) => node.node_id,
  "Last scrub": (node) => (node.scrubbed_ms === null ? "none yet" : time(node.scrubbed_ms)),
  Scrubbing: ({ scrub }) =>
    scrub && !scrub.done ? `${bytes(scrub.bytes_done)} of ${bytes(scrub.bytes_total)}` : "–",
  "Repaired#": (node) => count(node.repaired),
  Damage: (node) => node.damage.join("; ") || "–",
};

const ERASURE_COLUMNS: Columns<Erasure> = {
  Erasure: (erasure) => erasure.id,
  Topic: (erasure) => erasure.topic,
  Due: (erasure) => time(erasure.due_ms),
  Missing: (erasure) => erasure.missing.join("; "),
};

const load = (signal: AbortSignal) =>
  send<Report>("GET", "/v1/integrity", { signal, parseJson: JSON.parse });

export function Integrity() {
  const { data, error } = useLoad("integrity", load, 3_000);
  const open = data?.erasures.filter((erasure) => erasure.done_ms === null) ?? [];
  return (
    <>
      <section>
        <h2>Scrubs</h2>
        {error && <Failure error={error} />}
        {data && <Table rows={data.nodes} columns={SCRUB_COLUMNS} />}
      </section>
      {open.length > 0 && (
        <section>
          <h2>Open erasures: {count(open.length)}</h2>
          <Table rows={open.slice(0, ERASURES_MAX)} columns={ERASURE_COLUMNS} />
        </section>
      )}
    </>
  );
}
