// The events of one topic or several, in pages or live, and a single event.

import { resource } from "client/client";
import type { EventJson } from "client/events";
import { stringifyJson } from "client/json";
import { useState } from "preact/hooks";
import { changed, href, type Params } from "../address";
import { send, useGet, useLoad } from "../api";
import { saveEvents } from "../export";
import { Action, Choice, CopyButton, Field, Form } from "../form";
import { count, positionOf, time } from "../format";
import { Json } from "../json";
import { eventHref, keyLink, linkList, tagLink, topicLink } from "../links";
import { type Columns, Loaded, PAGE_ROWS, Table } from "../table";

export interface Page {
  events: EventJson[];
  cursor: string;
  more: boolean;
  warnings: string[];
}

interface EventsProps {
  topic: { name: string; partitions: number; settings?: Params };
  params: Params;
  columns?: Columns<EventJson>;
}

/** Of a topic with more partitions, these are read until the user names others. */
const PARTITIONS_DEFAULT = 256;
/** A filter may leave a page empty, so a view reads up to so many. */
const PAGES_MAX = 5;
/** The size of a page in which the browser looks for a text. */
const SEARCHED_EVENTS = 500;
const EXPORT = { events: 10_000, pages: 100 };
/** Events are in the order of their appends, which the list shows if their own times differ. */
const LATE_MS = 60_000;
export const ORDERS = { newest: "Newest first", oldest: "Oldest first" };

/** The column of tags is there only if one of the events has some. */
export const eventColumns = (events: EventJson[]): Columns<EventJson> => ({
  Offset: (event) => (
    <a href={eventHref(event)}>
      {event.partition}:{event.offset}
    </a>
  ),
  Time: (event) => time(event.time),
  Key: (event) => keyLink(event.topic, event),
  Type: (event) => event.type,
  ...(events.some((event) => event.tags) && {
    Tags: ({ topic, tags = [] }: EventJson) => linkList(tags, (tag) => tagLink(topic, tag)),
  }),
  "Data*": dataOf,
});

export function Events({ topic, params, columns }: EventsProps) {
  const { where, key, text, from, at, also, cursor, live } = params;
  const [isEdited, setEdited] = useState(false);
  const order = from ? "oldest" : (params.order ?? "newest");
  const partitions =
    params.partitions ??
    (topic.partitions > PARTITIONS_DEFAULT ? `0-${PARTITIONS_DEFAULT - 1}` : undefined);
  const path = `${resource([topic.name, ...(also?.match(/[^\s,]+/g) ?? [])].join())[0]}/events`;
  const ofKey = key && `key == ${JSON.stringify(key)}`;
  const source = {
    where: ofKey && where ? `(${where}\n) && ${ofKey}` : (ofKey ?? where),
    partitions,
  };
  const query = {
    ...source,
    text,
    from: at ? `event@${at}` : from,
    backward: `${order === "newest"}`,
  };
  const load = (signal: AbortSignal, shown?: Page) =>
    live
      ? follow(path, { ...source, text, from: "-5" }, signal, shown)
      : readPages(path, { ...query, cursor }, PAGE_ROWS, text ? 4 * PAGES_MAX : PAGES_MAX, signal);
  const page = useLoad(JSON.stringify([path, query, cursor, live]), load, live ? 200 : undefined);
  const read = ({ at, ...fields }: Params) => {
    positionOf(fields.from, at);
    // As the column of offsets has it.
    const [, partitions, from] = /^(\d+):(\d+)$/.exec(fields.from ?? "") ?? [];
    if (from) Object.assign(fields, { partitions, from });
    setEdited(false);
    const next = changed({ ...fields, at: at && new Date(at).getTime(), cursor: null });
    if (next === location.hash) page.reload();
    location.assign(next);
  };
  const save = async (format: "csv" | "jsonl") => {
    const { events, more, warnings } = await readPages(path, query, EXPORT.events, EXPORT.pages);
    saveEvents(topic.name, format, events);
    const saved = `Saved ${more ? "only the first " : ""}${count(events.length)} events.`;
    return [saved, ...warnings].join("\n");
  };
  const hasLateEvents = page.data?.events.some(isLate);
  const shownColumns = columns ?? {
    ...(also && { Topic: (event: EventJson) => topicLink(event.topic) }),
    ...eventColumns(page.data?.events ?? []),
    ...(hasLateEvents && { Time: bothTimes }),
    Actions: (event: EventJson) => (
      <div class="actions">
        <CopyButton text={() => stringifyJson(event)} />
        {topic.settings?.events === "indexed" && event.id && (
          <a href={href("trace", { id: event.id })}>Trace</a>
        )}
      </div>
    ),
  };
  return (
    <section>
      <div onInput={() => setEdited(true)}>
        <Form button="Read" submit={read}>
          <div class="row fields">
            <Field label="Key" name="key" value={key} />
            <Field label="Contains the text" name="text" value={text} />
            <Field
              label="Filter"
              name="where"
              value={where}
              hint='type == "order.paid" && data.amount > 100'
              wide
            />
            <Field label="Also these topics" name="also" value={also} hint="payments, refunds" />
          </div>
          <Choice label="Order" name="order" value={order} options={ORDERS} submits />
          <Field
            label={order === "newest" ? "Before this time" : "From this time"}
            name="at"
            type="datetime-local"
            value={at && time(Number(at)).slice(0, 19)}
          />
          <Field label="Or from a position" name="from" value={from} hint="0:17, -5, event@-1h" />
          <Field label="Partitions" name="partitions" value={partitions} hint="all" />
        </Form>
      </div>
      <div class="row tools">
        <a href={changed({ live: live ? null : 1, cursor: null })}>
          {live ? "Stop following" : "Follow live"}
        </a>
        {live && (
          <span class="dim">{page.data?.more ? "Catching up" : "The newest events are first"}</span>
        )}
        {isEdited ? (
          <span class="dim">Press Read to apply the fields.</span>
        ) : (
          <>
            <Action run={() => save("jsonl")}>Export JSON</Action>
            <Action run={() => save("csv")}>Export CSV</Action>
          </>
        )}
      </div>
      <Loaded of={page}>
        {({ events, cursor: next, more }) => (
          <>
            {hasLateEvents && (
              <p class="dim">Events are in the order of their appends, not of their own times.</p>
            )}
            <Table
              rows={events}
              columns={shownColumns}
              rowKey={eventHref}
              empty={more ? "No events so far. The next page searches further." : "No events."}
            />
            <div class="row pager">
              {cursor && <a href={changed({ cursor: null })}>First page</a>}
              {more && !live && <a href={changed({ cursor: next })}>Next page</a>}
            </div>
          </>
        )}
      </Loaded>
    </section>
  );
}

