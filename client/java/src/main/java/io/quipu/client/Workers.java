package io.quipu.client;

import static java.util.stream.Collectors.joining;

import io.quipu.client.DeadLetters.Sequence;
import java.util.ArrayDeque;
import java.util.Collection;
import java.util.Deque;
import java.util.HashMap;
import java.util.List;
import java.util.Map;
import java.util.Objects;
import java.util.concurrent.CancellationException;
import java.util.concurrent.ScheduledThreadPoolExecutor;
import java.util.concurrent.ThreadLocalRandom;
import java.util.concurrent.ThreadPoolExecutor;
import java.util.concurrent.TimeUnit;
import java.util.concurrent.atomic.AtomicReference;
import java.util.concurrent.locks.Lock;
import java.util.concurrent.locks.ReadWriteLock;
import java.util.concurrent.locks.ReentrantReadWriteLock;
import tools.jackson.databind.JsonNode;

/**
 * The threads of one assignment: one reads its partitions, and the others handle their events.
 *
 * <p>Invariant: a sequence with a queue has exactly one task, which runs or is scheduled. So its
 * events stay in order, and a pause between attempts holds no thread.
 */
final class Workers {
  /** Reading pauses at this many unfinished events, or characters of their data. */
  private static final int UNFINISHED_MAX = 20_000;

  private static final long UNFINISHED_CHARACTERS_MAX = 64 << 20;

  /** A step names so many of a key's unfinished events. */
  private static final int STEP_OFFSETS_MAX = 1000;

  /** An event is blamed for crashes only if it has run alone at least once. */
  private static final int CRASHES_MIN = 2;

  private static final long BACKOFF_MILLIS_MAX = 60_000;

  private final Member member;
  private final DeadLetters letters;
  private final Map<Integer, Progress> progress;
  private final Handler handler;
  private final ScheduledThreadPoolExecutor pool;
  private final Thread reader =
      Thread.ofVirtual().name("quipu-reader").unstarted(() -> guarded(this::read));

  /** Guarded by this object. */
  private final Map<Sequence, Deque<JsonNode>> queues = new HashMap<>();

  /** An event that was marked at a crash runs alone, so that the next crash is its own. */
  private final ReadWriteLock turns = new ReentrantReadWriteLock(true);

  private final AtomicReference<Throwable> failure = new AtomicReference<>();
  private volatile boolean isHalted;

  /**
   * An event that is being handled.
   *
   * @param letter a missing or null node unless the event has one
   * @param isQueued the event is the first of its queue, and not only a letter's
   */
  private record Job(Sequence sequence, JsonNode event, JsonNode letter, boolean isQueued) {}

  Workers(Member member, DeadLetters letters, Map<Integer, Progress> progress, Handler handler) {
    this.member = member;
    this.letters = letters;
    this.progress = progress;
    this.handler = handler;
    // Not virtual threads: handlers that only compute would keep all others from running.
    pool =
        new ScheduledThreadPoolExecutor(
            member.options.atOnce,
            task -> new Thread(task, "quipu-handler"),
            new ThreadPoolExecutor.DiscardPolicy());
    pool.setExecuteExistingDelayedTasksAfterShutdownPolicy(false);
  }

  void start() {
    if (!progress.isEmpty()) {
      reader.start();
    }
  }

  /** Whether no more handlers start. */
  boolean isHalted() {
    return isHalted || letters.isReplaced;
  }

  /** Gives a sequence a task, unless it has one. */
  synchronized Deque<JsonNode> wake(Sequence sequence) {
    if (!queues.containsKey(sequence)) {
      queues.put(sequence, new ArrayDeque<>());
      schedule(0, () -> step(sequence));
    }
    return queues.get(sequence);
  }

  /** Waits for the running handlers, also on an interrupted thread: their results must count. */
  void halt() {
    isHalted = true;
    reader.interrupt();
    pool.shutdown();
    boolean wasInterrupted = false;
    while (reader.isAlive() || !pool.isTerminated()) {
      try {
        reader.join();
        pool.awaitTermination(1, TimeUnit.DAYS);
      } catch (InterruptedException _) {
        wasInterrupted = true;
      }
    }
    if (wasInterrupted) {
      Thread.currentThread().interrupt();
    }
  }

  void throwFailure() {
    switch (failure.get()) {
      case Error error -> throw error;
      case RuntimeException error -> throw error;
      case null, default -> {}
    }
  }

  private void read() {
    String partitions = progress.keySet().stream().map(String::valueOf).collect(joining(","));
    Read read = Read.of(letters.topic.name()).partitions(partitions).where(member.options.where);
    // A cursor is the topic's number, and each partition with its offset.
    JsonNode page = member.session.send(read.from("latest").pageSize(1).call());
    String number = page.path("cursor").asString().split("_")[0];
    String id = Topic.describe(member.session, letters.topic.name()).id();
    while (Objects.equals(id, letters.topic.id())) {
      Collection<Progress> all = progress.values();
      while (all.stream().mapToLong(Progress::unfinishedCount).sum() >= UNFINISHED_MAX
          || all.stream().mapToLong(Progress::unfinishedCharacters).sum()
              >= UNFINISHED_CHARACTERS_MAX) {
        Backoff.sleep(20);
      }
      StringBuilder cursor = new StringBuilder(number);
      progress.forEach((at, it) -> cursor.append("_" + at + "." + it.position()));
      page = member.session.send(read.cursor(cursor.toString()).waitFor(Session.LONG_POLL).call());
      String[] next = page.path("cursor").asString().split("[_.]");
      if (!next[0].equals(number)) {
        break;
      }
      page.path("events").forEach(this::enqueue);
      for (int at = 1; at < next.length; at += 2) {
        progress.get(Integer.valueOf(next[at])).readUpTo(Long.parseLong(next[at + 1]));
      }
    }
    letters.isReplaced = true;
  }

