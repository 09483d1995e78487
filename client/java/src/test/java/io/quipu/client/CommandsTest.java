package io.quipu.client;

import static org.junit.jupiter.api.Assertions.assertEquals;
import static org.junit.jupiter.api.Assertions.assertThrows;
import static org.junit.jupiter.api.Assertions.assertTrue;

import io.quipu.client.junit.QuipuNode;
import java.util.ArrayList;
import java.util.List;
import java.util.Map;
import java.util.UUID;
import java.util.concurrent.CancellationException;
import java.util.function.Consumer;
import java.util.stream.Stream;
import org.junit.jupiter.api.AfterEach;
import org.junit.jupiter.api.BeforeEach;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.api.extension.RegisterExtension;
import tools.jackson.databind.JsonNode;

/** What the shared scenes can't ask of a driver: commands that meet a change while they run. */
class CommandsTest {
  @RegisterExtension static final QuipuNode NODE = new QuipuNode();

  private final Client client = NODE.client().build();
  private final String topic = "t-" + UUID.randomUUID();
  private final Repository<Integer> values =
      new Repository<>(client, topic, () -> 0, (_, event) -> event.data(Integer.class));
  private final List<Integer> seen = new ArrayList<>();

  @BeforeEach
  void createTopic() {
    createWith(1);
  }

  @AfterEach
  void closeClient() {
    client.close();
  }

  @Test
  void commandsRunAgainEachTimeThatTheirTopicIsCreatedAgain() {
    values.execute("k", value -> List.of(number(seeAndReplace(value))));
    assertEquals(List.of(1, 2, 3), seen);
    assertEquals(2, values.load("k").version());
  }

  @Test
  void decisionsDoToo() {
    client.decide(it -> it.append(values, "other", number(seeAndReplace(it.load(values, "k")))));
    assertEquals(new Versioned<>(3, 1), values.load("other"));
  }

  @Test
  void refusalsOfChangedStatesDoNotCount() {
    Consumer<Decision> refuse =
        it -> {
          int value = it.load(values, "k");
          it.load(values, "other");
          throw new ArithmeticException("at " + seeAndReplace(value));
        };
    Exception refusal = assertThrows(ArithmeticException.class, () -> client.decide(refuse));
    assertEquals("at 3", refusal.getMessage());
  }

  @Test
  void eventsThatWouldBeLostAreRefused() {
    assertThrows(IllegalStateException.class, () -> client.decideAndGet(_ -> List.of(number(2))));
    Decision late = client.decideAndGet(it -> it);
    assertThrows(IllegalStateException.class, () -> late.append(values, "k", number(2)));
    assertThrows(IllegalArgumentException.class, () -> values.load("half " + (char) 0xd800));
  }

  @Test
  void anInterruptEndsProcessAfterItsHandlersAndCommitsThem() {
    Thread caller = Thread.currentThread();
    Subscription subscription = Subscription.of(topic, topic);
    String effects = topic + "-effects";
    client.createTopic(effects);
    Handler handler =
        _ -> {
          caller.interrupt();
          client.append(Part.of(effects, number(2)));
        };
    assertThrows(
        CancellationException.class, () -> client.process(subscription, () -> false, handler));
    assertTrue(Thread.interrupted());
    JsonNode group = client.session.send(new Call("GET", "groups/%s", topic));
    assertEquals("[] 1", group.get("members") + " " + group.at("/partitions/0/committed_offset"));
    assertEquals(
        client.read(Read.of(topic)).map(Event::id).toList(),
        client.read(Read.of(effects)).map(Event::causationId).toList());
  }

  @Test
  void closingTheClientEndsItsFollowers() {
    Stream<Event> events = client.follow(Read.of(topic));
    assertThrows(IllegalStateException.class, () -> events.forEach(_ -> client.close()));
  }

  /** Twice, it replaces the topic by one in which the key has the same version. */
  private int seeAndReplace(int value) {
    seen.add(value);
    if (value < 3) {
      client.session.send(new Call("DELETE", "topics/%s", topic));
      createWith(value + 1);
    }
    return value;
  }

  private void createWith(int value) {
    client.createTopic(topic, Map.of("keys", "indexed"));
    client.append(Part.of(topic, number(value)).key("k"));
  }

  private static NewEvent number(int value) {
    return NewEvent.of("set", value);
  }
}
