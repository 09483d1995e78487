package io.quipu.client;

import io.quipu.client.Appended.Placed;
import java.util.HashSet;
import java.util.List;
import java.util.Objects;
import java.util.OptionalLong;
import java.util.Set;
import java.util.function.BiFunction;
import java.util.function.BooleanSupplier;
import java.util.function.Function;
import java.util.function.Supplier;
import java.util.function.UnaryOperator;
import tools.jackson.databind.JsonNode;
import tools.jackson.databind.node.ObjectNode;

/**
 * The aggregates of a topic with {@code keys=indexed}: loads one, decides, and appends if it is
 * unchanged. Threads may share it.
 */
public final class Repository<S> {
  final Client client;
  final String topic;
  final Loader<S> loader;

  /** {@code initial} makes the state before the first event; {@code evolve} returns the next. */
  public Repository(
      Client client, String topic, Supplier<S> initial, BiFunction<S, Event, S> evolve) {
    this(client, topic, new Loader<>(client, topic, initial, evolve, StateCache.none(), null));
  }

  private Repository(Client client, String topic, Loader<S> loader) {
    this.client = client;
    this.topic = topic;
    this.loader = loader;
  }

  /**
   * Returns a repository that keeps so many states in memory, and reads only their new events.
   *
   * @param copy makes a deep copy; for an immutable state, it returns its argument
   */
  public Repository<S> withCache(int states, UnaryOperator<S> copy) {
    return new Repository<>(client, topic, loader.with(new StateCache<>(states, copy)));
  }

  /** Returns a repository that stores states in a topic of their own. */
  public Repository<S> withSnapshots(Snapshots<S> snapshots) {
    return new Repository<>(client, topic, loader.with(snapshots));
  }

  public Versioned<S> load(CharSequence key) {
    Loaded<S> loaded = loader.read(key, false);
    return new Versioned<>(loader.foldAndKeep(loaded), loaded.stored().version());
  }

  /**
   * Appends the events that {@code decide} returns for the current state, and returns the new
   * version. After a conflict it loads and calls {@code decide} again.
   */
  public long execute(CharSequence key, Function<S, List<? extends Object>> decide) {
    // With List<?>, Kotlin can't infer the type of an emptyList().
    BooleanSupplier isLate = Backoff.deadline(client.session.timeout);
    OptionalLong version = executeUnconfirmed(key, decide);
    Backoff backoff = new Backoff(Decision.RETRY_MILLIS_MAX);
    while (version.isEmpty()) {
      backoff.pause();
      Loaded<S> loaded = loader.read(key, false);
      List<ObjectNode> events = eventsOf(decide, loader.foldAndKeep(loaded));
      if (events.isEmpty()) {
        return loaded.stored().version();
      }
      try {
        version = OptionalLong.of(versionAfter(loaded, append(loaded, loaded.recheck(), events)));
      } catch (QuipuException error) {
        if (!needsAnotherLoad(error) || isLate.getAsBoolean()) {
          throw error;
        }
      }
    }
    return version.getAsLong();
  }

  /** Decides on a load that may be stale. Empty if the decision does not count. */
  private OptionalLong executeUnconfirmed(CharSequence key, Function<S, List<?>> decide) {
    Loaded<S> loaded = loader.read(key, true);
    BooleanSupplier isCurrent = () -> loaded.stored().loadToken() == null || loaded.isCurrent();
    Loader.Folded<S> folded;
    List<ObjectNode> events;
    try {
      folded = loader.fold(loaded);
      events = eventsOf(decide, folded.state());
    } catch (Exception refusal) {
      // Kotlin throws checked exceptions without declaring them.
      if (isCurrent.getAsBoolean()) {
        throw refusal;
      }
      return OptionalLong.empty();
    }
    if (events.isEmpty()) {
      if (!isCurrent.getAsBoolean()) {
        return OptionalLong.empty();
      }
      folded.keep().run();
      return OptionalLong.of(loaded.stored().version());
    }
    Appended appended;
    try {
      appended = append(loaded, loaded.stored().loadToken(), events);
    } catch (QuipuException error) {
      boolean isFinal = error.mayHaveHappened() || error instanceof QuipuException.Unavailable;
      if (isFinal || !needsAnotherLoad(error) && isCurrent.getAsBoolean()) {
        throw error;
      }
      return OptionalLong.empty();
    }
    long version = versionAfter(loaded, appended);
    // An append of only known ids confirms no load.
    if (!appended.events().getFirst().duplicate()) {
      folded.keep().run();
    }
    return OptionalLong.of(version);
  }

  private List<ObjectNode> eventsOf(Function<S, List<?>> decide, S state) {
    List<ObjectNode> events = client.encode(decide.apply(state));
    Cause.correlate(events);
    return events;
  }

  private Appended append(Loaded<S> loaded, String loadToken, List<ObjectNode> events) {
    refuseRepeatedId(events);
    CharSequence key = loaded.history().key();
    return client.append(new Part(topic, events, key, loaded.stored().version(), loadToken));
  }

  private long versionAfter(Loaded<S> loaded, Appended appended) {
    checkStored(loaded.history().key(), appended);
    return Objects.requireNonNullElse(appended.version(), loaded.stored().version());
  }

  void refuseRepeatedId(List<ObjectNode> events) {
    Set<List<JsonNode>> seen = new HashSet<>();
    for (ObjectNode event : events) {
      if (event.has("id") && !seen.add(List.of(event.path("source"), event.get("id")))) {
        if (client.describeTopic(topic).hasUniqueIds()) {
          throw new QuipuException.DuplicateId(0, events.size(), event.get("id").asString());
        }
        return;
      }
    }
  }

  /** A topic with {@code ids=unique} leaves out each event whose id it knows, for whatever key. */
  void checkStored(CharSequence key, Appended appended) {
    List<Placed> duplicates = appended.events().stream().filter(Placed::duplicate).toList();
    int count = appended.events().size();
    if (duplicates.isEmpty()) {
      return;
    }
    if (duplicates.size() == count) {
      Set<Long> own = new HashSet<>();
      History.Stored stored = new History(client.session, topic, key).load(0, false);
      stored.events().forEach(event -> own.add(event.path("offset").asLong()));
      // A retry that is too old for its offsets to be known was appended whole.
      if (duplicates.stream().allMatch(it -> it.offset() == null || own.remove(it.offset()))) {
        return;
      }
    }
    throw new QuipuException.DuplicateId(
        count - duplicates.size(), count, duplicates.getFirst().id());
  }

  static boolean needsAnotherLoad(QuipuException error) {
    return error instanceof QuipuException.Conflict
        || error.getMessage().contains(Session.LOAD_TOKEN_REFUSED);
  }
}
