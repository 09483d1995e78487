package io.quipu.client;

import java.util.List;
import java.util.Map;
import java.util.concurrent.CancellationException;
import java.util.function.BiConsumer;
import java.util.function.BiFunction;
import java.util.function.BooleanSupplier;
import java.util.function.Consumer;
import java.util.function.Function;
import java.util.function.Supplier;
import java.util.stream.Stream;
import tools.jackson.databind.JsonNode;
import tools.jackson.databind.node.ArrayNode;
import tools.jackson.databind.node.ObjectNode;

/**
 * A client of a cluster. Threads may share it. It retries a call on the next node, and a retried
 * append is stored once.
 *
 * <p>An interrupt ends any call with a {@link CancellationException}; an append may then have
 * happened.
 */
public final class Client implements AutoCloseable {
  final Session session;

  Client(Session session) {
    this.session = session;
  }

  public static ClientBuilder builder() {
    return new ClientBuilder();
  }

  /** Stands for all that this client has read or appended; null before its first call. */
  public String token() {
    return session.token();
  }

  /** Takes the token of another client: later appends come after all that it has seen. */
  public void observe(String token) {
    session.observe(token);
  }

  /** Creates a topic with one partition, unless one of this name exists. */
  public void createTopic(String name) {
    createTopic(name, Map.of());
  }

  /** Warns if the topic exists with other settings, and throws if it lacks {@code ids=unique}. */
  public void createTopic(String name, Map<String, String> settings) {
    Topic.create(session, name, null, settings);
  }

  public void createTopic(String name, int partitions, Map<String, String> settings) {
    Topic.create(session, name, partitions, settings);
  }

  public Topic describeTopic(String name) {
    return Topic.describe(session, name);
  }

  /** Appends events once, those of one key atomically. */
  public Appended append(Part part) {
    Call call =
        part.key == null
            ? new Call("POST", "topics/%s/events", part.topic)
            : Call.ofKey("POST", part.topic, part.key, "events");
    call.query("load_token", part.loadToken).body(Json.array(encode(part.events)));
    call.header("Content-Type", "application/cloudevents-batch+json");
    if (part.expectedVersion != null) {
      call.header("If-Match", "\"" + part.expectedVersion + "\"");
    }
    return Appended.of(session.sendOnce(call));
  }

  /** Appends all parts or none, once. */
  public List<Appended> appendAtomic(List<Part> parts) {
    return appendAtomic(parts, new Commit(Json.object()));
  }

  /** Also commits the event that a consumer is handling. */
  public List<Appended> appendAtomic(List<Part> parts, Commit commit) {
    ObjectNode body = commit.json.deepCopy();
    ArrayNode all = body.putArray("parts");
    for (Part part : parts) {
      ObjectNode json = all.addObject().put("topic", part.topic);
      json.put("key_base64", part.key == null ? null : Json.base64(BinaryKey.bytesOf(part.key)));
      json.put("expected_version", part.expectedVersion);
      json.set("events", Json.array(encode(part.events)));
      if (part.loadToken != null) {
        json.put("load_token", part.loadToken);
      }
    }
    JsonNode answer = session.sendOnce(new Call("POST", "append").body(body));
    return Json.list(answer.path("parts"), Appended::of);
  }

  /**
   * Appends all events once, or throws {@link QuipuException.TagConflict} if one in the topic
   * matches the condition.
   */
  public Appended appendUnless(String topic, List<?> events, Condition condition) {
    ObjectNode body = Json.object().set("events", Json.array(encode(events)));
    body.set("condition", condition.toJson());
    return Appended.of(
        session.sendOnce(new Call("POST", "topics/%s/tags/append", topic).body(body)));
  }

  /**
   * Calls a command, and atomically appends the events that it gives to its decision. If an
   * aggregate that it has loaded changes meanwhile, the command is called again.
   */
  public void decide(Consumer<Decision> command) {
    decideAndGet(decision -> {
      command.accept(decision);
      return null;
    });
  }

  /** Like {@link #decide}, and returns the command's result. */
  public <T> T decideAndGet(Function<Decision, T> command) {
    return Decision.untilStored(this, command);
  }

  /**
   * Folds the events that match a query, and appends what {@code decide} returns for that state. If
   * another such event comes meanwhile, it starts again from {@code initial}.
   */
  public <S> Appended decideByQuery(
      String topic,
      List<QueryItem> query,
      Supplier<S> initial,
      BiFunction<S, Event, S> evolve,
      Function<S, List<? extends Object>> decide) {
    // With List<?>, Kotlin can't infer the type of an emptyList().
    return new QueryDecision<>(initial, evolve, decide).untilStored(this, topic, query);
  }

  /** Erases all events that a key has so far. Returns the erasure's id once they are hidden. */
  public long erase(String topic, CharSequence key) {
    return erase(topic, key, false);
  }

