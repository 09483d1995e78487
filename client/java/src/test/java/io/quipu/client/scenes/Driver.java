package io.quipu.client.scenes;

import static java.nio.charset.StandardCharsets.UTF_8;

import io.quipu.client.Client;
import io.quipu.client.ClientBuilder;
import io.quipu.client.Commit;
import io.quipu.client.Event;
import io.quipu.client.NewEvent;
import io.quipu.client.Part;
import io.quipu.client.Query;
import io.quipu.client.QueryItem;
import io.quipu.client.QuipuException;
import io.quipu.client.Read;
import io.quipu.client.Repository;
import io.quipu.client.Snapshots;
import io.quipu.client.Subscription;
import java.io.IOException;
import java.io.PrintStream;
import java.nio.file.Path;
import java.time.Duration;
import java.util.ArrayList;
import java.util.HashMap;
import java.util.List;
import java.util.Map;
import java.util.Scanner;
import java.util.TreeMap;
import java.util.concurrent.CopyOnWriteArrayList;
import java.util.concurrent.atomic.AtomicInteger;
import java.util.concurrent.atomic.AtomicReference;
import java.util.function.BiConsumer;
import java.util.function.BiFunction;
import java.util.function.BooleanSupplier;
import java.util.function.Function;
import tools.jackson.databind.JsonNode;
import tools.jackson.databind.ObjectMapper;
import tools.jackson.databind.node.ObjectNode;

/**
 * Lets the scenes in client/scenes use this client: reads calls as JSON lines, and prints results.
 * client/scenes/drivers.py describes the calls.
 */
public final class Driver {
  private static final ObjectMapper JSON = new ObjectMapper();

  private final List<String> warnings = new CopyOnWriteArrayList<>();
  private final Map<String, Repository<Items>> repositories = new HashMap<>();
  private final Client client;
  private int evolved;

  public record Items(List<Object> all) {
    Items copy() {
      return new Items(new ArrayList<>(all));
    }
  }

  private static final class HandlerException extends RuntimeException {}

  private Driver(String urls, JsonNode options) {
    ClientBuilder builder = Client.builder().urls(urls).onWarning(warnings::add);
    options.forEachEntry((name, it) -> {
      switch (name) {
        case "authority" -> builder.authority(Path.of(it.asString()));
        case "timeout" -> builder.timeout(seconds(it));
        case "token" -> builder.token(it.asString());
        default -> builder.password(options.get("user").asString(), text(options, "password"));
      }
    });
    client = builder.build();
  }

  static void main(String[] arguments) {
    Driver driver = new Driver(arguments[0], JSON.readTree(arguments[1]));
    PrintStream out = new PrintStream(System.out, true, UTF_8);
    for (Scanner lines = new Scanner(System.in, UTF_8); lines.hasNextLine(); ) {
      JsonNode line = JSON.readTree(lines.nextLine());
      ObjectNode answer = JSON.createObjectNode();
      try {
        answer.putPOJO("result", driver.call(text(line, "name"), line.get("args"), line));
      } catch (QuipuException error) {
        answer.put("error", error.getClass().getSimpleName()).set("problem", error.problem());
      }
      out.println(JSON.writeValueAsString(answer.putPOJO("warnings", driver.warnings)));
      driver.warnings.clear();
    }
  }

