// A state as JSON for a snapshot. An array is a tag and its items, for all that JSON itself lacks.

/** A class whose `toString` gives the text from which it makes the same value. */
export type TextClass = new (text: string) => object;

/** An object that the state has twice is stored once, so that it stays one object. */
export function pack(state: unknown, classes: TextClass[]): unknown {
  const numbers = new Map<object, number>();
  const packAt = (value: unknown, path: string): unknown => {
    if (value === undefined) return ["undefined"];
    if (typeof value === "bigint") return ["bigint", `${value}`];
    if (typeof value === "number" && !(Math.abs(value) <= Number.MAX_SAFE_INTEGER)) {
      return ["number", `${value}`];
    }
    if (value === null || ["string", "number", "boolean"].includes(typeof value)) return value;
    if (numbers.has(value)) return ["same", numbers.get(value)];
    numbers.set(value, numbers.size);
    const items = (all: Iterable<unknown>) =>
      Array.from(all, (item, at) => packAt(item, `${path}[${at}]`));
    const prototype: unknown = Object.getPrototypeOf(value);
    switch (prototype) {
      case Date.prototype:
        return ["Date", packAt((value as Date).getTime(), path)];
      case Array.prototype:
      case Set.prototype:
        return [value.constructor.name, ...items(value as Iterable<unknown>)];
      case Map.prototype:
        return ["Map", ...items([...(value as Map<unknown, unknown>)].flat())];
      case Object.prototype:
        return ["Object", ...Object.entries(value).flatMap(([name, it]) => field(name, it, path))];
    }
    const at = classes.findIndex((it) => it.prototype === prototype);
    const kind = value.constructor?.name ?? "object without a prototype";
    if (at < 0) throw new TypeError(`${path} is a ${kind}, which the snapshots' classes lack`);
    const text = (value as { toString(): string }).toString();
    if (!areEqual(new classes[at]!(text), value)) {
      throw new TypeError(`${path} is a ${kind}, which its text "${text}" does not make again`);
    }
    return ["class", at, text];
  };
  const field = (name: string, it: unknown, path: string) => [name, packAt(it, `${path}.${name}`)];
  return packAt(state, "state");
}

export function unpack(packed: unknown, classes: TextClass[]): unknown {
  const objects: object[] = [];
  // An object gets its number BEFORE its items, as in `pack`.
  const numbered = <T extends object>(object: T): T => (objects.push(object), object);
  const unpackOne = (json: unknown): unknown => {
    if (!Array.isArray(json)) return json;
    const [tag, ...items] = json as [string, ...unknown[]];
    const pairs = () => {
      const all = items.map(unpackOne);
      return all.flatMap((it, at) => (at % 2 ? [] : [[it, all[at + 1]] as const]));
    };
    switch (tag) {
      case "bigint":
        return BigInt(items[0] as string);
      case "number":
        return Number(items[0]);
      case "same":
        return objects[items[0] as number];
      case "Date":
        return numbered(new Date(unpackOne(items[0]) as number));
      case "class":
        return numbered(new classes[items[0] as number]!(items[1] as string));
      case "Array":
        return Object.assign(numbered([]), items.map(unpackOne));
      case "Set":
        return items.reduce<Set<unknown>>((set, it) => set.add(unpackOne(it)), numbered(new Set()));
      case "Map": {
        const map = numbered(new Map<unknown, unknown>());
        return pairs().reduce((map, pair) => map.set(...pair), map);
      }
      case "Object": {
        // Unlike an assignment, this keeps a field with the name `__proto__`.
        const object = numbered({});
        const fields = Object.getOwnPropertyDescriptors(Object.fromEntries(pairs()));
        return Object.defineProperties(object, fields);
      }
    }
  };
  return unpackOne(packed);
}

function areEqual(one: unknown, other: unknown): boolean {
  if (typeof one !== "object" || typeof other !== "object" || !one || !other) {
    return Object.is(one, other);
  }
  const [ours, theirs] = [Object.entries(one), new Map(Object.entries(other))];
  return ours.length === theirs.size && ours.every(([name, it]) => areEqual(it, theirs.get(name)));
}
