// Typed events with tags, on a node of its own. client/scenes/test_queries.py runs this file, and
// has what all clients share.

import assert from "node:assert/strict";
import { test } from "node:test";
import { Client, copyOf, eventTypes, TagConflictError } from "quipu-client";
import { Scenario, startNode } from "quipu-client/testing";

const types = eventTypes(
  { opened: { course: String, seats: Number }, booked: { course: String, student: String } },
  {
    tags: {
      opened: ({ course }) => [`course:${course}`],
      booked: ({ course, student }) => [`course:${course}`, `student:${student}`],
    },
  },
);
const node = await startNode();
const client = new Client(node.url, { types });
const booked = (student: string) =>
  ({ type: "booked", data: { course: "math", student } }) as const;

async function newTopic(settings = {}) {
  const topic = crypto.randomUUID();
  await client.createTopic(topic, { settings: { tags: "indexed", ...settings } });
  return topic;
}

await test("an event has the tags of its type and its own, and so has a copy", async () => {
  const [topic, tags] = [await newTopic(), ["course:math", "student:ada", "term:1"]];
  await client.append(topic, { ...booked("ada"), tags: ["term:1", "course:math"] });
  const { events } = await client.query(topic, { tags: ["term:1"], types: ["booked"] });
  await client.append(topic, events.map(copyOf));
  const all = await Array.fromAsync(client.read(topic), (event) => event.tags);
  assert.deepEqual(all, [tags, tags]);
  const scenario = new Scenario(types).given({ "t/k": [booked("ada")] });
  assert.deepEqual((await scenario.client.load("t", "k")).events[0]?.tags, tags.slice(0, 2));
});

await test("of writers with one condition, exactly one wins", async () => {
  const topic = await newTopic();
  const { condition } = await client.query(topic, { tags: ["course:math"] });
  const append = (_: unknown, at: number) => client.appendUnless(topic, booked(`${at}`), condition);
  const results = await Promise.allSettled(Array.from({ length: 16 }, append));
  const lost = results.filter((it) => "reason" in it && it.reason instanceof TagConflictError);
  assert.deepEqual([lost.length, (await client.query(topic)).events.length], [15, 1]);
});

await test("a command runs again only after a matching event", async () => {
  const [topic, seen] = [await newTopic(), [] as number[]];
  const art = { type: "opened", data: { course: "art", seats: 1 } } as const;
  await client.append(topic, { type: "opened", data: { course: "math", seats: 3 } });
  const { events } = await client.decideByQuery(topic, [{ tags: ["course:math"] }], {
    initial: () => 0,
    evolve: (free, event) => (event.type === "opened" ? event.data.seats : free - 1),
    async decide(free) {
      await client.append(topic, seen.push(free) === 1 ? booked("bob") : art);
      return [booked("ada")];
    },
  });
  assert.deepEqual([seen, events[0]?.offset], [[3, 2], 3]);
});

await test("a command that keeps conflicting ends after the timeout", async () => {
  const [topic, hasty] = [await newTopic(), new Client(node.url, { timeoutMs: 1_000 })];
  const decide = () => client.append(topic, booked("bob")).then(() => [booked("ada")]);
  const command = hasty.decideByQuery(topic, [], { initial: () => 0, evolve: () => 0, decide });
  await assert.rejects(command, TagConflictError);
});

await test("a command whose ids are partly known says so", async () => {
  const topic = await newTopic({ ids: "unique" });
  const command = (...ids: string[]) => {
    const decide = () => ids.map((id) => ({ ...booked(id), id }));
    return client.decideByQuery(topic, [], { initial: () => 0, evolve: () => 0, decide });
  };
  await command("1");
  assert.equal((await command("1")).events[0]?.duplicate, true);
  await assert.rejects(command("1", "2"), { name: "DuplicateIdError" });
});

await test("a lost answer neither stores twice nor conflicts", async () => {
  const topic = await newTopic();
  let callCount = 0;
  const lossy: typeof fetch = async (...call) => {
    const response = await fetch(...call);
    if (callCount++ === 0) throw new Error("lost");
    return response;
  };
  const retrying = new Client(node.url, { types, fetch: lossy });
  await retrying.appendUnless(topic, booked("ada"), { query: { tags: ["student:ada"] } });
  assert.deepEqual([callCount, (await client.query(topic)).events.length], [2, 1]);
});

await test("a query goes on after an empty page, and never may have happened", async () => {
  const pages = [
    { events: [], start_offset: 0, next_offset: 7, more: true, token: "first" },
    { events: [], start_offset: 7, next_offset: 9, more: false, token: "second" },
  ];
  const fetch = () => Promise.try(() => Response.json(pages.shift() ?? assert.fail("lost")));
  const mocked = new Client("http://mock", { fetch, timeoutMs: 50 });
  const { condition } = await mocked.query("t");
  assert.deepEqual(condition, { query: [], fromOffset: 9, token: "first" });
  await assert.rejects(mocked.query("t"), { name: "UnavailableError", mayHaveHappened: false });
});

await test("a misspelt query is refused, because it would match other events", async () => {
  // @ts-expect-error -- an item has `tags`
  await assert.rejects(client.query("t", { tag: "a" }), TypeError);
  // @ts-expect-error -- the client has no such type
  await assert.rejects(client.query("t", { types: ["boked"] }, { limit: 0 }), RangeError);
  // @ts-expect-error -- a condition has `fromOffset`
  await assert.rejects(client.appendUnless("t", [], { query: [], nextOffset: 1 }), TypeError);
});

await node.close();
