// The client's calls. `group` has the member of a consumer group, and `handlers` one with retries.

import { checkOptions } from "./arguments.js";
import { Decision } from "./decision.js";
import { segment, toBase64, uuid } from "./encoding.js";
import { EventTypes, type New, type Read, type Untyped } from "./event-types.js";
import { describeHeldBack, position } from "./events.js";
import type {
  Appended,
  CloudEvent,
  Event,
  EventJson,
  HeldBack,
  Moment,
  Page,
  State,
} from "./events.js";
import { type Commit, consume, type ConsumeOptions, type Handler } from "./group.js";
import { type ProcessOptions, Processor } from "./handlers.js";
import { stringifyJson } from "./json.js";
import {
  type Key,
  keyResource,
  type KeyVersion,
  lastStored,
  listKeys,
  loadStored,
} from "./keys.js";
import { sql } from "./sql.js";
import { conditionJson, decideByQuery, queryTags } from "./tags.js";
import type { Condition, Decider, Matches, Query, QueryOptions } from "./tags.js";
import { createTopic, describeTopic, type Topic, type TopicOptions } from "./topic.js";
import { type Call, type ClientOptions, LONG_POLL_MS, Transport } from "./transport.js";

export type Topics = string | readonly string[];
type Events<E> = New<E> | CloudEvent | (New<E> | CloudEvent)[];

export interface AppendOptions {
  key?: Key;
  /** The append throws `ConflictError` unless the key has this version; 0 for a new key. */
  expectedVersion?: number;
}

/** The arguments of one `append`, for `appendAtomic`. Without events it is only a condition. */
export interface Part<E = Untyped> extends AppendOptions {
  topic: string;
  events?: Events<E>;
}

export interface ReadOptions {
  /** A filter in CEL. */
  where?: string;
  /** Default: `"earliest"`. */
  start?: Moment;
  /** Continues after a page, and replaces `start`. */
  cursor?: string;
  /** Such as `"0-9,17"`. Default: all. */
  partitions?: string;
  /** Waits for a partition that holds the order back. A read of several topics always does. */
  ordered?: boolean;
  signal?: AbortSignal;
}

export interface PageOptions extends ReadOptions {
  limit?: number;
  /** How long to wait for the first event. */
  waitMs?: number;
}

export interface SearchOptions {
  /** Default: all with `events=indexed`. */
  topics?: string[];
  limit?: number;
}

interface PageJson {
  events: EventJson[];
  cursor: string;
  more: boolean;
  ordered?: boolean;
  complete?: boolean;
  held_back_by?: HeldBack[];
  undecided?: number;
}

const SEQUENCE_MAX = 32_767;

export class Client<E = Untyped> {
  readonly #transport: Transport;
  /** Each append borrows one of these idempotency keys, or makes a new one. */
  readonly #idleKeys: { key: string; sequence: number }[] = [];

