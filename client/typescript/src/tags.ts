// Queries by tags and types, and appends under such a condition (docs/tags.md).

import { checkOptions } from "./arguments.js";
import type { Client } from "./client.js";
import { segment } from "./encoding.js";
import { onlyAppended, TagConflictError } from "./errors.js";
import type { TypeOf, Untyped } from "./event-types.js";
import { type Appended, correlate, type Event, type EventJson } from "./events.js";
import { stringifyJson } from "./json.js";
import { backOff, type Transport } from "./transport.js";

/** Matches the events that have all of `tags`, and one of `types` unless that is empty. */
export interface QueryItem<E = Untyped> {
  tags?: readonly string[];
  types?: readonly TypeOf<E>[];
}

/** An event matches a query if it matches any of its items, or if there are none. */
export type Query<E = Untyped> = QueryItem<E> | readonly QueryItem<E>[];

export interface QueryOptions {
  /** The first offset to look at. Default: 0. */
  fromOffset?: number;
  /** The first offset not to look at. Default: the end of the topic. */
  beforeOffset?: number;
  /** The newest events come first. */
  backward?: boolean;
  /** Default: all events that match. */
  limit?: number;
  /** How long a forward query waits if no event matches. */
  waitMs?: number;
  /** With that of an earlier query, it fails if the topic was created again or restored since. */
  token?: string;
  signal?: AbortSignal;
}

/** Fails an append if an event at `fromOffset` or later matches `query`. */
export interface Condition<E = Untyped> {
  query: Query<E>;
  /** Default: 0, so that no such event may exist. */
  fromOffset?: number;
  /** With that of a query, it also fails if the topic was created again or restored since. */
  token?: string;
}

/** All events that match a query, from `startOffset` up to but without `nextOffset`. */
export interface Matches<Read = Event, E = Untyped> {
  events: Read[];
  startOffset: number;
  nextOffset: number;
  /** `limit` has ended the query before the end of its range. */
  more: boolean;
  /** Retention has deleted the events before this offset. */
  logStartOffset: number;
  token: string;
  /** That no further event matches the query. */
  condition: Condition<E>;
}

export interface TagPageJson {
  events: EventJson[];
  start_offset: number;
  next_offset: number;
  more: boolean;
  log_start_offset: number;
  token: string;
}

export interface Decider<S, Read, New> {
  /** Makes the state before the first event, once for each attempt. */
  initial: () => S;
  evolve: (state: S, event: Read) => S;
  decide: (state: S) => New[] | Promise<New[]>;
}

const PAGE_EVENTS_MAX = 10_000;

export async function queryTags<Read>(
  transport: Transport,
  topic: string,
  query: Query,
  options: QueryOptions,
): Promise<Matches<Read>> {
  checkOptions("query", options, "fromOffset beforeOffset backward limit waitMs token signal");
  const { backward, limit, signal } = options;
  if (limit !== undefined && !(Number.isInteger(limit) && limit >= 1)) {
    throw new RangeError("limit starts at 1");
  }
  const [items, path] = [itemsOf(query), `/v1/topics/${segment(topic)}/tags/query`];
  const { fromOffset, beforeOffset, token } = options;
  const range = { from_offset: fromOffset, before_offset: beforeOffset, token };
  const events: Read[] = [];
  let first: TagPageJson | undefined, page: TagPageJson;
  do {
    const waitMs = events.length ? undefined : options.waitMs;
    const count = Math.min((limit ?? Infinity) - events.length, PAGE_EVENTS_MAX);
    const body = stringifyJson({ query: items, ...range, backward, limit: count, wait_ms: waitMs });
    page = await transport.call<TagPageJson>("POST", path, { body, waitMs, signal, isRead: true });
    first ??= page;
    for (const event of page.events) events.push(transport.event(event));
    range.token = page.token;
    if (backward) range.before_offset = page.start_offset;
    else range.from_offset = page.next_offset;
  } while (page.more && events.length !== limit);
  const [oldest, newest] = backward ? [page, first] : [first, page];
  return {
    events,
    startOffset: oldest.start_offset,
    nextOffset: newest.next_offset,
    more: page.more,
    logStartOffset: page.log_start_offset,
    token: first.token,
    condition: { query: items, fromOffset: newest.next_offset, token: first.token },
  };
}

export function conditionJson(condition: Condition) {
  checkOptions("a condition", condition, "query fromOffset token");
  const { query, fromOffset = 0, token } = condition;
  return { query: itemsOf(query), from_offset: fromOffset, token };
}

/** Each attempt reads all events again: an erasure or a restore may have taken earlier ones. */
export async function decideByQuery<S, Read>(
  client: Client,
  topic: string,
  query: Query,
  { initial, evolve, decide }: Decider<S, Read, unknown>,
): Promise<Appended> {
  const deadline = performance.now() + client.timeoutMs;
  const items = itemsOf(query);
  for (let attempt = 0; ; attempt++) {
    const matches = await queryTags<Read>(client.transport, topic, items, {});
    let state = initial();
    for (const event of matches.events) {
      state = evolve(state, event);
      if (state instanceof Promise) throw new TypeError("evolve returned a promise, not a state");
    }
    const events = correlate(client.transport.cloudEvents(await decide(state)));
    if (!events.length) return { events: [], version: null };
    try {
      return whole(await client.appendUnless(topic, events, matches.condition));
    } catch (error) {
      if (!(error instanceof TagConflictError) || performance.now() >= deadline) throw error;
    }
    await backOff(attempt, 200);
  }
}

/** With `ids=unique`, a topic leaves out each known id. If it knows all, this is a repeat. */
function whole(appended: Appended): Appended {
  const { events } = appended;
  const known = events.filter((it) => it.duplicate);
  if (!known[0] || known.length === events.length) return appended;
  throw onlyAppended(events.length - known.length, events.length, known[0].id);
}

/** Makes a copy. A misspelt field would match every event, so it is refused. */
function itemsOf(query: Query): QueryItem[] {
  return [query].flat().map((item) => {
    checkOptions("a query's item", item, "tags types");
    const { tags = [], types = [] } = item;
    return { tags: [tags].flat(), types: [types].flat() };
  });
}
