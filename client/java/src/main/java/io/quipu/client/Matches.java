package io.quipu.client;

import java.util.List;

/**
 * All events that match a query, from {@code startOffset} up to but without {@code nextOffset}.
 *
 * @param more the limit has ended the query before the end of its range
 * @param logStartOffset retention has deleted the events before this offset
 */
public record Matches(
    List<QueryItem> query,
    List<Event> events,
    long startOffset,
    long nextOffset,
    boolean more,
    long logStartOffset,
    String token) {
  /** That no further event matches the query. */
  public Condition condition() {
    return new Condition(query, nextOffset, token);
  }
}
