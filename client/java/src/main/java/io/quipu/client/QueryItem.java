package io.quipu.client;

import java.util.List;
import tools.jackson.databind.node.ArrayNode;
import tools.jackson.databind.node.ObjectNode;

/**
 * Matches the events that have all of its tags, and one of its types unless it has none. An event
 * matches a query if it matches any of its items, or if there are none.
 */
public record QueryItem(List<String> tags, List<String> types) {
  public QueryItem {
    tags = List.copyOf(tags);
    types = List.copyOf(types);
  }

  /** Without tags, only the types count. */
  public static QueryItem of(String... tags) {
    return new QueryItem(List.of(tags), List.of());
  }

  public QueryItem withTypes(String... names) {
    return new QueryItem(tags, List.of(names));
  }

  /** Takes classes with an {@link EventType}, and sealed interfaces of such classes. */
  public QueryItem withTypes(Class<?>... kinds) {
    return new QueryItem(tags, EventTypes.of(kinds).names());
  }

  static ArrayNode toJson(List<QueryItem> query) {
    return Json.array(query.stream().map(QueryItem::toJson).toList());
  }

  private ObjectNode toJson() {
    ObjectNode json = Json.object();
    tags.forEach(json.putArray("tags")::add);
    types.forEach(json.putArray("types")::add);
    return json;
  }
}