  private Object call(String name, JsonNode args, JsonNode options) {
    String first = args.path(0).asString("");
    CharSequence key = Values.key(args.path(1));
    return switch (name) {
      case "token" -> client.token();
      case "observe" -> nothing(() -> client.observe(first));
      case "create_topic" -> nothing(() -> createTopic(first, options));
      case "describe_topic" -> client.describeTopic(first);
      case "erase" ->
          options.has("tag")
              ? client.eraseTag(first, text(options, "tag"))
              : client.erase(first, key, options.path("now").asBoolean());
      case "query" -> Values.of(client.query(query(first, args.get(1), options)));
      case "append_unless" ->
          client.appendUnless(first, Values.events(args.get(1)), Values.condition(args.get(2)));
      case "book" -> book(first, "course:" + key, args.get(2).asString(), args.get(3).asInt());
      case "append" -> client.append(Values.part(first, args.get(1), options));
      case "append_atomic" ->
          client.appendAtomic(
              args.get(0)
                  .valueStream()
                  .map(it -> Values.part(text(it, "topic"), it.get("events"), it))
                  .toList());
      case "page" -> Values.of(client.page(read(args.get(0), options)));
      case "read" -> Values.of(client.read(read(args.get(0), options)).toList());
      case "follow" ->
          Values.of(client.follow(read(args.get(0), options)).limit(args.get(1).asInt()).toList());
      case "load" -> Values.of("events", client.load(first, key, options.path("after").asLong()));
      case "last" -> Values.of(client.last(first, key, options.path("count").asInt(1)));
      case "keys" -> client.keys(first).map(it -> Values.of("key", it)).toList();
      case "state" ->
          Values.of("state", client.state(first, key, text(options, "at"), text(options, "fold")));
      case "get" -> Values.of(client.get(first, Values.texts(options.path("topics"))));
      case "trace" -> Values.of(client.trace(first, Values.texts(options.path("topics"))));
      case "consume" ->
          consume(subscription(first, options), args.get(1).asInt(), args.get(2).asString());
      case "copy" -> nothing(() -> copy(subscription(first, options), args));
      case "process" -> process(subscription(first, options), args.get(1).asInt(), args.get(2));
      case "execute" ->
          new Repository<>(client, first, () -> 0, (count, _) -> count + 1)
              .execute(key, _ -> Values.events(args.get(2)));
      case "increment" ->
          new Repository<>(client, first, () -> 0, (_, event) -> event.data(Integer.class))
              .execute(key, count -> List.of(NewEvent.of("counted", count + 1)));
      case "collect" -> collect(lists(first, options), key, args.get(2).asString());
      case "transfer" -> transfer(args);
      default -> throw new IllegalArgumentException(name);
    };
  }

  private void createTopic(String name, JsonNode options) {
    Map<String, String> settings = new TreeMap<>();
    options.path("settings").forEachEntry((setting, it) -> settings.put(setting, it.asString()));
    if (options.has("partitions")) {
      client.createTopic(name, options.get("partitions").asInt(), settings);
    } else {
      client.createTopic(name, settings);
    }
  }

  private Object consume(Subscription subscription, int count, String then) {
    List<Event> taken = new ArrayList<>();
    untilFailure(
        subscription,
        () -> taken.size() == count,
        (event, _) -> {
          sleep(then.equals("dawdle") ? 300 : 0);
          taken.add(event);
          if (taken.size() == count && then.equals("fail")) {
            throw new HandlerException();
          }
        });
    return Values.of(taken);
  }

  private void copy(Subscription subscription, JsonNode args) {
    AtomicInteger left = new AtomicInteger(args.get(2).asInt());
    untilFailure(
        subscription,
        () -> false,
        (event, commit) -> {
          Part copy = Part.of(args.get(1).asString(), NewEvent.of("copied", event.data()));
          client.appendAtomic(List.of(copy), commit);
          if (left.decrementAndGet() == 0) {
            throw new HandlerException();
          }
        });
  }

  private void untilFailure(
      Subscription subscription, BooleanSupplier stop, BiConsumer<Event, Commit> handler) {
    try {
      client.consume(subscription, stop, handler);
    } catch (HandlerException _) {
      // The scene has asked for it.
    }
  }

  private Object process(Subscription subscription, int count, JsonNode poison) {
    List<Event> handled = new CopyOnWriteArrayList<>();
    client.process(
        subscription,
        () -> handled.size() >= count,
        event -> {
          sleep(50);
          if (JSON.convertValue(poison, List.class).contains(event.data())) {
            throw new IOException("poison " + event.data());
          }
          handled.add(event);
        });
    return Values.of(handled);
  }

  private Repository<Items> lists(String topic, JsonNode options) {
    BiFunction<Items, Event, Items> evolve =
        (items, event) -> {
          evolved++;
          items.all().add(event.data());
          return items;
        };
    Repository<Items> lists =
        new Repository<>(client, topic, () -> new Items(new ArrayList<>()), evolve)
            .withCache(options.path("cache").asInt(), Items::copy);
    JsonNode snapshots = options.path("snapshots");
    if (snapshots.isObject()) {
      int every = snapshots.path("every").asInt(100);
      lists =
          lists.withSnapshots(new Snapshots<>(text(snapshots, "name"), Items.class, every, null));
    }
    return repositories.merge(topic + options.path("cache") + snapshots, lists, (old, _) -> old);
  }

