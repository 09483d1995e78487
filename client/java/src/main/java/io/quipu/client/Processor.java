package io.quipu.client;

import java.time.Duration;
import java.util.ArrayList;
import java.util.Collections;
import java.util.List;
import java.util.Map;
import java.util.Objects;
import java.util.TreeMap;
import java.util.function.BooleanSupplier;
import tools.jackson.databind.JsonNode;
import tools.jackson.databind.node.ArrayNode;
import tools.jackson.databind.node.ObjectNode;

/**
 * Keeps a handler's membership and commits; {@link Workers} handle the events.
 *
 * <p>A poll rereads from the commits and releases partitions at once. So a member reads ahead by a
 * cursor of its own, polls only to keep its session, and ends its work BEFORE a poll that may
 * release.
 */
final class Processor {
  /** How often a member commits, polls, and looks for dead letters to handle. */
  private static final Duration TICK = Duration.ofSeconds(1);

  private final Member member;
  private final BooleanSupplier stop;
  private final Handler handler;
  private DeadLetters letters;

  /** The member's partitions, and its id and generation when it got them. */
  private Map<Integer, Progress> progress = Map.of();

  private ObjectNode committer;

  Processor(Member member, BooleanSupplier stop, Handler handler) {
    this.member = member;
    this.stop = stop;
    this.handler = handler;
  }

  void run() {
    // An outage ends only a member that has not started.
    letters = new DeadLetters(member, Topic.describe(member.session, member.options.topic));
    letters.begin(positions());
    try {
      while (!stop.getAsBoolean()) {
        try {
          serveAssignment();
        } catch (QuipuException.Unavailable outage) {
          member.session.warnOf(outage);
          tick(stop);
        } catch (QuipuException.NotFound error) {
          // A topic is deleted before it is restored or created again.
          if (!error.is("UNKNOWN_TOPIC")) {
            throw error;
          }
          member.session.onWarning.accept("the handler waits for its topic: " + error.getMessage());
          progress = Map.of();
          tick(stop);
        }
      }
    } finally {
      member.finish(member::leave);
    }
  }

  /** Works until the assignment may change, or the cluster is unavailable. */
  private void serveAssignment() {
    Topic topic = Topic.describe(member.session, member.options.topic);
    // An outage may have prevented the last assignment's commit, which is about one topic only.
    if (Objects.equals(letters.topic.id(), topic.id())) {
      commitFinished();
    }
    letters = new DeadLetters(member, topic);
    progress = Map.of();
    committer = member.heartbeat();
    JsonNode group = member.describeGroup();
    Map<Integer, Progress> assigned = assignedIn(group, member.metadata());
    // Only an unchanged generation shows that these partitions are those of the committer.
    if (!member.heartbeat().equals(committer)) {
      return;
    }
    progress = assigned;
    letters.begin(positions());
    letters.find(positions(), false);
    Workers workers = new Workers(member, letters, progress, handler);
    try {
      BooleanSupplier hasEnded = () -> stop.getAsBoolean() || workers.isHalted();
      workers.start();
      do {
        letters.find(positions(), true).forEach(workers::wake);
        tick(hasEnded);
      } while (!hasEnded.getAsBoolean() && keepsAssignment(group));
    } finally {
      workers.halt();
      member.finish(this::endAssignment);
    }
    workers.throwFailure();
  }

  private Map<Integer, Progress> assignedIn(JsonNode group, Map<Integer, String> metadata) {
    Map<Integer, Progress> assigned = new TreeMap<>();
    for (JsonNode it : group.path("partitions")) {
      if (it.path("topic").asString().equals(member.options.topic)
          && it.path("member_id").equals(committer.get("member_id"))
          && it.hasNonNull("committed_offset")) {
        int partition = it.path("partition").asInt();
        Progress.Point committed =
            new Progress.Point(it.get("committed_offset").asLong(), metadata.get(partition));
        assigned.put(partition, new Progress(letters.topic.id(), committed));
      }
    }
    return assigned;
  }

  private boolean keepsAssignment(JsonNode group) {
    commitFinished();
    try {
      return membersOf(member.describeGroup()).equals(membersOf(group))
          && member.heartbeat().equals(committer);
    } catch (QuipuException error) {
      // Retention may pass events that the member has read and not finished.
      if (!error.isGone()) {
        throw error;
      }
      return true;
    }
  }

  private void endAssignment() {
    if (letters.isReplaced) {
      progress = Map.of();
    }
    commitFinished();
    if (!progress.isEmpty()) {
      letters.end(positions());
    }
  }

  private void commitFinished() {
    Map<Integer, Progress.Point> points = new TreeMap<>();
    progress.forEach((at, it) -> it.uncommitted().ifPresent(point -> points.put(at, point)));
    List<ObjectNode> offsets = new ArrayList<>();
    points.forEach((at, it) ->
        offsets.add(member.offset(at, it.offset()).put("metadata", it.metadata()).removeNulls()));
    member.commit(committer, offsets);
    points.forEach((at, point) -> {
      if (progress.get(at).onCommitted(point)) {
        letters.stuck.remove(at);
      }
    });
  }

  private ArrayNode positions() {
    ArrayNode all = Json.array(List.of());
    progress.forEach(
        (at, it) -> all.addObject().put("partition", at).put("position", it.position()));
    return all;
  }

  private void tick(BooleanSupplier hasEnded) {
    Duration third = member.options.sessionTimeout.dividedBy(3);
    BooleanSupplier isOver = Backoff.deadline(Collections.min(List.of(TICK, third)));
    while (!isOver.getAsBoolean() && !hasEnded.getAsBoolean()) {
      Backoff.sleep(20);
    }
  }

  /** A partition is revoked only when these change. */
  private static List<?> membersOf(JsonNode group) {
    return List.of(
        Json.list(group.path("members"), it -> it.get("id")), group.path("partitions").size());
  }
}
