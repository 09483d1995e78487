// JSON with exact integers: one that a `number` can't hold is a `bigint`. On its way through the
// built-in parser, such an integer is a string with a random tag that no data has.

import { uuid } from "./encoding.js";

const STRING_OR_NUMBER = /"[^"\\]*(?:\\.[^"\\]*)*"|-?\d[\d.eE+-]*/g;

/** Like `JSON.parse`, but returns integers beyond 2^53 as `bigint`. */
export function parseJson(text: string): unknown {
  if (!/\d{16}/.test(text)) return JSON.parse(text);
  const tag = uuid();
  const tagged = text.replace(STRING_OR_NUMBER, (token) =>
    /^-?\d+$/.test(token) && !Number.isSafeInteger(Number(token)) ? `"${tag}${token}"` : token,
  );
  return JSON.parse(tagged, (_, value: unknown) =>
    typeof value === "string" && value.startsWith(tag) ? BigInt(value.slice(tag.length)) : value,
  );
}

/** Like `JSON.stringify`, but writes a `bigint`, and refuses what that would silently lose. */
export function stringifyJson(value: unknown): string {
  let tag = "";
  const text = JSON.stringify(value, (name, value: unknown) => {
    if (typeof value === "number" && !Number.isFinite(value)) {
      throw new RangeError(`${name} is ${value}, which JSON does not have`);
    }
    if ([ArrayBuffer, DataView, Blob, Map, Set].some((type) => value instanceof type)) {
      throw new TypeError(`${name} is no JSON; an event's bytes are a Uint8Array`);
    }
    return typeof value === "bigint" ? `${(tag ||= uuid())}${value}` : value;
  });
  return tag ? text.replace(new RegExp(`"${tag}(-?\\d+)"`, "g"), "$1") : text;
}
