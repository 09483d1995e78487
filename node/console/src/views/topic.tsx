// One topic with its tabs. `events`, `keys`, `tags` and `settings` have the larger ones.

import { resource } from "client/client";
import { uuid } from "client/encoding";
import type { Appended } from "client/events";
import { changed, href, type Params } from "../address";
import { send, sendWithRetries, useGet } from "../api";
import { Field, Form, TextArea } from "../form";
import { bytes, compact, count } from "../format";
import { type Columns, Loaded, PAGE_ROWS, Pager, Table } from "../table";
import { Events } from "./events";
import { GroupTable } from "./groups";
import { Keys } from "./keys";
import type { Node } from "./overview";
import { Settings } from "./settings";
import { Tags } from "./tags";
import { useTopics } from "./topics";

interface TopicJson {
  name: string;
  partitions: number;
  replicas: number;
  settings: Record<string, string>;
}

interface Partition {
  partition: number;
  leader: number | null;
  replicas: number[];
  start_offset: number | null;
  end_offset: number | null;
  bytes: number | null;
}

export interface TabProps {
  topic: TopicJson;
  path: string;
  params: Params;
  reload: () => void;
}

const TABS = { Events, Keys, Tags, Partitions, Consumers, Settings, Append };

const partitionColumns = (nodes: Node[]): Columns<Partition> => ({
  Partition: ({ partition }) => (
    <a href={changed({ tab: null, first: null, partitions: partition })}>{partition}</a>
  ),
  Leader: ({ leader }) => leader ?? <b class="critical">none</b>,
  Replicas: ({ replicas }) =>
    replicas.map((id, at) => (
      <>
        {at > 0 && ", "}
        {nodes.some((it) => it.id === id && !it.alive) ? <b class="critical">{id} down</b> : id}
      </>
    )),
  "First offset#": (partition) => count(partition.start_offset),
  "End offset#": (partition) => count(partition.end_offset),
  "Size#": (partition) => bytes(partition.bytes),
});

export function Topic({ params }: { params: Params }) {
  const [path] = resource(params.topic ?? "");
  const loading = useGet<TopicJson>(path);
  const usage = useTopics().data?.topics.find(({ name }) => name === params.topic)?.usage;
  const tabs = Object.entries(TABS);
  const Tab = tabs.find(([name]) => name === params.tab)?.[1] ?? Events;
  return (
    <>
      <div class="title">
        <h1>{params.topic}</h1>
        {usage && usage.records !== null && (
          <span class="dim" title="The count includes erased and compacted records.">
            up to {count(usage.records)} records · {bytes(usage.bytes)}
            {usage.rate !== null && ` · ${compact(usage.rate)} a second`}
          </span>
        )}
      </div>
      <nav aria-label="Topic">
        {tabs.map(([tab, view]) => (
          <a href={href("topic", { topic: params.topic, tab })} aria-current={view === Tab}>
            {tab}
          </a>
        ))}
      </nav>
      <Loaded of={loading}>
        {(topic) => <Tab {...{ topic, path, params }} reload={loading.reload} />}
      </Loaded>
    </>
  );
}

function Partitions({ topic, path, params, reload }: TabProps) {
  const first = Number(params.first ?? 0);
  const list = useGet<{ partitions: Partition[] }>(
    `${path}/partitions`,
    { from: first, limit: PAGE_ROWS },
    3_000,
  );
  const nodes = useGet<{ nodes: Node[] }>("/v1/nodes", {}, 3_000).data?.nodes ?? [];
  const add = async ({ count }: Params) => {
    await send("POST", `${path}/partitions`, { body: JSON.stringify({ count: Number(count) }) });
    [reload, list.reload].forEach((again) => again());
    return `The topic has ${count} partitions.`;
  };
  const trim = async ({ partition, before }: Params) => {
    const body = JSON.stringify({ partition: Number(partition), before: Number(before) });
    const { start_offset } = await send<{ start_offset: number }>("POST", `${path}/trim`, { body });
    list.reload();
    return `Partition ${partition} begins at offset ${start_offset}.`;
  };
  return (
    <>
      <section>
        <Loaded of={list}>
          {(list) => <Table rows={list.partitions} columns={partitionColumns(nodes)} />}
        </Loaded>
        <Pager
          first={first}
          total={topic.partitions}
          choose={(first) => location.assign(changed({ first }))}
        />
      </section>
      <section>
        <h2>Add partitions</h2>
        {topic.settings.keys === "indexed" ? (
          <p>A topic with indexed keys can't get more, because a key must stay in its partition.</p>
        ) : topic.settings.tags === "indexed" ? (
          <p>A topic with indexed tags has one, because a condition needs one order.</p>
        ) : (
          <>
            <p>Later events of a key may go to another partition. None can be removed again.</p>
            <Form button="Add" submit={add} confirm={topic.name}>
              <Field label="Partitions in all" name="count" type="number" required />
            </Form>
          </>
        )}
      </section>
      <section aria-label="Delete old events">
        <h2>Delete old events</h2>
        <p>Groups that have not read them yet will miss them.</p>
        <Form button="Delete" submit={trim} confirm={topic.name}>
          <Field label="Of partition" name="partition" type="number" required />
          <Field label="Before offset" name="before" type="number" required />
        </Form>
      </section>
    </>
  );
}

function Consumers({ topic: { name } }: TabProps) {
  const list = useTopics();
  return (
    <section>
      <Loaded of={list}>
        {({ topics }) => {
          const groups = topics.find((topic) => topic.name === name)?.usage?.groups;
          return groups ? <GroupTable names={groups} topic={name} /> : <p>Not measured yet.</p>;
        }}
      </Loaded>
    </section>
  );
}

function Append({ topic }: TabProps) {
  // The data is sent as it was typed, so that no number is rounded.
  const append = async ({ key, type, tags, version, data }: Params) => {
    const [path, query] = resource(topic.name, key);
    const headers = { "idempotency-key": uuid(), ...(version && { "if-match": version }) };
    const list = tags?.trim().replace(/\s*,\s*/g, ",") || undefined;
    const call = { query: { ...query, type, tags: list }, headers, body: data };
    const { events } = await sendWithRetries<Appended>("POST", `${path}/events`, call);
    const places = events.map(
      ({ duplicate, partition, offset }) =>
        `${duplicate ? "Already in" : "Appended to"} partition ${partition} at offset ${offset}.`,
    );
    return places.join("\n") || "The list has no events.";
  };
  return (
    <section>
      <Form button="Append" submit={append}>
        <Field label="Key" name="key" wide />
        <Field label="Type" name="type" hint="order.paid" wide />
        <Field label="Tags" name="tags" hint="order:7, user:ada" wide />
        <Field label="Expected version" name="version" hint="any" />
        <TextArea label="Data, as JSON" name="data" rows={8} required />
      </Form>
    </section>
  );
}
