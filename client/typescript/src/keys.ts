// Reads the events of one key, and lists keys.

import { segment, toBase64 } from "./encoding.js";
import { erasedVersion, isGone } from "./errors.js";
import type { EventJson } from "./events.js";
import type { Transport } from "./transport.js";

export type Key = string | Uint8Array;

/** A key's events as a node has sent them. With a token, they may be stale. */
export interface Stored {
  events: EventJson[];
  version: number;
  token?: string;
}

export interface KeyVersion {
  key: Key;
  version: number;
}

/** A key of a topic, and how to reach it. */
export interface Place {
  transport: Transport;
  topic: string;
  key: Key;
}

export function keyPage(
  { transport, topic, key }: Place,
  query: { after: number; limit?: number },
  headers?: Record<string, string>,
) {
  const [path, keyQuery] = keyResource(topic, key);
  type Page = { events: EventJson[]; version: number; more: boolean; load_token?: string };
  const call = { query: { ...keyQuery, ...query }, headers };
  return transport.call<Page>("GET", `${path}/events`, call);
}

/** `unconfirmed` is faster, but may return a token. */
export async function loadStored(
  place: Place,
  after: number,
  unconfirmed = false,
): Promise<Stored> {
  let [events, start] = [[] as EventJson[], after];
  let token: string | undefined;
  for (; ; unconfirmed = false) {
    // An append confirms only one page.
    const headers = unconfirmed ? { prefer: "load-token" } : undefined;
    try {
      const page = await keyPage(place, { after: start + events.length }, headers);
      // An erasure between two pages fails the second only if it reaches into that.
      if (events.length && !page.more) await keyPage(place, { after: start, limit: 1 });
      events.push(...page.events);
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

export async function lastStored(place: Place, count: number): Promise<EventJson[]> {
  if (!(Number.isInteger(count) && count >= 1)) throw new RangeError("count starts at 1");
  const { version } = await keyPage(place, { after: Number.MAX_SAFE_INTEGER });
  for (let after = Math.max(0, version - count); ;) {
    try {
      return (await loadStored(place, after)).events.slice(-count);
    } catch (error) {
      if (!isGone(error) || (error.problem.version ?? 0) <= after) throw error;
      after = error.problem.version!;
    }
  }
}

export async function* listKeys(transport: Transport, topic: string) {
  type Listed = { key: string; key_base64?: string; version: number };
  let cursor: string | undefined;
  do {
    const page = await transport.call<{ keys: Listed[]; cursor: string | null }>(
      "GET",
      `/v1/topics/${segment(topic)}/keys`,
      { query: { cursor } },
    );
    for (const { key, key_base64, version } of page.keys) {
      yield { key: key_base64 === undefined ? key : Uint8Array.fromBase64(key_base64), version };
    }
    cursor = page.cursor ?? undefined;
  } while (cursor !== undefined);
}

/** Proxies change slashes and dots in a path, so such a key goes into the query. */
export function keyResource(topic: string, key: Key): [string, Record<string, string>] {
  const path = `/v1/topics/${segment(topic)}`;
  if (key instanceof Uint8Array || /^\.*$|\//.test(key)) {
    return [`${path}/keys/-`, { key_base64: toBase64(key) }];
  }
  if (typeof key !== "string") throw new TypeError("a key is a string or a Uint8Array");
  return [`${path}/keys/${segment(key)}`, {}];
}
