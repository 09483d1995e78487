// A key's timeline, and its state at the version that a slider chooses. Only the versions around
// the chosen one are loaded.

import { resource } from "client/client";
import { fromBase64 } from "client/encoding";
import type { EventJson, State } from "client/events";
import { useEffect, useLayoutEffect, useRef, useState } from "preact/hooks";
import { changed, href, type Params } from "../address";
import { useGet } from "../api";
import { count } from "../format";
import { Json, preview } from "../json";
import { type Columns, Loaded, Pager, Table } from "../table";
import { eventHref } from "./events";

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
        <code>{preview(from)}</code>
      </del>
    ),
  After: ({ to }) =>
    to === null ? null : (
      <ins>
        <code>{preview(to)}</code>
      </ins>
    ),
};

export function Key({ params }: { params: Params }) {
  const { topic = "", key = "", key_base64 } = params;
  const [path, query] = resource(topic, key_base64 ? fromBase64(key_base64) : key);
  const head = useGet<{ version: number }>(
    `${path}/events`,
    { ...query, after: Number.MAX_SAFE_INTEGER },
    5_000,
  );
  return (
    <>
      <h1>
        <a href={href("topic", { topic })}>{topic}</a> / {key_base64 ?? key}
      </h1>
      <Loaded of={head}>
        {({ version: last }) =>
          last ? (
            <Versions {...{ path, query, last }} version={Number(params.version ?? last)} />
          ) : (
            <p>This key has no events.</p>
          )
        }
      </Loaded>
    </>
  );
}

function Versions({
  path,
  query,
  last,
  version,
}: {
  path: string;
  query: Params;
  last: number;
  version: number;
}) {
  const first = version - 1 - ((version - 1) % TIMELINE_ROWS);
  const timeline = useGet<{ events: EventJson[] }>(`${path}/events`, {
    ...query,
    after: first,
    limit: Math.min(TIMELINE_ROWS, Math.max(1, last - first)),
  });
  const state = useGet<State<unknown>>(`${path}/state`, { ...query, at: version });
  const diff = useGet<{ changes: Change[]; version: number }>(`${path}/diff`, {
    ...query,
    from: version - 1,
    to: version,
  });
  const columns: Columns<EventJson> = {
    "Version#": (event) => (
      <a href={changed({ version: event.version })} aria-current={event.version === version}>
        {count(event.version)}
      </a>
    ),
    Time: (event) => event.time,
    Type: (event) => event.type,
    "": (event) => <a href={eventHref(event)}>event</a>,
  };
  return (
    <>
      <Slider last={last} version={version} />
      <div class="columns">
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
            <Loaded of={state}>{({ state }) => <Json value={state} open={2} />}</Loaded>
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
  useEffect(() => {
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
