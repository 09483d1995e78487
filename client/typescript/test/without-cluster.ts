// Typed events and the kit for tests. The scenes in client/scenes run this file.

import assert from "node:assert/strict";
import { mkdtempSync, rmSync } from "node:fs";
import { tmpdir } from "node:os";
import { test } from "node:test";
import { Decimal } from "decimal.js";
import Sqlite from "libsql";
import { causedBy, Client, type Decision, type EventOf, eventTypes } from "quipu-client";
import { optional, Projection, Repository } from "quipu-client";
import { Scenario } from "quipu-client/testing";
import { z } from "zod";

const types = eventTypes(
  {
    paid: { amount: Decimal, currency: String },
    opened: z.object({ owner: z.uuid(), at: z.coerce.date() }),
    everything: { due: Date, count: BigInt, items: [{ ok: Boolean, at: optional(Date) }] },
  },
  {
    upcasts: {
      paid: [
        ({ sum }: { sum: number }) => ({ amount: sum }),
        (it: object) => ({ ...it, currency: "EUR" }),
      ],
    },
  },
);
const noon = new Date("2030-01-02T12:00:00Z");
const paid = (amount: Decimal.Value) =>
  ({ type: "paid", data: { amount: new Decimal(amount), currency: "EUR" } }) as const;
const stored = (type: string, data: unknown, more = {}) => ({
  specversion: "1.0",
  type,
  data,
  ...more,
});
const total = (sum: Decimal, event: EventOf<typeof types>) =>
  event.type === "paid" ? sum.plus(event.data.amount) : sum;

function accountsOf(scenario = new Scenario(types)) {
  return new Repository(scenario.client, "t", () => new Decimal(0), total, { cache: 9 });
}

await test("typed events come back as they were", async () => {
  const { client } = new Scenario(types);
  const everything = {
    due: noon,
    count: 2n ** 70n,
    items: [{ ok: true, at: noon }, { ok: false }],
  };
  const opened = { owner: "0f8fad5b-d9cb-469f-a165-70867728950e", at: noon };
  await client.append("t", { type: "everything", data: everything }, { key: "k" });
  await client.append("t", [{ type: "opened", data: opened }, paid("0.1")], { key: "k" });
  const { events } = await client.load("t", "k");
  assert.deepEqual(
    events.map((it) => it.data),
    [everything, opened, paid("0.1").data],
  );
});

await test("an event that no reader could take neither compiles nor is appended", async () => {
  const { client } = new Scenario(types);
  const data = { due: noon, count: 1n, items: [{ ok: true, at: "soon" }] };
  await assert.rejects(
    // @ts-expect-error `at` is no date
    client.append("t", { type: "everything", data }, { key: "k" }),
    /ShapeError: a new everything: data.items\[0\].at is "soon", which is no Date/,
  );
  // @ts-expect-error the data is missing
  await assert.rejects(client.append("t", { type: "opened" }, { key: "k" }), /data.owner: /);
  assert.equal((await client.load("t", "k")).version, 0);
});

await test("old shapes are upcast, and a newer one is refused", async () => {
  const old = [stored("paid", { sum: 1.1 }), stored("paid", { amount: "2" }, { dataversion: 2 })];
  const scenario = new Scenario(types).given({ "t/k": [...old, paid(3), stored("other", 4)] });
  assert.equal((await accountsOf(scenario).load("k")).state.toString(), "6.1");
  scenario.given({ "t/k": [stored("paid", {}, { dataversion: 4 })] });
  await assert.rejects(
    accountsOf(scenario).load("k"),
    /t\/0:4: it has shape 4, and this program 3/,
  );
});

await test("a scenario compares all that a command appends", async () => {
  const scenario = new Scenario(types).given({ "t/a/1": [paid(2), paid(2)] });
  const accounts = accountsOf(scenario);
  scenario.when(() => accounts.execute("a/1", (sum) => [paid(sum)]));
  await scenario.expect({ "t/a/1": [paid(4)] });
  await assert.rejects(scenario.expect({ "t/b": [paid(8)] }), assert.AssertionError);
  await assert.rejects(scenario.expect({ "t/a/1": [paid(15)] }), assert.AssertionError);
  await assert.rejects(scenario.expect({}), assert.AssertionError);
});

await test("the events of a command share a correlation, which may be a request's", async () => {
  const accounts = accountsOf();
  const { client } = accounts;
  const command = () =>
    client.decide((it) => ["a", "b"].map((key) => it.append(accounts, key, paid(1))));
  await command();
  await causedBy("request-1", command);
  const [a, b] = [(await client.load("t", "a")).events, (await client.load("t", "b")).events];
  for (const events of [a, b]) {
    assert.deepEqual(
      events.map((it) => it.correlationId),
      [a[0]?.id, "request-1"],
    );
  }
});

