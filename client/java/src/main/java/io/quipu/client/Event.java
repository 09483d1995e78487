package io.quipu.client;

import java.time.Instant;
import java.time.OffsetDateTime;
import java.time.format.DateTimeParseException;
import java.util.Base64;
import java.util.LinkedHashMap;
import java.util.List;
import java.util.Map;
import tools.jackson.databind.JsonNode;

/** An event that was read. Records of other clients may lack any attribute, which is then null. */
public final class Event {
  private final JsonNode json;
  private final Object typed;

  Event(JsonNode json, Object typed) {
    this.json = json;
    this.typed = typed;
  }

  public String topic() {
    return text("topic");
  }

  public int partition() {
    return json.path("partition").asInt();
  }

  public long offset() {
    return json.path("offset").asLong();
  }

  /** Null also for a key that is not UTF-8. */
  public String key() {
    return text("key");
  }

  /** The key as calls take it: a String, or a {@link BinaryKey} if it is not UTF-8. */
  public CharSequence anyKey() {
    return BinaryKey.in(json);
  }

  /** The key's version after this event. Only in a topic with {@code keys=indexed}. */
  public Long version() {
    return Json.longOrNull(json.path("version"));
  }

  public String id() {
    return text("id");
  }

  public String source() {
    return text("source");
  }

  public String type() {
    return text("type");
  }

  public String subject() {
    return text("subject");
  }

  /** What the event is about, such as {@code course:c1}. Never null. */
  public List<String> tags() {
    return Json.list(json.path("tags"), JsonNode::asString);
  }

  /** Null if Java can't parse it. */
  public Instant time() {
    return instant("time");
  }

  public Instant appendedAt() {
    return instant("appended_at");
  }

  public String causationId() {
    return text("causationid");
  }

  public String correlationId() {
    return text("correlationid");
  }

  /** Its place in the one order. Positions compare as text, and {@link Read#from} takes one. */
  public String position() {
    return text("position");
  }

  /** In an atomic append: a reader has all of its events once it has passed this token. */
  public String completeAt() {
    return text("complete_at");
  }

  /** Why the node could not read the data. */
  public String error() {
    return text("error");
  }

  /** An object of the client's types; or else JSON as maps, lists and values, or a byte[]. */
  public Object data() {
    if (typed != null) {
      return typed;
    }
    return json.hasNonNull("data_base64")
        ? Base64.getDecoder().decode(text("data_base64"))
        : Json.MAPPER.convertValue(json.get("data"), Object.class);
  }

  /** The data as this class, or a {@link ShapeException}. */
  public <T> T data(Class<T> kind) {
    return kind.isInstance(typed) || kind == byte[].class && json.hasNonNull("data_base64")
        ? kind.cast(data())
        : EventTypes.convert("the event at " + placeOf(json), json.path("data"), kind);
  }

  /** Each value is a String, a byte[] or null. An extension is under {@code ce_NAME}. */
  public Map<String, Object> headers() {
    Map<String, Object> headers = new LinkedHashMap<>();
    json.path("headers").forEachEntry((name, value) -> headers.put(name, value.stringValue(null)));
    json.path("headers_base64")
        .forEachEntry((name, it) -> headers.put(name, Base64.getDecoder().decode(it.asString())));
    return headers;
  }

  /** The event's JSON, as the node has sent it. */
  @Override
  public String toString() {
    return json.toString();
  }

  String place() {
    return placeOf(json);
  }

  static String placeOf(JsonNode json) {
    return json.path("topic").asString() + "/" + json.path("partition") + ":" + json.path("offset");
  }

  private String text(String name) {
    return json.path(name).stringValue(null);
  }

  private Instant instant(String name) {
    try {
      return OffsetDateTime.parse(json.path(name).asString()).toInstant();
    } catch (DateTimeParseException _) {
      return null;
    }
  }
}
