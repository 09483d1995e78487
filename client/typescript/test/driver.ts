// Lets the scenes in client/scenes use this client: reads calls as JSON lines, and prints results.
// client/scenes/drivers.py describes the calls.

import { createInterface } from "node:readline";
import type { Event, NewEvent, RepositoryOptions } from "quipu-client";
import { Client, parseJson, QuipuError, Repository, stringifyJson } from "quipu-client";

const warnings: string[] = [];
const client = new Client(process.argv[2], {
  ...(parseJson(process.argv[3] ?? "{}") as object),
  onWarning: (warning) => warnings.push(warning),
});

const repositories = new Map<string, Repository<unknown[]>>();
let evolved = 0;

async function take<T>(events: AsyncIterable<T>, count = Infinity) {
  const taken = [];
  for await (const event of events) if (taken.push(event) === count) break;
  return taken;
}

const calls = {
  read: (topic: string, options: object) => take(client.read(topic, options)),
  follow: (topic: string, count: number, options: object) =>
    take(client.follow(topic, options), count),
  async consume(topic: string, count: number, then: string, options: { group: string }) {
    const [taken, stop, failure] = [[] as Event[], new AbortController(), new Error()];
    const consumed = client.consume(topic, { ...options, signal: stop.signal }, async (event) => {
      if (then === "dawdle") await new Promise((wake) => setTimeout(wake, 300));
      if (taken.push(event) < count) return;
      if (then === "fail") throw failure;
      stop.abort();
    });
    await consumed.catch((error: Error) => error === failure || Promise.reject(error));
    return taken;
  },
  async copy(topic: string, to: string, count: number, options: { group: string }) {
    const failure = new Error();
    const copied = client.consume(topic, options, async ({ data }, commit) => {
      await client.appendAtomic([{ topic: to, events: { type: "copied", data } }], commit);
      if (--count === 0) throw failure;
    });
    await copied.catch((error: Error) => error === failure || Promise.reject(error));
  },
  async process(topic: string, count: number, poison: number[], options: { group: string }) {
    const [handled, stop] = [[] as Event[], new AbortController()];
    await client.process<number>(topic, { ...options, signal: stop.signal }, async (event) => {
      await new Promise((wake) => setTimeout(wake, 50));
      if (poison.includes(event.data)) throw new Error(`poison ${event.data}`);
      if (handled.push(event) >= count) stop.abort();
    });
    return handled;
  },
  execute(topic: string, key: string, events: NewEvent[]) {
    const count = (count: number) => count + 1;
    return new Repository(client, topic, () => 0, count).execute(key, () => events);
  },
  token: () => client.token,
  keys: (topic: string) => take(client.keys(topic)),
  async collect(topic: string, key: string, how: string, options: RepositoryOptions) {
    const evolve = (state: unknown[], { data }: Event) => (evolved++, state.push(data), state);
    const name = JSON.stringify([topic, options]);
    const lists =
      repositories.get(name) ?? new Repository(client, topic, () => [], evolve, options);
    repositories.set(name, lists);
    let seen;
    const command = (state: unknown[]) => {
      seen = [...state];
      state.push("damage");
      return [{ type: "t", data: "+" }];
    };
    evolved = 0;
    if (how === "load") command((await lists.load(key)).state);
    else if (how === "execute") await lists.execute(key, command);
    else
      await client.decide(async (it) => it.append(lists, key, command(await it.load(lists, key))));
    return { state: seen, evolved };
  },
  transfer(topic: string, limitsTopic: string, payer: string, payee: string, amount: number) {
    const add = (total: number, { data }: Event<number>) => total + data;
    const accounts = new Repository(client, topic, () => 0, add);
    const limits = new Repository(client, limitsTopic, () => 0, add);
    return client.decide(async (decision) => {
      const [paying, paid, limit] = await Promise.all([
        decision.load(accounts, payer),
        decision.load(accounts, payee),
        decision.load(limits, "limit"),
      ]);
      if (paying < amount || paid + amount > limit) return false;
      decision.append(accounts, payer, { type: "paid", data: -amount });
      decision.append(accounts, payee, { type: "received", data: amount });
      return true;
    });
  },
  async book(topic: string, course: string, student: string, seats: number) {
    const tags = [`course:${course}`, `student:${student}`];
    const { events } = await client.decideByQuery(topic, [{ tags: tags.slice(0, 1) }], {
      initial: () => 0,
      evolve: (count) => count + 1,
      decide: (count) => (count < seats ? [{ type: "booked", data: count, tags }] : []),
    });
    return events.length > 0;
  },
  increment(topic: string, key: string) {
    const counters = new Repository<number, number>(
      client,
      topic,
      () => 0,
      (_, { data }) => data,
    );
    return counters.execute(key, (count) => [{ type: "counted", data: count + 1 }]);
  },
};

/** Swaps `Uint8Array` and `{bytes: HEX}`. */
function swapBytes(value: unknown): unknown {
  if (value instanceof Uint8Array) return { bytes: Buffer.from(value).toString("hex") };
  if (Array.isArray(value)) return value.map(swapBytes);
  if (typeof value !== "object" || !value) return value;
  if ("bytes" in value) return Buffer.from(value.bytes as string, "hex");
  return Object.fromEntries(Object.entries(value).map(([name, it]) => [name, swapBytes(it)]));
}

for await (const line of createInterface(process.stdin)) {
  const [name, ...args] = swapBytes(parseJson(line)) as [string, ...unknown[]];
  const call = Reflect.get(name in calls ? calls : client, name) as (...args: unknown[]) => unknown;
  try {
    console.log(
      stringifyJson({
        result: swapBytes(await call.apply(client, args)),
        warnings: warnings.splice(0),
      }),
    );
  } catch (error) {
    if (!(error instanceof QuipuError)) throw error;
    console.log(stringifyJson({ error: error.name, problem: error.problem }));
  }
}
