package io.quipu.client;

import static org.junit.jupiter.api.Assertions.assertDoesNotThrow;
import static org.junit.jupiter.api.Assertions.assertThrows;
import static org.junit.jupiter.api.Assertions.assertTrue;

import java.util.ArrayList;
import java.util.List;
import java.util.Map;
import java.util.TreeMap;
import org.junit.jupiter.api.Test;

/** The states that get no snapshot, although they equal what JSON makes of them. */
class StateCheckTest {
  private record Queues(Map<String, List<String>> byName) {}

  @Test
  void immutableCollectionsMayBeSharedAndChangeTheirClass() {
    List<String> shared = List.of("ada");
    assertDoesNotThrow(() -> check(new Queues(Map.of("a", shared, "b", shared))));
  }

  @Test
  void sortedMapsMustStaySorted() {
    assertRefused(new Queues(new TreeMap<>()), "state.byName loses its order");
  }

  @Test
  void mutableListsMustNotBeShared() {
    List<String> shared = new ArrayList<>();
    assertRefused(new Queues(Map.of("a", shared, "b", shared)), "is the same object as state.");
  }

  private static void assertRefused(Queues state, String reason) {
    String message = assertThrows(IllegalArgumentException.class, () -> check(state)).getMessage();
    assertTrue(message.contains(reason), message);
  }

  private static void check(Queues state) {
    Queues read = Json.MAPPER.treeToValue(Json.MAPPER.valueToTree(state), Queues.class);
    new StateCheck().compare(state, read, "state");
  }
}
