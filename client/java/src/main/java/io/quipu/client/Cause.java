package io.quipu.client;

import java.util.HashMap;
import java.util.List;
import java.util.Map;
import java.util.Objects;
import tools.jackson.databind.JsonNode;
import tools.jackson.databind.node.ObjectNode;

/** Links the events that this thread appends to another event, or to the id of a request. */
public final class Cause {
  private static final ScopedValue<Map<String, String>> CURRENT = ScopedValue.newInstance();

  private final Map<String, String> attributes = new HashMap<>();

  private Cause(String id, String correlation, Object trace) {
    attributes.put("causationid", id);
    attributes.put("correlationid", correlation == null ? id : correlation);
    attributes.put("traceparent", trace instanceof String text ? text : null);
    attributes.values().removeIf(Objects::isNull);
  }

  public static Cause of(String requestId) {
    return new Cause(requestId, null, null);
  }

  public static Cause of(Event event) {
    Map<String, Object> headers = event.headers();
    Object trace = headers.getOrDefault("traceparent", headers.get("ce_traceparent"));
    return new Cause(event.id(), event.correlationId(), trace);
  }

  /** Runs work whose events have this cause. A handler's events have its event without that. */
  public void run(Runnable work) {
    ScopedValue.where(CURRENT, attributes).run(work);
  }

  interface Work<E extends Exception> {
    void run() throws E;
  }

  <E extends Exception> void around(Work<E> work) throws E {
    ScopedValue.where(CURRENT, attributes)
        .call(() -> {
          work.run();
          return null;
        });
  }

  /** The attributes of a cause, or of this thread's if it is null. */
  static Map<String, String> attributesOf(Cause own) {
    return own != null ? own.attributes : CURRENT.orElse(Map.of());
  }

  /** Gives the events of one command the same correlation, unless they have one. */
  static void correlate(List<ObjectNode> events) {
    if (events.size() > 1) {
      JsonNode first = events.getFirst();
      JsonNode id = first.has("correlationid") ? first.get("correlationid") : first.get("id");
      for (ObjectNode event : events) {
        if (id != null && !event.has("traceparent")) {
          event.putIfAbsent("correlationid", id);
        }
      }
    }
  }
}
