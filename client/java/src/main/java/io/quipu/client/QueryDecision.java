package io.quipu.client;

import io.quipu.client.Appended.Placed;
import java.util.List;
import java.util.function.BiFunction;
import java.util.function.BooleanSupplier;
import java.util.function.Function;
import java.util.function.Supplier;
import tools.jackson.databind.node.ObjectNode;

/** A command of {@link Client#decideByQuery}. {@link Decision} is that over aggregates. */
record QueryDecision<S>(
    Supplier<S> initial, BiFunction<S, Event, S> evolve, Function<S, List<?>> decide) {
  /** Each attempt reads all events again: an erasure or a restore may have taken earlier ones. */
  Appended untilStored(Client client, String topic, List<QueryItem> items) {
    BooleanSupplier isLate = Backoff.deadline(client.session.timeout);
    Query query = Query.of(topic, items);
    for (Backoff backoff = new Backoff(Decision.RETRY_MILLIS_MAX); ; backoff.pause()) {
      Matches matches = client.query(query);
      S state = initial.get();
      for (Event event : matches.events()) {
        state = evolve.apply(state, event);
      }
      List<ObjectNode> events = client.encode(decide.apply(state));
      if (events.isEmpty()) {
        return new Appended(List.of(), null);
      }
      Cause.correlate(events);
      try {
        return whole(client.appendUnless(topic, events, matches.condition()));
      } catch (QuipuException.TagConflict conflict) {
        if (isLate.getAsBoolean()) {
          throw conflict;
        }
      }
    }
  }

  /** With {@code ids=unique}, a topic leaves out each known id. If it knows all, it's a repeat. */
  private static Appended whole(Appended appended) {
    List<Placed> known = appended.events().stream().filter(Placed::duplicate).toList();
    int count = appended.events().size();
    if (known.isEmpty() || known.size() == count) {
      return appended;
    }
    throw new QuipuException.DuplicateId(count - known.size(), count, known.getFirst().id());
  }
}
