// The consumers, handlers and rules that have stopped, from the cluster's metrics.

import type { ComponentChild } from "preact";
import { href } from "../address";
import { send, useLoad } from "../api";
import { count, duration } from "../format";
import { wrapped } from "../links";
import { ruleFileOf } from "../own-topics";
import { type Columns, Table } from "../table";

export interface Stoppage {
  kind: string;
  name: string;
  link: string;
  what: string;
}

type Series = { value: number } & Record<"name" | "group" | "topic" | "status", string> &
  Record<"rules" | "rule", string>;

/** As the alerts have them: how late a deadline may be, and how far a group with members may lag. */
export const OVERDUE_MS = 60_000;
export const LAG_MS_MAX = 300_000;

/** The findings of health that this list has in detail. */
export const STOPPAGE_FINDINGS = ["dead_letters", "no_runner", "deadline_overdue", "circuit_open"];

const INCOMPLETE_SERIES = ["quipu_cluster_metrics_unmeasured", "quipu_cluster_metrics_dropped"];

const COLUMNS: Columns<Stoppage> = {
  Kind: (it) => it.kind,
  Name: (it): ComponentChild => <a href={it.link}>{wrapped(it.name)}</a>,
  Problem: (it) => <b class="long critical">{it.what}</b>,
};

export function useStoppages() {
  const load = async (signal: AbortSignal) => {
    // Only an error is JSON.
    const parseJson = (text: string) => (text[0] === "{" ? (JSON.parse(text) as object) : { text });
    const call = { signal, parseJson };
    const { text } = await send<{ text: string }>("GET", "/v1/metrics", call);
    const all = parseMetrics(text);
    const isMissing = ({ name, value }: Series) => value && INCOMPLETE_SERIES.includes(name);
    return { rows: stoppagesOf(all), isComplete: !all.some(isMissing) };
  };
  return useLoad("stoppages", load, 3_000);
}

export function Stoppages({ rows }: { rows: Stoppage[] }) {
  return (
    <section class="alarm">
      <h2>Stopped</h2>
      <Table rows={rows} columns={COLUMNS} />
    </section>
  );
}

function stoppagesOf(all: Series[]): Stoppage[] {
  const series = (name: string) => all.filter((it) => it.name === `quipu_${name}`);
  const files = series("rules_runners");
  const members = new Map(series("group_members").map((it) => [it.group, it.value]));
  const records = new Map(series("group_lag_records").map((it) => [`${it.group} ${it.topic}`, it]));
  const ofRules = ({ rules, rule }: Series, what: string) => ({
    kind: "Rules",
    name: rule ? `${rules}.${rule}` : rules,
    link: href("rules", { group: rules, rule }),
    what,
  });
  const fileNames = files.map((it) => it.rules);
  const isUnattended = (group: string) => !members.get(group) && !ruleFileOf(group, fileNames);
  const lagging = series("group_lag_seconds").flatMap(({ group, topic, value }) => {
    const ms = value * 1000;
    if (isUnattended(group) ? ms === 0 : ms < LAG_MS_MAX) return [];
    const lag = count(records.get(`${group} ${topic}`)?.value);
    const state = isUnattended(group) ? "No members" : "Behind";
    const what = `${state}; its lag in ${topic} is ${lag}, or ${duration(ms)}`;
    return { kind: "Group", name: group, link: href("group", { group }), what };
  });
  return [
    ...files.filter((it) => !it.value).map((it) => ofRules(it, "No runner")),
    ...series("rule_circuit_open")
      .filter((it) => it.value)
      .map((it) => ofRules(it, "The webhook's service fails, so its circuit is open")),
    ...series("rule_overdue_seconds")
      .filter((it) => it.value * 1000 >= OVERDUE_MS)
      .map((it) => ofRules(it, `A deadline is overdue by ${duration(it.value * 1000)}`)),
    ...series("group_dead_letters")
      .filter((it) => it.value && (it.status === "failed" || isUnattended(it.group)))
      .map(({ group, status, value }) => ({
        kind: "Handler",
        name: group,
        link: href("letters", { group }),
        what: `${status === "failed" ? "Dead letters" : "Letters that wait for a handler"}: ${count(value)}`,
      })),
    ...lagging,
  ];
}

/** Reads Prometheus's text format. */
function parseMetrics(text: string): Series[] {
  return [...text.matchAll(/^(\w+)(?:\{(.*)\})? (\S+)$/gm)].map(([, name, labels = "", value]) => {
    const pairs = [...labels.matchAll(/(\w+)="((?:[^"\\]|\\.)*)"/g)].map(([, label, text = ""]) => [
      label,
      text.replace(/\\(.)/g, (_, escaped: string) => (escaped === "n" ? "\n" : escaped)),
    ]);
    return { ...Object.fromEntries(pairs), name, value: Number(value) } as Series;
  });
}
