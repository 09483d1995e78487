package io.quipu.client;

import static io.quipu.client.QuipuException.problemOf;
import static java.nio.charset.StandardCharsets.UTF_8;

import java.net.ConnectException;
import java.net.http.HttpClient;
import java.net.http.HttpConnectTimeoutException;
import java.net.http.HttpRequest;
import java.net.http.HttpRequest.BodyPublishers;
import java.net.http.HttpResponse;
import java.net.http.HttpResponse.BodyHandlers;
import java.security.cert.CertificateException;
import java.time.Duration;
import java.util.Collections;
import java.util.Deque;
import java.util.List;
import java.util.Map;
import java.util.Optional;
import java.util.Set;
import java.util.TreeSet;
import java.util.UUID;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.ConcurrentLinkedDeque;
import java.util.concurrent.ExecutionException;
import java.util.concurrent.TimeUnit;
import java.util.concurrent.TimeoutException;
import java.util.function.BooleanSupplier;
import java.util.function.Consumer;
import java.util.function.Supplier;
import java.util.regex.Pattern;
import tools.jackson.databind.JsonNode;
import tools.jackson.databind.node.ObjectNode;

/** Sends calls, and retries them on the next node. Threads share it. */
final class Session {
  static final Duration LONG_POLL = Duration.ofSeconds(5);
  static final long PAUSE_MILLIS_MAX = 1000;

  /** How a node of release 0.4 refuses an append with the token of a load. */
  static final String LOAD_TOKEN_REFUSED = "unknown field `load_token`";

  /** A node retries for 10 s by itself; a longer silence means that it hangs. */
  private static final Duration ATTEMPT = Duration.ofSeconds(12);

  private static final String TOKEN_HEADER = "Quipu-Token";
  private static final Pattern TOKEN = Pattern.compile("[0-9a-f]{16}");

  /** A client keeps so many of its highest tokens, in case that the nodes refuse one. */
  private static final int TOKENS_MAX = 16;

  private static final int SEQUENCE_MAX = 32_767;
  private static final Set<String> CONFLICTS = Set.of("KEY_VERSION_CONFLICT", "TAG_CONFLICT");

  final Duration timeout;
  final EventTypes types;
  final Consumer<String> onWarning;
  private final HttpClient http;
  private final List<String> urls;
  private final Map<String, String> headers;
  private final RenewedToken login;
  private final TreeSet<String> tokens = new TreeSet<>();
  private final Deque<Idempotency> idleKeys = new ConcurrentLinkedDeque<>();
  private volatile int node;
  private volatile boolean isClosed;

  private record Idempotency(UUID key, int sequence) {}

  /** An answer, or else a problem. */
  private record Result(boolean isOk, ObjectNode json) {}

  Session(ClientBuilder options) {
    timeout = options.timeout;
    types = options.types;
    onWarning = options.onWarning;
    urls = options.urls;
    headers = Map.copyOf(options.headers);
    login = options.tokens == null ? null : new RenewedToken(options.tokens);
    http = options.http.build();
    if ((login != null || headers.containsKey("Authorization"))
        && urls.stream().anyMatch(url -> url.startsWith("http:"))) {
      throw new IllegalArgumentException("a login needs https");
    }
  }

  synchronized String token() {
    return tokens.isEmpty() ? null : tokens.last();
  }

  synchronized void observe(String token) {
    tokens.add(checkedToken(token));
    if (tokens.size() > TOKENS_MAX) {
      tokens.pollFirst();
    }
  }

  static String checkedToken(String token) {
    if (!TOKEN.matcher(token).matches()) {
      throw new IllegalArgumentException(
          "a token has 16 hex digits, unlike %.40s".formatted(token));
    }
    return token;
  }

  /** Makes a call that is safe to repeat. */
  ObjectNode send(Call call) {
    BooleanSupplier isLate = Backoff.deadline(timeout.plus(call.waits));
    Backoff backoff = new Backoff(PAUSE_MILLIS_MAX);
    boolean isUnknown = false;
    while (true) {
      if (isClosed) {
        throw new IllegalStateException(
            "the client is closed" + (isUnknown ? " (the call may have happened)" : ""));
      }
      int tried = node;
      String token = token();
      Result result = attemptWithLogin(urls.get(tried), call, token);
      ObjectNode json = result.json();
      if (result.isOk()) {
        json.path("warnings").forEach(warning -> onWarning.accept(warning.asString()));
        return json;
      }
      String detail = json.path("detail").asString();
      if (token != null && detail.startsWith(TOKEN_HEADER) && !isLate.getAsBoolean()) {
        // Otherwise one forged token, as from a cookie, would fail all later calls.
        drop(token);
        onWarning.accept("the token " + token + " is dropped: " + detail);
        continue;
      }
      isUnknown |= QuipuException.isUnknown(json) && !call.isRead;
      // Only a newer node can tell whether such an append is stored.
      boolean isTooOld = isUnknown && detail.contains(LOAD_TOKEN_REFUSED);
      if (!(json.path("retriable").asBoolean() || isTooOld) || isLate.getAsBoolean()) {
        // A node recognises a retry BEFORE it checks the condition.
        isUnknown &= !CONFLICTS.contains(json.path("code").asString());
        throw QuipuException.of(json.put("outcome", isUnknown ? "unknown" : "definite"));
      }
      node = (tried + 1) % urls.size();
      backoff.pause();
    }
  }

