package io.quipu.client;

import static java.nio.charset.StandardCharsets.UTF_8;

import java.net.URI;
import java.net.URLEncoder;
import java.time.Duration;
import java.util.Map;
import java.util.TreeMap;
import java.util.stream.Stream;
import tools.jackson.databind.JsonNode;

/** One request to the HTTP API, before a node is chosen. */
final class Call {
  final String method;
  final Map<String, String> headers = new TreeMap<>(Map.of("Content-Type", "application/json"));
  byte[] body;

  /** How long the node may wait before it answers. */
  Duration waits = Duration.ZERO;

  /** It changes nothing, so that its outcome is never unknown. */
  boolean isRead;

  private final StringBuilder target;

  /** Each {@code %s} in the path stands for one of the names, which is encoded. */
  Call(String method, String path, String... names) {
    Object[] segments = Stream.of(names).map(Call::segment).toArray();
    this.method = method;
    this.isRead = method.equals("GET");
    this.target = new StringBuilder("/v1/" + path.formatted(segments));
  }

  /** A call for a topic's key. Proxies change slashes and dots in a path. */
  static Call ofKey(String method, String topic, CharSequence key, String resource) {
    if (key instanceof String text && text.matches("[^/]*") && !text.matches("\\.*")) {
      return new Call(method, "topics/%s/keys/%s/" + resource, topic, text);
    }
    return new Call(method, "topics/%s/keys/-/" + resource, topic)
        .query("key_base64", Json.base64(BinaryKey.bytesOf(key)));
  }

  /** Leaves out a value that is null. */
  Call query(String name, Object value) {
    if (value != null) {
      target.append(target.indexOf("?") < 0 ? '?' : '&');
      target.append(name).append('=').append(encode(value.toString()));
    }
    return this;
  }

  Call header(String name, String value) {
    headers.put(name, value);
    return this;
  }

  Call body(JsonNode json) {
    body = Json.bytes(json);
    return this;
  }

  Call waits(Duration time) {
    waits = time;
    return this;
  }

  Call onlyReads() {
    isRead = true;
    return this;
  }

  URI at(String url) {
    return URI.create(url + target);
  }

  static String encode(String text) {
    return URLEncoder.encode(BinaryKey.checked(text), UTF_8).replace("+", "%20");
  }

  /** Encodes a name for a path, in which it must not lead to another resource. */
  private static String segment(String name) {
    if (name.matches("\\.{0,2}")) {
      throw new IllegalArgumentException("'" + name + "' is not a name");
    }
    return encode(name);
  }
}
