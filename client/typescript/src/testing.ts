// Tests an application: its commands without a cluster, and the rest on a node of its own.
// This is `quipu-client/testing`, and only for Node.js.

import { deepStrictEqual } from "node:assert";
import { spawn } from "node:child_process";
import { once } from "node:events";
import { createInterface } from "node:readline";
import { Client } from "./client.js";
import type { EventTypes, New, Untyped } from "./event-types.js";
import type { CloudEvent, EventJson } from "./events.js";
import { parseJson, stringifyJson } from "./json.js";

export interface Node {
  url: string;
  grpc: string;
  kafka: string;
  /** Ends the node, and deletes its data. */
  close(): Promise<void>;
}

/** The events of each "TOPIC/KEY". */
type Histories<E> = Record<string, (New<E> | CloudEvent)[]>;

interface PartJson {
  topic: string;
  key?: string;
  key_base64?: string | null;
  expected_version?: number;
  events: CloudEvent[];
}

const START_MS_MAX = 30_000;
const ATTRIBUTES = ["id", "source", "type", "subject", "time", "causationid", "correlationid"];

/**
 * Starts `quipud --dev` on free ports: `$QUIPUD`, or else `quipud` on the `PATH`. Given the context
 * of a test of `node:test`, it closes the node after that test.
 */
export async function startNode(test?: { after(close: () => Promise<void>): void }): Promise<Node> {
  const ports = ["listen", "api-listen", "kafka-listen"].map((name) => `--${name}=127.0.0.1:0`);
  const child = spawn(process.env.QUIPUD || "quipud", ["--dev", ...ports]);
  let log = "";
  child.stderr.on("data", (text) => (log = `${log}${text}`.slice(-2_000)));
  await once(child, "spawn");
  const [ended, kill] = [once(child, "close"), () => child.kill()];
  process.on("exit", kill);
  const close = async () => {
    process.off("exit", kill);
    kill();
    await ended;
  };
  const timer = setTimeout(() => child.kill("SIGKILL"), START_MS_MAX);
  const line = once(createInterface(child.stdout), "line");
  const [text] = (await Promise.race([line, ended.then(() => [])])) as [string?];
  clearTimeout(timer);
  if (!text) {
    await close();
    throw new Error(`quipud did not start: ${log}`);
  }
  test?.after(close);
  const { http, grpc, kafka } = JSON.parse(text) as Record<"http" | "grpc" | "kafka", string>;
  return { url: http, grpc, kafka, close };
}

/**
 * Given, when, then. Build your repositories on `client`, which needs no node. Events pass through
 * JSON, `types` and upcasts as with a cluster.
 */
export class Scenario<E = Untyped> {
  readonly client: Client<E>;
  readonly #types?: EventTypes<E>;
  readonly #events = new Map<string, EventJson[]>();
  #appended = new Map<string, EventJson[]>();
  #command: () => unknown = () => {};

  constructor(types?: EventTypes<E>) {
    const fetch = (url: unknown, init?: RequestInit) => {
      const answer = this.#answer(new URL(url as string), init ?? {}) as { status?: number };
      return Promise.resolve(new Response(stringifyJson(answer), { status: answer.status }));
    };
    this.#types = types;
    this.client = new Client("http://scenario", { types, fetch });
  }

  /** Stores earlier events: `{ "TOPIC/KEY": [EVENT, …] }`. */
  given(histories: Histories<E>): this {
    for (const [name, events] of Object.entries(histories)) {
      const [, topic, key] = /^([^/]+)\/(.*)$/s.exec(name) ?? [];
      if (!topic) throw new RangeError(`"${name}" is not TOPIC/KEY`);
      const json = stringifyJson(this.client.transport.cloudEvents(events));
      this.#store({ topic, key, events: parseJson(json) as CloudEvent[] });
    }
    return this;
  }

  /** Names the command that `expect` calls. */
  when(command: () => unknown): this {
    this.#command = command;
    return this;
  }

