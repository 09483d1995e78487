// An event's causes and effects, as a tree with one row for each event.

import type { EventJson } from "client/events";
import type { Params } from "../address";
import { useGet } from "../api";
import { duration, time } from "../format";
import { eventHref, keyLink, topicLink, wrapped } from "../links";
import { type Columns, Loaded, Table } from "../table";
import { dataOf } from "./events";

type Traced = EventJson & { cause?: number };

interface Row {
  event: Traced;
  number: number;
  depth: number;
  cause?: Row;
}

/** In pixels. A deep tree gets smaller steps. */
const INDENT = { step: 20, most: 200 };

export function Trace({ params: { id = "" } }: { params: Params }) {
  const trace = useGet<{ events: Traced[]; truncated: boolean }>("/v1/trace", { id });
  return (
    <>
      <h1>Trace of {id}</h1>
      <Loaded of={trace}>
        {({ events, truncated }) => (
          <section class="trace">
            <p class={truncated ? "notice warning" : "dim"}>
              {truncated && "Only the first "}
              {events.length} events, each below its cause.
            </p>
            <Tree rows={depthFirst(events)} id={id} />
          </section>
        )}
      </Loaded>
    </>
  );
}

function Tree({ rows, id }: { rows: Row[]; id: string }) {
  const step = Math.min(INDENT.step, INDENT.most / Math.max(...rows.map((row) => row.depth)));
  const columns: Columns<Row> = {
    "No.#": (row) => row.number,
    Event: ({ event, depth }) => (
      <div class={depth ? "effect" : undefined} style={{ marginLeft: `${depth * step}px` }}>
        <a href={eventHref(event)} aria-current={event.id === id}>
          {wrapped(event.type ?? event.id ?? "event")}
        </a>
      </div>
    ),
    "Cause#": (row) => row.cause?.number,
    "Topic and key": ({ event }) => (
      <>
        <div>{topicLink(event.topic)}</div>
        <div>{keyLink(event.topic, event)}</div>
      </>
    ),
    Time: ({ event, cause }) => {
      const delayMs = Date.parse(event.time ?? "") - Date.parse(cause?.event.time ?? "");
      return (
        <>
          {time(event.time)}
          {delayMs >= 0 && <div class="dim">{duration(delayMs)} after its cause</div>}
        </>
      );
    },
    "Data*": ({ event }) => dataOf(event),
  };
  return <Table rows={rows} columns={columns} pageRows={rows.length} />;
}

function depthFirst(events: Traced[]): Row[] {
  const effects = new Map<number | undefined, number[]>();
  events.forEach(({ cause }, index) => effects.set(cause, [index, ...(effects.get(cause) ?? [])]));
  const rows: Row[] = [];
  const open: [number, Row?][] = (effects.get(undefined) ?? []).map((index) => [index]);
  for (let next = open.pop(); next; next = open.pop()) {
    const [index, cause] = next;
    const depth = cause ? cause.depth + 1 : 0;
    const row = { event: events[index]!, number: rows.length + 1, depth, cause };
    rows.push(row);
    open.push(...(effects.get(index) ?? []).map((effect): [number, Row] => [effect, row]));
  }
  return rows;
}
