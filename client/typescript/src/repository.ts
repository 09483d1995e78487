// Loads an aggregate, decides, and appends if it is unchanged.

import type { Client, Key } from "./client.js";
import { ConflictError, DuplicateIdError, erasedVersion } from "./errors.js";
import { type Appended, type CloudEvent, cloudEventOf } from "./events.js";
import type { Event, NewEvent, State } from "./events.js";
import { backOff } from "./transport.js";

/** The aggregates of a topic with `keys=indexed`. */
export class Repository<S, Data = unknown> {
  /** `initial` makes the state before the first event, and `evolve` returns the next state. */
  constructor(
    private readonly client: Client,
    private readonly topic: string,
    private readonly initial: () => S,
    private readonly evolve: (state: S, event: Event<Data>) => S,
  ) {}

  load(key: Key): Promise<State<S>> {
    return this.advance(key, { state: this.initial(), version: 0 });
  }

  /**
   * Appends what `decide` returns for the current state, and returns the new version. After a
   * conflict `decide` is called again, so it must not change the state.
   */
  async execute(
    key: Key,
    decide: (state: S) => NewEvent<Data>[] | Promise<NewEvent<Data>[]>,
  ): Promise<number> {
    const deadline = performance.now() + this.client.timeoutMs;
    let loaded = await this.load(key);
    for (let attempt = 0; ; attempt++) {
      const events = [await decide(loaded.state)].flat().map(cloudEventOf);
      if (events.length === 0) return loaded.version;
      await this.refuseAnIdTwice(events);
      try {
        const options = { key, expectedVersion: loaded.version };
        const appended = await this.client.append(this.topic, events, options);
        await this.checkStored(key, appended.events);
        return appended.version ?? loaded.version;
      } catch (error) {
        if (!(error instanceof ConflictError) || performance.now() >= deadline) throw error;
      }
      await backOff(attempt, 200);
      loaded = await this.advance(key, loaded).catch((error: unknown) => {
        if (erasedVersion(error) === undefined) throw error;
        return this.load(key);
      });
    }
  }

  private async advance(key: Key, known: State<S>): Promise<State<S>> {
    const { events, version } = await this.client.load<Data>(this.topic, key, {
      after: known.version,
    });
    let { state } = known;
    for (const event of events) {
      state = this.evolve(state, event);
      if (state instanceof Promise) throw new TypeError("evolve returned a promise, not a state");
    }
    return { state, version };
  }

  private async refuseAnIdTwice(events: CloudEvent[]): Promise<void> {
    const seen = new Set<string>();
    const isNew = (identity: string) => !seen.has(identity) && seen.add(identity);
    const twice = events.find(({ source, id }) => id && !isNew(JSON.stringify([source, id])));
    if (twice && (await this.client.describeTopic(this.topic)).settings.ids === "unique") {
      throw only(0, events.length, twice.id);
    }
  }

  /** A topic with `ids=unique` leaves out each event whose id it knows, for whatever key. */
  private async checkStored(key: Key, placed: Appended["events"]): Promise<void> {
    const duplicates = placed.filter((it) => it.duplicate);
    if (!duplicates[0]) return;
    if (duplicates.length === placed.length) {
      const { events } = await this.client.load(this.topic, key);
      const stored = new Set(events.map((it) => it.offset));
      // A retry that is too old for its offsets to be known was appended whole.
      if (placed.every(({ offset }) => offset === null || stored.delete(offset))) return;
    }
    throw only(placed.length - duplicates.length, placed.length, duplicates[0].id);
  }
}

function only(appended: number, count: number, id: unknown): DuplicateIdError {
  const cause = `another event has the id ${JSON.stringify(id)}`;
  return new DuplicateIdError({
    code: "DUPLICATE_ID",
    detail: `${appended} of the command's ${count} events were appended: ${cause}`,
    outcome: appended ? "unknown" : "definite",
    retriable: false,
  });
}
