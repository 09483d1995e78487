// The application's types of events, their tags, and the upcasts of their older shapes.

import { checkOptions } from "./arguments.js";
import { ShapeError } from "./errors.js";
import type { CloudEvent, Event, NewEvent } from "./events.js";
import { parseJson, stringifyJson } from "./json.js";
import { fromJson, type Shape, type ValueOf } from "./shapes.js";

/** The extension that numbers the shapes of a type. The first shape has none. */
const SHAPE = "dataversion";

// eslint-disable-next-line @typescript-eslint/no-explicit-any -- no type describes old shapes
type Upcast = (data: any) => unknown;

type TagsOf<Data = Untyped> = (data: Data) => readonly string[];

/** Stands for the events of a client without `types`, and accepts a client with any. */
// eslint-disable-next-line @typescript-eslint/no-explicit-any
export type Untyped = any;

/** The discriminated union of the events of `types`: `EventOf<typeof types>`. */
export type EventOf<Types> = Types extends EventTypes<infer E> ? E : never;

/** An event that a client with the events `E` reads. */
export type Read<E, Data = unknown> = unknown extends E ? Event<Data> : E;

/** The name of one of the events `E`. */
export type TypeOf<E> = unknown extends E ? string : E extends { type: infer Type } ? Type : never;

/** An event that a client with the events `E` appends. */
export type New<E, Data = unknown> = unknown extends E
  ? NewEvent<Data>
  : E extends { type: infer Type; data: infer Own }
    ? NewEvent<Own> & { type: Type } & (object extends Own ? unknown : { data: Own })
    : never;

type Union<Shapes> = {
  [Type in keyof Shapes]: Event<ValueOf<Shapes[Type]>> & { type: Type };
}[keyof Shapes];

export class EventTypes<E = Untyped> {
  readonly #shapes: Map<unknown, Shape>;
  readonly #upcasts: Map<unknown, Upcast[] | undefined>;
  readonly #tags: Map<unknown, TagsOf | undefined>;
  /** Only for the compiler. */
  declare readonly events?: E;

  /** @internal */
  constructor(
    shapes: Record<string, Shape>,
    upcasts: Record<string, Upcast[] | undefined>,
    tags: Record<string, TagsOf | undefined>,
  ) {
    this.#shapes = new Map(Object.entries(shapes));
    this.#upcasts = new Map(Object.entries(upcasts));
    this.#tags = new Map(Object.entries(tags));
    for (const [option, types] of Object.entries({ upcasts, tags })) {
      const unknown = Object.keys(types).find((type) => !this.#shapes.has(type));
      if (unknown) throw new RangeError(`${unknown} has ${option}, but no shape`);
    }
  }

  /** @internal Refuses data that a reader would refuse. */
  encode(event: NewEvent | CloudEvent): NewEvent | CloudEvent {
    const shape = this.#shapes.get(event.type);
    if ("specversion" in event || !shape) return event;
    let data;
    try {
      data = fromJson(shape, parseJson(stringifyJson(event.data === undefined ? {} : event.data)));
    } catch (cause) {
      throw new ShapeError(`a new ${event.type}: ${(cause as Error).message}`, { cause });
    }
    const tags = this.#tags.get(event.type)?.(data);
    if (tags) event = { ...event, tags: [...new Set([tags, event.tags ?? []].flat())] };
    const count = this.#upcasts.get(event.type)?.length;
    return count ? { ...event, extensions: { ...event.extensions, [SHAPE]: count + 1 } } : event;
  }

  /** @internal */
  decode<Data>(event: Event<Data>): Event<Data> {
    const [shape, upcasts = []] = [this.#shapes.get(event.type), this.#upcasts.get(event.type)];
    if (!shape) return event;
    try {
      const number = Number(event.headers[`ce_${SHAPE}`] ?? 1);
      if (!(number >= 1 && number <= upcasts.length + 1)) {
        throw new RangeError(`it has shape ${number}, and this program ${upcasts.length + 1}`);
      }
      const upcast = (data: unknown, next: Upcast) => next(structuredClone(data));
      const data = fromJson(shape, upcasts.slice(number - 1).reduce(upcast, event.data)) as Data;
      // So that a copy is not upcast again.
      const headers = { ...event.headers };
      if (upcasts.length) headers[`ce_${SHAPE}`] = String(upcasts.length + 1);
      return { ...event, data, headers };
    } catch (cause) {
      const place = `${event.topic}/${event.partition}:${event.offset}`;
      throw new ShapeError(`the ${event.type} at ${place}: ${(cause as Error).message}`, { cause });
    }
  }
}

/**
 * `shapes` describes the data of each type of event. A type's first upcast turns the JSON of its
 * first shape into that of its second, and so on. A type's function in `tags` gets the data of
 * each new event, and returns its tags.
 */
export function eventTypes<const Shapes extends Record<string, Shape>>(
  shapes: Shapes,
  options: {
    upcasts?: { [Type in keyof Shapes]?: Upcast[] };
    tags?: { [Type in keyof NoInfer<Shapes>]?: TagsOf<ValueOf<Shapes[Type]>> };
  } = {},
): EventTypes<Union<Shapes>> {
  checkOptions("eventTypes", options, "upcasts tags");
  return new EventTypes(shapes, options.upcasts ?? {}, options.tags ?? {});
}
