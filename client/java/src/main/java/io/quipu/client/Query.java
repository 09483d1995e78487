package io.quipu.client;

import java.time.Duration;
import java.util.ArrayList;
import java.util.List;
import tools.jackson.databind.JsonNode;
import tools.jackson.databind.node.ObjectNode;

/**
 * What to find in a topic with {@code tags=indexed}. Immutable: each method returns a changed copy.
 */
public final class Query {
  private static final int PAGE_EVENTS_MAX = 10_000;

  private final String topic;
  private final List<QueryItem> items;

  /** As the node takes them, except that the limit is that of all pages. */
  private final ObjectNode options;

  private Query(String topic, List<QueryItem> items, ObjectNode options) {
    this.topic = topic;
    this.items = items;
    this.options = options;
  }

  public static Query of(String topic, List<QueryItem> items) {
    return new Query(topic, List.copyOf(items), Json.object());
  }

  /** Without items, every event matches. */
  public static Query of(String topic, QueryItem... items) {
    return of(topic, List.of(items));
  }

  /** The first offset to look at. Default: 0. */
  public Query fromOffset(long offset) {
    return with("from_offset", offset);
  }

  /** The first offset not to look at. Default: the end of the topic. */
  public Query beforeOffset(long offset) {
    return with("before_offset", offset);
  }

  /** The newest events come first. */
  public Query backward() {
    return new Query(topic, items, options.deepCopy().put("backward", true));
  }

  /** Default: all events that match. */
  public Query limit(int count) {
    if (count < 1) {
      throw new IllegalArgumentException("a limit starts at 1");
    }
    return with("limit", count);
  }

  /** How long a forward query waits if no event matches. */
  public Query waitFor(Duration time) {
    return with("wait_ms", time.toMillis());
  }

  /** With that of an earlier query, it fails if the topic was created again or restored since. */
  public Query token(String token) {
    return new Query(topic, items, options.deepCopy().put("token", token));
  }

  Matches run(Session session) {
    ObjectNode body = options.deepCopy().set("query", QueryItem.toJson(items));
    boolean isBackward = options.has("backward");
    int limit = options.path("limit").asInt(Integer.MAX_VALUE);
    List<Event> events = new ArrayList<>();
    JsonNode first = null;
    JsonNode page;
    do {
      body.put("limit", Math.min(limit - events.size(), PAGE_EVENTS_MAX));
      Call call = new Call("POST", "topics/%s/tags/query", topic).body(body).onlyReads();
      page = session.send(call.waits(Duration.ofMillis(body.path("wait_ms").asLong(0))));
      first = first == null ? page : first;
      if (events.addAll(Json.list(page.path("events"), session.types::decode))) {
        body.remove("wait_ms");
      }
      body.set("token", page.get("token"));
      if (isBackward) {
        body.set("before_offset", page.get("start_offset"));
      } else {
        body.set("from_offset", page.get("next_offset"));
      }
    } while (page.path("more").asBoolean() && events.size() < limit);
    return new Matches(
        items,
        List.copyOf(events),
        (isBackward ? page : first).path("start_offset").asLong(),
        (isBackward ? first : page).path("next_offset").asLong(),
        page.path("more").asBoolean(),
        page.path("log_start_offset").asLong(),
        first.path("token").stringValue(null));
  }

  private Query with(String name, long value) {
    return new Query(topic, items, options.deepCopy().put(name, value));
  }
}