  /** With {@code now}, the events also leave the files as soon as possible. */
  public long erase(String topic, CharSequence key, boolean now) {
    ObjectNode body = Json.object().put("key_base64", Json.base64(BinaryKey.bytesOf(key)));
    return startErasure(topic, body.put("now", now));
  }

  /** Like {@link #erase}, for all events with a tag, whatever other tags they have. */
  public long eraseTag(String topic, String tag) {
    return eraseTag(topic, tag, false);
  }

  public long eraseTag(String topic, String tag, boolean now) {
    return startErasure(topic, Json.object().put("tag", tag).put("now", now));
  }

  /** Returns the matching events of a topic with {@code tags=indexed}: all, or up to a limit. */
  public Matches query(Query query) {
    return query.run(session);
  }

  public Page page(Read read) {
    return read.page(session);
  }

  /** Returns the events in the one order, up to the end of the topics. */
  public Stream<Event> read(Read read) {
    return read.stream(session, false);
  }

  /** Like {@link #read}, but waits for new events, also through an outage. */
  public Stream<Event> follow(Read read) {
    return read.stream(session, true);
  }

  /** Returns a key's events and its version. An erased key has those after its erasure. */
  public Versioned<List<Event>> load(String topic, CharSequence key) {
    return load(topic, key, 0);
  }

  public Versioned<List<Event>> load(String topic, CharSequence key, long afterVersion) {
    History.Stored stored = new History(session, topic, key).load(afterVersion, false);
    return new Versioned<>(decode(stored.events()), stored.version());
  }

  /** Returns a key's last events, the oldest first, or as many as it still has. */
  public List<Event> last(String topic, CharSequence key, int count) {
    return decode(new History(session, topic, key).last(count));
  }

  /** Returns each key that has events: a String, or a {@link BinaryKey} if it is not UTF-8. */
  public Stream<Versioned<CharSequence>> keys(String topic) {
    Function<String, JsonNode> page =
        cursor -> session.send(new Call("GET", "topics/%s/keys", topic).query("cursor", cursor));
    return Pages.stream(
        page.apply(null),
        last -> last.hasNonNull("cursor") ? page.apply(last.get("cursor").asString()) : null,
        it -> Json.list(it.path("keys"), key -> versioned(BinaryKey.in(key), key)));
  }

  /**
   * Has a node fold a key's events.
   *
   * @param at a version or a time in RFC 3339; null for now
   * @param fold null merges the events' data
   */
  public Versioned<JsonNode> state(String topic, CharSequence key, String at, String fold) {
    JsonNode answer =
        session.send(Call.ofKey("GET", topic, key, "state").query("at", at).query("fold", fold));
    return versioned(answer.get("state"), answer);
  }

  /** Returns the events with this id, by default from all topics with {@code events=indexed}. */
  public List<Event> get(String id, String... topics) {
    return search("events", id, topics);
  }

  /** Returns an event's causes and effects, each event after its cause. */
  public List<Event> trace(String id, String... topics) {
    return search("trace", id, topics);
  }

  /**
   * Handles a group's events at least once and one at a time, until {@code stop} is true or the
   * handler throws. An event is committed only after the handler has returned.
   */
  public void consume(
      Subscription subscription, BooleanSupplier stop, BiConsumer<Event, Commit> handler) {
    new GroupConsumer(new Member(session, subscription)).run(stop, handler);
  }

  /**
   * Handles a group's events until {@code stop} is true: for different keys concurrently, for one
   * key in order, and at least once. An event on which the handler keeps throwing becomes a dead
   * letter.
   */
  public void process(Subscription subscription, BooleanSupplier stop, Handler handler) {
    new Processor(new Member(session, subscription), stop, handler).run();
  }

  /**
   * Waits for the requests that are under way, and closes the connections. Any further request,
   * also a retry, throws an {@link IllegalStateException}.
   */
  @Override
  public void close() {
    session.close();
  }

  List<ObjectNode> encode(List<?> events) {
    return events.stream().map(session.types::encode).toList();
  }

  private long startErasure(String topic, ObjectNode body) {
    return session
        .send(new Call("POST", "topics/%s/erasures", topic).body(body))
        .path("id")
        .asLong();
  }

  private List<Event> decode(List<JsonNode> events) {
    return events.stream().map(session.types::decode).toList();
  }

  private List<Event> search(String path, String id, String[] topics) {
    String names = topics.length == 0 ? null : String.join(",", topics);
    JsonNode answer = session.send(new Call("GET", path).query("id", id).query("topics", names));
    List<Event> events = Json.list(answer.path("events"), session.types::decode);
    if (answer.path("truncated").asBoolean()) {
      session.onWarning.accept("'" + id + "' has more than these " + events.size() + " events");
    }
    return events;
  }

  private static <T> Versioned<T> versioned(T value, JsonNode answer) {
    return new Versioned<>(value, answer.path("version").asLong());
  }
}