await test("a command that would lose events or a condition is refused", async () => {
  const accounts = accountsOf();
  const ended = await accounts.client.decide((it) => it);
  const commands: Record<string, (decision: Decision) => unknown> = {
    "give them to `decision.append`": () => [paid(1)],
    "has returned": () => ended.append(accounts, "k", paid(1)),
    "before you append": (it) => (it.append(accounts, "k", paid(1)), it.load(accounts, "k")),
    "its own client": (it) => it.load(accountsOf(), "k"),
    "not awaited": (it) => void it.load(accounts, "k"),
  };
  for (const [text, command] of Object.entries(commands)) {
    await assert.rejects(accounts.client.decide(command), new RegExp(text));
  }
});

await test("the cache copies a state with its classes and cycles", async () => {
  class Tally {
    self = this;
    seen = new Map([["ids", new Set<unknown>()]]);
    add(id: unknown) {
      return this.self.seen.get("ids")?.add(id) && this;
    }
  }
  const { client } = new Scenario().given({ "t/k": [{ type: "t", id: "1" }] });
  const evolve = (tally: Tally, { id }: { id: unknown }) => tally.add(id)!;
  const tallies = new Repository(client, "t", () => new Tally(), evolve, { cache: 1 });
  (await tallies.load("k")).state.add("damage");
  await client.append("t", { type: "t", id: "2" }, { key: "k" });
  assert.deepEqual((await tallies.load("k")).state.seen.get("ids"), new Set(["1", "2"]));
});

await test("a snapshot keeps what JSON lacks, and is only for the same evolve", async () => {
  const { client } = new Scenario().given({ "t/k": [{ type: "t" }] });
  const state = { at: noon, map: new Map([[1n, new Set([NaN])]]), list: ["Date", undefined, null] };
  let count = 0;
  const load = async (evolve: () => unknown) => {
    const snapshots = { name: "v1", every: 1 };
    return (await new Repository(client, "t", (): unknown => 0, evolve, { snapshots }).load("k"))
      .state;
  };
  const evolve = () => (count++, state);
  assert.deepEqual([await load(evolve), await load(evolve), count], [state, state, 1]);
  assert.equal(await load(() => "changed"), "changed");
});

await test("a snapshot keeps decimals, and an object that the state has twice", async () => {
  const { client } = new Scenario().given({ "t/k": [{ type: "t" }] });
  const loan = { fine: new Decimal("2.50") };
  const state = { all: new Map([["a", loan]]), last: loan, own: JSON.parse('{"__proto__":1}') as 1 };
  let count = 0;
  const evolve = () => (count++, state);
  const snapshots = { name: "v1", every: 1, classes: [Decimal] };
  const load = () => new Repository(client, "t", () => state, evolve, { snapshots }).load("k");
  await load();
  const read = (await load()).state;
  assert.deepEqual([read, count], [state, 1]);
  assert.equal(read.all.get("a"), read.last);
});

await test("a snapshot refuses a class that it can't make again", () => {
  class Money {
    constructor(readonly amount: string) {}
  }
  const open = (classes: (typeof Money)[]) => () => {
    const snapshots = { name: "v1", classes };
    const initial = () => ({ due: new Money("1") });
    new Repository(new Scenario().client, "t", initial, (it) => it, { snapshots });
  };
  assert.throws(open([]), /state.due is a Money, which the snapshots' classes lack/);
  assert.throws(open([Money]), /does not make again/);
});

await test("a projection commits only at complete pages", async (t) => {
  const folder = mkdtempSync(`${tmpdir()}/quipu-`);
  t.after(() => rmSync(folder, { recursive: true }));
  const connect = () => new Sqlite(`${folder}/model.db`);
  const [stop, counts] = [new AbortController(), [] as number[]];
  // The cursors 1 and 3 are within atomic appends.
  const fetch = (url: unknown) => {
    const cursor = Number(new URL(url as string).searchParams.get("cursor") ?? -1) + 1;
    if (cursor) counts.push(connect().prepare("SELECT * FROM seen").all().length);
    if (cursor === 3) stop.abort();
    const page = { cursor: `${cursor}`, more: true, complete: cursor % 2 === 0 };
    return Promise.resolve(Response.json({ ...page, events: cursor ? [{}] : [] }));
  };
  const handle = (db: Sqlite.Database) => db.exec("INSERT INTO seen VALUES (1)");
  const options = { connect, setup: "CREATE TABLE seen (n)" };
  const projection = new Projection(new Client(undefined, { fetch }), "p", "t", handle, options);
  await projection.run({ signal: stop.signal });
  assert.deepEqual([...counts, connect().prepare("SELECT * FROM seen").all().length], [0, 0, 2, 2]);
});
