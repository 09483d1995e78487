package io.quipu.client.scenes;

import io.quipu.client.BinaryKey;
import io.quipu.client.Condition;
import io.quipu.client.Event;
import io.quipu.client.Matches;
import io.quipu.client.NewEvent;
import io.quipu.client.Page;
import io.quipu.client.Part;
import io.quipu.client.QueryItem;
import io.quipu.client.Versioned;
import java.time.Instant;
import java.util.Arrays;
import java.util.HexFormat;
import java.util.LinkedHashMap;
import java.util.List;
import java.util.Map;
import java.util.concurrent.ConcurrentHashMap;
import java.util.stream.Stream;
import tools.jackson.databind.JsonNode;

/** Converts between the JSON of the scenes and the client's types. Bytes are {"bytes": HEX}. */
final class Values {
  /** The events that were read, because only they can be causes. */
  private static final Map<String, Event> SEEN = new ConcurrentHashMap<>();

  private Values() {}

  static CharSequence key(JsonNode json) {
    return json.has("bytes") ? new BinaryKey(bytes(json)) : json.stringValue(null);
  }

  static String[] texts(JsonNode oneOrMany) {
    return each(oneOrMany).map(JsonNode::asString).toArray(String[]::new);
  }

  static Part part(String topic, JsonNode events, JsonNode options) {
    Part part = Part.of(topic, events(events));
    part = options.hasNonNull("key") ? part.key(key(options.get("key"))) : part;
    JsonNode version = options.path("expected_version");
    return version.isNumber() ? part.expectedVersion(version.asLong()) : part;
  }

  static List<Object> events(JsonNode oneOrMany) {
    return each(oneOrMany).map(it -> it.has("specversion") ? it : (Object) event(it)).toList();
  }

  static List<QueryItem> query(JsonNode items) {
    return each(items)
        .map(it -> QueryItem.of(texts(it.path("tags"))).withTypes(texts(it.path("types"))))
        .toList();
  }

  static Condition condition(JsonNode json) {
    long from = json.get("from_offset").asLong();
    return new Condition(query(json.get("query")), from, json.path("token").stringValue(null));
  }

  static Map<String, Object> of(String name, Versioned<?> result) {
    return Map.of(name, of(result.value()), "version", result.version());
  }

  static Object of(Object value) {
    return switch (value) {
      case List<?> list -> list.stream().map(Values::of).toList();
      case byte[] bytes -> of(new BinaryKey(bytes));
      case BinaryKey key -> Map.of("bytes", key.toString());
      case Instant time -> time.toString();
      case Page it ->
          fields(
              "events cursor more ordered complete held_back_by",
              Arrays.asList(
                  it.events(),
                  it.cursor(),
                  it.more(),
                  it.ordered(),
                  it.complete(),
                  it.heldBackBy()));
      case Matches it ->
          fields(
              "events start_offset next_offset more token",
              Arrays.asList(it.events(), it.startOffset(), it.nextOffset(), it.more(), it.token()));
      case Event it -> {
        SEEN.put(String.valueOf(it.id()), it);
        yield fields(
            "topic partition offset key version id source type subject time causation_id"
                + " correlation_id data headers error position appended_at complete_at tags",
            Arrays.asList(
                it.topic(),
                it.partition(),
                it.offset(),
                it.anyKey(),
                it.version(),
                it.id(),
                it.source(),
                it.type(),
                it.subject(),
                it.time(),
                it.causationId(),
                it.correlationId(),
                it.data(),
                it.headers(),
                it.error(),
                it.position(),
                it.appendedAt(),
                it.completeAt(),
                it.tags()));
      }
      case null, default -> value;
    };
  }

  private static Map<String, Object> fields(String names, List<?> values) {
    Map<String, Object> fields = new LinkedHashMap<>();
    Stream.of(names.split(" ")).forEach(name -> fields.put(name, of(values.get(fields.size()))));
    return fields;
  }

  private static NewEvent event(JsonNode json) {
    JsonNode data = json.get("data");
    NewEvent event =
        NewEvent.of(json.get("type").asString(), data.has("bytes") ? bytes(data) : data);
    event = event.tags(texts(json.path("tags")));
    event = json.hasNonNull("id") ? event.id(json.get("id").asString()) : event;
    event = json.hasNonNull("subject") ? event.subject(json.get("subject").asString()) : event;
    event =
        json.hasNonNull("time") ? event.time(Instant.parse(json.get("time").asString())) : event;
    if (json.hasNonNull("caused_by")) {
      event = event.causedBy(SEEN.get(json.at("/caused_by/id").asString()));
    }
    for (Map.Entry<String, JsonNode> it : json.path("extensions").properties()) {
      event = event.extension(it.getKey(), it.getValue().asString());
    }
    return event;
  }

  private static Stream<JsonNode> each(JsonNode json) {
    return json.isArray() || json.isMissingNode() ? json.valueStream() : Stream.of(json);
  }

  private static byte[] bytes(JsonNode json) {
    return HexFormat.of().parseHex(json.get("bytes").asString());
  }
}
