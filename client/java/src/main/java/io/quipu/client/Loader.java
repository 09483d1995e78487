package io.quipu.client;

import java.util.List;
import java.util.function.BiFunction;
import java.util.function.Supplier;
import tools.jackson.databind.JsonNode;

/**
 * Turns a key's events into its state.
 *
 * <p>A load continues from a known state only if it finds that state's last event again. An erasure
 * takes that event with all before it, and a restored topic has another one in its place or none.
 */
final class Loader<S> {
  private final Client client;
  private final String topic;
  private final Supplier<S> initial;
  private final BiFunction<S, Event, S> evolve;
  private final StateCache<S> cache;
  private final SnapshotStore<S> snapshots;
  private volatile String topicId;

  /**
   * A state that its caller may change.
   *
   * @param keep caches it and stores its snapshot; only for a load that was current
   */
  record Folded<S>(S state, Runnable keep) {}

  Loader(
      Client client,
      String topic,
      Supplier<S> initial,
      BiFunction<S, Event, S> evolve,
      StateCache<S> cache,
      SnapshotStore<S> snapshots) {
    this.client = client;
    this.topic = topic;
    this.initial = initial;
    this.evolve = evolve;
    this.cache = cache;
    this.snapshots = snapshots;
  }

  Loader<S> with(StateCache<S> given) {
    return new Loader<>(client, topic, initial, evolve, given, snapshots);
  }

  Loader<S> with(Snapshots<S> options) {
    SnapshotStore<S> store = new SnapshotStore<>(client, topic, options, initial.get());
    return new Loader<>(client, topic, initial, evolve, cache, store);
  }

  Loaded<S> read(CharSequence key, boolean mayBeStale) {
    History history = new History(client.session, topic, key);
    Known<S> base = cache.get(key);
    if (base == null && snapshots != null) {
      base = snapshots.read(key);
    }
    if (base != null) {
      History.Stored stored = readAfter(history, base, mayBeStale);
      if (stored != null) {
        return new Loaded<>(history, base, stored, base.topicId());
      }
      cache.drop(key);
    }
    // BEFORE the events: if the topic has this id later too, they are its events.
    if (base != null || topicId == null && (cache.isOn() || snapshots != null)) {
      topicId = client.describeTopic(topic).id();
    }
    String id = topicId;
    return new Loaded<>(history, null, history.load(0, mayBeStale), id);
  }

  S foldAndKeep(Loaded<S> loaded) {
    Folded<S> folded = fold(loaded);
    folded.keep().run();
    return folded.state();
  }

  Folded<S> fold(Loaded<S> loaded) {
    Known<S> base = loaded.base();
    List<JsonNode> events = loaded.stored().events();
    S state = base == null ? initial.get() : base.state().get();
    for (JsonNode event : events.subList(base == null ? 0 : 1, events.size())) {
      state = evolve.apply(state, client.session.types.decode(event));
    }
    if (events.isEmpty() || !cache.isOn() && snapshots == null) {
      return new Folded<>(state, () -> {});
    }
    long version = loaded.stored().version();
    long snapshotVersion = base == null ? 0 : base.snapshotVersion();
    boolean isDue = snapshots != null && snapshots.isDue(version - snapshotVersion);
    Known<S> known =
        new Known<>(
            cache.copiesOf(state),
            version,
            History.Stored.digest(events.getLast()),
            loaded.topicId(),
            loaded.stored().loadToken(),
            isDue ? version : snapshotVersion);
    CharSequence key = loaded.history().key();
    // Now, because a command may change the state.
    JsonNode snapshot = isDue ? snapshots.toJson(state) : null;
    Runnable keep =
        () -> {
          if (snapshot != null) {
            snapshots.store(key, known, snapshot);
          }
          if (cache.isOn()) {
            cache.put(key, known);
          }
        };
    return new Folded<>(state, keep);
  }

  /** Returns null unless the key still has the events that the state was made from. */
  private History.Stored readAfter(History history, Known<S> base, boolean mayBeStale) {
    History.Stored stored = history.loadIfKept(base.version() - 1, mayBeStale).orElse(null);
    JsonNode first =
        stored == null || stored.events().isEmpty() ? null : stored.events().getFirst();
    if (first == null || !History.Stored.digest(first).equals(base.lastEvent())) {
      if (snapshots != null) {
        snapshots.removeIfErased(history.key(), base);
      }
      return null;
    }
    // A topic that was created again can have a copy of that event after other ones. But the copy
    // has another position, and its leader another token.
    boolean isSame =
        first.has("position")
            || stored.loadToken() != null && stored.loadToken().equals(base.loadToken())
            || base.topicId() != null && base.topicId().equals(client.describeTopic(topic).id());
    return isSame ? stored : null;
  }
}
