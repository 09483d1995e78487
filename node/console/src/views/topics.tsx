// The list of topics, and the form for a new one.

import { changed, href, type Params } from "../address";
import { send, useLoad } from "../api";
import { Check, Choice, Field, Form } from "../form";
import { bytes, compact, count } from "../format";
import { groupLink, linkList, topicLink } from "../links";
import { ownTopics } from "../own-topics";
import { parseSetting } from "../settings";
import { type Columns, Loaded, Table } from "../table";

interface Listed {
  name: string;
  partitions: number;
  replicas: number;
  usage?: Record<"bytes" | "records" | "rate", number | null> & { groups: string[] | null };
}

const COLUMNS: Columns<Listed> = {
  Topic: ({ name }) => topicLink(name),
  "Partitions#": (topic) => count(topic.partitions),
  "Replicas#": (topic) => topic.replicas,
  "Records#": ({ usage }) => count(usage?.records),
  "Size#": ({ usage }) => bytes(usage?.bytes),
  "Records/s#": ({ usage }) => compact(usage?.rate),
  Consumers: ({ usage }) => linkList(usage?.groups ?? [], groupLink),
};

const SORT_KEYS = {
  Topic: ({ name }: Listed) => name,
  "Partitions#": ({ partitions }: Listed) => -partitions,
  "Records#": ({ usage }: Listed) => -(usage?.records ?? 0),
  "Size#": ({ usage }: Listed) => -(usage?.bytes ?? 0),
  "Records/s#": ({ usage }: Listed) => -(usage?.rate ?? 0),
};

const CLEANUP_POLICIES = {
  "": "The cluster's default",
  delete: "Delete old events",
  compact: "Keep each key's last event",
  "compact,delete": "Both",
};

export function useTopics() {
  const call = { query: { usage: "true" }, parseJson: JSON.parse };
  const load = (signal: AbortSignal) =>
    send<{ topics: Listed[] }>("GET", "/v1/topics", { ...call, signal });
  return useLoad("topics", load, 3_000);
}

export function Topics({ params: { name = "", own } }: { params: Params }) {
  const list = useTopics();
  return (
    <>
      <div class="title">
        <h1>Topics</h1>
        <a class="button" href={href("create")}>
          Create a topic
        </a>
      </div>
      <section>
        <Form button="Find" submit={(fields) => location.assign(changed({ own: null, ...fields }))}>
          <Field label="Part of the name" name="name" value={name} />
          <Check label="Show Quipu's own topics" name="own" checked={!!own} submits />
        </Form>
        <Loaded of={list}>
          {(list) => {
            const hidden = own ? new Set() : ownTopics(list);
            const named = list.topics.filter((it) =>
              it.name.toLowerCase().includes(name.trim().toLowerCase()),
            );
            const rows = named.filter((topic) => !hidden.has(topic.name));
            return (
              <>
                <Table rows={rows} columns={COLUMNS} sortKeys={SORT_KEYS} empty="No topics." />
                {rows.length < named.length && (
                  <p class="dim">Quipu's own topics are hidden: {named.length - rows.length}.</p>
                )}
              </>
            );
          }}
        </Loaded>
      </section>
    </>
  );
}

export function CreateTopic() {
  const create = async ({ name, partitions, replicas, ...given }: Params) => {
    const settings = Object.entries(given).flatMap(([name, text]) =>
      text ? [[name, parseSetting(name, text)] as const] : [],
    );
    const topic = {
      name: name?.trim(),
      partitions: partitions && Number(partitions),
      replicas: replicas && Number(replicas),
      settings: Object.fromEntries(settings),
    };
    await send("POST", "/v1/topics", { body: JSON.stringify(topic) });
    location.assign(href("topic", { topic: topic.name }));
  };
  return (
    <>
      <h1>Create a topic</h1>
      <section class="stacked">
        <Form button="Create" submit={create}>
          <Field label="Name" name="name" required />
          <Field label="Partitions" name="partitions" type="number" hint="1" />
          <Field label="Replicas" name="replicas" type="number" hint="3, or 1 on a single node" />
          <Field label="Keep events for" name="retention.ms" hint="7 d, 12 h, no limit" />
          <Choice label="Cleanup" name="cleanup.policy" options={CLEANUP_POLICIES} />
          <Check
            label="Index keys, for their versions and states. Partitions can't be added then."
            name="keys"
            value="indexed"
          />
          <Check label="Index events, to trace them by their ids." name="events" value="indexed" />
          <Check
            label="Index tags, for queries and conditions. The topic has one partition then."
            name="tags"
            value="indexed"
          />
          <Field label="Tags from the data" name="event.tags.paths" hint="order:.id,user:.buyer" />
        </Form>
      </section>
    </>
  );
}
