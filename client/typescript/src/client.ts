// The client's calls. `group` has the member of a consumer group, and `handlers` one with retries.

import { checkOptions } from "./arguments.js";
import { segment, toBase64, uuid } from "./encoding.js";
import { cloudEventOf, eventOf, position } from "./events.js";
import type {
  Appended,
  CloudEvent,
  Event,
  EventJson,
  Moment,
  NewEvent,
  Page,
  State,
} from "./events.js";
import { erasedVersion } from "./errors.js";
import { type Commit, consume, type ConsumeOptions, type Handler } from "./group.js";
import { type ProcessOptions, Processor } from "./handlers.js";
import { stringifyJson } from "./json.js";
import { createTopic, describeTopic, type Topic, type TopicOptions } from "./topic.js";
import { type Call, type ClientOptions, LONG_POLL_MS, Transport } from "./transport.js";

export type Key = string | Uint8Array;

export interface AppendOptions {
  key?: Key;
  /** The append throws `ConflictError` unless the key has this version; 0 for a new key. */
  expectedVersion?: number;
}

/** The arguments of one `append`, for `appendAtomic`. Without events it is only a condition. */
export interface Part extends AppendOptions {
  topic: string;
  events?: NewEvent | CloudEvent | (NewEvent | CloudEvent)[];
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

/** An answer with events. */
type With<Rest> = Rest & { events: EventJson[] };

const SEQUENCE_MAX = 32_767;

export class Client {
  readonly #transport: Transport;
  /** Each append borrows one of these idempotency keys, or makes a new one. */
  readonly #idleKeys: { key: string; sequence: number }[] = [];

  /** `urls` are nodes or a load balancer. Default: `$QUIPU_URL`, or a local cluster. */
  constructor(urls?: string | string[], options: ClientOptions = {}) {
    checkOptions("Client", options, "user password token clientId timeoutMs onWarning fetch");
    const { process } = globalThis as { process?: { env?: { QUIPU_URL?: string } } };
    this.#transport = new Transport(
      urls ?? (process?.env?.QUIPU_URL || "http://127.0.0.1:9600"),
      options,
    );
  }

