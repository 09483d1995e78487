package io.quipu.client;

import java.util.ArrayDeque;
import java.util.ArrayList;
import java.util.Deque;
import java.util.HashSet;
import java.util.LinkedHashMap;
import java.util.List;
import java.util.Map;
import java.util.Objects;
import java.util.Optional;
import java.util.Set;

/**
 * How far a handler is in one partition, as a commit's offset and metadata.
 *
 * <p>The metadata (docs/formats/handled.md) says which events after the offset are finished, so
 * that the partition's next owner skips them. The events of a sequence finish in order, so its
 * first unfinished event stands for all its later ones.
 */
final class Progress {
  private static final String VERSION = "by-key/1";

  /** The coordinator takes 4 KiB. A longer list is cut, which only makes its range shorter. */
  private static final int METADATA_CHARACTERS_MAX = 4000;

  private final String topicId;
  private final Map<Long, Unfinished> unfinished = new LinkedHashMap<>();

  /** The commit's offsets that no event has reached yet, and the sequences of the others. */
  private final Deque<Long> ahead = new ArrayDeque<>();

  private final Set<Object> unfinishedEarlier = new HashSet<>();
  private Point committed;
  private long position;
  private long finishedEnd;
  private long characters;

  /** What a commit stores. The metadata may be null. */
  record Point(long offset, String metadata) {}

  private record Unfinished(Object sequence, int characters) {}

  /** Starts at the partition's last commit. */
  Progress(String topicId, Point committed) {
    this.topicId = topicId;
    this.committed = committed;
    this.position = committed.offset();
    this.finishedEnd = position;
    String start = VERSION + " " + topicId + " " + position + ",";
    String metadata = Objects.toString(committed.metadata(), "");
    if (metadata.startsWith(start)) {
      List<String> steps = List.of(metadata.substring(start.length()).split(",", -1));
      if (steps.stream().allMatch(step -> step.matches("[1-9][0-9]{0,14}"))) {
        ahead.add(position);
        steps.forEach(step -> ahead.add(ahead.getLast() + Long.parseLong(step)));
      }
    }
  }

  /** The next offset to read. */
  synchronized long position() {
    return position;
  }

  synchronized void readUpTo(long offset) {
    position = offset;
  }

  synchronized int unfinishedCount() {
    return unfinished.size();
  }

  synchronized long unfinishedCharacters() {
    return characters;
  }

  /** Takes the next event. Returns false if an earlier owner has finished it. */
  synchronized boolean add(long offset, Object sequence, int size) {
    if (!ahead.isEmpty() && offset >= ahead.peek()) {
      unfinishedEarlier.add(sequence);
      // A listed event that was compacted or erased no longer tells which key is unfinished.
      if (offset > ahead.remove()) {
        ahead.clear();
      }
    } else if (!ahead.isEmpty() && !unfinishedEarlier.contains(sequence)) {
      finishedEnd = offset + 1;
      position = offset + 1;
      return false;
    }
    unfinished.put(offset, new Unfinished(sequence, size));
    characters += size;
    position = offset + 1;
    return true;
  }

  synchronized void finish(long offset) {
    characters -= unfinished.remove(offset).characters();
    finishedEnd = Math.max(finishedEnd, offset + 1);
  }

  /** What to commit, unless the coordinator has it. */
  synchronized Optional<Point> uncommitted() {
    Point next = new Point(unfinished.keySet().stream().findFirst().orElse(position), metadata());
    boolean isNew =
        next.offset() > committed.offset() || next.metadata() != null && !next.equals(committed);
    return isNew ? Optional.of(next) : Optional.empty();
  }

  /** Returns whether the committed offset has moved. */
  synchronized boolean onCommitted(Point point) {
    boolean hasMoved = point.offset() > committed.offset();
    committed = point;
    return hasMoved;
  }

  private String metadata() {
    Set<Object> seen = new HashSet<>();
    List<Long> offsets = new ArrayList<>();
    unfinished.forEach((offset, it) -> {
      if (offset < finishedEnd && seen.add(it.sequence())) {
        offsets.add(offset);
      }
    });
    if (offsets.isEmpty() || topicId == null) {
      return null;
    }
    offsets.add(finishedEnd);
    StringBuilder text = new StringBuilder(VERSION + " " + topicId + " " + offsets.getFirst());
    for (int at = 1; at < offsets.size() && text.length() < METADATA_CHARACTERS_MAX; at++) {
      text.append(',').append(offsets.get(at) - offsets.get(at - 1));
    }
    return text.toString();
  }
}
