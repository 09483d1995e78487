// The errors, which are made from the API's problems (RFC 9457).

export interface Problem {
  status?: number;
  code: string;
  detail: string;
  outcome: "definite" | "unknown";
  retriable: boolean;
  version?: number;
  key?: string;
  erased?: boolean;
}

/** A call failed. The client has already retried where that could help. */
export class QuipuError extends Error {
  override name = "QuipuError";
  /** A code of docs/errors.md, `NOT_FOUND`, `UNREACHABLE`, `BAD_ANSWER` or `DUPLICATE_ID`. */
  readonly code: string;
  readonly mayHaveHappened: boolean;

  constructor(readonly problem: Problem) {
    const isUnknown = problem.outcome === "unknown";
    super(`${problem.code}: ${problem.detail}${isUnknown ? " (it may have happened)" : ""}`);
    this.code = problem.code;
    this.mayHaveHappened = isUnknown;
  }
}

/** The key did not have the expected version. Nothing was appended. */
export class ConflictError extends QuipuError {
  override name = "ConflictError";
  /** The key's actual version. */
  readonly version = Number(this.problem.version);
  readonly key = this.problem.key ?? "";
}

/** An event matches the condition of an append. Nothing was appended. */
export class TagConflictError extends QuipuError {
  override name = "TagConflictError";
}

/**
 * A repository's command is no repeat, but `ids=unique` leaves some of its events out.
 * `mayHaveHappened` says whether the others were appended.
 */
export class DuplicateIdError extends QuipuError {
  override name = "DuplicateIdError";
}

/** There is no such topic, key, event or group. */
export class NotFoundError extends QuipuError {
  override name = "NotFoundError";
}

/** The login failed, or lacks a permission. */
export class AccessError extends QuipuError {
  override name = "AccessError";
}

/** No node could complete the call in time. It may succeed later. */
export class UnavailableError extends QuipuError {
  override name = "UnavailableError";
}

/** A handler of `process` throws this if no further attempt can succeed. */
export class PermanentError extends Error {
  override name = "PermanentError";
}

/** An event's data does not fit the shape that the client's `types` have for it. */
export class ShapeError extends TypeError {
  override name = "ShapeError";
}

export function timedOut(detail: string): UnavailableError {
  return new UnavailableError({ code: "TIMED_OUT", detail, outcome: "definite", retriable: true });
}

export function onlyAppended(appended: number, count: number, id: unknown): DuplicateIdError {
  const cause = `another event has the id ${JSON.stringify(id)}`;
  return new DuplicateIdError({
    code: "DUPLICATE_ID",
    detail: `${appended} of the command's ${count} events were appended: ${cause}`,
    outcome: appended ? "unknown" : "definite",
    retriable: false,
  });
}

/** Whether a read has failed because its events are erased, compacted or past retention. */
export function isGone(error: unknown): error is QuipuError {
  return error instanceof QuipuError && error.code === "OFFSET_OUT_OF_RANGE";
}

export function errorOf(problem: Problem): QuipuError {
  if (problem.status === 401 || problem.status === 403) return new AccessError(problem);
  if (problem.status === 404) return new NotFoundError(problem);
  if (problem.code === "TAG_CONFLICT") return new TagConflictError(problem);
  if (problem.status === 412) return new ConflictError(problem);
  return problem.retriable ? new UnavailableError(problem) : new QuipuError(problem);
}

/** The version up to which a key was erased, if that is why a read has failed. */
export function erasedVersion(error: unknown): number | undefined {
  return error instanceof QuipuError && error.problem.erased ? error.problem.version : undefined;
}
