// The list of consumer groups, and one group with its members, its lag and a seek.

import { segment } from "client/encoding";
import { useState } from "preact/hooks";
import { changed, href, type Params } from "../address";
import { send, useGet, useLoad } from "../api";
import { Field, Form } from "../form";
import { count, duration, positionOf, sum } from "../format";
import { groupLink, linkList, topicLink, wrapped } from "../links";
import { ruleFileOf, ruleFiles, type TopicList } from "../own-topics";
import { type Columns, Loaded, PAGE_ROWS, Table } from "../table";
import { LAG_MS_MAX } from "./stopped";

interface Member {
  id: string;
  name: string | null;
  client: string;
  topics: string[];
  partition_count: number;
}

interface Lag {
  topic: string;
  partition: number;
  committed_offset: number | null;
  end_offset: number | null;
  lag: number | null;
  lag_ms: number | null;
  member_id: string | null;
}

export interface GroupJson {
  name: string;
  dead_letters: { failed: number; waiting: number } | null;
  settled: boolean;
  members: Member[];
  partitions: Lag[];
}

interface Move {
  partition: number;
  from: number | null;
  to: number;
}

const MEMBER_COLUMNS: Columns<Member> = {
  Member: nameOf,
  Client: (member) => member.client,
  Topics: (member) => linkList(member.topics, topicLink),
  "Partitions#": (member) => count(member.partition_count),
};

const LAG_COLUMNS: Columns<Lag> = {
  Topic: ({ topic }) => topicLink(topic),
  "Partition#": (lag) => lag.partition,
  "Committed#": ({ topic, partition, committed_offset: from, lag }) =>
    lag ? (
      <a href={href("topic", { topic, partitions: partition, from })}>{count(from)}</a>
    ) : (
      count(from)
    ),
  "End#": (lag) => count(lag.end_offset),
  "Lag#": (lag) => count(lag.lag),
  "Lag in time#": (lag) => duration(lag.lag_ms),
};

const SORT_KEYS = {
  Group: (group: GroupJson) => group.name,
  "Lag#": (group: GroupJson) => -records(group),
  "Lag in time#": (group: GroupJson) => -lagMs(group),
  "Dead letters#": (group: GroupJson) => -(group.dead_letters?.failed ?? 0),
};

const MOVE_COLUMNS: Columns<Move> = {
  Partition: (move) => move.partition,
  "From#": (move) => count(move.from),
  "To#": (move) => count(move.to),
  Effect: ({ from, to }) =>
    from === null || from === to
      ? null
      : `${to > from ? "skips" : "repeats"} ${count(Math.abs(to - from))}`,
};

export function Groups({ params: { after } }: { params: Params }) {
  const list = useGet<{ groups: string[]; more: boolean }>(
    "/v1/groups",
    { after, limit: PAGE_ROWS },
    5_000,
  );
  return (
    <>
      <h1>Groups</h1>
      <section>
        <Loaded of={list}>
          {({ groups, more }) => (
            <>
              <GroupTable names={groups} />
              {more && (
                <p class="right">
                  <a href={changed({ after: groups.at(-1) })}>Next page</a>
                </p>
              )}
            </>
          )}
        </Loaded>
      </section>
    </>
  );
}

/** With `topic`, the lag is that of this topic alone. */
export function GroupTable({ names, topic }: { names: string[]; topic?: string }) {
  const list = useLoad(names.join("\n"), (signal) => describeGroups(names, signal), 5_000);
  const ofTopic = (group: GroupJson) => ({
    ...group,
    partitions: group.partitions.filter((it) => it.topic === (topic ?? it.topic)),
  });
  return (
    <Loaded of={list}>
      {({ groups }) => <Summaries groups={groups.map(ofTopic)} sortKeys={SORT_KEYS} />}
    </Loaded>
  );
}

export function Group({ params: { group: name = "" } }: { params: Params }) {
  const path = `/v1/groups/${segment(name)}`;
  const group = useGet<GroupJson>(path, {}, 2_000);
  const members = new Map(group.data?.members.map((member) => [member.id, nameOf(member)]));
  const lagColumns = { ...LAG_COLUMNS, Member: (lag: Lag) => members.get(lag.member_id ?? "") };
  const remove = () => send("DELETE", path).then(() => location.assign(href("groups")));
  return (
    <>
      <h1>{name}</h1>
      <Loaded of={group}>
        {(group) => (
          <>
            <section>
              <Summaries groups={[group]} />
            </section>
            <section>
              <h2>Partitions</h2>
              <Table rows={group.partitions} columns={lagColumns} />
            </section>
            <section>
              <h2>Members</h2>
              <Table rows={group.members} columns={MEMBER_COLUMNS} />
            </section>
            <div class="columns">
              <Seek name={name} path={`${path}/seek`} topic={group.partitions[0]?.topic} />
              <section>
                <details>
                  <summary>Delete the group and its offsets</summary>
                  <Form button="Delete" confirm={name} submit={remove} />
                </details>
              </section>
            </div>
          </>
        )}
      </Loaded>
    </>
  );
}

