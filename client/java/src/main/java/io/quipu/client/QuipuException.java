package io.quipu.client;

import tools.jackson.databind.JsonNode;
import tools.jackson.databind.node.ObjectNode;

/** A call failed. The client has already retried where that could help. */
public class QuipuException extends RuntimeException {
  private final ObjectNode problem;

  QuipuException(ObjectNode problem) {
    super(
        problem.path("code").asString()
            + ": "
            + problem.path("detail").asString()
            + (isUnknown(problem) ? " (it may have happened)" : ""));
    this.problem = problem;
  }

  /** A code of docs/errors.md, NOT_FOUND, UNREACHABLE, BAD_ANSWER or DUPLICATE_ID. */
  public String code() {
    return problem.path("code").asString();
  }

  public boolean mayHaveHappened() {
    return isUnknown(problem);
  }

  /** The node's answer, as in RFC 9457. */
  public ObjectNode problem() {
    return problem.deepCopy();
  }

  boolean is(String code) {
    return code().equals(code);
  }

  /** Whether a read has failed because its events are erased, compacted or past retention. */
  boolean isGone() {
    return is("OFFSET_OUT_OF_RANGE");
  }

  static QuipuException of(ObjectNode problem) {
    return switch (problem.path("status").asInt()) {
      case 401, 403 -> new Access(problem);
      case 404 -> new NotFound(problem);
      case 412 ->
          problem.path("code").asString().equals("TAG_CONFLICT")
              ? new TagConflict(problem)
              : new Conflict(problem);
      default ->
          problem.path("retriable").asBoolean()
              ? new Unavailable(problem)
              : new QuipuException(problem);
    };
  }

  /** A problem that the client has found itself. */
  static ObjectNode problemOf(String code, String detail, boolean isUnknown, boolean isRetriable) {
    return Json.object()
        .put("code", code)
        .put("detail", detail)
        .put("outcome", isUnknown ? "unknown" : "definite")
        .put("retriable", isRetriable);
  }

  static Unavailable timedOut(String detail) {
    return new Unavailable(problemOf("TIMED_OUT", detail, false, true));
  }

  static boolean isUnknown(JsonNode problem) {
    return problem.path("outcome").asString().equals("unknown");
  }

  /** The key did not have the expected version. Nothing was appended. */
  public static final class Conflict extends QuipuException {
    Conflict(ObjectNode problem) {
      super(problem);
    }

    /** The key's actual version. */
    public long version() {
      return problem().path("version").asLong();
    }

    public String key() {
      return problem().path("key").asString();
    }
  }

  /** An event matches the condition of an append. Nothing was appended. */
  public static final class TagConflict extends QuipuException {
    TagConflict(ObjectNode problem) {
      super(problem);
    }
  }

  /**
   * A repository's command is no repeat, but {@code ids=unique} leaves some of its events out.
   * {@link #mayHaveHappened} says whether the others were appended.
   */
  public static final class DuplicateId extends QuipuException {
    DuplicateId(long appended, int count, String id) {
      super(problemOf("DUPLICATE_ID", detail(appended, count, id), appended > 0, false));
    }

    private static String detail(long appended, int count, String id) {
      return "%s of the command's %s events were appended: another event has the id '%s'"
          .formatted(appended, count, id);
    }
  }

  /** There is no such topic, key, event or group. */
  public static final class NotFound extends QuipuException {
    NotFound(ObjectNode problem) {
      super(problem);
    }
  }

  /** The login failed, or lacks a permission. */
  public static final class Access extends QuipuException {
    Access(ObjectNode problem) {
      super(problem);
    }
  }

  /** No node could complete the call in time. It may succeed later. */
  public static final class Unavailable extends QuipuException {
    Unavailable(ObjectNode problem) {
      super(problem);
    }
  }
}
