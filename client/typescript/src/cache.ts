// The states that a repository has used last. `repository` checks each before it uses it.

import type { EventJson } from "./events.js";
import { stringifyJson } from "./json.js";

/** A state, and what shows whether the key still has its events. */
export interface Known<S> {
  state: S;
  version: number;
  lastEvent: string;
  topicId: string | null;
  token?: string;
  snapshotVersion: number;
}

export class Cache<S> {
  readonly #states = new Map<string, Known<S>>();

  constructor(readonly countMax: number) {
    if (!(Number.isInteger(countMax) && countMax >= 0)) {
      throw new RangeError("cache is a number of states, from 0");
    }
  }

  get(key: string): Known<S> | undefined {
    return this.#states.get(key);
  }

  put(key: string, known: Known<S>): void {
    this.drop(key);
    this.#states.set(key, known);
    if (this.#states.size > this.countMax) this.drop(this.#states.keys().next().value!);
  }

  drop(key: string): void {
    this.#states.delete(key);
  }
}

/** What tells an event from another one at the same version, and how its topic reads it. */
export function identityOf(event: EventJson): string {
  const { partition, offset, position, id, source, type, subject, time } = event;
  const data = checksum(textOf([event.data, event.data_base64]));
  return stringifyJson([partition, offset, position, id, source, type, subject, time, data]);
}

/** Compares events without their data, which `evolve` may have changed as a part of the state. */
export function areSame(some: EventJson[], others: EventJson[]): boolean {
  const text = (events: EventJson[]) => events.map((it) => identityOf({ ...it, data: 0 })).join();
  return text(some) === text(others);
}

export function textOf(json: unknown): string {
  return JSON.stringify(json, (_, value: unknown) =>
    typeof value === "bigint" ? `${value}n` : value,
  );
}

/** FNV-1a, since `crypto.subtle` is missing on pages without TLS. */
export function checksum(text: string): number {
  let hash = 0x811c9dc5;
  for (let at = 0; at < text.length; at++) hash = Math.imul(hash ^ text.charCodeAt(at), 0x1000193);
  return hash >>> 0;
}

/** Unlike `structuredClone`, this keeps the classes of objects. */
export function copyOf<T>(value: T, copies = new Map<unknown, unknown>()): T {
  if (typeof value !== "object" || !value) return value;
  if (copies.has(value)) return copies.get(value) as T;
  const isLeaf = value instanceof Date || value instanceof RegExp || ArrayBuffer.isView(value);
  const empty = Array.isArray(value)
    ? []
    : value instanceof Map
      ? new Map()
      : value instanceof Set
        ? new Set()
        : {};
  const copy = isLeaf ? structuredClone(value) : empty;
  copies.set(value, copy);
  if (value instanceof Map || value instanceof Set) {
    for (const [name, item] of value.entries()) {
      if (copy instanceof Map) copy.set(copyOf(name, copies), copyOf(item, copies));
      else (copy as Set<unknown>).add(copyOf(item, copies));
    }
  }
  for (const name of isLeaf ? [] : Reflect.ownKeys(value)) {
    const field = Object.getOwnPropertyDescriptor(value, name)!;
    if ("value" in field) field.value = copyOf<unknown>(field.value, copies);
    Object.defineProperty(copy, name, field);
  }
  return Object.setPrototypeOf(copy, Object.getPrototypeOf(value) as object | null) as T;
}
