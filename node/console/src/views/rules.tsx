// The files of rules that have run here, and the flow of one between its topics, with rates and lag.
// All of it is read from the runners' own topic and groups (docs/formats/rules.md).

import { segment } from "client/encoding";
import { NotFoundError, type QuipuError, UnavailableError } from "client/errors";
import { href, type Params } from "../address";
import { send, useGet, useLoad } from "../api";
import { compact, count, sum } from "../format";
import { type Columns, Loaded, Table } from "../table";

interface Rule {
  name: string;
  kind: string;
  group: string;
  from: string[];
  to: string;
}

interface Checkpoint {
  keys: number;
  counts: Record<"emitted" | "late" | "errors" | "missed", number>;
}

interface Measured extends Rule {
  atMs: number;
  offsets: number;
  lag?: number;
  checkpoints: Checkpoint[];
  readRate?: number;
  emitRate?: number;
}

interface GroupJson {
  members: unknown[];
  partitions: { topic: string; committed_offset: number | null; lag: number | null }[];
}

const SUFFIX = ".tasks";
const BOX = { width: 210, height: 56 };
const GAP = { x: 56, y: 18 };

const COLUMNS: Columns<Measured> = {
  Rule: ({ name, group }) => <a href={href("group", { group })}>{name}</a>,
  Kind: ({ kind, group }) =>
    kind === "webhook" ? <a href={href("letters", { group })}>webhook</a> : kind,
  "Read/s#": (rule) => compact(rule.readRate),
  "Lag#": (rule) => count(rule.lag),
  "Emitted/s#": (rule) => compact(rule.emitRate),
  "Emitted#": (rule) => count(total(rule, (it) => it.counts.emitted)),
  "Late#": (rule) => count(total(rule, (it) => it.counts.late)),
  "Errors#": (rule) => count(total(rule, (it) => it.counts.errors)),
  "Missed#": (rule) => count(total(rule, (it) => it.counts.missed)),
  "Keys with state#": (rule) => count(total(rule, (it) => it.keys)),
};

export function Rules({ params: { group } }: { params: Params }) {
  return group ? <Flow name={group} /> : <Files />;
}

function Files() {
  const list = useGet<{ topics: { name: string }[] }>("/v1/topics", {}, 10_000);
  const columns: Columns<string> = {
    Name: (group) => <a href={href("rules", { group })}>{group}</a>,
  };
  const names = (topics: { name: string }[]) =>
    topics.flatMap(({ name }) => (name.endsWith(SUFFIX) ? name.slice(0, -SUFFIX.length) : []));
  return (
    <>
      <h1>Rules</h1>
      <section>
        <Loaded of={list}>
          {({ topics }) => (
            <Table
              rows={names(topics)}
              columns={columns}
              empty="None yet; `quipu run` runs a file of rules."
            />
          )}
        </Loaded>
      </section>
    </>
  );
}

function Flow({ name }: { name: string }) {
  const flow = useLoad(
    name,
    (signal, previous?: Measured[]) => measure(name, signal, previous),
    2_000,
  );
  const runners = useGet<GroupJson>(`/v1/groups/${segment(name)}`, {}, 2_000);
  return (
    <>
      <h1>Rules of {name}</h1>
      <Loaded of={flow}>
        {(rules) => (
          <>
            <Graph rules={rules} />
            <section>
              <h2>Runners: {runners.data?.members.length ?? 0}</h2>
              <Table rows={rules} columns={COLUMNS} />
            </section>
          </>
        )}
      </Loaded>
    </>
  );
}

