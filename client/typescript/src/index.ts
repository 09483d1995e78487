// A client of Quipu, the event store. `client` has the calls, and `transport` their retries.

export { causedBy } from "./cause.js";
export { Client } from "./client.js";
export type {
  AppendOptions,
  PageOptions,
  Part,
  ReadOptions,
  SearchOptions,
  Topics,
} from "./client.js";
export type { Connection } from "./database.js";
export type { Decision } from "./decision.js";
export {
  AccessError,
  ConflictError,
  DuplicateIdError,
  NotFoundError,
  PermanentError,
  QuipuError,
  ShapeError,
  TagConflictError,
  UnavailableError,
} from "./errors.js";
export { type EventOf, eventTypes, type EventTypes } from "./event-types.js";
export type { Appended, CloudEvent, Event, HeldBack, Moment, NewEvent } from "./events.js";
export { copyOf, type Page, type State } from "./events.js";
export type { Commit, ConsumeOptions, Handler } from "./group.js";
export type { ProcessOptions } from "./handlers.js";
export { parseJson, stringifyJson } from "./json.js";
export type { Key, KeyVersion } from "./keys.js";
export { type ClientCredentials, clientCredentials, type TokenSource } from "./login.js";
export { Projection, type ProjectionOptions } from "./projection.js";
export { Repository, type RepositoryOptions } from "./repository.js";
export { optional, type Shape } from "./shapes.js";
export type { Snapshots } from "./snapshots.js";
export type { Condition, Decider, Matches, Query, QueryItem, QueryOptions } from "./tags.js";
export type { Ancestor, Topic } from "./topic.js";
export type { ClientOptions } from "./transport.js";
