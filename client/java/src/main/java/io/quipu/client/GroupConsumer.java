package io.quipu.client;

import java.time.Duration;
import java.util.ArrayDeque;
import java.util.Collections;
import java.util.Deque;
import java.util.HashMap;
import java.util.List;
import java.util.Map;
import java.util.function.BiConsumer;
import java.util.function.BooleanSupplier;
import tools.jackson.databind.JsonNode;
import tools.jackson.databind.node.ObjectNode;

/** Handles a group's events one at a time. It commits an event only AFTER it was handled. */
final class GroupConsumer {
  /** An idle consumer sees its stop after this time. */
  private static final Duration POLL = Duration.ofSeconds(1);

  private final Member member;
  private final Deque<JsonNode> unhandled = new ArrayDeque<>();

  /** Commits the whole page. */
  private ObjectNode pageCommit = Json.object();

  GroupConsumer(Member member) {
    this.member = member;
  }

  void run(BooleanSupplier stop, BiConsumer<Event, Commit> handler) {
    Duration third = member.options.sessionTimeout.dividedBy(3);
    Duration pageTime = Collections.min(List.of(third, Session.LONG_POLL));
    // The first poll fails like any call, since the URL may be wrong.
    JsonNode page = nextPage();
    try {
      for (; page != null; page = member.session.outlasting(this::nextPage, stop)) {
        // Only a poll keeps the session alive, so a slow handler gets the rest of its page again.
        BooleanSupplier isLate = Backoff.deadline(pageTime);
        while (!(unhandled.isEmpty() || stop.getAsBoolean() || isLate.getAsBoolean())) {
          Event event = member.session.types.decode(unhandled.peek());
          Cause.of(event).run(() -> handler.accept(event, commitOf(event)));
          unhandled.remove();
        }
      }
    } finally {
      member.finish(() -> {
        commitHandled();
        member.leave();
      });
    }
  }

  private JsonNode nextPage() {
    commitHandled();
    ObjectNode page = member.poll(POLL, null);
    page.path("events").forEach(unhandled::add);
    pageCommit = page.withObjectProperty("commit");
    return page;
  }

  private Commit commitOf(Event event) {
    ObjectNode commit = pageCommit.deepCopy();
    commit.putArray("offsets").add(member.offset(event.partition(), event.offset() + 1));
    return new Commit(Json.object().put("group", member.options.group).set("commit", commit));
  }

  private void commitHandled() {
    Map<JsonNode, JsonNode> firsts = new HashMap<>();
    unhandled.forEach(event -> firsts.putIfAbsent(event.get("partition"), event.get("offset")));
    List<ObjectNode> ends = Json.list(pageCommit.path("offsets"), ObjectNode.class::cast);
    ends.forEach(
        it -> it.set("offset", firsts.getOrDefault(it.get("partition"), it.get("offset"))));
    unhandled.clear();
    member.commit(pageCommit, ends);
    pageCommit = Json.object();
  }
}
