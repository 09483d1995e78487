package io.quipu.client;

import java.util.Collection;
import java.util.HashMap;
import java.util.LinkedHashSet;
import java.util.List;
import java.util.Map;
import java.util.Objects;
import java.util.Set;
import java.util.function.Function;
import java.util.function.UnaryOperator;
import java.util.stream.Stream;
import tools.jackson.databind.JsonNode;
import tools.jackson.databind.node.ObjectNode;

/** The application's classes of events, their tags, and upcasts of older shapes. Immutable. */
public final class EventTypes {
  /** The extension that numbers the shapes of a type. The first shape has none. */
  private static final String SHAPE = "dataversion";

  private final Map<String, Class<?>> classes;
  private final Map<String, List<UnaryOperator<ObjectNode>>> upcasts;
  private final List<Tagging<?>> taggings;

  private record Tagging<T>(Class<T> kind, Function<? super T, ? extends Collection<String>> tags) {
    Collection<String> of(Object data) {
      return kind.isInstance(data) ? tags.apply(kind.cast(data)) : List.of();
    }
  }

  private EventTypes(
      Map<String, Class<?>> classes,
      Map<String, List<UnaryOperator<ObjectNode>>> upcasts,
      List<Tagging<?>> taggings) {
    this.classes = classes;
    this.upcasts = upcasts;
    this.taggings = taggings;
  }

  /** Takes classes with an {@link EventType}, and sealed interfaces of such classes. */
  public static EventTypes of(Class<?>... roots) {
    Map<String, Class<?>> classes = new HashMap<>();
    Stream.of(roots).forEach(root -> collect(root, classes));
    return new EventTypes(classes, Map.of(), List.of());
  }

  /** A class's first upcast turns the JSON of its first shape into the second, and so on. */
  public EventTypes withUpcast(Class<?> kind, UnaryOperator<ObjectNode> upcast) {
    String type = typeOf(kind);
    Map<String, List<UnaryOperator<ObjectNode>>> all = new HashMap<>(upcasts);
    all.put(type, Stream.concat(upcastsOf(type).stream(), Stream.of(upcast)).toList());
    return new EventTypes(classes, all, taggings);
  }

  /** Adds tags to each new event of a class, or of any class that implements an interface. */
  public <T> EventTypes withTags(
      Class<T> kind, Function<? super T, ? extends Collection<String>> tags) {
    if (classes.values().stream().noneMatch(kind::isAssignableFrom)) {
      throw new IllegalArgumentException(kind.getName() + " is not among the client's types");
    }
    Stream<Tagging<?>> added = Stream.of(new Tagging<>(kind, tags));
    return new EventTypes(classes, upcasts, Stream.concat(taggings.stream(), added).toList());
  }

  /** The CloudEvent of a NewEvent, of an object of these types, or of a CloudEvent as a map. */
  ObjectNode encode(Object event) {
    if (event instanceof Map || event instanceof ObjectNode) {
      return Json.MAPPER.valueToTree(event);
    }
    ObjectNode json = (event instanceof NewEvent it ? it : NewEvent.of(event)).toCloudEvent();
    String type = json.get("type").asString();
    if (!(event instanceof NewEvent)) {
      typeOf(event.getClass());
    }
    if (classes.containsKey(type)) {
      // Refuses what a reader would refuse.
      addTags(json, convert("a new " + type, json.path("data"), classes.get(type)));
      if (!upcastsOf(type).isEmpty()) {
        json.put(SHAPE, upcastsOf(type).size() + 1);
      }
    }
    return json;
  }

  Event decode(JsonNode json) {
    String type = json.path("type").stringValue(null);
    if (!classes.containsKey(type)) {
      return new Event(json, null);
    }
    String place = "the " + type + " at " + Event.placeOf(json);
    List<UnaryOperator<ObjectNode>> all = upcastsOf(type);
    JsonNode data = json.path("data");
    try {
      int shape = Integer.parseInt(json.path("headers").path("ce_" + SHAPE).asString("1"));
      if (shape < 1 || shape > all.size() + 1) {
        throw new IllegalArgumentException(
            "it has shape " + shape + ", and this program " + (all.size() + 1));
      }
      for (UnaryOperator<ObjectNode> upcast : all.subList(shape - 1, all.size())) {
        data = upcast.apply((ObjectNode) data.deepCopy());
      }
    } catch (RuntimeException error) {
      throw new ShapeException(place, error);
    }
    return new Event(json, convert(place, data, classes.get(type)));
  }

  List<String> names() {
    return classes.keySet().stream().sorted().toList();
  }

  boolean isEvent(Object value) {
    return value instanceof NewEvent || value != null && classes.containsValue(value.getClass());
  }

  static <T> T convert(String place, JsonNode data, Class<T> kind) {
    try {
      return Objects.requireNonNull(Json.MAPPER.treeToValue(data, kind), "it has no JSON");
    } catch (RuntimeException error) {
      throw new ShapeException(place, error);
    }
  }

  static String declaredType(Class<?> kind) {
    EventType type = kind.getAnnotation(EventType.class);
    if (type == null) {
      throw new IllegalArgumentException(kind.getName() + " has no @EventType");
    }
    return type.value();
  }

  private void addTags(ObjectNode event, Object data) {
    Set<String> all = new LinkedHashSet<>();
    taggings.forEach(it -> all.addAll(it.of(data)));
    if (!all.isEmpty()) {
      // As an extension, the event's own tags are one text.
      JsonNode own = event.path("tags");
      all.addAll(
          own.isString() ? List.of(own.asString().split(",")) : Json.list(own, JsonNode::asString));
      List.copyOf(all).forEach(event.putArray("tags")::add);
    }
  }

  private String typeOf(Class<?> kind) {
    if (classes.get(declaredType(kind)) != kind) {
      throw new IllegalArgumentException(kind.getName() + " is not among the client's types");
    }
    return declaredType(kind);
  }

  private List<UnaryOperator<ObjectNode>> upcastsOf(String type) {
    return upcasts.getOrDefault(type, List.of());
  }

  private static void collect(Class<?> kind, Map<String, Class<?>> classes) {
    if (kind.isSealed()) {
      Stream.of(kind.getPermittedSubclasses()).forEach(it -> collect(it, classes));
      return;
    }
    if (kind.isInterface() && !kind.isAnnotationPresent(EventType.class)) {
      throw new IllegalArgumentException(kind + " is not sealed; in Kotlin, set jvmTarget to 25");
    }
    Class<?> other = classes.put(declaredType(kind), kind);
    if (other != null && other != kind) {
      throw new IllegalArgumentException(kind + " and " + other + " have the same @EventType");
    }
  }
}
