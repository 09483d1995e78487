package io.quipu.client;

import com.fasterxml.jackson.annotation.JsonProperty;
import java.math.BigInteger;
import java.util.List;
import java.util.Map;
import java.util.Set;
import java.util.StringJoiner;
import java.util.regex.Matcher;
import java.util.regex.Pattern;
import tools.jackson.databind.node.ObjectNode;

/**
 * A topic's description.
 *
 * @param id new for a topic that is created again, restored or recovered; null from older nodes
 * @param ancestors the topics that it was restored or recovered from, the nearest first
 */
public record Topic(
    String name,
    String id,
    int partitions,
    int replicas,
    Map<String, String> settings,
    List<Ancestor> ancestors) {
  private static final Map<String, Long> UNITS =
      Map.of(
          "ms", 1L,
          "s", 1000L,
          "m", 60_000L,
          "h", 3_600_000L,
          "d", 86_400_000L,
          "KiB", 1L << 10,
          "MiB", 1L << 20,
          "GiB", 1L << 30,
          "TiB", 1L << 40);

  /**
   * An earlier topic.
   *
   * @param asOfMs the moment as of which it was restored; null if it was recovered
   * @param endOffsets for each partition, both topics have the same records below this offset
   */
  public record Ancestor(
      String id,
      @JsonProperty("as_of_ms") Long asOfMs,
      @JsonProperty("end_offsets") List<Long> endOffsets) {}

  static Topic describe(Session session, String name) {
    ObjectNode json = session.send(new Call("GET", "topics/%s", name));
    json.withArrayProperty("ancestors");
    return Json.MAPPER.convertValue(json, Topic.class);
  }

  /** The partitions may be null. */
  static void create(
      Session session, String name, Integer partitions, Map<String, String> settings) {
    ObjectNode topic = Json.object().put("name", name).put("partitions", partitions);
    try {
      session.send(new Call("POST", "topics").body(topic.putPOJO("settings", settings)));
    } catch (QuipuException error) {
      if (!error.is("TOPIC_EXISTS")) {
        throw error;
      }
      if (partitions != null || !settings.isEmpty()) {
        compare(session, name, partitions, settings, error);
      }
    }
  }

  private static void compare(
      Session session,
      String name,
      Integer partitions,
      Map<String, String> settings,
      QuipuException exists) {
    Topic topic;
    try {
      topic = describe(session, name);
    } catch (QuipuException.Access denied) {
      session.onWarning.accept(
          "topic " + name + " exists, perhaps with other settings: " + denied.getMessage());
      return;
    }
    StringJoiner differences = new StringJoiner(", ");
    settings.forEach((setting, wanted) -> {
      // Without a permission the description lacks this one. With it, only those that are not set.
      String unset = setting.equals("proofs") ? "off" : "(not set)";
      String absent = topic.settings.containsKey("retention.ms") ? unset : wanted;
      String shown = setting.equals("max.message.bytes") ? "max.batch.bytes" : setting;
      String actual = topic.settings.getOrDefault(shown, absent);
      if (!wanted.isEmpty() && !normal(actual).equals(normal(wanted))) {
        differences.add(setting + "=" + actual + " instead of " + wanted);
      }
    });
    if (partitions != null && partitions != topic.partitions) {
      differences.add("partitions=" + topic.partitions + " instead of " + partitions);
    }
    if (differences.length() > 0) {
      String detail = "topic " + name + " exists with " + differences;
      // Without unique ids, each repeat of an append would be stored again.
      if ("unique".equals(settings.get("ids")) && !topic.hasUniqueIds()) {
        throw new QuipuException(exists.problem().put("detail", detail));
      }
      session.onWarning.accept(detail);
    }
  }

  boolean hasUniqueIds() {
    return "unique".equals(settings.get("ids"));
  }

  private static Set<String> normal(String value) {
    Matcher number = Pattern.compile("([0-9]+)([a-zA-Z]+)").matcher(value);
    if (number.matches() && UNITS.containsKey(number.group(2))) {
      BigInteger unit = BigInteger.valueOf(UNITS.get(number.group(2)));
      return Set.of(new BigInteger(number.group(1)).multiply(unit).toString());
    }
    return Set.copyOf(List.of(value.strip().split("\\s*,\\s*")));
  }
}
