// Events and results, and their form in JSON.

import { fromBase64, toBase64, uuid } from "./encoding.js";

/** An event that was read. Records of other clients may lack any attribute. */
export interface Event<Data = unknown> {
  topic: string;
  partition: number;
  offset: number;
  key: string | Uint8Array | null;
  /** The key's version after this event. Only `load` and a repository have it. */
  version?: number;
  id: string | null;
  source: string | null;
  type: string | null;
  subject: string | null;
  /** RFC 3339, which may be more precise than a `Date`. */
  time: string | null;
  causationId: string | null;
  correlationId: string | null;
  /** Parsed JSON, other text as a string, or a `Uint8Array`. */
  data: Data;
  headers: Record<string, string | Uint8Array | null>;
  /** Why the data or the time could not be read. */
  error?: string;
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

export interface Page<Data = unknown> {
  events: Event<Data>[];
  /** Continues the read after these events. */
  cursor: string;
  more: boolean;
}

export interface State<S> {
  state: S;
  version: number;
}

/** A number is a version or an offset. Text is as in docs/http.md. */
export type Moment = number | string | Date;

export interface EventJson extends Omit<Event, "causationId" | "correlationId"> {
  key: string | null;
  causationid: string | null;
  correlationid: string | null;
  key_base64?: string;
  data_base64?: string;
  headers_base64?: Record<string, string>;
}

export function eventOf<Data>(json: EventJson): Event<Data> {
  const { causationid, correlationid, key_base64, data_base64, headers_base64, ...rest } = json;
  const binary = Object.entries(headers_base64 ?? {}).map(
    ([name, text]) => [name, fromBase64(text)] as const,
  );
  return {
    ...rest,
    key: key_base64 === undefined ? json.key : fromBase64(key_base64),
    data: (data_base64 === undefined ? (json.data ?? null) : fromBase64(data_base64)) as Data,
    headers: { ...json.headers, ...Object.fromEntries(binary) },
    causationId: causationid,
    correlationId: correlationid,
  };
}

export function cloudEventOf(event: NewEvent | CloudEvent): CloudEvent {
  if ("specversion" in event) return event;
  const { id = uuid(), source = "/typescript", data = {}, causedBy, extensions, ...rest } = event;
  for (const name of Object.keys(rest)) {
    if (!["type", "subject", "time"].includes(name))
      throw new TypeError(`a NewEvent has no ${name}`);
  }
  const trace = causedBy?.headers.traceparent ?? causedBy?.headers.ce_traceparent;
  return {
    specversion: "1.0",
    id,
    source,
    causationid: causedBy?.id ?? undefined,
    correlationid: causedBy?.correlationId ?? causedBy?.id ?? undefined,
    traceparent: typeof trace === "string" ? trace : undefined,
    ...rest,
    ...extensions,
    ...(data instanceof Uint8Array ? { data_base64: toBase64(data) } : { data }),
  };
}

export function position(start: Moment = "earliest"): string {
  return start instanceof Date ? `@${start.toISOString()}` : String(start);
}
