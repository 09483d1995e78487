package io.quipu.client;

import java.util.List;
import tools.jackson.databind.node.ObjectNode;

/**
 * Fails an append if an event at {@code fromOffset} or later matches the query.
 *
 * @param token with that of a query, it also fails if the topic was created again or restored
 *     since; may be null
 */
public record Condition(List<QueryItem> query, long fromOffset, String token) {
  public Condition {
    query = List.copyOf(query);
  }

  /** No matching event may exist at all. */
  public static Condition of(List<QueryItem> query) {
    return new Condition(query, 0, null);
  }

  public static Condition of(QueryItem... query) {
    return of(List.of(query));
  }

  ObjectNode toJson() {
    ObjectNode json = Json.object().put("from_offset", fromOffset);
    json.set("query", QueryItem.toJson(query));
    return token == null ? json : json.put("token", token);
  }
}
