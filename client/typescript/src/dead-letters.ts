// A group's dead letters (docs/formats/dead-letters.md), and what a member remembers of them. It
// learns only by reading their topic, so it sees its own writes and an operator's in order.
//
// A letter is *lost* if its topic no longer has its event, because it was restored or created
// again. Such a letter stands for no event that is read now, and holds none up.

import { segment, uuid } from "./encoding.js";
import { QuipuError } from "./errors.js";
import type { CloudEvent, EventJson } from "./events.js";
import { parseJson, stringifyJson } from "./json.js";
import { firstTopicId, type Topic } from "./topic.js";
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

interface Stored {
  origin: string;
  status: Letter["status"];
  /** Of its event. */
  offset: number;
  /** Its offset in the topic of the dead letters. */
  storedAt: number;
  topicId?: string;
  /** Recognizes its event if there is no topic id, as in letters of earlier releases. */
  content: number;
}

export const TOPIC_SUFFIX = ".dead-letters";
const APPEND_CHARACTERS = 1 << 20;

export class DeadLetters {
  /** The topic whose events the member reads. */
  described?: Topic;
  /** The letters by their origins. */
  readonly bySequence = new Map<string, Map<string, Stored>>();
  readonly #origins = new Map<string, string>();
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

  /** Adds what a new letter needs to tell its event from others that had its offset. */
  identified(event: EventJson): EventJson {
    const topic_id = this.#firstTopicId(event.partition, event.offset);
    const origin = originOf(event);
    // Earlier releases read only letters with the plain origin, so that is used if it is free.
    const key = this.#origins.has(origin) && { origin: `${origin}@${topic_id ?? ""}` };
    return { ...event, ...(topic_id && { topic_id }), ...key };
  }

  /** Whether an event that was read is a dead letter. */
  has(sequence: string, event: EventJson): boolean {
    const letters = this.bySequence.get(sequence);
    if (!letters) return false;
    const [origin, id] = [originOf(event), this.#firstTopicId(event.partition, event.offset)];
    return [letters.get(origin), letters.get(`${origin}@${id ?? ""}`)].some((it) =>
      it?.topicId && id ? it.topicId === id : it && it.content === contentOf(event),
    );
  }

  hasBefore(sequence: string, offset: number): boolean {
    return this.#split(sequence).current.some((it) => it.offset < offset);
  }

  /** The sequence's next letter to handle. */
  nextDue(sequence: string, inOrder: boolean): Stored | undefined {
    const dueOf = (own: Stored[], ahead: Stored[]) => {
      const first = firstOf(own);
      if (first && first.status !== "failed" && ahead.every((it) => it.offset >= first.offset))
        return first;
      return inOrder ? undefined : firstOf(own.filter((it) => it.status === "retry"));
    };
    const { current, lost } = this.#split(sequence);
    // A lost letter keeps its place behind the earlier ones that a restore has kept.
    return dueOf(current, []) ?? dueOf(lost, current);
  }

  /** Returns nothing if the letter has been replaced or erased. */
  async get(sequence: string, stored: Stored): Promise<Letter | undefined> {
    const [record] = (await this.#read({ from: stored.storedAt, limit: 1 })).events;
    if (record && record.offset === stored.storedAt) return letterOf(record);
    if (this.bySequence.get(sequence)?.get(stored.origin) === stored) this.#forget(stored.origin);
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
    const origin = record.key ?? "";
    this.#forget(origin);
    const letter = letterOf(record);
    if (letter?.event.topic !== this.topic) return;
    const { status, event } = letter;
    const sequence = sequenceOf(event);
    this.#origins.set(origin, sequence);
    const letters = this.bySequence.get(sequence) ?? new Map<string, Stored>();
    const identity = { topicId: event.topic_id, content: contentOf(event) };
    const place = { offset: event.offset, storedAt: record.offset };
    this.bySequence.set(sequence, letters.set(origin, { origin, status, ...place, ...identity }));
  }

  #forget(origin: string): void {
    const sequence = this.#origins.get(origin) ?? "";
    this.#origins.delete(origin);
    this.bySequence.get(sequence)?.delete(origin);
    if (!this.bySequence.get(sequence)?.size) this.bySequence.delete(sequence);
  }

  #firstTopicId(partition: number, offset: number): string | null {
    return this.described ? firstTopicId(this.described, partition, offset) : null;
  }

  /** The sequence's letters whose events the topic has, and the lost ones. */
  #split(sequence: string): { current: Stored[]; lost: Stored[] } {
    const [current, lost]: [Stored[], Stored[]] = [[], []];
    for (const it of this.bySequence.get(sequence)?.values() ?? []) {
      const id = this.#firstTopicId(parseInt(sequence), it.offset);
      (it.topicId && id && it.topicId !== id ? lost : current).push(it);
    }
    return { current, lost };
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

/** The key of its letter. */
export function originOf({ origin, topic, partition, offset }: EventJson): string {
  return origin ?? `${topic}/${partition}:${offset}`;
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

function firstOf(letters: Stored[]): Stored | undefined {
  let first: Stored | undefined;
  for (const it of letters) if (!first || it.offset < first.offset) first = it;
  return first;
}

/** The FNV-1a hash of what tells two events at one offset apart. */
function contentOf({ id, time, data, data_base64 }: EventJson): number {
  const text = JSON.stringify([id, time, data, data_base64], (_, it: unknown) =>
    typeof it === "bigint" ? `${it}` : it,
  );
  let hash = 0x811c9dc5;
  for (let at = 0; at < text.length; at++) hash = Math.imul(hash ^ text.charCodeAt(at), 0x1000193);
  return hash;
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
