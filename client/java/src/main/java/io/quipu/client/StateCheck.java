package io.quipu.client;

import java.lang.reflect.Method;
import java.lang.reflect.RecordComponent;
import java.util.ArrayList;
import java.util.HashMap;
import java.util.HashSet;
import java.util.IdentityHashMap;
import java.util.List;
import java.util.Map;
import java.util.Objects;
import java.util.SortedMap;
import java.util.SortedSet;

/** Finds what JSON changes in a state, also where {@code equals} does not see it. */
final class StateCheck {
  /** The places of the mutable collections that were met so far. */
  private final Map<Object, String> paths = new IdentityHashMap<>();

  /** Throws an IllegalArgumentException unless evolve would do the same with both. */
  void compare(Object own, Object read, String path) {
    if (!Objects.equals(own, read)) {
      throw change(path, "does not equal what JSON makes of it; use a record");
    }
    if (!Objects.equals(orderOf(own), orderOf(read))) {
      throw change(path, "loses its order; declare it as sorted, and give it no comparator");
    }
    boolean isMutable =
        own instanceof ArrayList || own instanceof HashMap || own instanceof HashSet;
    if (isMutable && paths.putIfAbsent(own, path) instanceof String first) {
      throw change(path, "is the same object as " + first + "; copy it");
    }
    switch (own) {
      case Record record -> compareComponents(record, read, path);
      case Map<?, ?> map ->
          map.forEach((key, it) -> compare(it, ((Map<?, ?>) read).get(key), path + "." + key));
      case List<?> list -> {
        var others = ((List<?>) read).listIterator();
        for (Object item : list) {
          String place = path + "[" + others.nextIndex() + "]";
          compare(item, others.next(), place);
        }
      }
      case null, default -> {}
    }
  }

  private void compareComponents(Record own, Object read, String path) {
    for (RecordComponent component : own.getClass().getRecordComponents()) {
      Method accessor = component.getAccessor();
      accessor.trySetAccessible();
      try {
        compare(accessor.invoke(own), accessor.invoke(read), path + "." + component.getName());
      } catch (ReflectiveOperationException error) {
        throw new IllegalArgumentException("can't read " + path + ": " + error, error);
      }
    }
  }

  /** Returns null for anything but a sorted collection. */
  private static Object orderOf(Object value) {
    return switch (value) {
      case SortedMap<?, ?> map -> Objects.requireNonNullElse(map.comparator(), "natural");
      case SortedSet<?> set -> Objects.requireNonNullElse(set.comparator(), "natural");
      case null, default -> null;
    };
  }

  private static IllegalArgumentException change(String path, String what) {
    return new IllegalArgumentException("JSON changes the state: " + path + " " + what);
  }
}