  /**
   * Calls the command, and asserts that it appends exactly these events, by their types and data.
   * What it throws passes through. A method named `then` would make the scenario a promise.
   */
  async expect(histories: Histories<E>): Promise<void> {
    const wanted = new Scenario(this.#types).given(histories).#events;
    this.#appended = new Map();
    await this.#command();
    deepStrictEqual(this.#describe(this.#appended), this.#describe(wanted));
  }

  #describe(histories: Map<string, EventJson[]>) {
    // Through JSON, in which a field that is `undefined` is the same as none.
    const describe = (json: EventJson) => {
      const { type, data } = this.client.transport.event<EventJson>(json);
      return parseJson(stringifyJson({ type, data }));
    };
    return Object.fromEntries([...histories].map(([name, all]) => [name, all.map(describe)]));
  }

  #answer({ pathname, searchParams }: URL, { method, headers, body }: RequestInit): object {
    const [root, topic, ...rest] = pathname.split("/").slice(2).map(decodeURIComponent);
    const json = parseJson((body as string | undefined) ?? "{}");
    const { parts } = json as { parts?: PartJson[] };
    if (root === "topics" && !rest.length) return { id: topic, settings: {} };
    if (root === "append" && parts?.every((it) => (it.key ?? it.key_base64) !== undefined)) {
      return this.#append(parts);
    }
    if (!topic || rest[0] !== "keys" || rest[2] !== "events") {
      const detail = `a scenario only loads and appends by key: ${pathname}`;
      return { status: 400, code: "NOT_SUPPORTED", detail, outcome: "definite", retriable: false };
    }
    const place = { topic, key: rest[1], key_base64: searchParams.get("key_base64") };
    if (method === "GET") {
      const all = this.#events.get(nameOf(place)) ?? [];
      const events = all.slice(Number(searchParams.get("after")));
      return { events, version: all.length, more: false };
    }
    const match = new Headers(headers).get("if-match");
    const expected_version = match === null ? undefined : Number(JSON.parse(match));
    const answer = this.#append([{ ...place, expected_version, events: json as CloudEvent[] }]);
    return answer.parts?.[0] ?? answer;
  }

  #append(parts: PartJson[]) {
    for (const part of parts) {
      const version = this.#events.get(nameOf(part))?.length ?? 0;
      if ((part.expected_version ?? version) === version) continue;
      const detail = `${nameOf(part)} has the version ${version}`;
      const code = "KEY_VERSION_CONFLICT";
      return { status: 412, code, detail, version, outcome: "definite", retriable: false };
    }
    return { parts: parts.map((part) => this.#store(part)) };
  }

  #store(part: PartJson) {
    const [name, { topic }] = [nameOf(part), part];
    const add = (to: Map<string, EventJson[]>, event: EventJson) =>
      to.set(name, [...(to.get(name) ?? []), event]);
    const events = part.events.map(({ data, data_base64, ...attributes }) => {
      const { tags } = attributes;
      const offset = this.#events.get(name)?.length ?? 0;
      const extensions = Object.entries(attributes).filter(
        ([it]) => it !== "specversion" && !ATTRIBUTES.includes(it),
      );
      const event = {
        ...Object.fromEntries(ATTRIBUTES.map((it) => [it, attributes[it] ?? null])),
        ...{ topic, partition: 0, offset, key: name.slice(topic.length + 1), version: offset + 1 },
        ...{ time: attributes.time ?? new Date().toISOString(), data, data_base64 },
        tags: typeof tags === "string" ? tags.split(",") : tags,
        headers: Object.fromEntries(extensions.map(([it, value]) => [`ce_${it}`, String(value)])),
      } as EventJson;
      add(this.#events, event);
      if (event.type !== "quipu.snapshot") add(this.#appended, event);
      return { id: event.id, partition: 0, offset, duplicate: false };
    });
    return { events, version: this.#events.get(name)?.length ?? 0 };
  }
}

function nameOf({ topic, key, key_base64 }: Omit<PartJson, "events">): string {
  return `${topic}/${key_base64 == null ? key : Buffer.from(key_base64, "base64").toString()}`;
}
