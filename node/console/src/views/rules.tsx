// The files of rules that have run here, and the flow of one between its topics, with rates and lag.

import { segment } from "client/encoding";
import { NotFoundError } from "client/errors";
import { changed, href, type Params } from "../address";
import { send, useGet, useLoad } from "../api";
import { compact, count, time } from "../format";
import { wrapped } from "../links";
import { ruleFiles, type TopicList } from "../own-topics";
import { type Columns, Loaded, Table } from "../table";
import type { GroupJson } from "./groups";
import { isOpen, RuleDetails } from "./rule";
import { OVERDUE_MS } from "./stopped";

export interface Rule {
  name: string;
  kind: string;
  group: string;
  from: string[];
  to: string;
  definition: Record<string, unknown> | null;
  next_due_ms?: number | null;
  open_until_ms?: number | null;
  read_rate?: number;
  lag?: number | null;
  keys?: number;
  /** A webhook has none. */
  counts?: Record<"emitted" | "late" | "errors" | "missed", number> | null;
}

const BOX = { width: 220, height: 56 };
const GAP = { x: 56, y: 14 };

export function Rules({ params: { group, rule } }: { params: Params }) {
  return group ? <Flow name={group} chosen={rule} /> : <Files />;
}

function Files() {
  const list = useGet<TopicList>("/v1/topics", {}, 5_000);
  const columns: Columns<string> = {
    Name: (name) => <a href={href("rules", { group: name })}>{wrapped(name)}</a>,
    "Runners#": (name) => <Runners name={name} />,
  };
  const empty = "None yet; quipu run runs a file of rules.";
  return (
    <>
      <h1>Rules</h1>
      <section>
        <Loaded of={list}>
          {(list) => <Table rows={ruleFiles(list)} {...{ columns, empty }} rowKey={(it) => it} />}
        </Loaded>
      </section>
    </>
  );
}

function Runners({ name }: { name: string }) {
  const { data, error } = useRunners(name);
  if (error) return <span class="warning">{error.message}</span>;
  return data === 0 ? <b class="critical">none</b> : <>{count(data)}</>;
}

/** Runners that have stopped before their first commit leave no group. */
function useRunners(name: string) {
  const load = (signal: AbortSignal) =>
    send<GroupJson>("GET", `/v1/groups/${segment(name)}`, { signal }).then(
      ({ members }) => members.length,
      (error: unknown) => {
        if (error instanceof NotFoundError) return 0;
        throw error;
      },
    );
  return useLoad(name, load, 2_000);
}

function Flow({ name, chosen }: { name: string; chosen?: string }) {
  const group = `/v1/groups/${segment(name)}`;
  // The console's own parser would keep a rate such as 0.0 as text.
  const measure = (signal: AbortSignal) =>
    send<{ rules: Rule[] }>("GET", `${group}/rules`, { signal, parseJson: JSON.parse });
  const flow = useLoad(name, measure, 1_000);
  const runners = useRunners(name).data;
  const rejected = ({ counts, definition }: Rule, kind: "late" | "errors") => {
    const topic = (definition?.[kind] as string | undefined) ?? `${name}.rejected`;
    const shown = count(counts?.[kind]);
    return counts?.[kind] ? <a href={href("topic", { topic })}>{shown}</a> : shown;
  };
  const columns: Columns<Rule> = {
    Rule: (rule) => (
      <a href={changed({ rule: rule.name })} aria-current={rule.name === chosen}>
        {wrapped(rule.name)}
      </a>
    ),
    Kind: (rule) => rule.kind,
    State: (rule) => {
      const problem = problemOf(rule, runners);
      return problem ? <b class="critical">{problem}</b> : <span class="good">running</span>;
    },
    "Read/s#": (rule) => compact(rule.read_rate),
    "Lag#": ({ group, lag }) => <a href={href("group", { group })}>{count(lag)}</a>,
    "Emitted#": (rule) => count(rule.counts?.emitted),
    "Late#": (rule) => rejected(rule, "late"),
    "Errors#": (rule) => rejected(rule, "errors"),
    "Missed#": (rule) => count(rule.counts?.missed),
    "Keys#": (rule) => count(rule.counts && rule.keys),
    "Next deadline": (rule) => time(rule.next_due_ms),
  };
  return (
    <>
      <h1>Rules of {name}</h1>
      <Loaded of={flow}>
        {({ rules }) => {
          const rule = rules.find((rule) => rule.name === chosen);
          return (
            <>
              <section class={runners === 0 ? "alarm" : undefined}>
                <h2 class={runners === 0 ? "critical" : undefined}>Runners: {count(runners)}</h2>
                <Table rows={rules} columns={columns} />
              </section>
              {rule && <RuleDetails key={chosen} file={name} rule={rule} />}
              <Graph rules={rules} runners={runners} />
            </>
          );
        }}
      </Loaded>
    </>
  );
}

function problemOf(rule: Rule, runners?: number): string | undefined {
  if (runners === 0) return "no runner";
  if (isOpen(rule)) return "circuit open";
  if (Date.now() - (rule.next_due_ms ?? Infinity) >= OVERDUE_MS) return "overdue";
}

/** Each box is one column to the right of the first box that leads to it. */
function Graph({ rules, runners }: { rules: Rule[]; runners?: number }) {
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
    <section class="graph" aria-label="Flow">
      <svg width={width} viewBox={`0 0 ${width} ${Math.max(...heights) * (BOX.height + GAP.y)}`}>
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
              <a href={box.includes("://") ? undefined : href("topic", { topic: box })} title={box}>
                <b>{box}</b>
                <small class="dim">{box.includes("://") ? "service" : "topic"}</small>
              </a>
            ) : (
              <a
                class={problemOf(box, runners) ? "rule alarm" : "rule"}
                href={changed({ rule: box.name })}
                title={box.name}
              >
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
