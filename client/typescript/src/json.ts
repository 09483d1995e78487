// JSON with exact integers: one that a `number` can't hold is a `bigint`.

/** What ES2026 adds. TypeScript 6, with which ESLint reads the code, has no types for it. */
const json = JSON as unknown as {
  parse(
    text: string,
    revive: (name: string, value: unknown, context: { source: string }) => unknown,
  ): unknown;
  rawJSON(text: string): object;
};

/** Like `JSON.parse`, but returns integers beyond 2^53 as `bigint`. */
export function parseJson(text: string): unknown {
  if (!/\d{16}/.test(text)) return JSON.parse(text);
  return json.parse(text, (_, value, { source }) =>
    typeof value === "number" && !Number.isSafeInteger(value) && /^-?\d+$/.test(source)
      ? BigInt(source)
      : value,
  );
}

/** Like `JSON.stringify`, but writes a `bigint`, and refuses what that would silently lose. */
export function stringifyJson(value: unknown): string {
  return JSON.stringify(value, (name, value: unknown) => {
    if (typeof value === "number" && !Number.isFinite(value)) {
      throw new RangeError(`${name} is ${value}, which JSON does not have`);
    }
    if ([ArrayBuffer, DataView, Blob, Map, Set].some((type) => value instanceof type)) {
      throw new TypeError(`${name} is no JSON; an event's bytes are a Uint8Array`);
    }
    return typeof value === "bigint" ? json.rawJSON(String(value)) : value;
  });
}
