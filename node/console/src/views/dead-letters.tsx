// The groups that have dead letters, and one group's letters, which can be retried or dropped.

import { segment } from "client/encoding";
import type { EventJson } from "client/events";
import { useState } from "preact/hooks";
import { changed, href, type Params } from "../address";
import { send, sendWithRetries, useGet, useLoad } from "../api";
import { Action } from "../form";
import { count } from "../format";
import { eventHref, groupLink, keyLink, wrapped } from "../links";
import { lettersOwners, type TopicList } from "../own-topics";
import { type Columns, Loaded, PAGE_ROWS, Table } from "../table";
import { dataOf } from "./events";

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

interface Row {
  group: string;
  page?: LetterPage;
  error?: Error;
}

/** A longer error is folded. */
const ERROR_CHARACTERS = 160;
const STATUS = { failed: "failed", waiting: "waits for its key", retry: "to retry" };

const GROUP_COLUMNS: Columns<Row> = {
  Group: ({ group }) => <a href={href("letters", { group })}>{wrapped(group)}</a>,
  "Failed#": ({ page }) => (
    <b class={page?.counts.failed ? "critical" : ""}>{count(page?.counts.failed)}</b>
  ),
  "Waiting#": ({ page }) => count(page?.counts.waiting),
  "To retry#": ({ page }) => count(page?.counts.retry),
  "First error": ({ page, error }) =>
    error?.message ?? (page?.letters[0] && <LongText text={page.letters[0].error} />),
};

export function DeadLetters({ params: { group, cursor } }: { params: Params }) {
  return group ? <Letters group={group} cursor={cursor} /> : <Groups />;
}

function Groups() {
  const load = async (signal: AbortSignal) => {
    const groups = lettersOwners(await send<TopicList>("GET", "/v1/topics", { signal }));
    const call = { query: { limit: 1 }, signal };
    const rows = groups.map((group) =>
      send<LetterPage>("GET", pathOf(group), call).then(
        (page): Row => ({ group, page }),
        (error: Error): Row => ({ group, error }),
      ),
    );
    return Promise.all(rows);
  };
  const list = useLoad("letters", load, 5_000);
  const empty = "No group has a handler with dead letters.";
  return (
    <>
      <h1>Dead letters</h1>
      <section>
        <Loaded of={list}>
          {(rows) => <Table rows={rows} columns={GROUP_COLUMNS} empty={empty} />}
        </Loaded>
      </section>
    </>
  );
}

function Letters({ group, cursor }: { group: string; cursor?: string }) {
  const read = useGet<LetterPage>(pathOf(group), { cursor, limit: PAGE_ROWS }, 1_000);
  const act = async (action: string, choice: object) => {
    await sendWithRetries("POST", `${pathOf(group)}/${action}`, { body: JSON.stringify(choice) });
  };
  const columns: Columns<Letter> = {
    Origin: ({ origin, event }) =>
      event ? <a href={eventHref(event)}>{wrapped(origin)}</a> : origin,
    Key: ({ event }) => event && keyLink(event.topic, event),
    Status: ({ status }) => (
      <span class={status === "failed" ? "critical" : ""}>{STATUS[status]}</span>
    ),
    "Attempts#": ({ attempts }) => count(attempts),
    Error: ({ error }) => (error ? <LongText text={error} /> : null),
    "Data*": ({ event }) => (event ? dataOf(event) : "You may not read its topic."),
    Actions: ({ origin, status }) => (
      <div class="actions">
        {status === "failed" && (
          <Action run={() => act("retry", { origins: [origin] })}>Retry</Action>
        )}
        <Action ask={`Drop ${origin} unhandled?`} run={() => act("drop", { origins: [origin] })}>
          Drop
        </Action>
      </div>
    ),
  };
  return (
    <>
      <h1>Dead letters of {groupLink(group)}</h1>
      <Loaded of={read}>
        {(page) => (
          <section>
            <h2>{summary(page)}</h2>
            {page.counts.retry > 0 && (
              <p>A retry happens only while a handler of the group runs.</p>
            )}
            {page.counts.failed > 1 && (
              <div class="row">
                <Action run={() => act("retry", { all: true })}>Retry all</Action>
                <Action ask="Drop all failed events?" run={() => act("drop", { all: true })}>
                  Drop all
                </Action>
              </div>
            )}
            <Table rows={page.letters} columns={columns} rowKey={({ origin }) => origin} />
            {page.cursor && (
              <p>
                <a href={changed({ cursor: page.cursor })}>Next page</a>
              </p>
            )}
          </section>
        )}
      </Loaded>
    </>
  );
}

function LongText({ text }: { text: string }) {
  const [isOpen, setOpen] = useState(false);
  const isLong = text.length > ERROR_CHARACTERS;
  return (
    <span class="long error">
      {isOpen || !isLong ? text : `${text.slice(0, ERROR_CHARACTERS)}…`}{" "}
      {isLong && (
        <button class="small" onClick={() => setOpen(!isOpen)}>
          {isOpen ? "Less" : "More"}
        </button>
      )}
    </span>
  );
}

function pathOf(group: string): string {
  return `/v1/groups/${segment(group)}/dead-letters`;
}

function summary({ counts: { failed, waiting, retry } }: LetterPage): string {
  return `Failed: ${count(failed)} · Waiting: ${count(waiting)} · To retry: ${count(retry)}`;
}
