// Loads an aggregate, decides, and appends if it is unchanged.

import type { Client, Key } from "./client.js";
import { ConflictError, DuplicateIdError, QuipuError, UnavailableError } from "./errors.js";
import { erasedVersion } from "./errors.js";
import { type Appended, type CloudEvent, cloudEventOf } from "./events.js";
import type { Event, NewEvent, State } from "./events.js";
import { TOKEN_REFUSED, backOff } from "./transport.js";

type Decide<S, Data> = (state: S) => NewEvent<Data>[] | Promise<NewEvent<Data>[]>;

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
  async execute(key: Key, decide: Decide<S, Data>): Promise<number> {
    const deadline = performance.now() + this.client.timeoutMs;
    const version = await this.executeUnconfirmed(key, decide);
    if (version !== undefined) return version;
    await backOff(0, 200);
    let loaded = await this.load(key);
    for (let attempt = 1; ; attempt++) {
      const events = [await decide(loaded.state)].flat().map(cloudEventOf);
      if (events.length === 0) return loaded.version;
      try {
        const appended = await this.append(key, events, loaded.version);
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

  /** Decides on a load that may be stale. Returns nothing if the decision does not count. */
  private async executeUnconfirmed(key: Key, decide: Decide<S, Data>) {
    const { token, ...stored } = await this.client.loadUnconfirmed<Data>(this.topic, key);
    const isCurrent = async () =>
      token === undefined || textOf(stored) === textOf(await this.client.load(this.topic, key));
    let events: CloudEvent[];
    try {
      events = [await decide(this.fold(this.initial(), stored.events))].flat().map(cloudEventOf);
    } catch (error) {
      if (await isCurrent()) throw error;
      return undefined;
    }
    if (events.length === 0) return (await isCurrent()) ? stored.version : undefined;
    let appended: Appended;
    try {
      appended = await this.append(key, events, stored.version, token);
    } catch (error) {
      const isDefinite = error instanceof QuipuError && !error.mayHaveHappened;
      if (!isDefinite || error instanceof UnavailableError) throw error;
      const mustReload = error instanceof ConflictError || error.message.includes(TOKEN_REFUSED);
      if (!mustReload && (await isCurrent())) throw error;
      return undefined;
    }
    await this.checkStored(key, appended.events);
    return appended.version ?? stored.version;
  }

  private async append(key: Key, events: CloudEvent[], expectedVersion: number, token?: string) {
    await this.refuseAnIdTwice(events);
    return this.client.appendAfterLoad(this.topic, events, { key, expectedVersion }, token);
  }

  private async advance(key: Key, known: State<S>): Promise<State<S>> {
    const { events, version } = await this.client.load<Data>(this.topic, key, {
      after: known.version,
    });
    return { state: this.fold(known.state, events), version };
  }

  private fold(state: S, events: Event<Data>[]): S {
    for (const event of events) {
      state = this.evolve(state, event);
      if (state instanceof Promise) throw new TypeError("evolve returned a promise, not a state");
    }
    return state;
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

/** For comparing two loads. */
function textOf({ events, version }: { events: Event[]; version: number }): string {
  return JSON.stringify([version, events], (_, value: unknown) =>
    typeof value === "bigint" ? `${value}n` : value,
  );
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
