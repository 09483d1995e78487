// The list of topics, and one topic with its tabs. `events` has the first of them.

import { resource } from "client/client";
import { uuid } from "client/encoding";
import type { Appended } from "client/events";
import { changed, href, type Params } from "../address";
import { send, sendWithRetries, useGet } from "../api";
import { Field, Form } from "../form";
import { bytes, count } from "../format";
import { type Columns, Loaded, PAGE_ROWS, Pager, Table } from "../table";
import { Events, type Keyed, KeyLink } from "./events";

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

interface TabProps {
  topic: TopicJson;
  path: string;
  params: Params;
}

const TABS = { Events, Keys, Partitions, Settings, Append };

const TOPIC_COLUMNS: Columns<TopicJson> = {
  Topic: ({ name }) => <a href={href("topic", { topic: name })}>{name}</a>,
  "Partitions#": (topic) => count(topic.partitions),
  "Replicas#": (topic) => topic.replicas,
};

const PARTITION_COLUMNS: Columns<Partition> = {
  Partition: ({ partition }) => (
    <a href={changed({ tab: null, first: null, partitions: partition })}>{partition}</a>
  ),
  Leader: ({ leader }) => leader ?? <b class="critical">none</b>,
  Replicas: (partition) => partition.replicas.join(", "),
  "First offset#": (partition) => count(partition.start_offset),
  "End offset#": (partition) => count(partition.end_offset),
  "Size#": (partition) => bytes(partition.bytes),
};

export function Topics({ params: { name = "" } }: { params: Params }) {
  const list = useGet<{ topics: TopicJson[] }>("/v1/topics", {}, 5_000);
  return (
    <>
      <h1>Topics</h1>
      <section>
        <Form button="Find" submit={(fields) => location.assign(changed(fields))}>
          <Field label="Part of the name" name="name" value={name} />
        </Form>
        <Loaded of={list}>
          {({ topics }) => (
            <Table
              rows={topics.filter((topic) => topic.name.includes(name))}
              columns={TOPIC_COLUMNS}
            />
          )}
        </Loaded>
      </section>
    </>
  );
}

export function Topic({ params }: { params: Params }) {
  const [path] = resource(params.topic ?? "");
  const topic = useGet<TopicJson>(path);
  const tabs = Object.entries(TABS);
  const Tab = tabs.find(([name]) => name === params.tab)?.[1] ?? Events;
  return (
    <>
      <h1>{params.topic}</h1>
      <nav aria-label="Topic">
        {tabs.map(([tab, view]) => (
          <a href={href("topic", { topic: params.topic, tab })} aria-current={view === Tab}>
            {tab}
          </a>
        ))}
      </nav>
      <Loaded of={topic}>{(topic) => <Tab topic={topic} path={path} params={params} />}</Loaded>
    </>
  );
}

function Keys({ topic: { name }, path, params: { cursor } }: TabProps) {
  type Listed = Keyed & { version: number };
  const list = useGet<{ keys: Listed[]; cursor: string | null }>(`${path}/keys`, {
    cursor,
    limit: PAGE_ROWS,
  });
  const columns: Columns<Listed> = {
    Key: (listed) => <KeyLink topic={name} of={listed} />,
    "Version#": (listed) => count(listed.version),
  };
  return (
    <section>
      <Form
        button="Open"
        submit={({ key = "" }) => location.assign(href("key", { topic: name, key }))}
      >
        <Field label="Key" name="key" />
      </Form>
      <Loaded of={list}>
        {({ keys, cursor }) => (
          <>
            <Table rows={keys} columns={columns} />
            {cursor && (
              <p class="right">
                <a href={changed({ cursor })}>Next page</a>
              </p>
            )}
          </>
        )}
      </Loaded>
    </section>
  );
}

function Partitions({ topic, path, params }: TabProps) {
  const first = Number(params.first ?? 0);
  const list = useGet<{ partitions: Partition[] }>(
    `${path}/partitions`,
    { from: first, limit: PAGE_ROWS },
    3_000,
  );
  return (
    <section>
      <Loaded of={list}>
        {(list) => <Table rows={list.partitions} columns={PARTITION_COLUMNS} />}
      </Loaded>
      <Pager
        first={first}
        total={topic.partitions}
        choose={(first) => location.assign(changed({ first }))}
      />
    </section>
  );
}

function Settings({ topic, path }: TabProps) {
  const remove = () => send("DELETE", path).then(() => location.assign(href("topics")));
  return (
    <div class="columns">
      <section>
        <Table
          rows={Object.entries(topic.settings)}
          columns={{ Setting: (row) => row[0], Value: (row) => row[1] }}
        />
      </section>
      <section>
        <h2>Delete the topic</h2>
        <p>This deletes all its events, and can't be undone.</p>
        <Form button="Delete" confirm={topic.name} submit={remove} />
      </section>
    </div>
  );
}

function Append({ topic }: TabProps) {
  // The data is sent as it was typed, so that no number is rounded.
  const append = async ({ key, type, version, data }: Params) => {
    const [path, query] = resource(topic.name, key);
    const headers = { "idempotency-key": uuid(), ...(version && { "if-match": version }) };
    const call = { query: { ...query, type }, headers, body: data };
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
        <Field label="Expected version" name="version" hint="any" />
        <label class="whole">
          <span>Data, as JSON</span>
          <textarea name="data" rows={8} required />
        </label>
      </Form>
    </section>
  );
}
