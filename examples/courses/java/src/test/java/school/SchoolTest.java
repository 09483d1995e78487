package school;

import static org.junit.jupiter.api.Assertions.assertEquals;

import io.quipu.client.Client;
import io.quipu.client.EventTypes;
import io.quipu.client.junit.QuipuNode;
import java.math.BigDecimal;
import java.nio.file.Path;
import java.sql.SQLException;
import java.time.Instant;
import java.util.ArrayList;
import java.util.List;
import java.util.concurrent.Callable;
import java.util.concurrent.Executors;
import org.junit.jupiter.api.BeforeEach;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.api.extension.RegisterExtension;
import org.junit.jupiter.api.io.TempDir;
import org.springframework.jdbc.datasource.DriverManagerDataSource;

class SchoolTest {
  private static final Instant DUE = Instant.parse("2030-01-01T00:00:00Z");

  @RegisterExtension final QuipuNode node = new QuipuNode();
  private School school;
  private ReadModel model;

  @BeforeEach
  void openMath(@TempDir Path folder) {
    Client client = node.client().types(EventTypes.of(SchoolEvent.class)).build();
    school = new School(client);
    model = new ReadModel(client, new DriverManagerDataSource("jdbc:sqlite:" + folder + "/db"));
    school.createTopics();
    school.open("math", 3, new BigDecimal("49.90"));
  }

  @Test
  void tenStudentsCompeteForThreeSeats() throws Exception {
    List<Callable<Object>> bookings = new ArrayList<>();
    for (String student : "abcdefghij".split("")) {
      bookings.add(Executors.callable(() -> school.book("math", student, DUE)));
    }
    try (var threads = Executors.newVirtualThreadPerTaskExecutor()) {
      threads.invokeAll(bookings);
    }
    model.projection.catchUp();
    assertEquals("courses math 0 49.90", model.rows().getFirst());
  }

  @Test
  void paidSeatsAreNotReleased() throws SQLException {
    school.book("math", "ada", DUE);
    school.pay("math", "ada");
    school.release("math", "ada", DUE);
    model.projection.catchUp();
    assertEquals("bookings math ada paid", model.rows().get(1));
  }
}
