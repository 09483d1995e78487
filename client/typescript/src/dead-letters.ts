// A member's calls for its dead letters. The nodes keep the letters, and decide what follows.

import { segment } from "./encoding.js";
import { NotFoundError, QuipuError } from "./errors.js";
import type { EventJson } from "./events.js";
import { stringifyJson } from "./json.js";
import type { Topic } from "./topic.js";
import type { Transport } from "./transport.js";

/** The letter that an event has already. */
export interface DueLetter {
  origin: string;
  attempts: number;
  crashes: number;
  event: EventJson | null;
}

export interface Step {
  action: "event" | "letter" | "stored" | "wait";
  stored: number;
  letter: DueLetter | null;
  held: boolean;
}

type SequenceJson = Pick<EventJson, "partition" | "key" | "key_base64" | "offset">;
type Positions = { partition: number; position: number }[];

interface BegunJson {
  stuck: number[];
  crashes: { partition: number; offset: number; count: number }[];
}

/** The topic, or that of the letters, was deleted or replaced during the member's work. */
export class ReplacedError extends Error {}

export class DeadLetters {
  /** The topic was restored or created again since the member read its positions. */
  isReplaced = false;
  /** The sequences that have letters, and so need a `step` for each event. */
  readonly held = new Set<string>();
  /** The partitions whose last owner has crashed without any progress. */
  stuck = new Set<number>();
  #crashes = new Map<string, number>();

  constructor(
    readonly transport: Transport,
    readonly group: string,
    readonly topic: Topic,
    readonly inOrder: boolean,
  ) {}

  async begin(partitions: Positions): Promise<void> {
    const { stuck, crashes } = await this.#call<BegunJson>("begin", { partitions });
    this.stuck = new Set(stuck);
    this.#crashes = new Map(crashes.map((it) => [`${it.partition}:${it.offset}`, it.count]));
  }

  async end(partitions: Positions): Promise<void> {
    await this.#call("end", { partitions });
  }

  /** The marked calls of earlier owners for this event that did not return. */
  crashes({ partition, offset }: EventJson): number {
    return this.#crashes.get(`${partition}:${offset}`) ?? 0;
  }

  /** Adds the sequences with letters to `held`, or only those with a letter to handle. */
  async find(partitions: Positions, due: boolean): Promise<string[]> {
    const found = [];
    let page = { sequences: [] as SequenceJson[], more: partitions.length > 0 };
    while (page.more) {
      const query = { partitions, in_order: this.inOrder, due, after: page.sequences.at(-1) };
      page = await this.#call("sequences", query);
      for (const sequence of page.sequences) found.push(sequenceOf(sequence));
    }
    found.forEach((sequence) => this.held.add(sequence));
    return found;
  }

  async step(sequence: string, events: EventJson[], position: number): Promise<Step> {
    const offsets = events.map(({ offset }) => offset);
    const query = { offsets, position, in_order: this.inOrder, sequence: partsOf(sequence) };
    const step = await this.#callAbout<Step>(events[0], "step", query);
    if (!step.held) this.held.delete(sequence);
    return step;
  }

  async mark({ partition, offset }: EventJson, count: number): Promise<void> {
    await this.#call("mark", { crashes: { partition, offset, count } });
  }

  async remove({ partition, offset }: EventJson, origin: string): Promise<void> {
    await this.#call("result", { partition, offset, origin });
  }

  /** Returns the letter's origin, unless the event was erased or the letter dropped. */
  async fail(event: EventJson, origin: string | undefined, attempts: number, text: string) {
    const failure = { attempts, error: text.slice(0, 2_000).replace(/\p{Cs}/gu, "?") };
    this.held.add(sequenceOf(event));
    const result = { partition: event.partition, offset: event.offset, origin, failure };
    return (await this.#callAbout<{ origin: string | null }>(event, "result", result)).origin;
  }

  /** The node reads the event itself, unless retention has deleted it. */
  async #callAbout<T>(event: EventJson | undefined, name: string, fields: object): Promise<T> {
    try {
      return await this.#call(name, fields);
    } catch (error) {
      const isDeleted = error instanceof QuipuError && error.code === "OFFSET_OUT_OF_RANGE";
      if (!isDeleted || !event) throw error;
      return this.#call(name, { ...fields, event });
    }
  }

  async #call<T>(name: string, fields: object): Promise<T> {
    const path = `/v1/groups/${segment(this.group)}/handler/${name}`;
    const topic = { name: this.topic.name, id: this.topic.id ?? "" };
    try {
      return await this.transport.call("POST", path, { body: stringifyJson({ topic, ...fields }) });
    } catch (error) {
      if (!(error instanceof NotFoundError)) throw error;
      if (error.code === "UNKNOWN_TOPIC") {
        this.isReplaced = true;
        throw new ReplacedError(error.message);
      }
      if (error.code !== "NOT_FOUND") throw error;
      const detail = "this node is too old to keep dead letters for `process`; upgrade the cluster";
      throw new QuipuError({ ...error.problem, code: "NOT_SUPPORTED", detail });
    }
  }
}

/**
 * Names the events that are handled in order: those of one key in one partition, or one without a
 * key.
 */
export function sequenceOf({ partition, key, key_base64, offset }: SequenceJson): string {
  const hasKey = (key ?? key_base64 ?? null) !== null;
  return JSON.stringify([partition, key, key_base64 ?? null, hasKey ? 0 : offset]);
}

export function partsOf(sequence: string): SequenceJson {
  type Parts = [number, string | null, string | null, number];
  const [partition, key, key_base64, offset] = JSON.parse(sequence) as Parts;
  return { partition, key, key_base64: key_base64 ?? undefined, offset };
}
