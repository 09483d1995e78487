package io.quipu.client;

import java.time.Duration;
import java.time.Instant;
import java.util.Collections;
import java.util.List;
import java.util.Map;
import java.util.Set;
import java.util.TreeMap;
import java.util.function.UnaryOperator;
import java.util.stream.Stream;
import tools.jackson.databind.JsonNode;

/** What to read from one topic or several. Immutable: each method returns a changed copy. */
public final class Read {
  private final List<String> topics;
  private final Map<String, Object> query;

  private Read(List<String> topics, Map<String, Object> query) {
    this.topics = topics;
    this.query = query;
  }

  public static Read of(String... topics) {
    if (topics.length == 0) {
      throw new IllegalArgumentException("a read needs a topic");
    }
    return new Read(List.of(topics), Map.of());
  }

  /** A filter in CEL. */
  public Read where(String filter) {
    return with("where", filter);
  }

  /** An event's position, an offset, or "latest". Default: "earliest". */
  public Read from(String position) {
    return with("from", position);
  }

  /** Begins with the events that were appended at this time. */
  public Read from(Instant time) {
    return from("@" + time);
  }

  /** Continues after a page, and replaces {@code from}. Null means none. */
  public Read cursor(String cursor) {
    return with("cursor", cursor);
  }

  /** Such as "0-9,17". Default: all. */
  public Read partitions(String list) {
    return with("partitions", list);
  }

  /** Waits for a partition that holds the order back. A read of several topics always does. */
  public Read ordered() {
    return with("ordered", true);
  }

  /** The most events in a page. */
  public Read pageSize(int count) {
    return with("limit", count);
  }

  /** How long {@link Client#page} waits for its first event. */
  public Read waitFor(Duration time) {
    return with("wait_ms", time.toMillis());
  }

  String filter() {
    return (String) query.get("where");
  }

  boolean hasOnlyFilter() {
    return Set.of("where", "ordered").containsAll(query.keySet());
  }

  Page page(Session session) {
    JsonNode answer = session.send(call());
    Page page = Page.of(answer, session.types);
    // Each atomic append holds a read back for a moment, which is worth no warning.
    if (!page.heldBackBy().isEmpty()
        && page.ordered()
        && !waits().isZero()
        && page.cursor().equals(query.get("cursor"))) {
      session.onWarning.accept("the read waits for " + page.describeHeldBack());
    }
    return page;
  }

  /** Asks for a page only when its first event is needed. */
  Stream<Event> stream(Session session, boolean follows) {
    UnaryOperator<Page> after =
        last -> {
          boolean waits = follows || !last.heldBackBy().isEmpty();
          Read next = cursor(last.cursor()).waitFor(waits ? Session.LONG_POLL : Duration.ZERO);
          if (follows) {
            return session.outlasting(() -> next.page(session), () -> false);
          }
          return last.more() ? next.page(session) : null;
        };
    return Pages.stream(page(session), after, Page::events);
  }

  Call call() {
    String names = String.join(",", Collections.nCopies(topics.size(), "%s"));
    Call call = new Call("GET", "topics/" + names + "/events", topics.toArray(String[]::new));
    query.forEach(call::query);
    return call.waits(waits());
  }

  private Duration waits() {
    return Duration.ofMillis((Long) query.getOrDefault("wait_ms", 0L));
  }

  private Read with(String name, Object value) {
    Map<String, Object> changed = new TreeMap<>(query);
    changed.put(name, value);
    return new Read(topics, changed);
  }
}
