// A command that loads several aggregates, and appends only if all are unchanged.

import { refuseUnrun } from "./arguments.js";
import type { Client } from "./client.js";
import { toBase64 } from "./encoding.js";
import { QuipuError, timedOut } from "./errors.js";
import type { New, Untyped } from "./event-types.js";
import { type CloudEvent, correlate } from "./events.js";
import type { Key } from "./keys.js";
import { type Loaded, needsAnotherLoad, type Repository } from "./repository.js";
import { backOff } from "./transport.js";

type AnyRepository = Repository<Untyped, Untyped>;

interface Change {
  repository: AnyRepository;
  key: Key;
  events: CloudEvent[];
  loads: Loaded<unknown>[];
}

/** What a command of `Client.decide` has loaded, and wants to append. */
export class Decision {
  readonly #client: Client;
  readonly #changes = new Map<string, Change>();
  readonly #checks: (() => Promise<boolean>)[] = [];
  #loadingCount = 0;
  #isOver = false;

  /** @internal */
  constructor(client: Client) {
    this.#client = client;
  }

  /** Returns an aggregate's state. The decision counts only if that stays as it is. */
  async load<S, Data, E>(repository: Repository<S, Data, E>, key: Key): Promise<S> {
    const change = this.#change(repository, key);
    if (change.events.length) throw new RangeError(`load ${String(key)} before you append to it`);
    this.#loadingCount++;
    const loaded = await repository.readLoaded(key).finally(() => this.#loadingCount--);
    change.loads.push(loaded);
    this.#checks.push(() => repository.isLoadedCurrent(loaded));
    return repository.stateOfLoaded(loaded);
  }

  /** Adds one event or several. They are stored when the command returns. */
  append<S, Data, E>(
    repository: Repository<S, Data, E>,
    key: Key,
    events: NoInfer<New<E, Data> | New<E, Data>[]>,
  ): void {
    this.#change(repository, key).events.push(...this.#client.transport.cloudEvents(events));
  }

  /** @internal A refusal, or a result without events, counts only for states that were current. */
  static async untilStored<T>(client: Client, command: (decision: Decision) => T | Promise<T>) {
    const deadline = performance.now() + client.timeoutMs;
    for (let attempt = 0; ; attempt++) {
      const [decision, isLate] = [new Decision(client), performance.now() >= deadline];
      let outcome: { result: T } | undefined;
      try {
        outcome = { result: decision.#end(await command(decision)) };
      } catch (error) {
        if (error instanceof QuipuError || (await decision.#isCurrent())) throw error;
      }
      try {
        if (outcome && (await decision.#store())) return outcome.result;
      } catch (error) {
        if (!needsAnotherLoad(error) || isLate) throw error;
      }
      if (isLate) throw timedOut("the aggregates of the command kept changing");
      await backOff(attempt, 200);
    }
  }

  #change(repository: AnyRepository, key: Key): Change {
    if (this.#isOver) throw new RangeError("the command of this decision has returned");
    if (repository?.client !== this.#client) {
      throw new TypeError("a decision takes repositories of its own client");
    }
    if (typeof key !== "string" && !(key instanceof Uint8Array)) {
      throw new TypeError("a key is a string or a Uint8Array");
    }
    const name = `${repository.topic}/${toBase64(key)}`;
    const change = this.#changes.get(name) ?? { repository, key, events: [], loads: [] };
    this.#changes.set(name, change);
    return change;
  }

  #events(): CloudEvent[] {
    return [...this.#changes.values()].flatMap((it) => it.events);
  }

  #end<T>(result: T): T {
    this.#isOver = true;
    refuseUnrun(result);
    if (this.#loadingCount) throw new TypeError("the command has not awaited a load");
    const isEvent = (it: unknown) => ["type", "data,type"].includes(`${keysOf(it).sort().join()}`);
    if (!this.#events().length && [result].flat().some(isEvent)) {
      throw new TypeError("the command has returned events; give them to `decision.append`");
    }
    return result;
  }

  /** Whether there was a moment at which all aggregates were as they were loaded. */
  async #isCurrent(): Promise<boolean> {
    if (this.#checks.length < 2) return true;
    return (await Promise.all(this.#checks.map((check) => check()))).every(Boolean);
  }

  /** Returns whether the decision counts. */
  async #store(): Promise<boolean> {
    if (!correlate(this.#events()).length) return this.#isCurrent();
    const changes = [...this.#changes.values()].filter((it) => it.events[0] ?? it.loads[0]);
    const parts = await Promise.all(changes.map(checkedPart));
    for (const { repository, events } of changes) await repository.refuseAnIdTwice(events);
    const appended = await this.#client.appendAtomic(parts);
    for (const [at, { repository, key }] of changes.entries()) {
      await repository.checkStored(key, appended[at]!.events);
    }
    return true;
  }
}

/** The part has the token of the check, so that the append fails if the check was stale. */
async function checkedPart({ repository, key, events, loads }: Change) {
  let token: string | undefined;
  for (const loaded of loads.filter((it) => it.version)) {
    const last = await repository.checkLastEvent(loaded);
    token ??= last.token;
  }
  // Of a key that was loaded twice, the older version counts.
  const expectedVersion = loads[0] && Math.min(...loads.map((it) => it.version));
  return { topic: repository.topic, key, events, expectedVersion, load_token: token };
}

function keysOf(value: unknown): string[] {
  return typeof value === "object" && value ? Object.keys(value) : [];
}