  /** `urls` are nodes or a load balancer. Default: `$QUIPU_URL`, or a local cluster. */
  constructor(urls?: string | string[], options: ClientOptions<E> = {}) {
    checkOptions("Client", options, "user password token clientId timeoutMs onWarning fetch types");
    if (options.types && !(options.types instanceof EventTypes)) {
      throw new TypeError("types is the result of eventTypes");
    }
    const { process } = globalThis as { process?: { env?: { QUIPU_URL?: string } } };
    this.#transport = new Transport(
      urls ?? (process?.env?.QUIPU_URL || "http://127.0.0.1:9600"),
      options,
    );
  }

  get timeoutMs(): number {
    return this.#transport.timeoutMs;
  }

  /** Stands for all that this client has read or appended. Its appends come after that. */
  get token(): string | undefined {
    return this.#transport.token;
  }

  /** @internal */
  get transport(): Transport {
    return this.#transport;
  }

  /** Takes the `token` of another client: later appends come after all that it has seen. */
  observe(token: string): void {
    this.#transport.observe(token);
  }

  /**
   * Creates a topic, unless one of this name exists. Warns if that has other partitions or
   * settings, and throws if it lacks `ids=unique`.
   */
  async createTopic(name: string, options: TopicOptions = {}): Promise<void> {
    checkOptions("createTopic", options, "partitions replicas settings");
    await createTopic(this.#transport, name, options);
  }

  /** Returns a topic's id and settings, and what it was restored or recovered from. */
  describeTopic(name: string): Promise<Topic> {
    return describeTopic(this.#transport, name);
  }

  /** Appends events once, those of one key atomically. */
  async append(topic: string, events: Events<E>, options: AppendOptions = {}): Promise<Appended> {
    checkOptions("append", options, "key expectedVersion");
    return this.appendAfterLoad(topic, events, options);
  }

  /** @internal With the token of `loadStored`, a success proves that the load was current. */
  async appendAfterLoad(
    topic: string,
    events: Events<E>,
    { key: eventKey, expectedVersion }: AppendOptions,
    token?: string,
  ): Promise<Appended> {
    const [path, keyQuery] = resource(topic, eventKey);
    const query = { ...keyQuery, load_token: token };
    const body = stringifyJson(this.#transport.cloudEvents(events));
    const headers = {
      "content-type": "application/cloudevents-batch+json",
      ...(expectedVersion !== undefined && { "if-match": `"${expectedVersion}"` }),
    };
    return this.#postOnce(`${path}/events`, { query, body, headers });
  }

  /** Appends all parts or none, once. A consumer's handler gets `commit` with its event. */
  async appendAtomic(parts: Part<E>[], commit?: Commit): Promise<Appended[]> {
    for (const part of parts) {
      checkOptions("a part", part, "topic events key expectedVersion key_base64 type load_token");
      // The node takes null for no condition.
      if (part.expectedVersion === null) throw new TypeError("expectedVersion is a number");
    }
    if (commit) checkOptions("a commit", commit, "group commit");
    const json = parts.map(({ events = [], key, expectedVersion, ...rest }) => ({
      ...rest,
      ...(key instanceof Uint8Array ? { key_base64: toBase64(key) } : { key }),
      expected_version: expectedVersion,
      events: this.#transport.cloudEvents(events),
    }));
    const body = stringifyJson({ ...commit, parts: json });
    return (await this.#postOnce<{ parts: Appended[] }>("/v1/append", { body })).parts;
  }

  /** Appends all events once, or throws `TagConflictError` if one in the topic matches. */
  async appendUnless(topic: string, events: Events<E>, condition: Condition<E>): Promise<Appended> {
    const body = stringifyJson({
      events: this.#transport.cloudEvents(events),
      condition: conditionJson(condition as Condition),
    });
    return this.#postOnce(`/v1/topics/${segment(topic)}/tags/append`, { body });
  }

  /**
   * Erases all events that a key or a tag has so far. Returns the erasure's id once they are
   * hidden.
   */
  async erase(
    topic: string,
    key: Key | { tag: string },
    options: { now?: boolean } = {},
  ): Promise<number> {
    checkOptions("erase", options, "now");
    const { now = false } = options;
    const isKey = typeof key === "string" || key instanceof Uint8Array;
    if (!isKey) checkOptions("an erasure by tag", key, "tag");
    const body = stringifyJson({ ...(isKey ? { key_base64: toBase64(key) } : key), now });
    const path = `/v1/topics/${segment(topic)}/erasures`;
    return (await this.#transport.call<{ id: number }>("POST", path, { body })).id;
  }

  /**
   * Calls `command`, appends the events that it gives to its `Decision` atomically, and returns its
   * result. If an aggregate that it has loaded changes meanwhile, `command` is called again.
   */
  decide<T>(command: (decision: Decision) => T | Promise<T>): Promise<T> {
    return Decision.untilStored(this, command);
  }

  /**
   * Folds the events that match `query`, and appends what `decide` returns for that state. If
   * another such event comes meanwhile, it starts again from `initial`.
   */
  async decideByQuery<S, Data = unknown>(
    topic: string,
    query: Query<E>,
    decider: Decider<S, Read<E, Data>, New<E, Data>>,
  ): Promise<Appended> {
    checkOptions("decideByQuery", decider, "initial evolve decide");
    return decideByQuery(this as Client, topic, query as Query, decider);
  }

  /** Returns the matching events of a topic with `tags=indexed`: all, or the first `limit`. */
  query<Data>(
    topic: string,
    query: Query<E> = [],
    options: QueryOptions = {},
  ): Promise<Matches<Read<E, Data>, E>> {
    const matches = queryTags(this.#transport, topic, query as Query, options);
    return matches as Promise<Matches<Read<E, Data>, E>>;
  }

  /** Reads one page. */
  async page<Data>(topic: Topics, options: PageOptions = {}): Promise<Page<Data, Read<E, Data>>> {
    checkOptions("a read", options, "where start cursor partitions ordered signal limit waitMs");
    const { start, ordered, waitMs, signal, ...rest } = options;
    const query = { ...rest, from: position(start), ordered: ordered ? "true" : undefined };
    const call = { query: { ...query, wait_ms: waitMs }, waitMs, signal };
    const names = [topic].flat().map(segment).join();
    if (!names) throw new RangeError("a read needs a topic");
    const page = await this.#transport.call<PageJson>("GET", `/v1/topics/${names}/events`, call);
    const { cursor, more, complete = true, held_back_by: heldBackBy = [] } = page;
    // Each atomic append holds a read back for a moment, which is worth no warning.
    if (heldBackBy.length && waitMs && page.ordered && cursor === options.cursor) {
      this.#transport.warn(`the read waits for ${describeHeldBack(heldBackBy)}`);
    }
    const events = this.#read<Data>(page.events);
    const { ordered: isOrdered = false, undecided = 0 } = page;
    return { events, cursor, more, ordered: isOrdered, complete, heldBackBy, undecided };
  }

  /** Yields the events that match `where`, up to the end of one topic or several. */
  read<Data>(topic: Topics, options: ReadOptions = {}): AsyncGenerator<Read<E, Data>, void> {
    return this.#events<Data>(topic, options, 0);
  }

  /** Like `read`, but waits for new events, also through an outage. */
  follow<Data>(topic: Topics, options: ReadOptions = {}): AsyncGenerator<Read<E, Data>, void> {
    return this.#events<Data>(topic, options, LONG_POLL_MS);
  }

  /**
   * Calls `handle` for a group's events, at least once and one at a time, until `signal` aborts or
   * `handle` throws. An event is committed only after `handle` has returned.
   */
  consume<Data>(
    topic: string,
    options: ConsumeOptions,
    handle: Handler<Data, Read<E, Data>>,
  ): Promise<void> {
    return consume(this.#transport, topic, options, handle as Handler<unknown>);
  }

  /**
   * Calls `handle` for a group's events until `signal` aborts: for different keys concurrently, for
   * one key in order, and at least once. An event on which it keeps throwing becomes a dead letter.
   */
  async process<Data>(
    topic: string,
    options: ProcessOptions,
    handle: (event: Read<E, Data>) => unknown,
  ): Promise<void> {
    await new Processor(this.#transport, topic, options, handle as (event: Event) => unknown).run();
  }

  /** Returns a key's events after the version `after`, and its version: 0 for a new key. */
  async load<Data>(
    topic: string,
    key: Key,
    options: { after?: number } = {},
  ): Promise<{ events: Read<E, Data>[]; version: number }> {
    checkOptions("load", options, "after");
    const place = { transport: this.#transport, topic, key };
    const { events, version } = await loadStored(place, options.after ?? 0);
    return { events: this.#read<Data>(events), version };
  }

  /** Returns a key's last `count` events, the oldest first, or as many as it still has. */
  async last<Data>(
    topic: string,
    key: Key,
    options: { count?: number } = {},
  ): Promise<Read<E, Data>[]> {
    checkOptions("last", options, "count");
    const place = { transport: this.#transport, topic, key };
    return this.#read<Data>(await lastStored(place, options.count ?? 1));
  }

  /** Yields each key that has events, with its version. */
  keys(topic: string): AsyncGenerator<KeyVersion, void> {
    return listKeys(this.#transport, topic);
  }

  /** Folds a key's events up to a version or a time. Without `fold`, their data are merged. */
  async state<S>(
    topic: string,
    key: Key,
    options: { at?: Moment; fold?: string } = {},
  ): Promise<State<S>> {
    checkOptions("state", options, "at fold");
    const { at, ...rest } = options;
    const [path, query] = keyResource(topic, key);
    const call = { query: { ...query, ...rest, at: at instanceof Date ? at.toISOString() : at } };
    const { state, version } = await this.#transport.call<State<S>>("GET", `${path}/state`, call);
    return { state, version };
  }

  /** Returns the events with this id, which is one unless it was appended several times. */
  get<Data>(id: string, options: SearchOptions = {}): Promise<Read<E, Data>[]> {
    return this.#search<Data>("/v1/events", id, options);
  }

  /** Returns an event's causes and effects, each event after its cause. */
  trace<Data>(id: string, options: SearchOptions = {}): Promise<Read<E, Data>[]> {
    return this.#search<Data>("/v1/trace", id, options);
  }

  /** Returns the rows of a query, in which `$1`, `$2`, … stand for the parameters. */
  sql<Row = Record<string, unknown>>(statement: string, ...parameters: unknown[]): Promise<Row[]> {
    return sql<Row>(this.#transport, statement, parameters);
  }

  #read<Data>(events: EventJson[]): Read<E, Data>[] {
    return events.map((event) => this.#transport.event(event));
  }

  async *#events<Data>(topic: Topics, options: ReadOptions, waitMs: number) {
    let page = await this.page<Data>(topic, options);
    yield* page.events;
    while (page.more || waitMs) {
      const wait = { cursor: page.cursor, waitMs: page.heldBackBy.length ? LONG_POLL_MS : waitMs };
      const next = () => this.page<Data>(topic, { ...options, ...wait });
      page = await (waitMs ? this.#transport.outlasting(next) : next());
      yield* page.events;
    }
  }

  async #postOnce<T>(path: string, call: Call): Promise<T> {
    const { key, sequence } = this.#idleKeys.pop() ?? { key: uuid(), sequence: 0 };
    const headers = {
      ...call.headers,
      "idempotency-key": key,
      "idempotency-sequence": String(sequence),
    };
    try {
      return await this.#transport.call("POST", path, { ...call, headers });
    } finally {
      if (sequence < SEQUENCE_MAX) this.#idleKeys.push({ key, sequence: sequence + 1 });
    }
  }

  async #search<Data>(path: string, id: string, options: SearchOptions) {
    checkOptions("a search", options, "topics limit");
    const { topics, limit } = options;
    const query = { limit, id, topics: topics?.join(",") || undefined };
    type Found = { events: EventJson[]; truncated: boolean };
    const { events, truncated } = await this.#transport.call<Found>("GET", path, { query });
    if (truncated) this.#transport.warn(`"${id}" has more than these ${events.length} events`);
    return this.#read<Data>(events);
  }
}

/** The path and query of a topic or its key. */
export function resource(topic: string, key?: Key): [string, Record<string, string>] {
  return key === undefined ? [`/v1/topics/${segment(topic)}`, {}] : keyResource(topic, key);
}
