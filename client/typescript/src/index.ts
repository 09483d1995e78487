// A client of Quipu, the event store. `client` has the calls, and `transport` their retries.

export { Client } from "./client.js";
export type {
  AppendOptions,
  Key,
  PageOptions,
  Part,
  ReadOptions,
  SearchOptions,
} from "./client.js";
export {
  AccessError,
  ConflictError,
  DuplicateIdError,
  NotFoundError,
  PermanentError,
  QuipuError,
  UnavailableError,
} from "./errors.js";
export type { Appended, CloudEvent, Event, Moment, NewEvent, Page, State } from "./events.js";
export type { Commit, ConsumeOptions, Handler } from "./group.js";
export type { ProcessOptions } from "./handlers.js";
export { parseJson, stringifyJson } from "./json.js";
export { Repository } from "./repository.js";
export type { Ancestor, Topic } from "./topic.js";
export type { ClientOptions } from "./transport.js";
