package io.quipu.client;

import java.util.ArrayList;
import java.util.List;
import java.util.Optional;
import tools.jackson.databind.JsonNode;
import tools.jackson.databind.node.ArrayNode;

/** The events of one key, as the nodes send them. */
record History(Session session, String topic, CharSequence key) {
  /**
   * The result of a load.
   *
   * @param loadToken null, or the events may be stale until an append with it has succeeded
   */
  record Stored(List<JsonNode> events, long version, String loadToken) {
    /** What tells an event from another one at the same version, and how its topic reads it. */
    private static final List<String> IDENTITY =
        List.of("partition", "offset", "position", "id", "source", "type", "subject", "time");

    boolean isSame(Stored other) {
      return version == other.version && identities().equals(other.identities());
    }

    /** The same with only the last event. */
    Stored end() {
      return new Stored(
          events.subList(Math.max(0, events.size() - 1), events.size()), version, null);
    }

    static String digest(JsonNode event) {
      return Json.sha256(identity(event).add(event.get("data")).add(event.get("data_base64")));
    }

    private List<ArrayNode> identities() {
      return events.stream().map(Stored::identity).toList();
    }

    private static ArrayNode identity(JsonNode event) {
      return Json.array(IDENTITY.stream().map(event::get).toList());
    }
  }

  /** From version 0, an erased key has the events that follow its erasure. */
  Stored load(long after, boolean mayBeStale) {
    List<JsonNode> events = new ArrayList<>();
    String token = null;
    long start = after;
    // An append confirms only one page.
    for (boolean isFirst = true; ; isFirst = false) {
      Call call = call(start + events.size());
      JsonNode page;
      try {
        page = session.send(isFirst && mayBeStale ? call.header("Prefer", "load-token") : call);
        // An erasure between two pages fails the second only if it reaches into that.
        if (!events.isEmpty() && !page.path("more").asBoolean()) {
          checkKept(start);
        }
      } catch (QuipuException error) {
        if (after > 0 || !error.problem().path("erased").asBoolean()) {
          throw error;
        }
        events.clear();
        start = error.problem().path("version").asLong();
        continue;
      }
      page.path("events").forEach(events::add);
      token = page.path("load_token").asString(token);
      if (!page.path("more").asBoolean()) {
        return new Stored(events, page.path("version").asLong(), token);
      }
    }
  }

  /** Empty if those events are erased, compacted or past retention. */
  Optional<Stored> loadIfKept(long after, boolean mayBeStale) {
    try {
      return Optional.of(load(after, mayBeStale));
    } catch (QuipuException error) {
      if (!error.isGone()) {
        throw error;
      }
      return Optional.empty();
    }
  }

  List<JsonNode> last(int count) {
    if (count < 1) {
      throw new IllegalArgumentException("a count starts at 1");
    }
    long after = Math.max(0, session.send(call(Long.MAX_VALUE)).path("version").asLong() - count);
    while (true) {
      try {
        List<JsonNode> events = load(after, false).events();
        return events.subList(Math.max(0, events.size() - count), events.size());
      } catch (QuipuException error) {
        long gone = error.problem().path("version").asLong();
        if (!error.isGone() || gone <= after) {
          throw error;
        }
        after = gone;
      }
    }
  }

  /** Throws if the event after this version is gone. */
  void checkKept(long after) {
    session.send(call(after).query("limit", 1));
  }

  private Call call(long after) {
    return Call.ofKey("GET", topic, key, "events").query("after", after);
  }
}
