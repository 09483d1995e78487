// One rule: its definition, its open deadlines, and a webhook's calls.

import { resource } from "client/client";
import { segment } from "client/encoding";
import { href } from "../address";
import { useGet, useLoad } from "../api";
import { compact, count, duration, time } from "../format";
import { keyLink } from "../links";
import { type Columns, Loaded, Table } from "../table";
import { readPages } from "./events";
import { type GroupJson, letterLink } from "./groups";
import type { Rule } from "./rules";

interface Deadline {
  key: string;
  dueMs: number;
}

/** The open deadlines are what remains of the newest records of the runners' state. */
const STATE_RECORDS_MAX = 10_000;

const DEFINITION_COLUMNS: Columns<[string, unknown]> = {
  Key: ([name]) => <code>{name}</code>,
  Value: ([, value]) => (
    <code class="long">{typeof value === "string" ? value.trim() : JSON.stringify(value)}</code>
  ),
};

export function RuleDetails({ file, rule }: { file: string; rule: Rule }) {
  return (
    <div class="columns">
      <section>
        <h2>Definition of {rule.name}</h2>
        <Table
          rows={Object.entries(rule.definition ?? {})}
          columns={DEFINITION_COLUMNS}
          empty="Its runner is of an older release, which stores no definition."
        />
      </section>
      {rule.kind === "expect" && <Deadlines file={file} rule={rule} />}
      {rule.kind === "webhook" && <Calls rule={rule} />}
    </div>
  );
}

function Deadlines({ file, rule }: { file: string; rule: Rule }) {
  const list = useLoad(rule.name, (signal) => openDeadlines(file, rule.name, signal), 10_000);
  const columns: Columns<Deadline> = {
    Key: ({ key }) => (rule.definition?.by ? key : keyLink(rule.from[0]!, { key })),
    Due: ({ dueMs }) => time(dueMs),
    "In#": ({ dueMs }) =>
      dueMs < Date.now() ? <b class="critical">overdue</b> : duration(dueMs - Date.now()),
  };
  return (
    <section>
      <h2>Open deadlines</h2>
      <Loaded of={list}>{({ deadlines }) => <Table rows={deadlines} columns={columns} />}</Loaded>
    </section>
  );
}

function Calls({ rule }: { rule: Rule }) {
  const group = useGet<GroupJson>(`/v1/groups/${segment(rule.group)}`, {}, 3_000);
  const rows = {
    Circuit: isOpen(rule) ? <b class="critical">open: the service fails</b> : "closed",
    "Events a second": compact(rule.read_rate),
    "Events that wait": <a href={href("group", { group: rule.group })}>{count(rule.lag)}</a>,
    "Failed calls, with their errors": group.data && letterLink(group.data),
  };
  return (
    <section>
      <h2>Calls to {rule.to}</h2>
      <Table rows={Object.entries(rows)} columns={{ Figure: (it) => it[0], Now: (it) => it[1] }} />
    </section>
  );
}

export function isOpen({ open_until_ms }: Rule): boolean {
  return Date.now() < (open_until_ms ?? 0);
}

/** See docs/formats/rules.md. */
async function openDeadlines(file: string, rule: string, signal: AbortSignal) {
  const query = { backward: "true", where: `key.startsWith(${JSON.stringify(`${rule}/`)})` };
  const path = `${resource(`${file}.state`)[0]}/events`;
  const { events, more } = await readPages(path, query, STATE_RECORDS_MAX, 25, signal);
  const states = new Map(events.reverse().map(({ key, data }) => [key, data]));
  const deadlines = [...states].flatMap(([key, state]): Deadline[] => {
    const open = (state as { open?: [number] } | null)?.open;
    return key && open ? [{ key: key.split("/").slice(2).join("/"), dueMs: open[0] }] : [];
  });
  const warnings = more ? ["These are only the deadlines that were opened last."] : [];
  return { deadlines: deadlines.sort((one, other) => one.dueMs - other.dueMs), warnings };
}
