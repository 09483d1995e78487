package io.quipu.client;

import static org.junit.jupiter.api.Assertions.assertEquals;
import static org.junit.jupiter.api.Assertions.assertFalse;

import java.util.List;
import java.util.Optional;
import java.util.stream.IntStream;
import org.junit.jupiter.api.Test;

class ProgressTest {
  private static final String KEYS = "abacdb";

  @Test
  void theNextOwnerSkipsJustWhatWasFinished() {
    Progress first = new Progress("id", new Progress.Point(0, null));
    assertEquals(List.of(0, 1, 2, 3, 4, 5), read(first));
    List.of(1L, 3L, 5L).forEach(first::finish);
    Progress.Point commit = first.uncommitted().orElseThrow();
    assertEquals(new Progress.Point(0, "by-key/1 id 0,4,2"), commit);
    assertFalse(first.onCommitted(commit));
    assertEquals(Optional.empty(), first.uncommitted());
    assertEquals(List.of(0, 2, 4), read(new Progress("id", commit)));
  }

  @Test
  void foreignMetadataSkipsNothing() {
    for (String metadata : List.of("by-key/1 other 0,6", "by-key/1 id 0,", "by-key/1 id 0,x", "")) {
      assertEquals(KEYS.length(), read(new Progress("id", new Progress.Point(0, metadata))).size());
    }
  }

  /** Returns the offsets that are to be handled. */
  private static List<Integer> read(Progress progress) {
    IntStream offsets = IntStream.range(0, KEYS.length());
    return offsets.filter(at -> progress.add(at, KEYS.charAt(at), 1)).boxed().toList();
  }
}
