// The files of rules that have run here, and the flow of one between its topics, with rates and lag.

import { segment } from "client/encoding";
import { href, type Params } from "../address";
import { send, useGet, useLoad } from "../api";
import { compact, count } from "../format";
import { type Columns, Loaded, Table } from "../table";

interface Rule {
  name: string;
  kind: string;
  group: string;
  from: string[];
  to: string;
  read_rate?: number;
  lag?: number | null;
  keys?: number;
  /** A webhook has neither. */
  emit_rate?: number | null;
  counts?: Record<"emitted" | "late" | "errors" | "missed", number> | null;
}

const SUFFIX = ".tasks";
const BOX = { width: 210, height: 56 };
const GAP = { x: 56, y: 18 };

const COLUMNS: Columns<Rule> = {
  Rule: ({ name, group }) => <a href={href("group", { group })}>{name}</a>,
  Kind: ({ kind, group }) =>
    kind === "webhook" ? <a href={href("letters", { group })}>webhook</a> : kind,
  "Read/s#": (rule) => compact(rule.read_rate),
  "Lag#": (rule) => count(rule.lag),
  "Emitted/s#": (rule) => compact(rule.emit_rate),
  "Emitted#": (rule) => count(rule.counts?.emitted),
  "Late#": (rule) => count(rule.counts?.late),
  "Errors#": (rule) => count(rule.counts?.errors),
  "Missed#": (rule) => count(rule.counts?.missed),
  "Keys with state#": (rule) => count(rule.counts && rule.keys),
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
  const group = `/v1/groups/${segment(name)}`;
  // The console's own parser would keep a rate such as 0.0 as text.
  const measure = (signal: AbortSignal) =>
    send<{ rules: Rule[] }>("GET", `${group}/rules`, { signal, parseJson: JSON.parse });
  const flow = useLoad(name, measure, 1_000);
  const runners = useGet<{ members: unknown[] }>(group, {}, 2_000);
  return (
    <>
      <h1>Rules of {name}</h1>
      <Loaded of={flow}>
        {({ rules }) => (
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
function Graph({ rules }: { rules: Rule[] }) {
  type Box = string | Rule;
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
                  {box.kind} · {compact(box.read_rate)}/s · lag {compact(box.lag)}
                </small>
              </a>
            )}
          </foreignObject>
        ))}
      </svg>
    </section>
  );
}
