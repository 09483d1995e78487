// The backup's age and window, and each topic's bytes on the nodes and in the object store.

import { send, useLoad } from "../api";
import { bytes, count, duration, time } from "../format";
import { type Columns, Failure, Table } from "../table";

interface TopicStorage {
  topic: string;
  is_tiered: boolean;
  local_bytes: number;
  remote_bytes: number;
}

interface Gap {
  topic: string;
  after_ms: number;
  before_ms: number | null;
  cause: string;
}

interface Status {
  store: string;
  now_ms: number;
  since_ms: number | null;
  through_ms: number | null;
  problems: string[];
  gaps: Gap[];
  failures: { job: string; error: string }[];
  warnings: string[];
  topics: TopicStorage[];
  deleted: { topic: string }[];
  restoring: string[];
}

const TOPICS_MAX = 20;

const COLUMNS: Columns<TopicStorage> = {
  Topic: (topic) => topic.topic,
  Tier: (topic) => (topic.is_tiered ? "on" : "off"),
  "Local#": (topic) => bytes(topic.local_bytes),
  "Remote#": (topic) => bytes(topic.remote_bytes),
};

const load = (signal: AbortSignal) =>
  send<Status>("GET", "/v1/backup", { signal, parseJson: JSON.parse });

export function Backup() {
  const { data, error } = useLoad("backup", load, 3_000);
  return (
    <section>
      <h2>Backup and tiered storage</h2>
      {error && <Failure error={error} />}
      {data?.store === "" && (
        <p class="dim">
          This cluster has no backup. Run <code>quipu backup enable</code>.
        </p>
      )}
      {data?.store && <Details {...data} />}
    </section>
  );
}

function describe({ topic, after_ms, before_ms, cause }: Gap) {
  const start = after_ms ? `from ${time(after_ms)}` : "from the start";
  const end = before_ms === null ? "" : ` to ${time(before_ms)}`;
  return `Gap in ${topic || "all topics"}, ${start}${end}: ${cause}`;
}

function Details(status: Status) {
  const { store, now_ms, since_ms, through_ms, gaps, topics, deleted } = status;
  const failures = status.failures.map(({ job, error }) => `The ${job} fails: ${error}`);
  const problems = [...status.problems, ...failures];
  const size = (topic: TopicStorage) => Math.max(topic.local_bytes, topic.remote_bytes);
  const largest = topics.toSorted((a, b) => size(b) - size(a)).slice(0, TOPICS_MAX);
  const names = deleted.slice(-TOPICS_MAX).map(({ topic }) => topic);
  return (
    <>
      <p>
        <b class={problems.length || through_ms === null ? "warning" : "good"}>
          {through_ms === null
            ? "Nothing can be restored."
            : `The backup is ${duration(Math.max(0, now_ms - through_ms))} old.`}
        </b>{" "}
        {since_ms !== null && `A restore can go back to ${time(since_ms)}. `}
        The store is <code>{store}</code>.
      </p>
      {[...problems, ...status.warnings].map((problem) => (
        <p class="critical">{problem}</p>
      ))}
      {status.restoring.length > 0 && (
        <p class="notice warning">A restore is under way: {status.restoring.join(", ")}</p>
      )}
      {gaps.slice(-TOPICS_MAX).map((gap) => (
        <p class="dim">{describe(gap)}</p>
      ))}
      <Table rows={largest} columns={COLUMNS} empty="No topics." />
      {topics.length > TOPICS_MAX && (
        <p class="dim">These are the largest of {count(topics.length)} topics.</p>
      )}
      {names.length > 0 && <p class="dim">Deleted, and restorable: {names.join(", ")}</p>}
      <p class="dim">
        To restore a topic or the cluster, run <code>quipu restore</code>.
      </p>
    </>
  );
}
