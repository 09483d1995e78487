package io.quipu.client;

import static org.junit.jupiter.api.Assertions.assertEquals;
import static org.junit.jupiter.api.Assertions.assertThrows;
import static org.junit.jupiter.api.Assertions.assertTrue;

import io.quipu.client.junit.QuipuNode;
import java.time.Duration;
import java.util.ArrayList;
import java.util.Collections;
import java.util.List;
import java.util.Map;
import java.util.UUID;
import java.util.concurrent.Callable;
import java.util.concurrent.ExecutorService;
import java.util.concurrent.Executors;
import java.util.concurrent.Future;
import java.util.function.Function;
import java.util.stream.Stream;
import org.junit.jupiter.api.AfterEach;
import org.junit.jupiter.api.BeforeEach;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.api.extension.RegisterExtension;

/** Typed events with tags. client/scenes/test_queries.py has what all clients share. */
class TagsTest {
  @RegisterExtension static final QuipuNode NODE = new QuipuNode();

  private static final QueryItem MATH = QueryItem.of("course:math");
  private static final EventTypes TYPES =
      EventTypes.of(SchoolEvent.class)
          .withTags(SchoolEvent.class, it -> List.of("course:" + it.course()))
          .withTags(Booked.class, it -> List.of("student:" + it.student()));

  private final Client client = NODE.client().types(TYPES).build();
  private final String topic = "t-" + UUID.randomUUID();

  sealed interface SchoolEvent {
    String course();
  }

  @EventType("opened")
  record Opened(String course, int seats) implements SchoolEvent {}

  @EventType("booked")
  record Booked(String course, String student) implements SchoolEvent {}

  @BeforeEach
  void createTopic() {
    client.createTopic(topic, Map.of("tags", "indexed", "ids", "unique"));
  }

  @AfterEach
  void closeClient() {
    client.close();
  }

  @Test
  void eventsHaveTheTagsOfTheirTypesAndTheirOwn() {
    NewEvent ada = NewEvent.of(new Booked("math", "ada"));
    client.append(Part.of(topic, new Opened("math", 1), ada.tags("term:1", "course:math")));
    client.append(Part.of(topic, ada.extension("tags", "term:1,course:math")));
    List<String> all = List.of("course:math", "student:ada", "term:1");
    assertEquals(List.of(all, all), tagsOf(MATH.withTypes(Booked.class)));
    assertEquals(List.of(MATH.tags(), all, all), tagsOf(MATH.withTypes(SchoolEvent.class)));
    assertThrows(IllegalArgumentException.class, () -> TYPES.withTags(String.class, List::of));
  }

  @Test
  void exactlyOneOfTheWritersWithOneConditionWins() throws Exception {
    Condition condition = client.query(Query.of(topic, MATH)).condition();
    Callable<Appended> append =
        () -> client.appendUnless(topic, List.of(new Booked("math", "ada")), condition);
    try (ExecutorService threads = Executors.newVirtualThreadPerTaskExecutor()) {
      Stream<Throwable> errors =
          threads.invokeAll(Collections.nCopies(16, append)).stream()
              .filter(it -> it.state() == Future.State.FAILED)
              .map(Future::exceptionNow);
      assertEquals(15, errors.filter(QuipuException.TagConflict.class::isInstance).count());
    }
    assertEquals(1, tagsOf(MATH).size());
  }

  @Test
  void commandsRunAgainOnlyAfterMatchingEvents() {
    client.append(Part.of(topic, new Opened("math", 3)));
    List<Integer> seen = new ArrayList<>();
    Function<Integer, List<?>> command =
        free -> {
          client.append(Part.of(topic, new Booked(seen.isEmpty() ? "math" : "art", "bob")));
          seen.add(free);
          return List.of(new Booked("math", "ada"));
        };
    assertEquals(3, decide(client, command).events().getFirst().offset());
    assertEquals(List.of(3, 2), seen);
    assertEquals(List.of(), decide(client, _ -> List.of()).events());
  }

  @Test
  void commandsThatKeepConflictingEndAfterTheTimeout() {
    Function<Integer, List<?>> command =
        _ -> {
          client.append(Part.of(topic, new Booked("math", "bob")));
          return List.of(new Booked("math", "ada"));
        };
    try (Client hasty = NODE.client().types(TYPES).timeout(Duration.ofSeconds(2)).build()) {
      assertThrows(QuipuException.TagConflict.class, () -> decide(hasty, command));
    }
  }

  @Test
  void commandsWhoseIdsArePartlyKnownSaySo() {
    NewEvent first = NewEvent.of(new Booked("math", "ada")).id("1");
    decide(client, _ -> List.of(first));
    assertTrue(decide(client, _ -> List.of(first)).events().getFirst().duplicate());
    assertThrows(
        QuipuException.DuplicateId.class, () -> decide(client, _ -> List.of(first, first.id("2"))));
  }

  private Appended decide(Client writer, Function<Integer, List<?>> command) {
    return writer.decideByQuery(topic, List.of(MATH), () -> 0, TagsTest::freeSeats, command);
  }

  private static int freeSeats(int free, Event event) {
    return switch (event.data(SchoolEvent.class)) {
      case Opened opened -> opened.seats();
      case Booked _ -> free - 1;
    };
  }

  private List<List<String>> tagsOf(QueryItem item) {
    return client.query(Query.of(topic, item)).events().stream().map(Event::tags).toList();
  }
}
