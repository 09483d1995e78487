// A key's timeline, and its state at the version that a slider chooses. Only the versions around
// the chosen one are loaded.

import { resource } from "client/client";
import { QuipuError } from "client/errors";
import type { EventJson, State } from "client/events";
import { useLayoutEffect, useRef, useState } from "preact/hooks";
import { changed, type Params } from "../address";
import { send, useGet, useLoad } from "../api";
import { Form, TextArea } from "../form";
import { count, time } from "../format";
import { Json, preview } from "../json";
import { eventHref, topicLink } from "../links";
import { type Columns, Loaded, Pager, Table } from "../table";
import { dataOf, Events } from "./events";
import { EraseKey } from "./keys";

interface Change {
  path: string[];
  from: unknown;
  to: unknown;
}

const TIMELINE_ROWS = 20;

const CHANGE_COLUMNS: Columns<Change> = {
  Field: (change) => change.path.join(".") || "(all)",
  Before: ({ from }) =>
    from === null ? null : (
      <del>
        <code class="long">{preview(from)}</code>
      </del>
    ),
  After: ({ to }) =>
    to === null ? null : (
      <ins>
        <code class="long">{preview(to)}</code>
      </ins>
    ),
};

export function Key({ params }: { params: Params }) {
  const { topic = "", key = "", key_base64, fold } = params;
  const [path, query] = resource(topic, key_base64 ? Uint8Array.fromBase64(key_base64) : key);
  const head = useGet<{ version: number }>(
    `${path}/events`,
    { ...query, after: Number.MAX_SAFE_INTEGER },
    5_000,
  );
  return (
    <>
      <h1>
        {topicLink(topic)} / {key_base64 ?? key}
      </h1>
      {head.error instanceof QuipuError && head.error.code === "KEYS_NOT_INDEXED" && key ? (
        <>
          <p class="dim">For versions and states, set the topic's keys to indexed.</p>
          <Events topic={{ name: topic, partitions: 1 }} params={params} />
        </>
      ) : (
        <Loaded of={head}>
          {({ version: last }) =>
            last ? (
              <Versions {...{ path, query, last, fold }} version={Number(params.version ?? last)} />
            ) : (
              <p>This key has no events.</p>
            )
          }
        </Loaded>
      )}
      <EraseKey topic={topic} of={{ key, key_base64 }} />
    </>
  );
}

function Versions({
  path,
  query,
  last,
  version,
  fold,
}: {
  path: string;
  query: Params;
  last: number;
  version: number;
  fold?: string;
}) {
  const first = version - 1 - ((version - 1) % TIMELINE_ROWS);
  const read = (signal: AbortSignal, after = first): Promise<{ events: EventJson[] }> => {
    const limit = Math.max(1, Math.min(first + TIMELINE_ROWS, last) - after);
    const call = { query: { ...query, after, limit }, signal };
    // An erasure has removed the events up to this version.
    return send<{ events: EventJson[] }>("GET", `${path}/events`, call).catch((error: Error) => {
      const gone = error instanceof QuipuError ? (error.problem.version ?? 0) : 0;
      if (gone > after && gone < version) return read(signal, gone);
      throw error;
    });
  };
  const timeline = useLoad(JSON.stringify([first, last, version]), (signal) => read(signal));
  const state = useGet<State<unknown>>(`${path}/state`, { ...query, fold, at: version });
  const diff = useGet<{ changes: Change[]; version: number }>(`${path}/diff`, {
    ...query,
    fold,
    from: version - 1,
    to: version,
  });
  const columns: Columns<EventJson> = {
    "Version#": (event) => (
      <a href={changed({ version: event.version })} aria-current={event.version === version}>
        {count(event.version)}
      </a>
    ),
    Time: (event) => <a href={eventHref(event)}>{time(event.time)}</a>,
    Type: (event) => event.type,
    "Data*": dataOf,
  };
  if (timeline.error instanceof QuipuError && timeline.error.problem.erased) {
    return (
      <>
        <Slider last={last} version={version} />
        <p class="notice">The events up to version {timeline.error.problem.version} were erased.</p>
      </>
    );
  }
  return (
    <>
      <Slider last={last} version={version} />
      <div class="columns wide-first">
        <section>
          <h2>Timeline</h2>
          <Loaded of={timeline}>{({ events }) => <Table rows={events} columns={columns} />}</Loaded>
          <Pager
            first={first}
            total={last}
            size={TIMELINE_ROWS}
            choose={(first) => location.assign(changed({ version: first + 1 }))}
          />
        </section>
        <div>
          <section>
            <h2>Changed by version {count(diff.data?.version)}</h2>
            <Loaded of={diff}>
              {({ changes }) => <Table rows={changes} columns={CHANGE_COLUMNS} empty="Nothing." />}
            </Loaded>
          </section>
          <section>
            <h2>State at version {count(state.data?.version)}</h2>
            <p class="dim">
              {fold
                ? "The fold below has made it from the events."
                : "The events' data are merged: each field has its last value."}
            </p>
            <Loaded of={state}>{({ state }) => <Json value={state} open={2} />}</Loaded>
            <Form button="Fold" submit={(fields) => location.assign(changed(fields))}>
              <TextArea
                label="Fold, with one step a line"
                name="fold"
                value={fold}
                rows={3}
                hint={"events += 1\ntotal += data.amount"}
              />
            </Form>
          </section>
        </div>
      </div>
    </>
  );
}

/** Changes the address only when it rests, since each version costs the node a fold. */
function Slider({ last, version }: { last: number; version: number }) {
  const [moved, move] = useState(version);
  const requested = useRef(version);
  useLayoutEffect(() => {
    // The slider may have moved on by the time that its own change of the address arrives.
    if (version !== requested.current) move(version);
    requested.current = version;
  }, [version]);
  // The cleanup of `useEffect` runs only after the next paint, when another view may be open.
  useLayoutEffect(() => {
    if (moved === requested.current) return;
    const timer = setTimeout(() => {
      requested.current = moved;
      location.replace(changed({ version: moved }));
    }, 80);
    return () => clearTimeout(timer);
  }, [moved]);
  return (
    <section>
      <label>
        <span>
          Version {count(moved)} of {count(last)}
        </span>
        <input
          type="range"
          min={1}
          max={last}
          value={moved}
          onInput={(event) => move(event.currentTarget.valueAsNumber)}
        />
      </label>
    </section>
  );
}
