// The groups that have dead letters, and one group's letters, which can be retried or dropped.

import { segment } from "client/encoding";
import type { EventJson } from "client/events";
import { changed, href, type Params } from "../address";
import { sendWithRetries, useGet } from "../api";
import { Form } from "../form";
import { count } from "../format";
import { Json } from "../json";
import { type Columns, Loaded, PAGE_ROWS, Table } from "../table";
import { eventHref } from "./events";

interface Letter {
  origin: string;
  status: keyof typeof STATUS;
  attempts: number;
  error: string;
  event: EventJson | null;
}

interface LetterPage {
  letters: Letter[];
  cursor: string | null;
  counts: Record<Letter["status"], number>;
}

const TOPIC_SUFFIX = ".dead-letters";
const STATUS = { failed: "failed", waiting: "waits for its key", retry: "to retry" };

export function DeadLetters({ params: { group, cursor } }: { params: Params }) {
  return group ? <Letters group={group} cursor={cursor} /> : <Groups />;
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
  const { data, error } = useGet<LetterPage>(pathOf(group), { limit: 1 }, 10_000);
  return <>{error?.message ?? (data ? summary(data) : "…")}</>;
}

function Letters({ group, cursor }: { group: string; cursor?: string }) {
  const read = useGet<LetterPage>(pathOf(group), { cursor, limit: PAGE_ROWS }, 1_000);
  const act = async (action: string, choice: object) => {
    await sendWithRetries("POST", `${pathOf(group)}/${action}`, { body: JSON.stringify(choice) });
  };
  const drop = (choice: object, what: string) =>
    confirm(`Drop ${what} unhandled?`) ? act("drop", choice) : undefined;
  const columns: Columns<Letter> = {
    Origin: ({ origin, event }) => (event ? <a href={eventHref(event)}>{origin}</a> : origin),
    Key: ({ event }) => event?.key ?? event?.key_base64,
    Status: ({ status }) => STATUS[status],
    " ": ({ origin, status }) => (
      <div class="row">
        {status === "failed" && (
          <Form button="Retry" submit={() => act("retry", { origins: [origin] })} />
        )}
        <Form button="Drop" submit={() => drop({ origins: [origin] }, origin)} />
      </div>
    ),
    "Attempts#": ({ attempts }) => count(attempts),
    Error: ({ error }) => (error ? <div class="value">{error}</div> : null),
    Event: ({ event }) => (event ? <Json value={event} /> : "You may not read its topic."),
  };
  return (
    <>
      <h1>
        Dead letters of <a href={href("group", { group })}>{group}</a>
      </h1>
      <Loaded of={read}>
        {(page) => (
          <section>
            <h2>{summary(page)}</h2>
            <Table rows={page.letters} columns={columns} rowKey={({ origin }) => origin} />
            {page.cursor && (
              <p>
                <a href={changed({ cursor: page.cursor })}>Next page</a>
              </p>
            )}
            {page.counts.failed > 1 && (
              <div class="row">
                <Form button="Retry all" submit={() => act("retry", { all: true })} />
                <Form button="Drop all" submit={() => drop({ all: true }, "all failed events")} />
              </div>
            )}
          </section>
        )}
      </Loaded>
    </>
  );
}

function pathOf(group: string): string {
  return `/v1/groups/${segment(group)}/dead-letters`;
}

function summary({ counts: { failed, waiting, retry } }: LetterPage): string {
  return `Failed: ${count(failed)} · Waiting: ${count(waiting)} · To retry: ${count(retry)}`;
}