  get timeoutMs(): number {
    return this.#transport.timeoutMs;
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
  async append(
    topic: string,
    events: NewEvent | CloudEvent | (NewEvent | CloudEvent)[],
    options: AppendOptions = {},
  ): Promise<Appended> {
    checkOptions("append", options, "key expectedVersion");
    return this.appendAfterLoad(topic, events, options);
  }

  /** @internal With the token of `loadUnconfirmed`, a success proves that the load was current. */
  async appendAfterLoad(
    topic: string,
    events: NewEvent | CloudEvent | (NewEvent | CloudEvent)[],
    { key: eventKey, expectedVersion }: AppendOptions,
    token?: string,
  ): Promise<Appended> {
    const [path, keyQuery] = resource(topic, eventKey);
    const query = { ...keyQuery, load_token: token };
    const body = stringifyJson([events].flat().map(cloudEventOf));
    const headers = {
      "content-type": "application/cloudevents-batch+json",
      ...(expectedVersion !== undefined && { "if-match": `"${expectedVersion}"` }),
    };
    return this.#postOnce(`${path}/events`, { query, body, headers });
  }

  /** Appends all parts or none, once. A consumer's handler gets `commit` with its event. */
  async appendAtomic(parts: Part[], commit?: Commit): Promise<Appended[]> {
    for (const part of parts) {
      checkOptions("a part", part, "topic events key expectedVersion key_base64 type");
      // The node takes null for no condition.
      if (part.expectedVersion === null) throw new TypeError("expectedVersion is a number");
    }
    if (commit) checkOptions("a commit", commit, "group commit");
    const json = parts.map(({ events = [], key, expectedVersion, ...rest }) => ({
      ...rest,
      ...(key instanceof Uint8Array ? { key_base64: toBase64(key) } : { key }),
      expected_version: expectedVersion,
      events: [events].flat().map(cloudEventOf),
    }));
    const body = stringifyJson({ ...commit, parts: json });
    return (await this.#postOnce<{ parts: Appended[] }>("/v1/append", { body })).parts;
  }

  /** Erases all events that a key has so far. Returns the erasure's id once they are hidden. */
  async erase(topic: string, key: Key, options: { now?: boolean } = {}): Promise<number> {
    checkOptions("erase", options, "now");
    const { now = false } = options;
    const body = stringifyJson({ key_base64: toBase64(key), now });
    const path = `/v1/topics/${segment(topic)}/erasures`;
    return (await this.#transport.call<{ id: number }>("POST", path, { body })).id;
  }

  /** Reads one page. */
  async page<Data>(topic: string, options: PageOptions = {}): Promise<Page<Data>> {
    checkOptions("a read", options, "where start cursor partitions signal limit waitMs");
    const { start, waitMs, signal, ...rest } = options;
    const call = { query: { ...rest, from: position(start), wait_ms: waitMs }, waitMs, signal };
    const path = `/v1/topics/${segment(topic)}/events`;
    const { events, cursor, more } = await this.#transport.call<With<Omit<Page, "events">>>(
      "GET",
      path,
      call,
    );
    return { events: events.map(eventOf<Data>), cursor, more };
  }

  /** Yields the events that match `where`, up to the end of the topic. */
  read<Data>(topic: string, options: ReadOptions = {}): AsyncGenerator<Event<Data>, void> {
    return this.#events(topic, options, 0);
  }

  /** Like `read`, but waits for new events, also through an outage. */
  follow<Data>(topic: string, options: ReadOptions = {}): AsyncGenerator<Event<Data>, void> {
    return this.#events(topic, options, LONG_POLL_MS);
  }

  /**
   * Calls `handle` for a group's events, at least once and one at a time, until `signal` aborts or
   * `handle` throws. An event is committed only after `handle` has returned.
   */
  consume<Data>(topic: string, options: ConsumeOptions, handle: Handler<Data>): Promise<void> {
    return consume(this.#transport, topic, options, handle);
  }

  /**
   * Calls `handle` for a group's events until `signal` aborts: for different keys concurrently, for
   * one key in order, and at least once. An event on which it keeps throwing becomes a dead letter.
   */
  async process<Data>(
    topic: string,
    options: ProcessOptions,
    handle: (event: Event<Data>) => unknown,
  ): Promise<void> {
    await new Processor(this.#transport, topic, options, handle).run();
  }

  /** Returns a key's events after the version `after`, and its version: 0 for a new key. */
  async load<Data>(
    topic: string,
    key: Key,
    options: { after?: number } = {},
  ): Promise<{ events: Event<Data>[]; version: number }> {
    checkOptions("load", options, "after");
    const { events, version } = await this.#load<Data>(topic, key, options.after ?? 0, {});
    return { events, version };
  }

  /** @internal Like `load`, but faster. With a token, the events may be stale. */
  loadUnconfirmed<Data>(topic: string, key: Key) {
    return this.#load<Data>(topic, key, 0, { prefer: "load-token" });
  }

  async #load<Data>(topic: string, key: Key, after: number, headers: Record<string, string>) {
    const [path, query] = keyResource(topic, key);
    let [events, start] = [[] as Event<Data>[], after];
    let token: string | undefined;
    for (;;) {
      const call = { query: { ...query, after: start + events.length }, headers };
      // An append confirms only one page.
      headers = {};
      try {
        type Page = With<{ version: number; more: boolean; load_token?: string }>;
        const page = await this.#transport.call<Page>("GET", `${path}/events`, call);
        events.push(...page.events.map(eventOf<Data>));
        token ??= page.load_token;
        if (!page.more) return { events, version: page.version, token };
      } catch (error) {
        // Without `after`, an erased key has the events that follow its erasure.
        const erased = erasedVersion(error);
        if (after > 0 || erased === undefined) throw error;
        [events, start] = [[], erased];
      }
    }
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
  get<Data>(id: string, options: SearchOptions = {}): Promise<Event<Data>[]> {
    return this.#search("/v1/events", id, options);
  }

  /** Returns an event's causes and effects, each event after its cause. */
  trace<Data>(id: string, options: SearchOptions = {}): Promise<Event<Data>[]> {
    return this.#search("/v1/trace", id, options);
  }

  async *#events<Data>(topic: string, options: ReadOptions, waitMs: number) {
    let page = await this.page<Data>(topic, options);
    yield* page.events;
    while (page.more || waitMs) {
      const next = () => this.page<Data>(topic, { ...options, cursor: page.cursor, waitMs });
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
    const { events, truncated } = await this.#transport.call<With<{ truncated: boolean }>>(
      "GET",
      path,
      { query },
    );
    if (truncated) this.#transport.warn(`"${id}" has more than these ${events.length} events`);
    return events.map(eventOf<Data>);
  }
}

/** The path and query of a topic or its key. */
export function resource(topic: string, key?: Key): [string, Record<string, string>] {
  return key === undefined ? [`/v1/topics/${segment(topic)}`, {}] : keyResource(topic, key);
}

/** Proxies change slashes and dots in a path, so such a key goes into the query. */
function keyResource(topic: string, key: Key): [string, Record<string, string>] {
  const [path] = resource(topic);
  if (key instanceof Uint8Array || /^\.*$|\//.test(key)) {
    return [`${path}/keys/-`, { key_base64: toBase64(key) }];
  }
  if (typeof key !== "string") throw new TypeError("a key is a string or a Uint8Array");
  return [`${path}/keys/${segment(key)}`, {}];
}
