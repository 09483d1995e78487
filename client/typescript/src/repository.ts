// Loads an aggregate, decides, and appends if it is unchanged.
//
// A load continues from a known state only if it finds that state's last event again. An erasure
// takes that event with all before it, and a restored topic has another one in its place or none.

import { checkOptions } from "./arguments.js";
import { areSame, Cache, copyOf, identityOf, type Known } from "./cache.js";
import type { Client } from "./client.js";
import { toBase64 } from "./encoding.js";
import { ConflictError, isGone, onlyAppended, QuipuError, UnavailableError } from "./errors.js";
import type { New, Read, Untyped } from "./event-types.js";
import { type Appended, type CloudEvent, correlate, type State } from "./events.js";
import { type Key, loadStored, type Stored } from "./keys.js";
import { type Snapshots, SnapshotStore } from "./snapshots.js";
import { TOKEN_REFUSED, backOff } from "./transport.js";

type Decide<S, New> = (state: S) => New[] | Promise<New[]>;

export interface RepositoryOptions {
  /** The number of states to keep in memory. Default: 0. */
  cache?: number;
  snapshots?: Snapshots;
}

/** The events of a key that follow `base`, after the last of `base` itself. */
export interface Loaded<S> extends Stored {
  key: Key;
  base?: Known<S>;
  topicId: string | null;
}

/** The aggregates of a topic with `keys=indexed`. */
export class Repository<S, Data = unknown, E = Untyped> {
  readonly #cache: Cache<S>;
  readonly #snapshots?: SnapshotStore<S>;
  readonly #keepsStates: boolean;
  #topicId: string | null = null;

  /** `initial` makes the state before the first event, and `evolve` returns the next state. */
  constructor(
    readonly client: Client<E>,
    readonly topic: string,
    private readonly initial: () => S,
    private readonly evolve: (state: S, event: Read<E, Data>) => S,
    options: RepositoryOptions = {},
  ) {
    checkOptions("Repository", options, "cache snapshots");
    const { cache = 0, snapshots } = options;
    this.#cache = new Cache(cache);
    this.#snapshots = snapshots && new SnapshotStore(client, topic, snapshots, initial(), evolve);
    this.#keepsStates = Boolean(cache || snapshots);
  }

  async load(key: Key): Promise<State<S>> {
    const loaded = await this.readLoaded(key);
    return { state: await this.stateOfLoaded(loaded), version: loaded.version };
  }

  /**
   * Appends what `decide` returns for the current state, and returns the new version. After a
   * conflict `decide` is called again, so it must not change the state.
   */
  async execute(key: Key, decide: Decide<S, New<E, Data>>): Promise<number> {
    const deadline = performance.now() + this.client.timeoutMs;
    const version = await this.executeUnconfirmed(key, decide);
    if (version !== undefined) return version;
    let base: Known<S> | undefined;
    for (let attempt = 0; ; attempt++) {
      await backOff(attempt, 200);
      const loaded = await this.readLoaded(key, base);
      const { state, known } = this.fold(loaded);
      base = await this.#keep(key, known);
      const events = await this.#eventsOf(decide, state);
      if (events.length === 0) return loaded.version;
      try {
        const { token } = await this.checkLastEvent(loaded);
        const appended = await this.append({ ...loaded, token }, events);
        await this.checkStored(key, appended.events);
        return appended.version ?? loaded.version;
      } catch (error) {
        if (!needsAnotherLoad(error) || performance.now() >= deadline) throw error;
      }
    }
  }

  /** Decides on a load that may be stale. Returns nothing if the decision does not count. */
  private async executeUnconfirmed(key: Key, decide: Decide<S, New<E, Data>>) {
    const loaded = await this.readLoaded(key, undefined, true);
    let known: Known<S> | undefined;
    const isCurrent = async () => {
      if (loaded.token !== undefined && !(await this.isLoadedCurrent(loaded))) return false;
      await this.#keep(key, known);
      return true;
    };
    let events: CloudEvent[];
    try {
      const folded = this.fold(loaded);
      known = folded.known;
      events = await this.#eventsOf(decide, folded.state);
    } catch (error) {
      if (await isCurrent()) throw error;
      return undefined;
    }
    if (events.length === 0) return (await isCurrent()) ? loaded.version : undefined;
    let appended: Appended;
    try {
      appended = await this.append(loaded, events);
    } catch (error) {
      const isDefinite = error instanceof QuipuError && !error.mayHaveHappened;
      if (!isDefinite || error instanceof UnavailableError) throw error;
      if (!needsAnotherLoad(error) && (await isCurrent())) throw error;
      return undefined;
    }
    await this.checkStored(key, appended.events);
    // An append of only known ids confirms no load.
    if (!appended.events[0]?.duplicate) await this.#keep(key, known);
    return appended.version ?? loaded.version;
  }

