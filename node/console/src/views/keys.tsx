// A topic's keys: those that changed last, or all with a prefix. And the erasure of one.

import { resource } from "client/client";
import type { EventJson } from "client/events";
import { changed, href, type Params } from "../address";
import { send, useLoad } from "../api";
import { Field, Form } from "../form";
import { count, time } from "../format";
import { type Keyed, keyLink } from "../links";
import { type Columns, Loaded, PAGE_ROWS, Table } from "../table";
import { readPages } from "./events";
import type { TabProps } from "./topic";

interface KeyList {
  keys: (Keyed & { version: number })[];
  cursor: string | null;
}

/** The keys that changed last are those of so many events. */
const RECENT_EVENTS = 500;
const PARTITIONS_MAX = 1_024;
/** A node searches for a prefix only for a while, so the list joins up to so many of its answers. */
const PAGES_MAX = 10;

const RECENT_COLUMNS: Columns<EventJson> = {
  Key: (event) => keyLink(event.topic, event),
  Changed: (event) => time(event.appended_at),
  Type: (event) => event.type,
  "Version#": (event) => count(event.version),
};

export function Keys(props: TabProps) {
  const { topic, params } = props;
  const open = ({ key = "" }: Params) => location.assign(href("key", { topic: topic.name, key }));
  return (
    <div class="columns">
      <Recent {...props} />
      <div>
        <section>
          <h2>Open a key</h2>
          <Form button="Open" submit={open}>
            <Field label="Key" name="key" wide />
          </Form>
        </section>
        <section>
          <h2>All keys</h2>
          {topic.settings.keys === "indexed" ? (
            <ByPrefix {...props} key={params.prefix} />
          ) : (
            <p>To list them, set keys to indexed.</p>
          )}
        </section>
      </div>
    </div>
  );
}

export function EraseKey({ topic, of }: { topic: string; of: Keyed }) {
  const subject = of.key_base64 ? { key_base64: of.key_base64 } : { key: of.key };
  return (
    <Erase title="Erase the key" name={of.key_base64 ?? of.key} {...{ topic, subject }}>
      This erases all its events, their copies and their backup, and can't be undone.
    </Erase>
  );
}

/** `subject` is the key or tag as the node takes it. The user confirms by typing `name`. */
export function Erase(props: {
  title: string;
  topic: string;
  name: string | null;
  subject: object;
  children: string;
}) {
  const { topic } = props;
  const erase = async () => {
    const body = JSON.stringify(props.subject);
    const { id } = await send<{ id: number }>("POST", `${resource(topic)[0]}/erasures`, { body });
    dispatchEvent(new Event("changed"));
    return `The events are hidden now. Erasure ${id} removes them from all files; see Cluster.`;
  };
  return (
    <section>
      <h2>{props.title}</h2>
      <p>{props.children}</p>
      <Form button="Erase" confirm={props.name?.slice(0, 40) || topic} submit={erase} />
    </section>
  );
}

function Recent({ topic, path }: TabProps) {
  const isPart = topic.partitions > PARTITIONS_MAX;
  const query = { backward: "true", partitions: isPart ? `0-${PARTITIONS_MAX - 1}` : undefined };
  const load = (signal: AbortSignal) =>
    readPages(`${path}/events`, query, RECENT_EVENTS, 2, signal);
  const page = useLoad(path, load, 10_000);
  const newest = (events: EventJson[]) => {
    const byKey = new Map<string | null, EventJson>();
    for (const event of events) {
      const key = event.key_base64 ?? event.key;
      if (key !== null && !byKey.has(key)) byKey.set(key, event);
    }
    return [...byKey.values()];
  };
  return (
    <section>
      <h2>Changed last{isPart && `, in the first ${count(PARTITIONS_MAX)} partitions`}</h2>
      <Loaded of={page}>
        {({ events }) => (
          <Table
            rows={newest(events)}
            columns={RECENT_COLUMNS}
            empty="No recent event has a key."
          />
        )}
      </Loaded>
    </section>
  );
}

function ByPrefix({ topic, path, params: { prefix, cursor } }: TabProps) {
  const query = { prefix, cursor, limit: PAGE_ROWS };
  const load = async (signal: AbortSignal) => {
    let list: KeyList = { keys: [], cursor: cursor ?? "" };
    for (
      let left = PAGES_MAX;
      left && list.cursor !== null && list.keys.length < PAGE_ROWS;
      left--
    ) {
      const next = { ...query, cursor: list.cursor || undefined };
      const page = await send<KeyList>("GET", `${path}/keys`, { query: next, signal });
      list = { keys: [...list.keys, ...page.keys], cursor: page.cursor };
    }
    return list;
  };
  const list = useLoad(JSON.stringify(query), load);
  const columns: Columns<KeyList["keys"][0]> = {
    Key: (listed) => keyLink(topic.name, listed),
    "Version#": (listed) => count(listed.version),
  };
  return (
    <>
      <Form
        button="Find"
        submit={(fields) => location.assign(changed({ ...fields, cursor: null }))}
      >
        <Field label="Prefix" name="prefix" value={prefix} wide />
      </Form>
      <Loaded of={list}>
        {({ keys, cursor }) => (
          <>
            <Table rows={keys} columns={columns} empty={cursor ? "None so far." : "None."} />
            <div class="row pager">{cursor && <a href={changed({ cursor })}>Next page</a>}</div>
          </>
        )}
      </Loaded>
    </>
  );
}
