// A group's dead letters (docs/formats/dead-letters.md), and what a member remembers of them. It
// learns only by reading their topic, so it sees its own writes and an operator's in order.

import { segment, uuid } from "./encoding.js";
import { QuipuError } from "./errors.js";
import type { CloudEvent, EventJson } from "./events.js";
import { parseJson, stringifyJson } from "./json.js";
import type { Call, Transport } from "./transport.js";

export interface Letter {
  status: "failed" | "waiting" | "retry";
  attempts: number;
  error: string;
  event: EventJson;
}

export interface PageJson {
  events: EventJson[];
  cursor: string;
  more: boolean;
}

/** A letter's status, and its offset in the topic of the dead letters. */
interface Stored {
  status: Letter["status"];
  offset: number;
}

export const TOPIC_SUFFIX = ".dead-letters";
const APPEND_CHARACTERS = 1 << 20;

export class DeadLetters {
  /** The letters by the offsets of their events. */
  readonly bySequence = new Map<string, Map<number, Stored>>();
  readonly #origins = new Map<string | null, [string, number]>();
  readonly #path: string;
  #cursor?: string;
  #reading = Promise.resolve();

  constructor(
    readonly transport: Transport,
    readonly group: string,
    readonly topic: string,
  ) {
    this.#path = eventsPath(group);
  }

  /** Reads all that was written before this call. */
  refresh(): Promise<void> {
    const read = async () => {
      for (let more = true; more;) {
        const page = await this.#read({ cursor: this.#cursor });
        // A cursor has a part for each partition.
        if (page.cursor.split("_").length > 2) {
          throw new QuipuError({
            code: "INVALID_ARGUMENT",
            detail: `${this.group}${TOPIC_SUFFIX} must have one partition`,
            outcome: "definite",
            retriable: false,
          });
        }
        page.events.forEach((record) => this.#apply(record));
        ({ more, cursor: this.#cursor } = page);
      }
    };
    return (this.#reading = this.#reading.then(read, read));
  }

  /** The offset of the sequence's first letter; `Infinity` if it has none. */
  first(sequence: string, status?: Letter["status"]): number {
    let first = Infinity;
    for (const [offset, stored] of this.bySequence.get(sequence) ?? []) {
      if (offset < first && (status ?? stored.status) === stored.status) first = offset;
    }
    return first;
  }

  /** The offset of the sequence's next event to handle again; `Infinity` if there is none. */
  nextDue(sequence: string, inOrder: boolean): number {
    const first = this.first(sequence);
    if (this.bySequence.get(sequence)?.get(first)?.status !== "failed") return first;
    return inOrder ? Infinity : this.first(sequence, "retry");
  }

  /** Returns nothing if the letter has been replaced or erased. */
  async get(sequence: string, offset: number): Promise<Letter | undefined> {
    const letters = this.bySequence.get(sequence);
    const stored = letters?.get(offset);
    const [record] = (await this.#read({ from: stored?.offset, limit: 1 })).events;
    if (record && record.offset === stored?.offset) return letterOf(record);
    if (letters?.get(offset) === stored) letters?.delete(offset);
  }

  /** An event instead of a letter removes its letter. */
  async write(letters: (Letter | EventJson)[]): Promise<void> {
    for (const call of appendsOf(letters)) await this.transport.call("POST", this.#path, call);
    await this.refresh();
  }

  #read(query: Call["query"]): Promise<PageJson> {
    return this.transport.call("GET", this.#path, { query });
  }

  #apply(record: EventJson): void {
    const [known = "", knownOffset = 0] = this.#origins.get(record.key) ?? [];
    this.#origins.delete(record.key);
    this.bySequence.get(known)?.delete(knownOffset);
    if (!this.bySequence.get(known)?.size) this.bySequence.delete(known);
    const letter = letterOf(record);
    if (letter?.event.topic !== this.topic) return;
    const sequence = sequenceOf(letter.event);
    this.#origins.set(record.key, [sequence, letter.event.offset]);
    const letters = this.bySequence.get(sequence) ?? new Map<number, Stored>();
    letters.set(letter.event.offset, { status: letter.status, offset: record.offset });
    this.bySequence.set(sequence, letters);
  }
}

export function eventsPath(group: string): string {
  return `/v1/topics/${segment(group + TOPIC_SUFFIX)}/events`;
}

/**
 * Names the events that are handled in order: those of one key in one partition, or one without a
 * key. It begins with the partition.
 */
export function sequenceOf({ partition, key, key_base64, offset }: EventJson): string {
  return `${partition} ${JSON.stringify(key ?? [key_base64 ?? offset])}`;
}

export function originOf({ topic, partition, offset }: EventJson): string {
  return `${topic}/${partition}:${offset}`;
}

/** Returns nothing for a tombstone, or a record that is no dead letter. */
export function letterOf(record: EventJson): Letter | undefined {
  try {
    // Data that is nested deeply comes as text.
    const letter = (record.error ? parseJson(record.data as string) : record.data) as Letter;
    const isKnown = ["failed", "waiting", "retry"].includes(letter.status);
    if (isKnown && originOf(letter.event) === record.key) return letter;
  } catch {
    // It has another form.
  }
}

/** The appends that write these letters. For an event instead of a letter they have a tombstone. */
export function* appendsOf(letters: (Letter | EventJson)[]): Generator<Call> {
  const lines = letters.map(lineOf).reverse();
  while (lines.length) {
    const batch = [];
    for (let size = 0; lines.length && size < APPEND_CHARACTERS; size += batch.at(-1)!.length) {
      batch.push(lines.pop()!);
    }
    const type = "application/cloudevents-batch+json";
    yield {
      body: `[${batch.join()}]`,
      headers: { "content-type": type, "idempotency-key": uuid() },
    };
  }
}

function lineOf(letter: Letter | EventJson): string {
  const [event, data] = "event" in letter ? [letter.event, letter] : [letter];
  const link = (id: string | null) => (id && !/\p{C}/u.test(id) ? id : undefined);
  const record: CloudEvent = {
    specversion: "1.0",
    id: uuid(),
    source: "/dead-letters",
    type: "quipu.dead-letter",
    subject: originOf(event),
    causationid: link(event.id),
    correlationid: link(event.correlationid ?? event.id),
  };
  try {
    return stringifyJson({ ...record, data });
  } catch {
    // The event has a number that JavaScript can read but not write, such as 1e999.
    const text = JSON.stringify(event.data, (_, it: unknown) =>
      typeof it === "bigint" ? `${it}` : it,
    );
    return stringifyJson({ ...record, data: { ...data, event: { ...event, data: text } } });
  }
}
