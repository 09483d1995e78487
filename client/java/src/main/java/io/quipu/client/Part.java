package io.quipu.client;

import java.util.List;
import java.util.Objects;

/**
 * The events for one topic, with their key and condition. Immutable. Each event is a {@link
 * NewEvent}, an object of the client's types, or a whole CloudEvent as a map.
 */
public final class Part {
  final String topic;
  final List<?> events;
  final CharSequence key;
  final Long expectedVersion;

  /** With the token of a load, a success proves that the load was current. */
  final String loadToken;

  Part(String topic, List<?> events, CharSequence key, Long expectedVersion, String loadToken) {
    this.topic = topic;
    this.events = List.copyOf(events);
    this.key = key;
    this.expectedVersion = expectedVersion;
    this.loadToken = loadToken;
  }

  public static Part of(String topic, List<?> events) {
    return new Part(topic, events, null, null, null);
  }

  /** Without events, a part of an atomic append is only a condition. */
  public static Part of(String topic, Object... events) {
    return of(topic, List.of(events));
  }

  /** Default: each event's subject. */
  public Part key(CharSequence given) {
    return new Part(topic, events, Objects.requireNonNull(given), expectedVersion, null);
  }

  /** The append fails with a conflict unless the key has this version; 0 for a new key. */
  public Part expectedVersion(long version) {
    return new Part(topic, events, key, version, null);
  }
}
