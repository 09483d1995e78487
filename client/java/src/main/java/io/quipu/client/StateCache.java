package io.quipu.client;

import java.util.LinkedHashMap;
import java.util.SequencedMap;
import java.util.function.Supplier;
import java.util.function.UnaryOperator;

/** The states that a repository has used last. The loader checks each before it uses it. */
final class StateCache<S> {
  private final int countMax;
  private final UnaryOperator<S> copy;
  private final SequencedMap<BinaryKey, Known<S>> states = new LinkedHashMap<>(16, 0.75f, true);

  StateCache(int countMax, UnaryOperator<S> copy) {
    if (countMax < 0) {
      throw new IllegalArgumentException("a cache has a number of states, from 0");
    }
    this.countMax = countMax;
    this.copy = copy;
  }

  static <S> StateCache<S> none() {
    return new StateCache<>(0, null);
  }

  boolean isOn() {
    return countMax > 0;
  }

  /** Makes copies of the state as it is now. */
  Supplier<S> copiesOf(S state) {
    S kept = isOn() ? copy.apply(state) : null;
    return () -> copy.apply(kept);
  }

  synchronized Known<S> get(CharSequence key) {
    return states.get(BinaryKey.of(key));
  }

  synchronized void put(CharSequence key, Known<S> known) {
    states.put(BinaryKey.of(key), known);
    if (states.size() > countMax) {
      states.pollFirstEntry();
    }
  }

  synchronized void drop(CharSequence key) {
    states.remove(BinaryKey.of(key));
  }
}