  private Object collect(Repository<Items> lists, CharSequence key, String how) {
    AtomicReference<Items> seen = new AtomicReference<>();
    Function<Items, List<?>> command =
        items -> {
          seen.set(items.copy());
          items.all().add("damage");
          return List.of(NewEvent.of("t", "+"));
        };
    evolved = 0;
    switch (how) {
      case "load" -> command.apply(lists.load(key).value());
      case "execute" -> lists.execute(key, command);
      default -> client.decide(it -> it.append(lists, key, command.apply(it.load(lists, key))));
    }
    return Map.of("state", seen.get().all(), "evolved", evolved);
  }

  private boolean transfer(JsonNode args) {
    BiFunction<Integer, Event, Integer> add = (total, event) -> total + event.data(Integer.class);
    Repository<Integer> accounts = new Repository<>(client, args.get(0).asString(), () -> 0, add);
    Repository<Integer> limits = new Repository<>(client, args.get(1).asString(), () -> 0, add);
    String payer = args.get(2).asString();
    String payee = args.get(3).asString();
    int amount = args.get(4).asInt();
    return client.decideAndGet(it -> {
      if (it.load(accounts, payer) < amount
          || it.load(accounts, payee) + amount > it.load(limits, "limit")) {
        return false;
      }
      it.append(accounts, payer, NewEvent.of("paid", -amount));
      it.append(accounts, payee, NewEvent.of("received", amount));
      return true;
    });
  }

  private boolean book(String topic, String course, String student, int seats) {
    Function<Integer, List<?>> command =
        count ->
            count < seats
                ? List.of(NewEvent.of("booked", count).tags(course, "student:" + student))
                : List.of();
    List<QueryItem> query = List.of(QueryItem.of(course));
    return !client
        .decideByQuery(topic, query, () -> 0, (it, _) -> it + 1, command)
        .events()
        .isEmpty();
  }

  private static Query query(String topic, JsonNode items, JsonNode options) {
    Query query = Query.of(topic, Values.query(items));
    for (Map.Entry<String, JsonNode> option : options.properties()) {
      JsonNode it = option.getValue();
      query =
          switch (option.getKey()) {
            case "from_offset" -> query.fromOffset(it.asLong());
            case "token" -> query.token(it.asString());
            case "before_offset" -> query.beforeOffset(it.asLong());
            case "backward" -> query.backward();
            case "limit" -> query.limit(it.asInt());
            case "wait" -> query.waitFor(seconds(it));
            default -> query;
          };
    }
    return query;
  }

  private static Read read(JsonNode topics, JsonNode options) {
    Read read =
        Read.of(Values.texts(topics))
            .where(text(options, "where"))
            .from(text(options, "start"))
            .cursor(text(options, "cursor"))
            .waitFor(seconds(options.path("wait")));
    return options.path("ordered").asBoolean() ? read.ordered() : read;
  }

  private static Subscription subscription(String topic, JsonNode options) {
    Subscription subscription = Subscription.of(topic, text(options, "group"));
    for (Map.Entry<String, JsonNode> option : options.properties()) {
      JsonNode it = option.getValue();
      subscription =
          switch (option.getKey()) {
            case "where" -> subscription.where(it.asString());
            case "session_timeout" -> subscription.sessionTimeout(seconds(it));
            case "at_once" -> subscription.atOnce(it.asInt());
            case "attempts" -> subscription.attempts(it.asInt());
            case "backoff" -> subscription.backoff(seconds(it));
            default -> subscription;
          };
    }
    boolean continues = "continue".equals(text(options, "after_failure"));
    return continues ? subscription.continueAfterFailure() : subscription;
  }

  private static String text(JsonNode json, String name) {
    return json.path(name).stringValue(null);
  }

  private static Duration seconds(JsonNode number) {
    return Duration.ofMillis(Math.round(number.asDouble() * 1000));
  }

  private static Object nothing(Runnable work) {
    work.run();
    return null;
  }

  private static void sleep(long millis) {
    try {
      Thread.sleep(millis);
    } catch (InterruptedException interrupt) {
      throw new IllegalStateException(interrupt);
    }
  }
}
