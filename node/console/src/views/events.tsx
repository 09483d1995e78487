// A topic's events, in pages or live, and a single event.

import { resource } from "client/client";
import type { EventJson } from "client/events";
import { changed, href, type Params } from "../address";
import { send, useGet, useLoad } from "../api";
import { Field, Form } from "../form";
import { Json } from "../json";
import { type Columns, Loaded, PAGE_ROWS, Table } from "../table";

export type Keyed = Pick<EventJson, "key" | "key_base64">;

interface Page {
  events: EventJson[];
  cursor: string;
  more: boolean;
  warnings: string[];
}

interface EventsProps {
  topic: { name: string; partitions: number };
  params: Params;
  columns?: Columns<EventJson>;
}

/** Of a topic with more partitions, these are read until the user names others. */
const PARTITIONS_DEFAULT = 256;

const EVENT_COLUMNS: Columns<EventJson> = {
  Offset: (event) => (
    <a href={eventHref(event)}>
      {event.partition}:{event.offset}
    </a>
  ),
  Time: (event) => event.time,
  Key: (event) => <KeyLink topic={event.topic} of={event} />,
  Type: (event) => event.type,
  Data: ({ data, data_base64, error }) => (
    <>
      <Json value={data_base64 === undefined ? data : { data_base64 }} />
      {error && <span class="warning">{error}</span>}
    </>
  ),
  "": ({ id }) => (id ? <a href={href("trace", { id })}>trace</a> : ""),
};

export function Events({ topic, params, columns = EVENT_COLUMNS }: EventsProps) {
  const { where, from, cursor, live } = params;
  const partitions =
    params.partitions ??
    (topic.partitions > PARTITIONS_DEFAULT ? `0-${PARTITIONS_DEFAULT - 1}` : undefined);
  const query = { where, partitions, cursor, from: from ?? (live && "-5") };
  const load = (signal: AbortSignal, shown?: Page) =>
    (live ? follow : readPage)(`${resource(topic.name)[0]}/events`, query, signal, shown);
  const page = useLoad(JSON.stringify([query, live]), load, live ? 200 : undefined);
  return (
    <section>
      <Form
        button="Read"
        submit={(fields) => location.assign(changed({ ...fields, cursor: null }))}
      >
        <Field
          label="Filter"
          name="where"
          value={where}
          hint='type == "order.paid" && data.amount > 100'
          wide
        />
        <Field label="From" name="from" value={from} hint="earliest, -5, @-1h" />
        <Field label="Partitions" name="partitions" value={partitions} hint="all" />
      </Form>
      <p class="row">
        <a href={changed({ live: live ? null : 1, cursor: null })}>
          {live ? "Stop following" : "Follow live"}
        </a>
        {live && (
          <span class="dim">{page.data?.more ? "Catching up" : "The newest events are first"}</span>
        )}
      </p>
      <Loaded of={page}>
        {({ events, cursor, more }) => (
          <>
            <Table
              rows={events}
              columns={columns}
              rowKey={eventHref}
              empty={more ? "No events so far." : "No events."}
            />
            {more && !live && (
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

export function OneEvent({ params: { topic = "", partition, offset } }: { params: Params }) {
  const page = useGet<Page>(`${resource(topic)[0]}/events`, {
    partitions: partition,
    from: offset,
    limit: 1,
  });
  return (
    <>
      <h1>
        <a href={href("topic", { topic })}>{topic}</a> / {partition}:{offset}
      </h1>
      <section>
        <Loaded of={page}>
          {({ events: [event] }) =>
            event ? (
              <>
                <p class="row">
                  <span>
                    Key: <KeyLink topic={topic} of={event} />
                  </span>
                  {event.id && <a href={href("trace", { id: event.id })}>Causes and effects</a>}
                </p>
                <Json value={event} open={2} />
              </>
            ) : (
              "There is no event at this offset yet."
            )
          }
        </Loaded>
      </section>
    </>
  );
}

export function KeyLink({ topic, of: { key, key_base64 } }: { topic: string; of: Keyed }) {
  if (key === null && !key_base64) return <>–</>;
  return (
    <a href={href("key", { topic, key, key_base64 })}>{key || <i>{key_base64 ?? "empty"}</i>}</a>
  );
}

export function eventHref({ topic, partition, offset }: EventJson): string {
  return href("event", { topic, partition, offset });
}

function readPage(path: string, query: Params, signal: AbortSignal): Promise<Page> {
  return send("GET", path, { query: { ...query, limit: PAGE_ROWS }, signal });
}

/** Waits for the events after those that are shown, and puts them first. */
async function follow(path: string, start: Params, signal: AbortSignal, shown?: Page) {
  const waitMs = shown ? 5_000 : 0;
  const query = { ...start, cursor: shown?.cursor, wait_ms: waitMs, limit: 5_000 };
  const page = await send<Page>("GET", path, { query, waitMs, signal });
  const events = [...page.events.reverse(), ...(shown?.events ?? [])].slice(0, PAGE_ROWS);
  const warnings = page.warnings.length ? page.warnings : (shown?.warnings ?? []);
  return { ...page, events, warnings };
}
