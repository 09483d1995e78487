package io.quipu.client;

import java.util.List;
import java.util.stream.Collectors;
import tools.jackson.databind.JsonNode;

/**
 * One answer to a read.
 *
 * @param cursor continues the read after these events
 * @param ordered the events are in the one order: the read has left out no partition
 * @param complete no atomic append has events both before and after the cursor
 * @param undecided how many events were left out for lack of a field that the filter names
 */
public record Page(
    List<Event> events,
    String cursor,
    boolean more,
    boolean ordered,
    boolean complete,
    List<HeldBack> heldBackBy,
    long undecided) {
  /** A partition for which a read waits. */
  public record HeldBack(String topic, int partition, String reason) {
    @Override
    public String toString() {
      return topic + "/" + partition + " (" + reason + ")";
    }
  }

  static Page of(JsonNode json, EventTypes types) {
    return new Page(
        Json.list(json.path("events"), types::decode),
        json.path("cursor").asString(),
        json.path("more").asBoolean(),
        json.path("ordered").asBoolean(),
        json.path("complete").asBoolean(true),
        Json.list(json.path("held_back_by"), it -> Json.MAPPER.convertValue(it, HeldBack.class)),
        json.path("undecided").asLong());
  }

  String describeHeldBack() {
    return heldBackBy.stream().map(HeldBack::toString).collect(Collectors.joining(", "));
  }
}
