package io.quipu.client;

import java.util.List;
import tools.jackson.databind.JsonNode;

/**
 * The result of an append.
 *
 * @param version after a conditional append, the key's version; otherwise null
 */
public record Appended(List<Placed> events, Long version) {
  /**
   * Where an appended event, or its first copy, is.
   *
   * @param offset null for a retry that is too old for its offsets to be known
   */
  public record Placed(String id, int partition, Long offset, boolean duplicate) {}

  static Appended of(JsonNode json) {
    return new Appended(
        Json.list(json.path("events"), it -> Json.MAPPER.convertValue(it, Placed.class)),
        Json.longOrNull(json.path("version")));
  }
}
