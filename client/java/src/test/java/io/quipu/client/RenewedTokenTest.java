package io.quipu.client;

import static java.nio.charset.StandardCharsets.UTF_8;
import static org.junit.jupiter.api.Assertions.assertEquals;
import static org.junit.jupiter.api.Assertions.assertFalse;
import static org.junit.jupiter.api.Assertions.assertThrows;
import static org.junit.jupiter.api.Assertions.assertTrue;

import java.time.Instant;
import java.util.Base64;
import java.util.concurrent.atomic.AtomicInteger;
import org.junit.jupiter.api.Test;

class RenewedTokenTest {
  @Test
  void refusedTokensAreReplacedOnce() {
    AtomicInteger count = new AtomicInteger();
    RenewedToken login = new RenewedToken(() -> "t" + count.incrementAndGet() + "\r\n");
    assertEquals("t1", login.current().join());
    assertTrue(login.onRefused("t1"));
    assertEquals("t2", login.current().join());
    assertTrue(login.onRefused("t1"), "a call that still had the old one");
    assertFalse(login.onRefused("t2"));
    assertEquals(2, count.get());
  }

  @Test
  void clocksThatAreBehindDoNotLengthenTokens() {
    byte[] claims = "{\"iat\": 1000, \"exp\": 1020}".getBytes(UTF_8);
    String token = "e30." + Base64.getUrlEncoder().withoutPadding().encodeToString(claims) + ".s";
    assertEquals(20, RenewedToken.lifetimeOf(token, Instant.EPOCH).toSeconds());
    assertEquals(5, RenewedToken.lifetimeOf(token, Instant.ofEpochSecond(1015)).toSeconds());
    assertEquals(120, RenewedToken.lifetimeOf("opaque", Instant.EPOCH).toSeconds());
    assertEquals(120, RenewedToken.lifetimeOf("e30.e30.s", Instant.EPOCH).toSeconds());
  }

  @Test
  void secretsAreSentOnlyWithTls() {
    assertThrows(
        IllegalArgumentException.class, () -> Client.builder().urls("http://a").token("t").build());
    assertThrows(IllegalArgumentException.class, () -> new ClientCredentials("http://a", "b", "c"));
  }
}