  private synchronized void enqueue(JsonNode event) {
    Sequence sequence = Sequence.of(event);
    int size =
        event.path("data").toString().length() + event.path("data_base64").asString().length();
    if (progress.get(sequence.partition()).add(event.path("offset").asLong(), sequence, size)) {
      wake(sequence).add(event);
    }
  }

  private void step(Sequence sequence) {
    List<JsonNode> events;
    long position;
    boolean isHeld = letters.held.contains(sequence);
    // Together, so that no event before the position is missing.
    synchronized (this) {
      events = queues.get(sequence).stream().limit(isHeld ? STEP_OFFSETS_MAX : 1).toList();
      position = progress.get(sequence.partition()).position();
    }
    JsonNode step =
        isHeld
            ? letters.step(sequence, events, position)
            : Json.object().put("action", events.isEmpty() ? "wait" : "event");
    int stored = step.path("stored").asInt();
    finish(sequence, stored);
    JsonNode letter = step.path("letter");
    switch (step.path("action").asString()) {
      case "event" -> attempt(new Job(sequence, events.get(stored), letter, true), 1);
      case "letter" -> attempt(new Job(sequence, letter.get("event"), letter, false), 1);
      default -> continueIfQueued(sequence);
    }
  }

  private synchronized void continueIfQueued(Sequence sequence) {
    if (queues.get(sequence).isEmpty()) {
      queues.remove(sequence);
    } else {
      schedule(0, () -> step(sequence));
    }
  }

  private void attempt(Job job, int number) {
    Subscription options = member.options;
    int crashes = job.letter().path("crashes").asInt(letters.crashesOf(job.event()));
    if (crashes >= Math.max(options.attempts, CRASHES_MIN)) {
      settle(job, crashes, "the member has crashed in " + crashes + " calls for it");
      return;
    }
    Exception error;
    Lock turn = crashes > 0 ? turns.writeLock() : turns.readLock();
    turn.lock();
    try {
      if (isHalted()) {
        return;
      }
      error = call(job, crashes);
    } finally {
      turn.unlock();
    }
    if (error == null) {
      settle(job, 0, "");
    } else if (number >= options.attempts || error instanceof PermanentException) {
      settle(job, number, DeadLetters.describe(error));
    } else {
      long first = options.backoff.toMillis();
      double pause = Math.min(first * Math.pow(2, number - 1), Math.max(first, BACKOFF_MILLIS_MAX));
      pause *= ThreadLocalRandom.current().nextDouble(0.75, 1);
      schedule((long) pause, () -> attempt(job, number + 1));
    }
  }

  /** Marks a call that may crash the process. Returns what the handler has thrown, or null. */
  private Exception call(Job job, int crashes) {
    boolean isMarked =
        crashes > 0
            || job.letter().isObject()
            || letters.stuck.contains(job.sequence().partition());
    if (isMarked) {
      letters.mark(job.event(), crashes + 1);
    }
    Exception thrown = null;
    try {
      Event event = member.session.types.decode(job.event());
      Cause.of(event).around(() -> handler.handle(event));
    } catch (Exception error) {
      thrown = error;
    }
    // A handler that has set the flag must not end the calls that follow.
    Thread.interrupted();
    if (isMarked) {
      letters.mark(job.event(), 0);
    }
    return thrown;
  }

  /** Gives a failed event a letter, or removes the letter of one that has succeeded. */
  private void settle(Job job, int failures, String error) {
    String origin = job.letter().path("origin").stringValue(null);
    if (failures > 0) {
      letters.fail(job.event(), origin, failures + job.letter().path("attempts").asInt(), error);
    } else if (origin != null) {
      letters.remove(job.event(), origin);
    }
    finish(job.sequence(), job.isQueued() ? 1 : 0);
    schedule(0, () -> step(job.sequence()));
  }

  private synchronized void finish(Sequence sequence, int count) {
    for (int left = count; left > 0; left--) {
      long offset = queues.get(sequence).remove().path("offset").asLong();
      progress.get(sequence.partition()).finish(offset);
    }
  }

  private void schedule(long millis, Runnable task) {
    pool.schedule(() -> guarded(task), millis, TimeUnit.MILLISECONDS);
  }

  /** A failure halts all, since no later event of its sequence may overtake the unfinished one. */
  private void guarded(Runnable task) {
    try {
      if (!isHalted()) {
        task.run();
      }
    } catch (RuntimeException | Error error) {
      // Halting interrupts the reader.
      if (!(isHalted && error instanceof CancellationException)) {
        failure.compareAndSet(null, error);
      }
      isHalted = true;
    }
  }
}
