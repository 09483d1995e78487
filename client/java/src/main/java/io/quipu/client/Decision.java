package io.quipu.client;

import java.util.ArrayList;
import java.util.Collection;
import java.util.Collections;
import java.util.HashMap;
import java.util.Iterator;
import java.util.LinkedHashMap;
import java.util.LinkedHashSet;
import java.util.List;
import java.util.Map;
import java.util.Set;
import java.util.function.BooleanSupplier;
import java.util.function.Function;
import tools.jackson.databind.node.ObjectNode;

/** What a command of {@link Client#decide} has loaded, and wants to append. For one thread. */
public final class Decision {
  static final long RETRY_MILLIS_MAX = 200;

  private final Client client;
  private final List<Loaded<?>> loads = new ArrayList<>();
  private final Map<Place, Change> changes = new LinkedHashMap<>();
  private boolean isOver;

  private record Place(String topic, BinaryKey key) {}

  private record Change(Repository<?> repository, List<ObjectNode> events) {}

  private Decision(Client client) {
    this.client = client;
  }

  /** Returns an aggregate's state. The decision counts only if that stays as it is. */
  public <S> S load(Repository<S> repository, CharSequence key) {
    if (changes.containsKey(placeOf(repository, key))) {
      throw new IllegalStateException("load '" + key + "' before you append to it");
    }
    Loaded<S> loaded = repository.loader.read(key, false);
    loads.add(loaded);
    return repository.loader.foldAndKeep(loaded);
  }

  /** Adds events, which are stored when the command returns. */
  public void append(Repository<?> repository, CharSequence key, Object... events) {
    append(repository, key, List.of(events));
  }

  public void append(Repository<?> repository, CharSequence key, List<?> events) {
    Place place = placeOf(repository, key);
    if (!events.isEmpty()) {
      List<ObjectNode> encoded = client.encode(events);
      Change change =
          changes.computeIfAbsent(place, _ -> new Change(repository, new ArrayList<>()));
      change.events().addAll(encoded);
    }
  }

  /** A refusal, or a result without events, counts only for states that were all current once. */
  static <T> T untilStored(Client client, Function<Decision, T> command) {
    BooleanSupplier deadline = Backoff.deadline(client.session.timeout);
    Backoff backoff = new Backoff(RETRY_MILLIS_MAX);
    for (boolean isLate = false; !isLate; backoff.pause()) {
      isLate = deadline.getAsBoolean();
      Decision decision = new Decision(client);
      T result;
      try {
        result = command.apply(decision);
      } catch (Exception refusal) {
        // Kotlin throws checked exceptions without declaring them.
        if (refusal instanceof QuipuException || decision.isCurrent()) {
          throw refusal;
        }
        continue;
      } finally {
        decision.isOver = true;
      }
      if (decision.complete(result, isLate)) {
        return result;
      }
    }
    throw QuipuException.timedOut("the aggregates of the command kept changing");
  }

  /** Returns whether the decision counts. */
  private boolean complete(Object result, boolean isLate) {
    if (changes.isEmpty()) {
      Collection<?> all = result instanceof Collection<?> it ? it : Collections.singleton(result);
      if (all.stream().anyMatch(client.session.types::isEvent)) {
        throw new IllegalStateException("the command has returned events; give them to append");
      }
      return isCurrent();
    }
    try {
      store();
      return true;
    } catch (QuipuException error) {
      if (isLate || !Repository.needsAnotherLoad(error)) {
        throw error;
      }
      return false;
    }
  }

  /** Whether there was a moment at which all aggregates were as they were loaded. */
  private boolean isCurrent() {
    return loads.size() < 2 || loads.stream().allMatch(Loaded::isCurrent);
  }

  private void store() {
    Map<Place, Long> versions = new LinkedHashMap<>();
    Map<Place, String> tokens = new HashMap<>();
    for (Loaded<?> loaded : loads) {
      Place place = new Place(loaded.history().topic(), BinaryKey.of(loaded.history().key()));
      if (loaded.stored().version() > 0) {
        tokens.putIfAbsent(place, loaded.recheck());
      }
      // Of a key that was loaded twice, the older version counts.
      versions.merge(place, loaded.stored().version(), Math::min);
    }
    Cause.correlate(changes.values().stream().flatMap(it -> it.events().stream()).toList());
    changes.values().forEach(it -> it.repository().refuseRepeatedId(it.events()));
    List<Part> parts = new ArrayList<>();
    Set<Place> places = new LinkedHashSet<>(changes.keySet());
    places.addAll(versions.keySet());
    for (Place it : places) {
      List<?> events = changes.containsKey(it) ? changes.get(it).events() : List.of();
      parts.add(new Part(it.topic(), events, it.key(), versions.get(it), tokens.get(it)));
    }
    Iterator<Appended> appended = client.appendAtomic(parts).iterator();
    changes.forEach((place, it) -> it.repository().checkStored(place.key(), appended.next()));
  }

  private Place placeOf(Repository<?> repository, CharSequence key) {
    if (isOver) {
      throw new IllegalStateException("the command of this decision has returned");
    }
    if (repository.client != client) {
      throw new IllegalArgumentException("a decision takes repositories of its own client");
    }
    return new Place(repository.topic, BinaryKey.of(key));
  }
}
