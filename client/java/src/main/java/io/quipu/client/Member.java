package io.quipu.client;

import java.time.Duration;
import java.util.HashMap;
import java.util.List;
import java.util.Map;
import java.util.Objects;
import java.util.Set;
import java.util.UUID;
import tools.jackson.databind.JsonNode;
import tools.jackson.databind.node.ObjectNode;

/** The calls of one member of a consumer group. */
final class Member {
  private static final Set<String> SESSION_ENDED =
      Set.of(
          "UNKNOWN_GROUP",
          "UNKNOWN_MEMBER",
          "GROUP_MEMBER_FENCED",
          "PARTITION_NOT_OWNED",
          // The topic was restored or created again since the member read these offsets.
          "OFFSET_BEYOND_END");

  final Session session;
  final Subscription options;
  private final String name;

  Member(Session session, Subscription options) {
    this.session = session;
    this.options = options;
    this.name = Objects.requireNonNullElseGet(options.name, () -> UUID.randomUUID().toString());
  }

  /** Joins if need be, and reads from the group's commits. The limit may be null. */
  ObjectNode poll(Duration waits, Integer limit) {
    ObjectNode body =
        Json.object()
            .put("topic", options.topic)
            .put("where", options.where)
            .put("from", options.from)
            .put("limit", limit)
            .put("wait_ms", waits.toMillis())
            .put("session_timeout_ms", options.sessionTimeout.toMillis());
    Call call = new Call("POST", "groups/%s/members/%s/poll", options.group, name);
    return session.send(call.body(body.removeNulls()).waits(waits));
  }

  /** Keeps the session, and returns the member's id and generation. */
  ObjectNode heartbeat() {
    return poll(Duration.ZERO, 1).withObjectProperty("commit").retain("member_id", "generation");
  }

  /** Has no members and no partitions if the group does not exist. */
  JsonNode describeGroup() {
    try {
      return session.send(new Call("GET", "groups/%s", options.group));
    } catch (QuipuException error) {
      if (!error.is("UNKNOWN_GROUP")) {
        throw error;
      }
      return Json.object();
    }
  }

  /** The metadata of each partition's last commit. */
  Map<Integer, String> metadata() {
    Map<Integer, String> found = new HashMap<>();
    try {
      for (JsonNode it :
          session.send(new Call("GET", "groups/%s/offsets", options.group)).path("offsets")) {
        if (it.path("topic").asString().equals(options.topic)) {
          found.put(it.path("partition").asInt(), it.path("metadata").stringValue(null));
        }
      }
    } catch (QuipuException.NotFound _) {
      // The group has no commit yet.
    }
    return found;
  }

  ObjectNode offset(int partition, long offset) {
    return Json.object()
        .put("topic", options.topic)
        .put("partition", partition)
        .put("offset", offset);
  }

  /** It is no error if the session has ended, or the group is ahead. */
  void commit(ObjectNode committer, List<ObjectNode> offsets) {
    if (offsets.isEmpty()) {
      return;
    }
    try {
      JsonNode body = committer.deepCopy().set("offsets", Json.array(offsets));
      session.send(new Call("POST", "groups/%s/commit", options.group).body(body));
    } catch (QuipuException error) {
      if (SESSION_ENDED.contains(error.code())) {
        session.onWarning.accept(
            "events will be delivered again, since the session ended: " + error.getMessage());
      } else if (error.is("GROUP_FULL") && offsets.stream().anyMatch(it -> it.has("metadata"))) {
        // A full coordinator has no room for metadata.
        offsets.forEach(it -> it.remove("metadata"));
        commit(committer, offsets);
      } else if (!error.is("OFFSET_REGRESSION")) {
        throw error;
      } else if (offsets.size() > 1) {
        // A poll or an atomic append is ahead in some partition, which must not hold up others.
        offsets.forEach(it -> commit(committer, List.of(it)));
      }
    }
  }

  /**
   * Makes a member's last calls, also on a thread that was interrupted. An outage only lets its
   * session time out.
   */
  void finish(Runnable calls) {
    boolean wasInterrupted = Thread.interrupted();
    try {
      calls.run();
    } catch (QuipuException.Unavailable outage) {
      session.onWarning.accept("the last events may be delivered again: " + outage.getMessage());
    } finally {
      if (wasInterrupted) {
        Thread.currentThread().interrupt();
      }
    }
  }

  void leave() {
    session.send(new Call("DELETE", "groups/%s/members/%s", options.group, name));
  }
}
