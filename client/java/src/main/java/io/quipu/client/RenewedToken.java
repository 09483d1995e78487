package io.quipu.client;

import java.time.Duration;
import java.time.Instant;
import java.util.Base64;
import java.util.Collections;
import java.util.List;
import java.util.concurrent.Callable;
import java.util.concurrent.CompletableFuture;
import java.util.function.BooleanSupplier;
import tools.jackson.core.JacksonException;
import tools.jackson.databind.JsonNode;
import tools.jackson.databind.node.ObjectNode;

/**
 * A login token that is renewed after half of its time, and when a node has refused it. A renewal
 * runs beside the calls, which keep the old token until it ends.
 */
final class RenewedToken {
  private static final Duration PAUSE_MIN = Duration.ofSeconds(1);

  /** The time for which a token is used whose end the client can't read. */
  private static final Duration UNKNOWN_LIFETIME = Duration.ofMinutes(2);

  private final Callable<String> fetch;
  private String token = "";
  private BooleanSupplier hasEnded = () -> true;
  private BooleanSupplier mayFetch = () -> true;
  private CompletableFuture<String> fetched;
  private boolean isRefused;
  private boolean followsRefusal;

  RenewedToken(Callable<String> fetch) {
    this.fetch = fetch;
  }

  /** A token that has not ended, or else the fetch to wait for. */
  synchronized CompletableFuture<String> current() {
    if (mayFetch.getAsBoolean()) {
      mayFetch = () -> false;
      fetched = new CompletableFuture<>();
      Thread.ofVirtual().name("quipu-token").start(this::renew);
    }
    return hasEnded.getAsBoolean() ? fetched : CompletableFuture.completedFuture(token);
  }

  /** Notes that a node has refused a token. Returns whether another one is worth a retry. */
  synchronized boolean onRefused(String used) {
    if (!used.equals(token)) {
      return true;
    }
    if (!(followsRefusal || isRefused)) {
      isRefused = true;
      hasEnded = () -> true;
      mayFetch = fetched.isDone() ? () -> true : mayFetch;
    }
    return !followsRefusal;
  }

  /** Why a call has no token. It is retried, unless the issuer has refused. */
  static ObjectNode problemOf(Throwable error) {
    return error instanceof QuipuException.Access refusal
        ? refusal.problem()
        : QuipuException.problemOf("UNAUTHENTICATED", "can't get a token: " + error, false, true);
  }

  /** Takes a token as a file has it. The refusal does not show it. */
  static String checked(String text) {
    String token = text.replaceFirst("^\\x{FEFF}", "").strip();
    if (!token.matches("[ -~]+")) {
      throw new IllegalArgumentException("a token is one line of ASCII");
    }
    return token;
  }

  /** The time left to a JSON Web Token. Its iat limits the error of a clock that is behind. */
  static Duration lifetimeOf(String token, Instant now) {
    try {
      JsonNode claims = Json.parse(Base64.getUrlDecoder().decode(token.split("\\.")[1]));
      long start = Math.max(now.getEpochSecond(), claims.path("iat").asLong());
      return Duration.ofSeconds(claims.required("exp").asLong() - start);
    } catch (IllegalArgumentException | IndexOutOfBoundsException | JacksonException _) {
      return UNKNOWN_LIFETIME;
    }
  }

  private void renew() {
    try {
      onFetched(checked(fetch.call()));
    } catch (Exception | Error error) {
      onFailed(error);
    }
  }

  private synchronized void onFetched(String next) {
    Duration lifetime = lifetimeOf(next, Instant.now());
    hasEnded = Backoff.deadline(lifetime);
    mayFetch = Backoff.deadline(Collections.max(List.of(lifetime.dividedBy(2), PAUSE_MIN)));
    token = next;
    followsRefusal = isRefused;
    isRefused = false;
    fetched.complete(next);
  }

  private synchronized void onFailed(Throwable error) {
    mayFetch = Backoff.deadline(PAUSE_MIN);
    fetched.completeExceptionally(error);
  }
}
