// Stores states in a topic of their own, under keys that an erasure of their events reaches.

import { checkOptions } from "./arguments.js";
import { checksum, type Known } from "./cache.js";
import type { Client } from "./client.js";
import { segment, uuid } from "./encoding.js";
import { AccessError, isGone, NotFoundError } from "./errors.js";
import { stringifyJson } from "./json.js";
import { type Key, keyPage } from "./keys.js";
import { pack, type TextClass, unpack } from "./state-json.js";

export interface Snapshots {
  /** Only snapshots of this name are used. Change it when the state's meaning changes. */
  name: string;
  /** A load stores a snapshot if the key has so many events after its last one. Default: 100. */
  every?: number;
  /** Default: `TOPIC.snapshots`. */
  topic?: string;
  /** The classes of the state's values that are made from their text, such as `Decimal`. */
  classes?: TextClass[];
}

interface SnapshotJson {
  code: number;
  version: number;
  state: unknown;
  last_event: string;
  topic_id: string | null;
}

const TYPE = "quipu.snapshot";

export class SnapshotStore<S> {
  readonly #prefix: Uint8Array;
  readonly #every: number;
  readonly #topic: string;
  readonly #classes: TextClass[];
  readonly #code: number;
  #isDeclared = false;

  constructor(
    private readonly client: Client,
    private readonly origin: string,
    options: Snapshots,
    initial: S,
    evolve: (...parameters: never) => S,
  ) {
    checkOptions("snapshots", options, "name every topic classes");
    const { name, every = 100, topic = `${origin}.snapshots`, classes = [] } = options;
    if (!name || name.includes("\0") || !(every >= 1) || topic === origin) {
      throw new RangeError("snapshots need a name and their own topic, and every starts at 1");
    }
    this.#prefix = new TextEncoder().encode(`${origin}\0${name}\0`);
    [this.#every, this.#topic, this.#classes] = [every, topic, classes];
    // This notices most changes of the state's meaning, but none in a function that is called.
    const meaning = [evolve.toString(), pack(initial, classes), classes.map((it) => it.name)];
    this.#code = checksum(stringifyJson(meaning));
  }

  async read(key: Key): Promise<Known<S> | undefined> {
    const [event] = await this.#last(key);
    const it = event?.type === TYPE ? event.data : null;
    if (it?.code !== this.#code) return undefined;
    const { version, last_event: lastEvent, topic_id: topicId } = it;
    const state = unpack(it.state, this.#classes) as S;
    return { state, version, lastEvent, topicId, snapshotVersion: version };
  }

  /** A failure is only a warning, because it merely slows a later load. */
  async storeIfDue(key: Key, known: Known<S>): Promise<Known<S>> {
    const { version, lastEvent: last_event, topicId: topic_id } = known;
    if (version - known.snapshotVersion < this.#every) return known;
    try {
      const state = pack(known.state, this.#classes);
      const data = { code: this.#code, version, state, last_event, topic_id };
      await this.#declare();
      // AFTER the append, which an erasure may have overtaken.
      await this.#append(key, data).finally(() => this.removeIfErased(key, known));
    } catch (error) {
      this.#isDeclared = false;
      const reason = (error as Error).message;
      this.client.transport.warn(`no snapshot was stored in ${this.#topic}: ${reason}`);
    }
    return { ...known, snapshotVersion: version };
  }

  async removeIfErased(key: Key, { version }: Known<S>): Promise<void> {
    const place = { transport: this.client.transport, topic: this.origin, key };
    try {
      await keyPage(place, { after: version - 1, limit: 1 });
      return;
    } catch (error) {
      if (!isGone(error)) throw error;
    }
    if (!(await this.#last(key)).length) return;
    try {
      // A tombstone needs no permission to delete, but leaves the state until compaction.
      await this.#append(key);
      await this.client.erase(this.#topic, this.#key(key));
    } catch (error) {
      if (!(error instanceof AccessError)) throw error;
    }
  }

  /** Without `copies.of`, an erasure would leave the snapshots. */
  async #declare(): Promise<void> {
    if (this.#isDeclared) return;
    const { client, origin } = this;
    const { settings } = await client.describeTopic(this.#topic).catch(async (error: unknown) => {
      if (!(error instanceof NotFoundError)) throw error;
      const settings = { keys: "indexed", "cleanup.policy": "compact" };
      await client.createTopic(this.#topic, { settings });
      return client.describeTopic(this.#topic);
    });
    if (!settings["copies.of"]?.split(",").includes(origin)) {
      const body = stringifyJson({ settings: { "copies.of+": origin } });
      await client.transport.call("PATCH", `/v1/topics/${segment(this.#topic)}`, { body });
    }
    this.#isDeclared = true;
  }

  #last(key: Key) {
    return this.client.last<SnapshotJson | null>(this.#topic, this.#key(key)).catch((error) => {
      if (error instanceof NotFoundError) return [];
      throw error;
    });
  }

  #append(key: Key, data?: SnapshotJson) {
    const event = { specversion: "1.0", id: uuid(), source: "/typescript", type: TYPE, data };
    return this.client.append(this.#topic, event, { key: this.#key(key) });
  }

  #key(key: Key): Uint8Array {
    const bytes = typeof key === "string" ? new TextEncoder().encode(key) : key;
    return Uint8Array.from([...this.#prefix, ...bytes]);
  }
}
