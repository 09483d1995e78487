// The groups that have dead letters, and one group's letters, which can be retried or dropped.

import { appendsOf, eventsPath, type Letter, letterOf, originOf } from "client/dead-letters";
import { type PageJson, TOPIC_SUFFIX } from "client/dead-letters";
import type { EventJson } from "client/events";
import { href, type Params } from "../address";
import { send, sendWithRetries, useGet, useLoad } from "../api";
import { Form } from "../form";
import { count } from "../format";
import { Json } from "../json";
import { type Columns, Loaded, Table } from "../table";
import { eventHref } from "./events";

interface Read {
  letters: Map<string | null, Letter>;
  cursor?: string;
}

const STATUS = { failed: "failed", waiting: "waits for its key", retry: "to retry" };

export function DeadLetters({ params: { group } }: { params: Params }) {
  return group ? <Letters group={group} /> : <Groups />;
}

function Groups() {
  const list = useGet<{ topics: { name: string }[] }>("/v1/topics", {}, 10_000);
  const columns: Columns<string> = {
    Group: (group) => <a href={href("letters", { group })}>{group}</a>,
    Letters: (group) => <Summary group={group} />,
  };
  const groups = (topics: { name: string }[]) =>
    topics.flatMap(({ name }) =>
      name.endsWith(TOPIC_SUFFIX) ? name.slice(0, -TOPIC_SUFFIX.length) : [],
    );
  return (
    <>
      <h1>Dead letters</h1>
      <section>
        <Loaded of={list}>
          {({ topics }) => (
            <Table
              rows={groups(topics)}
              columns={columns}
              rowKey={String}
              empty="No group has a handler with dead letters."
            />
          )}
        </Loaded>
      </section>
    </>
  );
}

function Summary({ group }: { group: string }) {
  const { data, error } = useLetters(group, 10_000);
  return <>{error?.message ?? (data ? summary([...data.letters.values()]) : "…")}</>;
}

function Letters({ group }: { group: string }) {
  const read = useLetters(group, 1_000);
  const write = async (letters: (Letter | EventJson)[]) => {
    for (const call of appendsOf(letters)) await sendWithRetries("POST", eventsPath(group), call);
  };
  const retry = (letters: Letter[]) => write(letters.map((it) => ({ ...it, status: "retry" })));
  const drop = (letters: Letter[], what: string) =>
    confirm(`Drop ${what} unhandled?`) ? write(letters.map(({ event }) => event)) : undefined;
  const columns: Columns<Letter> = {
    Origin: ({ event }) => <a href={eventHref(event)}>{originOf(event)}</a>,
    Key: ({ event }) => event.key ?? event.key_base64,
    Status: ({ status }) => STATUS[status],
    "Attempts#": ({ attempts }) => count(attempts),
    Error: ({ error }) => (error ? <div class="value">{error}</div> : null),
    Event: ({ event }) => <Json value={event} />,
    " ": (letter) => (
      <div class="row">
        {letter.status === "failed" && <Form button="Retry" submit={() => retry([letter])} />}
        <Form button="Drop" submit={() => drop([letter], originOf(letter.event))} />
      </div>
    ),
  };
  return (
    <>
      <h1>
        Dead letters of <a href={href("group", { group })}>{group}</a>
      </h1>
      <Loaded of={read}>
        {({ letters }) => {
          const rows = [...letters.values()].sort(byOrigin);
          const failed = rows.filter(({ status }) => status === "failed");
          return (
            <section>
              <h2>{summary(rows)}</h2>
              <Table rows={rows} columns={columns} rowKey={({ event }) => originOf(event)} />
              {failed.length > 1 && (
                <div class="row">
                  <Form button="Retry all" submit={() => retry(failed)} />
                  <Form button="Drop all" submit={() => drop(failed, "all failed events")} />
                </div>
              )}
            </section>
          );
        }}
      </Loaded>
    </>
  );
}

/** Reads the whole topic once, and then what is new. */
function useLetters(group: string, againMs: number) {
  const load = async (signal: AbortSignal, previous?: Read): Promise<Read> => {
    const letters = new Map(previous?.letters);
    for (let cursor = previous?.cursor; ;) {
      const page = await send<PageJson>("GET", eventsPath(group), { query: { cursor }, signal });
      for (const record of page.events) {
        const letter = letterOf(record);
        if (letter) letters.set(record.key, letter);
        else letters.delete(record.key);
      }
      cursor = page.cursor;
      if (!page.more) return { letters, cursor };
    }
  };
  return useLoad(group, load, againMs);
}

function summary(letters: Letter[]): string {
  const of = (status: string) => count(letters.filter((it) => it.status === status).length);
  return `Failed: ${of("failed")} · Waiting: ${of("waiting")} · To retry: ${of("retry")}`;
}

function byOrigin({ event: one }: Letter, { event: other }: Letter): number {
  return (
    one.topic.localeCompare(other.topic) ||
    one.partition - other.partition ||
    one.offset - other.offset
  );
}