  /** @internal */
  async readLoaded(key: Key, base?: Known<S>, unconfirmed = false): Promise<Loaded<S>> {
    base ??= this.#cache.get(toBase64(key)) ?? (await this.#snapshots?.read(key));
    if (base) {
      const stored = await this.#readAfter(key, base, unconfirmed);
      if (stored) return { ...stored, key, base, topicId: base.topicId };
      this.#cache.drop(toBase64(key));
    }
    // BEFORE the events: if the topic has this id later too, they are its events.
    if (this.#keepsStates && (base || this.#topicId === null)) {
      this.#topicId = (await this.client.describeTopic(this.topic)).id;
    }
    const topicId = this.#topicId;
    return { ...(await loadStored(this.#place(key), 0, unconfirmed)), key, topicId };
  }

  /** Returns nothing unless the key still has the events that `base` was made from. */
  async #readAfter(key: Key, base: Known<S>, unconfirmed: boolean) {
    const stored = await loadStored(this.#place(key), base.version - 1, unconfirmed).catch(ifGone);
    const first = stored?.events[0];
    if (!first || identityOf(first) !== base.lastEvent) {
      await this.#snapshots?.removeIfErased(key, base);
      return undefined;
    }
    // A topic that was created again can have a copy of that event after other ones. But the copy
    // has another position, and its leader another token.
    const isSame = first.position || (stored.token && stored.token === base.token);
    if (!this.#keepsStates || isSame) return stored;
    const { id } = await this.client.describeTopic(this.topic);
    return id !== null && id === base.topicId ? stored : undefined;
  }

  /** @internal The state of a load that was current. */
  async stateOfLoaded(loaded: Loaded<S>): Promise<S> {
    const { state, known } = this.fold(loaded);
    await this.#keep(loaded.key, known);
    return state;
  }

  /** Returns the state, and what `keep` takes. A state that is kept is never handed out. */
  private fold({ base, events, version, token, topicId }: Loaded<S>) {
    const own = (state: S) => (this.#keepsStates ? copyOf(state) : state);
    let state = base ? own(base.state) : own(this.initial());
    const lastEvent = events.length > 0 && identityOf(events.at(-1)!);
    for (const event of base ? events.slice(1) : events) {
      state = this.evolve(state, this.client.transport.event(event));
      if (state instanceof Promise) throw new TypeError("evolve returned a promise, not a state");
    }
    if (!lastEvent) return { state };
    const snapshotVersion = base?.snapshotVersion ?? 0;
    const known: Known<S> = { state, version, lastEvent, topicId, token, snapshotVersion };
    return { state: own(state), known };
  }

  /** Invariant: the state is that of a load which was current, and not a stale one. */
  async #keep(key: Key, known?: Known<S>) {
    if (known && this.#snapshots) known = await this.#snapshots.storeIfDue(key, known);
    if (known) this.#cache.put(toBase64(key), known);
    return known;
  }

  /** @internal Whether a linearizable read finds the same events. */
  async isLoadedCurrent({ key, base, events, version }: Loaded<S>): Promise<boolean> {
    const current = await loadStored(this.#place(key), base ? base.version - 1 : 0).catch(ifGone);
    return current?.version === version && areSame(current.events, events);
  }

  /** @internal Reads the loaded version again, which a topic that was created again can have too. */
  async checkLastEvent({ key, events, version }: Loaded<S>): Promise<Stored> {
    const after = events.length ? version - 1 : 0;
    const last = await loadStored(this.#place(key), after, true).catch(ifGone);
    if (last?.version === version && areSame(last.events, events.slice(-1))) return last;
    const detail = `the key ${String(key)} has changed`;
    const actual = { key: String(key), version: last?.version ?? version };
    const code = "KEY_VERSION_CONFLICT";
    throw new ConflictError({ code, detail, outcome: "definite", retriable: false, ...actual });
  }

  async #eventsOf(decide: Decide<S, New<E, Data>>, state: S): Promise<CloudEvent[]> {
    return correlate(this.client.transport.cloudEvents(await decide(state)));
  }

  private async append({ key, version, token }: Loaded<S>, events: CloudEvent[]) {
    await this.refuseAnIdTwice(events);
    const options = { key, expectedVersion: version };
    return this.client.appendAfterLoad(this.topic, events, options, token);
  }

  #place(key: Key) {
    return { transport: this.client.transport, topic: this.topic, key };
  }

  /** @internal */
  async refuseAnIdTwice(events: CloudEvent[]): Promise<void> {
    const seen = new Set<string>();
    const isNew = (identity: string) => !seen.has(identity) && seen.add(identity);
    const twice = events.find(({ source, id }) => id && !isNew(JSON.stringify([source, id])));
    if (twice && (await this.client.describeTopic(this.topic)).settings.ids === "unique") {
      throw onlyAppended(0, events.length, twice.id);
    }
  }

  /** @internal With `ids=unique`, a topic leaves out each known id, for whatever key. */
  async checkStored(key: Key, placed: Appended["events"]): Promise<void> {
    const duplicates = placed.filter((it) => it.duplicate);
    if (!duplicates[0]) return;
    if (duplicates.length === placed.length) {
      const { events } = await loadStored(this.#place(key), 0);
      const stored = new Set(events.map((it) => it.offset));
      // A retry that is too old for its offsets to be known was appended whole.
      if (placed.every(({ offset }) => offset === null || stored.delete(offset))) return;
    }
    throw onlyAppended(placed.length - duplicates.length, placed.length, duplicates[0].id);
  }
}

function ifGone(error: unknown): undefined {
  if (!isGone(error)) throw error;
}

/** @internal */
export function needsAnotherLoad(error: unknown): boolean {
  const isRefused = error instanceof QuipuError && error.message.includes(TOKEN_REFUSED);
  return isRefused || error instanceof ConflictError;
}