  /** Sends an append with an idempotency key, which is lent to one append at a time. */
  ObjectNode sendOnce(Call call) {
    Idempotency idle = idleKeys.poll();
    Idempotency own = idle == null ? new Idempotency(UUID.randomUUID(), 0) : idle;
    call.header("Idempotency-Key", own.key().toString());
    try {
      return send(call.header("Idempotency-Sequence", String.valueOf(own.sequence())));
    } finally {
      if (own.sequence() < SEQUENCE_MAX) {
        idleKeys.push(new Idempotency(own.key(), own.sequence() + 1));
      }
    }
  }

  /** Repeats the work of a subscription until the cluster is available. Null after a stop. */
  <T> T outlasting(Supplier<T> work, BooleanSupplier stop) {
    while (!stop.getAsBoolean()) {
      try {
        return work.get();
      } catch (QuipuException.Unavailable outage) {
        warnOf(outage);
      }
      Backoff.sleep(PAUSE_MILLIS_MAX);
    }
    return null;
  }

  void close() {
    isClosed = true;
    http.close();
  }

  void warnOf(QuipuException.Unavailable outage) {
    onWarning.accept("waiting for the cluster: " + outage.getMessage());
  }

  private synchronized void drop(String token) {
    tokens.remove(token);
  }

  private Result attemptWithLogin(String url, Call call, String token) {
    final Duration time = Collections.min(List.of(ATTEMPT, timeout)).plus(call.waits);
    HttpRequest.Builder request = HttpRequest.newBuilder(call.at(url));
    request.method(
        call.method,
        call.body == null ? BodyPublishers.noBody() : BodyPublishers.ofByteArray(call.body));
    headers.forEach(request::header);
    call.headers.forEach(request::header);
    Optional.ofNullable(token).ifPresent(it -> request.header(TOKEN_HEADER, it));
    if (login == null) {
      return attempt(url, request.build(), time);
    }
    String bearer;
    try {
      bearer = await(login.current().copy(), time);
    } catch (ExecutionException failure) {
      return new Result(false, RenewedToken.problemOf(failure.getCause()));
    }
    Result result = attempt(url, request.header("Authorization", "Bearer " + bearer).build(), time);
    if (!result.isOk() && result.json().path("code").asString().equals("UNAUTHENTICATED")) {
      result.json().put("retriable", login.onRefused(bearer));
    }
    return result;
  }

  private Result attempt(String url, HttpRequest request, Duration time) {
    HttpResponse<byte[]> response;
    try {
      // A request's own timeout ends with the headers.
      response = await(http.sendAsync(request, BodyHandlers.ofByteArray()), time);
    } catch (ExecutionException failure) {
      return new Result(false, unreachable(url, failure.getCause()));
    }
    response.headers().firstValue(TOKEN_HEADER).ifPresent(this::observe);
    int status = response.statusCode();
    JsonNode answer = status == 204 ? Json.object() : Json.parse(response.body());
    if (answer instanceof ObjectNode json && (status < 300 || json.has("retriable"))) {
      return new Result(status < 300, json);
    }
    // A proxy has answered.
    String detail =
        "%s: status %s: %.200s".formatted(url, status, new String(response.body(), UTF_8));
    boolean isRetriable = Set.of(429, 502, 503, 504).contains(status);
    return new Result(
        false, problemOf("BAD_ANSWER", detail, status < 300 || status >= 500, isRetriable));
  }

  private static <T> T await(CompletableFuture<T> future, Duration time) throws ExecutionException {
    try {
      return future.get(time.toMillis(), TimeUnit.MILLISECONDS);
    } catch (TimeoutException _) {
      throw new ExecutionException(new TimeoutException("no answer in time"));
    } catch (InterruptedException _) {
      throw Backoff.cancelled();
    } finally {
      future.cancel(true);
    }
  }

  private static ObjectNode unreachable(String url, Throwable error) {
    for (Throwable cause = error; cause != null; cause = cause.getCause()) {
      if (cause instanceof CertificateException) {
        String detail = url + ": its certificate is not trusted: " + cause.getMessage();
        return problemOf("UNREACHABLE", detail, false, false);
      }
    }
    boolean wasSent =
        !(error instanceof ConnectException || error instanceof HttpConnectTimeoutException);
    return problemOf("UNREACHABLE", url + ": " + error, wasSent, true);
  }
}
