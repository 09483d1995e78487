package io.quipu.client.scenes;

import io.quipu.client.Client;
import io.quipu.client.Event;
import io.quipu.client.Projection;
import io.quipu.client.Read;
import java.sql.Connection;
import java.sql.DriverManager;
import java.sql.SQLException;
import java.sql.Statement;
import java.time.Duration;

/** The same as client/scenes/projector.py, which describes it. */
public final class Projector {
  private static final String SETUP =
      """
      CREATE TABLE IF NOT EXISTS seen (number integer, topic text, id text, amount integer);
      DELETE FROM seen; -- A semicolon in a text ends no statement.
      CREATE TABLE IF NOT EXISTS counter (number integer, note text DEFAULT ';');
      DELETE FROM counter;
      INSERT INTO counter (number) VALUES (0)
      """;

  private Projector() {}

  static void main(String[] arguments) throws SQLException {
    String database = arguments[1];
    String url = (database.endsWith(".db") ? "jdbc:sqlite:" : "jdbc:") + database;
    Duration timeout = Duration.ofSeconds(3);
    Client client = Client.builder().timeout(timeout).build();
    Read read = Read.of(arguments[2].split(",")).where("type != \"noise\"");
    Projection projection =
        new Projection(
            client, "seen", read, () -> DriverManager.getConnection(url), SETUP, Projector::handle);
    switch (arguments[3]) {
      case "run" -> projection.run(() -> false);
      case "catch_up" -> projection.catchUp();
      case "rebuild" -> projection.rebuild();
      default -> projection.await(arguments[4], timeout);
    }
  }

  private static void handle(Connection db, Event event) throws SQLException {
    try (Statement statement = db.createStatement()) {
      if (event.data().equals("commit")) {
        statement.execute("COMMIT");
        return;
      }
      statement.execute("UPDATE counter SET number = number + 1");
      statement.execute(
          "INSERT INTO seen SELECT number, '%s', '%s', %s FROM counter"
              .formatted(event.topic(), event.id(), event.data(Integer.class)));
    }
  }
}
