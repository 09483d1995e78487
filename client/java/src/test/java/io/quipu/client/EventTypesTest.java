package io.quipu.client;

import static java.nio.charset.StandardCharsets.UTF_8;
import static org.junit.jupiter.api.Assertions.assertEquals;
import static org.junit.jupiter.api.Assertions.assertThrows;
import static org.junit.jupiter.api.Assertions.assertTrue;

import java.math.BigDecimal;
import java.math.BigInteger;
import java.time.Instant;
import java.time.ZonedDateTime;
import java.time.temporal.ChronoUnit;
import java.util.List;
import java.util.Map;
import java.util.UUID;
import org.junit.jupiter.api.Test;
import tools.jackson.databind.JsonNode;

class EventTypesTest {
  private static final EventTypes TYPES = EventTypes.of(Shop.class);

  sealed interface Shop {}

  @EventType("paid")
  record Paid(BigDecimal amount, long cents, Instant at, UUID by, List<String> notes)
      implements Shop {}

  @EventType("closed")
  record Closed() implements Shop {}

  @EventType("closed")
  record Shut() {}

  @EventType("planned")
  record Planned(ZonedDateTime at) {}

  @Test
  void timesKeepTheirZone() {
    EventTypes types = EventTypes.of(Planned.class);
    Planned event = new Planned(ZonedDateTime.parse("2027-01-01T10:00+01:00[Europe/Berlin]"));
    assertEquals(event, types.decode(Json.parse(Json.bytes(types.encode(event)))).data());
  }

  @Test
  void recordsComeBackAsTheyWere() {
    Instant at = Instant.parse("2027-01-02T03:04:05.000000006Z");
    BigDecimal amount = new BigDecimal("12345678901234567890.10");
    Paid paid = new Paid(amount, Long.MAX_VALUE, at, new UUID(1, 2), List.of("grüß 🙂"));
    for (Shop event : List.of(paid, new Closed())) {
      assertEquals(event, TYPES.decode(Json.parse(Json.bytes(TYPES.encode(event)))).data());
    }
    assertEquals(
        "12345678901234567890.10", TYPES.encode(paid).at("/data/amount").stringValue(null));
  }

  @Test
  void dataOfAnotherShapeIsRefusedWithItsPlace() {
    for (String data : List.of("{'cents': 1.5}", "{'cents': null}", "{}", "null", "[]", "'a'")) {
      Exception refusal = assertThrows(ShapeException.class, () -> TYPES.decode(paid(data, "1")));
      assertTrue(refusal.getMessage().startsWith("the paid at shop/0:7"), data);
    }
    assertThrows(ShapeException.class, () -> TYPES.encode(NewEvent.of("paid", Map.of())));
  }

  @Test
  void oldShapesAreUpcastAndNewerOnesRefused() {
    EventTypes types =
        TYPES.withUpcast(Paid.class, it -> it.put("cents", 100 * it.get("euros").asInt()));
    assertEquals(200, types.decode(paid("{'euros': 2}", "1")).data(Paid.class).cents());
    assertEquals(3, types.decode(paid("{'cents': 3}", "2")).data(Paid.class).cents());
    assertThrows(ShapeException.class, () -> types.decode(paid("{'cents': 3}", "3")));
    assertEquals(2, types.encode(new Paid(null, 1, null, null, null)).get("dataversion").asInt());
  }

  @Test
  void classesThatNoReaderWouldKnowAreRefused() {
    assertThrows(IllegalArgumentException.class, () -> TYPES.encode(new Shut()));
    assertThrows(IllegalArgumentException.class, () -> TYPES.encode("text"));
    assertThrows(IllegalArgumentException.class, () -> EventTypes.of(Shop.class, Shut.class));
    Exception open = assertThrows(IllegalArgumentException.class, () -> EventTypes.of(List.class));
    assertTrue(open.getMessage().contains("is not sealed"));
  }

  @Test
  void enumsAreStoredByName() {
    JsonNode json = TYPES.encode(NewEvent.of("unit", ChronoUnit.HALF_DAYS));
    assertEquals("HALF_DAYS", json.get("data").stringValue());
    assertEquals(ChronoUnit.HALF_DAYS, TYPES.decode(json).data(ChronoUnit.class));
  }

  @Test
  void hugeNumbersBlockNoPage() {
    String digits = "9".repeat(5000);
    JsonNode json = Json.parse(("{\"data\": [" + digits + ", 1e99999999999]}").getBytes(UTF_8));
    assertEquals(
        List.of(new BigInteger(digits), Double.POSITIVE_INFINITY), TYPES.decode(json).data());
  }

  private static JsonNode paid(String data, String shape) {
    String text =
        "{'topic': 'shop', 'partition': 0, 'offset': 7, 'type': 'paid', 'data': %s,"
            + " 'headers': {'ce_dataversion': '%s'}}";
    return Json.parse(text.formatted(data, shape).replace('\'', '"').getBytes(UTF_8));
  }
}
