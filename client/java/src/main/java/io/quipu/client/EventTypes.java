package io.quipu.client;

import java.util.HashMap;
import java.util.List;
import java.util.Map;
import java.util.Objects;
import java.util.function.UnaryOperator;
import java.util.stream.Stream;
import tools.jackson.databind.JsonNode;
import tools.jackson.databind.node.ObjectNode;

/** The application's classes of events, and the upcasts of their older shapes. Immutable. */
public final class EventTypes {
  /** The extension that numbers the shapes of a type. The first shape has none. */
  private static final String SHAPE = "dataversion";

  private final Map<String, Class<?>> classes;
  private final Map<String, List<UnaryOperator<ObjectNode>>> upcasts;

  private EventTypes(
      Map<String, Class<?>> classes, Map<String, List<UnaryOperator<ObjectNode>>> upcasts) {
    this.classes = classes;
    this.upcasts = upcasts;
  }

  /** Takes classes with an {@link EventType}, and sealed interfaces of such classes. */
  public static EventTypes of(Class<?>... roots) {
    Map<String, Class<?>> classes = new HashMap<>();
    Stream.of(roots).forEach(root -> collect(root, classes));
    return new EventTypes(classes, Map.of());
  }

  /** A class's first upcast turns the JSON of its first shape into the second, and so on. */
  public EventTypes withUpcast(Class<?> kind, UnaryOperator<ObjectNode> upcast) {
    String type = typeOf(kind);
    Map<String, List<UnaryOperator<ObjectNode>>> all = new HashMap<>(upcasts);
    all.put(type, Stream.concat(upcastsOf(type).stream(), Stream.of(upcast)).toList());
    return new EventTypes(classes, all);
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
      convert("a new " + type, json.path("data"), classes.get(type));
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
