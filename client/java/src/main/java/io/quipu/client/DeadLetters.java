package io.quipu.client;

import static java.nio.charset.StandardCharsets.UTF_8;

import com.fasterxml.jackson.annotation.JsonProperty;
import java.util.ArrayList;
import java.util.List;
import java.util.Map;
import java.util.Objects;
import java.util.Set;
import java.util.StringJoiner;
import java.util.concurrent.ConcurrentHashMap;
import java.util.stream.Stream;
import tools.jackson.databind.JsonNode;
import tools.jackson.databind.node.ArrayNode;
import tools.jackson.databind.node.ObjectNode;

/** A member's calls for its dead letters. The nodes keep the letters, and decide what follows. */
final class DeadLetters {
  private static final int ERROR_CHARACTERS_MAX = 2000;
  private static final int MESSAGE_CHARACTERS_MAX = 1000;
  private static final int CAUSES_MAX = 4;

  final Topic topic;

  /** The sequences that have letters, and so need a step for each event. */
  final Set<Sequence> held = ConcurrentHashMap.newKeySet();

  /** The partitions whose last owner has crashed without any progress. */
  final Set<Integer> stuck = ConcurrentHashMap.newKeySet();

  /** The topic was restored or created again since the member read its positions. */
  volatile boolean isReplaced;

  private final Member member;

  /** By place, the marked calls of earlier owners that did not return. */
  private final Map<String, Integer> crashes = new ConcurrentHashMap<>();

  /** Events that are handled in order: those of one key in one partition, or one without a key. */
  record Sequence(
      int partition, String key, @JsonProperty("key_base64") String keyBase64, long offset) {
    static Sequence of(JsonNode event) {
      String key = event.path("key").stringValue(null);
      String binary = event.path("key_base64").stringValue(null);
      long offset = key == null && binary == null ? event.path("offset").asLong() : 0;
      return new Sequence(event.path("partition").asInt(), key, binary, offset);
    }
  }

  DeadLetters(Member member, Topic topic) {
    this.member = member;
    this.topic = topic;
  }

  void begin(ArrayNode positions) {
    JsonNode begun = call("begin", Json.object().set("partitions", positions));
    begun.path("stuck").forEach(it -> stuck.add(it.asInt()));
    begun
        .path("crashes")
        .forEach(it -> crashes.put(placeOf(it).toString(), it.get("count").asInt()));
  }

  void end(ArrayNode positions) {
    call("end", Json.object().set("partitions", positions));
  }

  int crashesOf(JsonNode event) {
    return crashes.isEmpty() ? 0 : crashes.getOrDefault(placeOf(event).toString(), 0);
  }

  /** Adds the sequences with letters to {@link #held}, or only those with a letter to handle. */
  List<Sequence> find(ArrayNode positions, boolean due) {
    ObjectNode query = inOrder().put("due", due).set("partitions", positions);
    List<Sequence> found = new ArrayList<>();
    for (boolean more = !positions.isEmpty(); more; ) {
      query.putPOJO("after", found.isEmpty() ? null : found.getLast());
      JsonNode page = call("sequences", query);
      found.addAll(Json.list(page.path("sequences"), Sequence::of));
      more = page.path("more").asBoolean();
    }
    held.addAll(found);
    return found;
  }

  /** Asks what a sequence does next. The events are its first unfinished ones. */
  JsonNode step(Sequence sequence, List<JsonNode> events, long position) {
    ObjectNode query = inOrder().put("position", position).putPOJO("sequence", sequence);
    query.set("offsets", Json.array(events.stream().map(it -> it.get("offset")).toList()));
    JsonNode step = callAbout(events, "step", query);
    if (!step.path("held").asBoolean()) {
      held.remove(sequence);
    }
    return step;
  }

  void mark(JsonNode event, int count) {
    call("mark", Json.object().set("crashes", placeOf(event).put("count", count)));
  }

  void remove(JsonNode event, String origin) {
    call("result", placeOf(event).put("origin", origin));
  }

  /** Gives an event a letter, unless the event was erased or its letter dropped. */
  void fail(JsonNode event, String origin, int attempts, String error) {
    ObjectNode result = placeOf(event).put("origin", origin);
    // The cut may split a surrogate pair, which the node would refuse.
    String text = new String(cut(error, ERROR_CHARACTERS_MAX).getBytes(UTF_8), UTF_8);
    result.putObject("failure").put("attempts", attempts).put("error", text);
    held.add(Sequence.of(event));
    String letter = callAbout(List.of(event), "result", result).path("origin").stringValue(null);
    if (letter != null) {
      member.session.onWarning.accept(letter + " is a dead letter: " + text);
    }
  }

  /** An error and its causes, each with its frames up to the client's call of the handler. */
  static String describe(Throwable error) {
    StringJoiner lines = new StringJoiner("\n");
    Stream.iterate(error, Objects::nonNull, Throwable::getCause)
        .limit(1 + CAUSES_MAX)
        .forEach(it -> {
          lines.add((it == error ? "" : "caused by ") + cut(it, MESSAGE_CHARACTERS_MAX));
          Stream.of(it.getStackTrace())
              .takeWhile(frame -> !frame.getClassName().equals(Workers.class.getName()))
              .forEach(frame -> lines.add("    at " + frame));
        });
    return lines.toString();
  }

  private static String cut(Object text, int characters) {
    return String.format("%." + characters + "s", text);
  }

  private ObjectNode inOrder() {
    return Json.object().put("in_order", member.options.waitsAfterFailure);
  }

  private static ObjectNode placeOf(JsonNode event) {
    return Json.object()
        .put("partition", event.path("partition").asInt())
        .put("offset", event.path("offset").asLong());
  }

  /** The node reads the events itself, unless retention has deleted the first. */
  private JsonNode callAbout(List<JsonNode> events, String name, ObjectNode body) {
    try {
      return call(name, body);
    } catch (QuipuException error) {
      if (!error.isGone() || events.isEmpty()) {
        throw error;
      }
      return call(name, body.set("event", events.getFirst()));
    }
  }

  private JsonNode call(String name, ObjectNode body) {
    body.putObject("topic").put("name", topic.name()).put("id", Objects.toString(topic.id(), ""));
    try {
      Call call = new Call("POST", "groups/%s/handler/" + name, member.options.group);
      return member.session.send(call.body(body));
    } catch (QuipuException.NotFound error) {
      if (error.is("NOT_FOUND")) {
        String detail =
            "this node is too old to keep dead letters for process; upgrade the cluster";
        throw new QuipuException(
            error.problem().put("code", "NOT_SUPPORTED").put("detail", detail));
      }
      if (error.is("UNKNOWN_TOPIC")) {
        isReplaced = true;
      }
      throw error;
    }
  }
}