/** A group that does not answer becomes a warning. */
export async function describeGroups(names: string[], signal: AbortSignal) {
  const warnings: string[] = [];
  const groups = names.map(async (name) => {
    try {
      return [await send<GroupJson>("GET", `/v1/groups/${segment(name)}`, { signal })];
    } catch (error) {
      warnings.push(`${name}: ${(error as Error).message}`);
      return [];
    }
  });
  return { groups: (await Promise.all(groups)).flat(), warnings };
}

export function letterLink({ name: group, dead_letters }: GroupJson) {
  if (!dead_letters) return null;
  return (
    <a class={dead_letters.failed ? "critical" : undefined} href={href("letters", { group })}>
      {count(dead_letters.failed)} failed
      {dead_letters.waiting > 0 && <div>{count(dead_letters.waiting)} waiting</div>}
    </a>
  );
}

function Summaries({ groups, sortKeys }: { groups: GroupJson[]; sortKeys?: typeof SORT_KEYS }) {
  const topics = useGet<TopicList>("/v1/topics", {}, 30_000);
  const files = topics.data ? ruleFiles(topics.data) : [];
  const columns: Columns<GroupJson> = {
    Group: ({ name }) => groupLink(name),
    State: (group) => stateOf(group, ruleFileOf(group.name, files)),
    "Members#": ({ name, members }) =>
      (ruleFileOf(name, files) ?? name) === name ? count(members.length) : null,
    Topics: (group) => linkList([...new Set(group.partitions.map((it) => it.topic))], topicLink),
    "Lag#": (group) =>
      (group.partitions.some(({ lag }) => lag === null) ? "≥ " : "") + count(records(group)),
    "Lag in time#": (group) => duration(lagMs(group)),
    "Dead letters#": letterLink,
  };
  return (
    <Table rows={groups} {...{ columns, sortKeys }} rowKey={(it) => it.name} empty="No groups." />
  );
}

function stateOf(group: GroupJson, file?: string) {
  if (file) return <a href={href("rules", { group: file })}>of rules</a>;
  if (!group.members.length) {
    return lagMs(group) || group.dead_letters?.waiting ? (
      <b class="critical">stopped</b>
    ) : (
      <span class="dim">no members</span>
    );
  }
  if (lagMs(group) >= LAG_MS_MAX) return <b class="critical">behind</b>;
  return group.settled ? (
    <span class="good">running</span>
  ) : (
    <span class="warning">rebalancing</span>
  );
}

function records({ partitions }: GroupJson): number {
  return sum(partitions.map(({ lag }) => lag ?? 0));
}

function lagMs({ partitions }: GroupJson): number {
  return partitions.reduce((most, { lag_ms }) => Math.max(most, lag_ms ?? 0), 0);
}

/** The id of a member is mostly two UUIDs. */
function nameOf({ id, name, client }: Member) {
  return <span title={id}>{wrapped(name ?? `${client} …${id.slice(-6)}`)}</span>;
}

function Seek({ name, path, topic }: { name: string; path: string; topic?: string }) {
  const [planned, plan] = useState<{ fields: Params; moves: Move[]; isDone: boolean }>();
  const seek = async (fields: Params, dry_run: boolean) => {
    if (dry_run) plan(undefined);
    const { moves } = await send<{ moves: Move[] }>("POST", path, {
      body: JSON.stringify({ ...fields, dry_run }),
    });
    plan({ fields, moves, isDone: !dry_run });
  };
  return (
    <section aria-label="Reset the offsets">
      <h2>Reset the offsets</h2>
      <p>Stop the members first.</p>
      <p class="dim">
        <code>event@-1h</code> goes by the events' own times. <code>@-1h</code> and the lag go by
        the time of their append.
      </p>
      <div onInput={() => plan(undefined)}>
        <Form
          button="Preview"
          submit={({ to, at, ...rest }) => seek({ ...rest, to: positionOf(to, at) }, true)}
        >
          <Field label="Topic" name="topic" value={topic} />
          <Field label="Partitions" name="partitions" hint="all, or 0-3,7" />
          <Field label="Position" name="to" hint="earliest, latest, event@-1h" />
          <Field label="Or a time of events" name="at" type="datetime-local" />
        </Form>
      </div>
      {planned && <Table rows={planned.moves} columns={MOVE_COLUMNS} />}
      {planned?.isDone === false && (
        <Form button="Reset" confirm={name} submit={() => seek(planned.fields, false)} />
      )}
      {planned?.isDone && (
        <p class="notice good" role="status">
          The offsets were moved.
        </p>
      )}
    </section>
  );
}
