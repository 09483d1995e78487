// Events and results, and their form in JSON.

import { currentCause } from "./cause.js";
import { toBase64, uuid } from "./encoding.js";

/** An event that was read. Records of other clients may lack any attribute. */
export interface Event<Data = unknown> {
  topic: string;
  partition: number;
  offset: number;
  key: string | Uint8Array | null;
  /** The key's version after this event. Only in a topic with `keys=indexed`. */
  version?: number;
  id: string | null;
  source: string | null;
  type: string | null;
  subject: string | null;
  /** RFC 3339, which may be more precise than a `Date`. */
  time: string | null;
  causationId: string | null;
  correlationId: string | null;
  /** What the event is about, such as `course:c1`. Absent if it has no tags. */
  tags?: string[];
  /** Parsed JSON, other text as a string, or a `Uint8Array`. */
  data: Data;
  headers: Record<string, string | Uint8Array | null>;
  /** Why the data or the time could not be read. */
  error?: string;
  /** Its place in the one order. Positions compare as text, and `start` takes one. */
  position?: string;
  /** RFC 3339. */
  appendedAt?: string;
  /** In an atomic append: a reader has all of its events once it has passed this token. */
  completeAt?: string;
}

/** An event to append. */
export interface NewEvent<Data = unknown> {
  type: string;
  /** JSON or a `Uint8Array`. Default: `{}`; `null` resets a merged state. */
  data?: Data;
  /** Default: a new UUID for each append. */
  id?: string;
  source?: string;
  /** Also the key, unless the append names one. */
  subject?: string;
  time?: Date | string;
  /** What the event is about, such as `course:c1`. A topic with `tags=indexed` finds it by them. */
  tags?: readonly string[];
  /** Default: the event that is being handled, or that of `causedBy(…)`. */
  causedBy?: Event;
  extensions?: Record<string, string | number | boolean>;
}

/** A whole event in the JSON format of CloudEvents. */
export interface CloudEvent {
  specversion: string;
  [attribute: string]: unknown;
}

export interface Appended {
  /** Where each event, or its first copy, is. */
  events: { id: string; partition: number; offset: number | null; duplicate: boolean }[];
  /** After a conditional append, the key's version. */
  version: number | null;
}

/** A partition for which a read waits. */
export interface HeldBack {
  topic: string;
  partition: number;
  reason: string;
}

export interface Page<Data = unknown, E = Event<Data>> {
  events: E[];
  /** Continues the read after these events. */
  cursor: string;
  more: boolean;
  /** The events are in the one order: the read has left out no partition. */
  ordered: boolean;
  /** No atomic append has events both before and after the cursor. */
  complete: boolean;
  heldBackBy: HeldBack[];
  /** How many events were left out for lack of a field that the filter names, or for its type. */
  undecided: number;
}

export interface State<S> {
  state: S;
  version: number;
}

/** A number is a version or an offset. Text is as in docs/http.md. */
export type Moment = number | string | Date;

type Renamed = "causationId" | "correlationId" | "appendedAt" | "completeAt";

export interface EventJson extends Omit<Event, Renamed> {
  appended_at?: string;
  complete_at?: string;
  key: string | null;
  causationid: string | null;
  correlationid: string | null;
  key_base64?: string;
  data_base64?: string;
  headers_base64?: Record<string, string>;
}

export function eventOf<Data>(json: EventJson): Event<Data> {
  const { causationid, correlationid, key_base64, data_base64, headers_base64, ...other } = json;
  const { appended_at, complete_at, ...rest } = other;
  const binary = Object.entries(headers_base64 ?? {}).map(
    ([name, text]) => [name, Uint8Array.fromBase64(text)] as const,
  );
  return {
    ...rest,
    key: key_base64 === undefined ? json.key : Uint8Array.fromBase64(key_base64),
    data: (data_base64 === undefined
      ? (json.data ?? null)
      : Uint8Array.fromBase64(data_base64)) as Data,
    headers: { ...json.headers, ...Object.fromEntries(binary) },
    causationId: causationid,
    correlationId: correlationid,
    ...(appended_at && { appendedAt: appended_at }),
    ...(complete_at && { completeAt: complete_at }),
  };
}

export function cloudEventOf(event: NewEvent | CloudEvent): CloudEvent {
  if ("specversion" in event) return { ...event };
  const { id = uuid(), source = "/typescript", data = {}, causedBy, extensions, ...rest } = event;
  for (const name of Object.keys(rest)) {
    if (!["type", "subject", "time", "tags"].includes(name))
      throw new TypeError(`a NewEvent has no ${name}`);
  }
  if (!rest.tags?.length) delete rest.tags;
  else if (extensions && "tags" in extensions) throw new TypeError("tags is also an extension");
  const given = causedBy ?? currentCause();
  const cause: Partial<Event> | undefined = typeof given === "string" ? { id: given } : given;
  const trace = cause?.headers?.traceparent ?? cause?.headers?.ce_traceparent;
  return {
    specversion: "1.0",
    id,
    source,
    causationid: cause?.id ?? undefined,
    correlationid: cause?.correlationId ?? cause?.id ?? undefined,
    traceparent: typeof trace === "string" ? trace : undefined,
    ...rest,
    ...extensions,
    ...(data instanceof Uint8Array ? { data_base64: toBase64(data) } : { data }),
  };
}

/** An event that was read, to append it again with all its attributes. */
export function copyOf(event: Event): CloudEvent {
  const { id, source, type, subject, time, data, headers } = event;
  const own = Object.entries(headers).filter(([name]) => name.startsWith("ce_"));
  const attributes = {
    ...Object.fromEntries(own.map(([name, value]) => [name.slice(3), value])),
    ...{ id, source, type, subject, time },
    ...(event.tags && { tags: event.tags }),
    causationid: event.causationId,
    correlationid: event.correlationId,
    traceparent: headers.traceparent ?? headers.ce_traceparent,
    datacontenttype: headers["content-type"],
  };
  return {
    ...Object.fromEntries(Object.entries(attributes).filter(([, it]) => (it ?? null) !== null)),
    specversion: "1.0",
    ...(data instanceof Uint8Array ? { data_base64: toBase64(data) } : { data }),
  };
}

/** Gives the events of one command the same correlation, unless they have one. */
export function correlate(events: CloudEvent[]): CloudEvent[] {
  const first = events[0]?.correlationid ?? events[0]?.id;
  for (const event of events.length > 1 ? events : []) {
    if (!event.traceparent) event.correlationid ??= first;
  }
  return events;
}

export function describeHeldBack(held: HeldBack[]): string {
  return held.map((it) => `${it.topic}/${it.partition} (${it.reason})`).join(", ");
}

export function position(start: Moment = "earliest"): string {
  return start instanceof Date ? `@${start.toISOString()}` : String(start);
}
