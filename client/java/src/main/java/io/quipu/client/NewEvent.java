package io.quipu.client;

import java.time.Instant;
import java.util.Collection;
import java.util.List;
import java.util.Objects;
import java.util.UUID;
import tools.jackson.databind.node.ObjectNode;

/** An event to append, with its attributes. Immutable: each method returns a changed copy. */
public final class NewEvent {
  private final ObjectNode json;
  private final Cause cause;

  private NewEvent(ObjectNode json, Cause cause) {
    this.json = json;
    this.cause = cause;
  }

  /** The data is a byte[], or anything that Jackson writes. Null resets a merged state. */
  public static NewEvent of(String type, Object data) {
    ObjectNode json = Json.object().put("specversion", "1.0").put("source", "/java");
    json.put("type", Objects.requireNonNull(type, "an event needs a type"));
    if (data instanceof byte[] bytes) {
      return new NewEvent(json.put("data_base64", Json.base64(bytes)), null);
    }
    return new NewEvent(json.set("data", Json.MAPPER.valueToTree(data)), null);
  }

  /** Takes an object whose class has an {@link EventType}. */
  public static NewEvent of(Object data) {
    return of(EventTypes.declaredType(data.getClass()), data);
  }

  /** Default: a new UUID for each append. */
  public NewEvent id(String id) {
    return extension("id", id);
  }

  public NewEvent source(String source) {
    return extension("source", source);
  }

  /** Also the key, unless the append names one. */
  public NewEvent subject(String subject) {
    return extension("subject", subject);
  }

  public NewEvent time(Instant time) {
    return extension("time", time.toString());
  }

  /** What the event is about, such as {@code course:c1}, beside the tags of its type. */
  public NewEvent tags(String... tags) {
    return tags(List.of(tags));
  }

  public NewEvent tags(Collection<String> tags) {
    ObjectNode copy = Json.object().setAll(json);
    List.copyOf(tags).forEach(copy.putArray("tags")::add);
    return new NewEvent(tags.isEmpty() ? copy.without("tags") : copy, cause);
  }

  /** Default: the event that is being handled, or that of {@link Cause#run}. */
  public NewEvent causedBy(Event event) {
    return new NewEvent(json, Cause.of(event));
  }

  public NewEvent extension(String name, String value) {
    ObjectNode copy = Json.object().setAll(json);
    return new NewEvent(copy.put(name, Objects.requireNonNull(value, name)), cause);
  }

  ObjectNode toCloudEvent() {
    ObjectNode event = Json.object().put("id", UUID.randomUUID().toString());
    Cause.attributesOf(cause).forEach(event::put);
    return event.setAll(json);
  }
}