function isLate({ time, appended_at }: EventJson): boolean {
  return Math.abs(Date.parse(appended_at ?? "") - Date.parse(time ?? "")) > LATE_MS;
}

function bothTimes(event: EventJson) {
  return (
    <>
      {time(event.time)}
      <div class="dim">appended {time(event.appended_at).slice(0, 19)}</div>
    </>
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
        {topicLink(topic)} / {partition}:{offset}
      </h1>
      <section>
        <Loaded of={page}>
          {({ events: [event] }) =>
            String(event?.offset) === offset && event ? (
              <>
                <div class="row">
                  <span>Key: {keyLink(topic, event)}</span>
                  {event.tags && <span>Tags:</span>}
                  {event.tags?.map((tag) => <span>{tagLink(topic, tag)}</span>)}
                  {event.id && <a href={href("trace", { id: event.id })}>Causes and effects</a>}
                  <CopyButton text={() => stringifyJson(event)} />
                </div>
                <Json value={event} open={2} />
              </>
            ) : (
              "There is no event at this offset."
            )
          }
        </Loaded>
      </section>
    </>
  );
}

export function dataOf({ data, data_base64, error }: EventJson) {
  if (data === undefined && data_base64 === undefined && !error) return <i>no value</i>;
  return (
    <>
      <Json value={data_base64 === undefined ? data : { data_base64 }} />
      {error && <span class="long warning">{error}</span>}
    </>
  );
}

/** Reads until it has `limit` events, or has made `pagesMax` calls. The browser looks for `text`. */
export async function readPages(
  path: string,
  { text, ...query }: Params,
  limit: number,
  pagesMax: number,
  signal?: AbortSignal,
): Promise<Page> {
  let all: Page = { events: [], cursor: query.cursor ?? "", more: true, warnings: [] };
  for (let pages = 0; all.more && all.events.length < limit && pages < pagesMax; pages++) {
    const wanted = text ? SEARCHED_EVENTS : limit - all.events.length;
    const next = { ...query, cursor: all.cursor || undefined, limit: wanted };
    const page = await send<Page>("GET", path, { query: next, signal });
    const warnings = [...new Set([...all.warnings, ...page.warnings])];
    all = { ...page, events: [...all.events, ...containing(text, page.events)], warnings };
  }
  return all;
}

/** In the key, the type, the tags, the headers or the data, whatever its case. */
function containing(text: string | undefined, events: EventJson[]): EventJson[] {
  const has = (value: unknown) =>
    (typeof value === "string" ? value : stringifyJson(value ?? "")).toLowerCase().includes(wanted);
  const wanted = text?.toLowerCase() ?? "";
  const parts = (it: EventJson) => [it.key, it.type, it.tags, it.headers, it.data];
  return text ? events.filter((it) => parts(it).some(has)) : events;
}

/** Waits for the events after those that are shown, and puts them first. */
async function follow(path: string, { text, ...start }: Params, signal: AbortSignal, shown?: Page) {
  const waitMs = shown ? 5_000 : 0;
  const query = { ...start, cursor: shown?.cursor, wait_ms: waitMs, limit: 5_000 };
  const page = await send<Page>("GET", path, { query, waitMs, signal });
  const events = [...containing(text, page.events).reverse(), ...(shown?.events ?? [])].slice(
    0,
    PAGE_ROWS,
  );
  const warnings = page.warnings.length ? page.warnings : (shown?.warnings ?? []);
  return { ...page, events, warnings };
}
