package io.quipu.client;

import static io.quipu.client.QuipuException.problemOf;

import java.util.Optional;

/**
 * The events of a key that follow a known state, after the last event of that state itself.
 *
 * @param base null if these are all events
 */
record Loaded<S>(History history, Known<S> base, History.Stored stored, String topicId) {
  /** Whether a linearizable read finds the same events. */
  boolean isCurrent() {
    long after = base == null ? 0 : base.version() - 1;
    return history.loadIfKept(after, false).filter(stored::isSame).isPresent();
  }

  /**
   * Reads the loaded version again, which a topic that was created again can have too. Returns the
   * token of that read, if it has one, or throws a conflict.
   */
  String recheck() {
    long after = stored.events().isEmpty() ? 0 : stored.version() - 1;
    Optional<History.Stored> end = history.loadIfKept(after, true);
    if (end.filter(stored.end()::isSame).isPresent()) {
      return end.get().loadToken();
    }
    String key = history.key().toString();
    throw new QuipuException.Conflict(
        problemOf("KEY_VERSION_CONFLICT", "the key '" + key + "' has changed", false, false)
            .put("key", key)
            .put("version", end.orElse(stored).version()));
  }
}
