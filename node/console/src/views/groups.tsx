// The list of consumer groups, and one group with its members, its lag and a seek.

import { segment } from "client/encoding";
import { useState } from "preact/hooks";
import { changed, href, type Params } from "../address";
import { send, useGet } from "../api";
import { Field, Form } from "../form";
import { count, duration, sum } from "../format";
import { type Columns, Loaded, PAGE_ROWS, Table } from "../table";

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

interface GroupJson {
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
  Member: (member) => member.id,
  Name: (member) => member.name,
  Client: (member) => member.client,
  Topics: (member) => member.topics.join(", "),
  "Partitions#": (member) => count(member.partition_count),
};

const LAG_COLUMNS: Columns<Lag> = {
  Topic: ({ topic }) => <a href={href("topic", { topic })}>{topic}</a>,
  "Partition#": (lag) => lag.partition,
  "Committed#": (lag) => count(lag.committed_offset),
  "End#": (lag) => count(lag.end_offset),
  "Lag#": (lag) => count(lag.lag),
  "Lag in time#": (lag) => duration(lag.lag_ms),
  Member: (lag) => lag.member_id,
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
  const columns: Columns<string> = {
    Group: (group) => <a href={href("group", { group })}>{group}</a>,
    State: (group) => <Summary group={group} />,
  };
  return (
    <>
      <h1>Groups</h1>
      <section>
        <Loaded of={list}>
          {({ groups, more }) => (
            <>
              <Table rows={groups} columns={columns} rowKey={String} />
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

export function Group({ params: { group: name = "" } }: { params: Params }) {
  const path = `/v1/groups/${segment(name)}`;
  const group = useGet<GroupJson>(path, {}, 2_000);
  const remove = () => send("DELETE", path).then(() => location.assign(href("groups")));
  return (
    <>
      <h1>{name}</h1>
      <Loaded of={group}>
        {(group) => (
          <>
            <section>
              <h2>{summary(group)}</h2>
              <Table rows={group.partitions} columns={LAG_COLUMNS} />
            </section>
            <section>
              <h2>Members</h2>
              <Table rows={group.members} columns={MEMBER_COLUMNS} />
            </section>
            <div class="columns">
              <Seek name={name} path={`${path}/seek`} topic={group.partitions[0]?.topic} />
              <section>
                <h2>Delete the group and its offsets</h2>
                <Form button="Delete" confirm={name} submit={remove} />
              </section>
            </div>
          </>
        )}
      </Loaded>
    </>
  );
}

function Summary({ group }: { group: string }) {
  const { data, error } = useGet<GroupJson>(`/v1/groups/${encodeURIComponent(group)}`, {}, 30_000);
  return <>{error?.message ?? (data ? summary(data) : "…")}</>;
}

function summary({ settled, members, partitions }: GroupJson): string {
  const bound = partitions.some(({ lag }) => lag === null) ? "at least " : "";
  const records = count(sum(partitions.map(({ lag }) => lag ?? 0)));
  const time = duration(Math.max(0, ...partitions.map(({ lag_ms }) => lag_ms ?? 0)));
  return `Members: ${members.length}${settled ? "" : ", rebalancing"} · Lag: ${bound}${records} records, ${time}`;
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
    <section aria-label="Seek">
      <h2>Seek</h2>
      <div onInput={() => plan(undefined)}>
        <Form button="Preview" submit={(fields) => seek(fields, true)}>
          <Field label="Topic" name="topic" value={topic} />
          <Field label="Position" name="to" hint="earliest, latest, -5, @-1h" />
        </Form>
      </div>
      {planned && <Table rows={planned.moves} columns={MOVE_COLUMNS} />}
      {planned?.isDone === false && (
        <Form button="Seek" confirm={name} submit={() => seek(planned.fields, false)} />
      )}
      {planned?.isDone && (
        <p class="notice good" role="status">
          The offsets were moved.
        </p>
      )}
    </section>
  );
}
