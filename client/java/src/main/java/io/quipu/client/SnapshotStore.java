package io.quipu.client;

import static java.nio.charset.StandardCharsets.UTF_8;

import java.io.ByteArrayOutputStream;
import java.util.List;
import java.util.Map;
import java.util.Objects;
import java.util.UUID;
import tools.jackson.core.JacksonException;
import tools.jackson.databind.JsonNode;
import tools.jackson.databind.node.ObjectNode;

/** Stores states in a topic of their own, under keys that an erasure of their events reaches. */
final class SnapshotStore<S> {
  private static final String TYPE = "quipu.snapshot";

  private final Client client;
  private final String origin;
  private final String topic;
  private final Snapshots<S> options;

  /** Notices another class of states, or another first state; but no change of evolve. */
  private final String code;

  private volatile boolean isDeclared;

  SnapshotStore(Client client, String origin, Snapshots<S> options, S initial) {
    this.client = client;
    this.origin = origin;
    this.topic = Objects.requireNonNullElse(options.topic(), origin + ".snapshots");
    this.options = options;
    this.code = Json.sha256(Json.object().putPOJO(options.type().getName(), initial));
    if (topic.equals(origin)) {
      throw new IllegalArgumentException("snapshots need a topic of their own");
    }
  }

  boolean isDue(long eventCount) {
    return eventCount >= options.every();
  }

  /** Returns null if there is no usable snapshot. */
  Known<S> read(CharSequence key) {
    try {
      List<JsonNode> found = new History(client.session, topic, keyOf(key)).last(1);
      JsonNode data = found.isEmpty() ? Json.object() : found.getFirst().path("data");
      if (!data.path("code").asString().equals(code)) {
        return null;
      }
      // A snapshot's state is used once, so it needs no copy.
      S state = fromJson(data.path("state"));
      long version = data.path("version").asLong();
      String topicId = data.path("topic_id").stringValue(null);
      return new Known<>(
          () -> state, version, data.path("last_event").asString(), topicId, null, version);
    } catch (QuipuException.NotFound | ShapeException _) {
      return null;
    }
  }

  /** Returns null, with a warning, for a state that JSON changes. */
  JsonNode toJson(S state) {
    try {
      JsonNode json = Json.parse(Json.bytes(Json.MAPPER.valueToTree(state)));
      new StateCheck().compare(state, fromJson(json), "state");
      return json;
    } catch (IllegalArgumentException | JacksonException | ShapeException error) {
      warn(error);
      return null;
    }
  }

  /** A failure is only a warning, because it merely slows a later load. */
  void store(CharSequence key, Known<S> known, JsonNode state) {
    ObjectNode data = Json.object().put("code", code).put("version", known.version());
    data.put("last_event", known.lastEvent()).put("topic_id", known.topicId()).set("state", state);
    try {
      declare();
      try {
        client.append(Part.of(topic, event().set("data", data)).key(keyOf(key)));
      } finally {
        // AFTER the append, which an erasure may have overtaken.
        removeIfErased(key, known);
      }
    } catch (QuipuException error) {
      isDeclared = false;
      warn(error);
    }
  }

  void removeIfErased(CharSequence key, Known<S> known) {
    try {
      new History(client.session, origin, key).checkKept(known.version() - 1);
    } catch (QuipuException error) {
      if (!error.isGone()) {
        throw error;
      }
      remove(keyOf(key));
    }
  }

  private void remove(BinaryKey key) {
    try {
      if (!new History(client.session, topic, key).last(1).isEmpty()) {
        client.append(Part.of(topic, event()).key(key));
        client.erase(topic, key);
      }
    } catch (QuipuException.Access | QuipuException.NotFound _) {
      // A tombstone needs no permission to delete, but leaves the state until compaction.
    }
  }

  /** Without {@code copies.of}, an erasure would leave the snapshots. */
  private void declare() {
    if (isDeclared) {
      return;
    }
    Topic described;
    try {
      described = client.describeTopic(topic);
    } catch (QuipuException.NotFound _) {
      client.createTopic(topic, Map.of("keys", "indexed", "cleanup.policy", "compact"));
      described = client.describeTopic(topic);
    }
    if (!List.of(described.settings().getOrDefault("copies.of", "").split(",")).contains(origin)) {
      ObjectNode change = Json.object().putPOJO("settings", Map.of("copies.of+", origin));
      client.session.send(new Call("PATCH", "topics/%s", topic).body(change));
    }
    isDeclared = true;
  }

  private S fromJson(JsonNode state) {
    return EventTypes.convert("a snapshot", state, options.type());
  }

  /** Without data, it is a tombstone. */
  private static ObjectNode event() {
    ObjectNode event = Json.object().put("specversion", "1.0").put("source", "/java");
    return event.put("type", TYPE).put("id", UUID.randomUUID().toString());
  }

  private BinaryKey keyOf(CharSequence key) {
    ByteArrayOutputStream bytes = new ByteArrayOutputStream();
    bytes.writeBytes((origin + "\0" + options.name() + "\0").getBytes(UTF_8));
    bytes.writeBytes(BinaryKey.bytesOf(key));
    return new BinaryKey(bytes.toByteArray());
  }

  private void warn(RuntimeException error) {
    client.session.onWarning.accept(
        "no snapshot was stored in " + topic + ": " + error.getMessage());
  }
}