/** Each box is one column to the right of the first box that leads to it. */
function Graph({ rules }: { rules: Measured[] }) {
  type Box = string | Measured;
  const edges = rules.flatMap((rule): [Box, Box][] => [
    ...rule.from.map((topic): [Box, Box] => [topic, rule]),
    [rule, rule.to],
  ]);
  const places = new Map<Box, { x: number; y: number }>();
  const heights: number[] = [];
  const place = (box: Box, column: number) => {
    const row = (heights[column] = (heights[column] ?? 0) + 1) - 1;
    places.set(box, { x: column * (BOX.width + GAP.x), y: row * (BOX.height + GAP.y) });
  };
  const topics = rules.flatMap((rule) => rule.from);
  const sources = topics.filter((topic) => !rules.some((rule) => rule.to === topic));
  // The topics of a cycle come second, if no source leads to them.
  for (const roots of [sources, ...topics.map((topic) => [topic])]) {
    for (let column = 0, boxes: Box[] = roots; boxes.length; column++) {
      const fresh = [...new Set(boxes)].filter((box) => !places.has(box));
      fresh.forEach((box) => place(box, column));
      boxes = edges.filter(([from]) => fresh.includes(from)).map(([, to]) => to);
    }
  }
  const width = heights.length * (BOX.width + GAP.x) - GAP.x;
  return (
    <section class="graph">
      <svg
        width={width}
        height={Math.max(...heights) * (BOX.height + GAP.y)}
        role="img"
        aria-label="Flow"
      >
        {edges.map(([from, to]) => {
          const [start, end] = [places.get(from)!, places.get(to)!];
          // An arrow that leads back leaves and arrives at the other sides.
          const side = start.x < end.x ? 1 : -1;
          const [x, endX] = side > 0 ? [start.x + BOX.width, end.x] : [start.x, end.x + BOX.width];
          const [y, endY] = [start.y + BOX.height / 2, end.y + BOX.height / 2];
          const bend = (side * GAP.x) / 2;
          const curve = `M${x} ${y}C${x + bend} ${y} ${endX - bend} ${endY} ${endX} ${endY}`;
          return <path d={`${curve}m${-5 * side} -4l${5 * side} 4l${-5 * side} 4`} />;
        })}
        {[...places].map(([box, at]) => (
          <foreignObject {...at} {...BOX}>
            {typeof box === "string" ? (
              <a href={box.includes("://") ? undefined : href("topic", { topic: box })}>
                <b>{box}</b>
                <small class="dim">{box.includes("://") ? "service" : "topic"}</small>
              </a>
            ) : (
              <a href={href("group", { group: box.group })} aria-current="true">
                <b>{box.name}</b>
                <small class="dim">
                  {box.kind} · {compact(box.readRate)}/s · lag {compact(box.lag)}
                </small>
              </a>
            )}
          </foreignObject>
        ))}
      </svg>
    </section>
  );
}

async function measure(
  name: string,
  signal: AbortSignal,
  previous?: Measured[],
): Promise<Measured[]> {
  const stored = await newestValues(`/v1/topics/${segment(name + SUFFIX)}`, signal);
  const flow = stored.get(".flow") as { rules: Rule[] } | undefined;
  if (!flow) throw new Error(`The topic ${name}${SUFFIX} is not one of rules.`);
  const measured = flow.rules.map(async (rule) => {
    const group = await send<GroupJson>("GET", `/v1/groups/${segment(rule.group)}`, {
      signal,
    }).catch((error: Error) =>
      error instanceof NotFoundError ? undefined : Promise.reject(error),
    );
    const partitions = group?.partitions.filter(({ topic }) => rule.from.includes(topic)) ?? [];
    const now: Measured = {
      ...rule,
      atMs: performance.now(),
      offsets: sum(partitions.map((it) => it.committed_offset ?? 0)),
      lag:
        group && partitions.every(({ lag }) => lag !== null)
          ? sum(partitions.map((it) => it.lag!))
          : undefined,
      checkpoints: [...stored].flatMap(([key, it]) =>
        key.startsWith(`${rule.name}/`) ? (it as Checkpoint) : [],
      ),
    };
    const last = previous?.find((it) => it.name === rule.name);
    const rate = (of: (rule: Measured) => number | undefined) =>
      last && of(now) !== undefined
        ? (Math.max(0, of(now)! - (of(last) ?? 0)) * 1_000) / (now.atMs - last.atMs)
        : undefined;
    const emitRate = rate((it) => total(it, ({ counts }) => counts.emitted));
    return { ...now, readRate: rate((it) => it.offsets), emitRate };
  });
  return Promise.all(measured);
}

/** The data of each key's newest event. */
async function newestValues(topic: string, signal: AbortSignal): Promise<Map<string, unknown>> {
  const values = new Map<string, unknown>();
  const read = async ({ key, version }: { key: string; version: number }): Promise<void> => {
    const query = { key_base64: btoa(key), after: version - 1 };
    const page = await send<{ events: { data: unknown }[] }>("GET", `${topic}/keys/-/events`, {
      query,
      signal,
    })
      // A compaction has removed that version since it was listed.
      .catch((error: QuipuError) =>
        error.code === "OFFSET_OUT_OF_RANGE" ? undefined : Promise.reject(error),
      );
    if (!page)
      throw new UnavailableError({
        code: "COMPACTED",
        detail: "reading again",
        outcome: "definite",
        retriable: true,
      });
    values.set(key, page.events.at(-1)?.data);
  };
  let cursor: string | undefined;
  do {
    const list = await send<{ keys: { key: string; version: number }[]; cursor: string | null }>(
      "GET",
      `${topic}/keys`,
      { query: { cursor }, signal },
    );
    await Promise.all(
      list.keys.filter(({ key }) => key === ".flow" || key.includes("/")).map(read),
    );
    cursor = list.cursor ?? undefined;
  } while (cursor);
  return values;
}

/** A webhook has no checkpoints, and so no totals. */
function total({ checkpoints }: Measured, of: (checkpoint: Checkpoint) => number) {
  return checkpoints.length ? sum(checkpoints.map(of)) : undefined;
}
