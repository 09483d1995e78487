package school;

import static java.util.stream.Collectors.joining;

import io.quipu.client.Client;
import io.quipu.client.Event;
import io.quipu.client.Projection;
import io.quipu.client.Read;
import java.sql.Connection;
import java.util.List;
import java.util.Locale;
import java.util.stream.Stream;
import javax.sql.DataSource;
import org.springframework.jdbc.core.JdbcTemplate;
import org.springframework.jdbc.datasource.SingleConnectionDataSource;
import org.springframework.stereotype.Component;
import school.SchoolEvent.Booked;
import school.SchoolEvent.Enrolled;
import school.SchoolEvent.Opened;
import school.SchoolEvent.Paid;
import school.SchoolEvent.Released;
import school.SchoolEvent.Withdrawn;

/** The tables that queries read. */
@Component
class ReadModel {
  private static final String SETUP =
      """
      DROP TABLE IF EXISTS courses;
      DROP TABLE IF EXISTS bookings;
      DROP TABLE IF EXISTS students;
      CREATE TABLE courses (name TEXT PRIMARY KEY, free INTEGER, price TEXT);
      CREATE TABLE bookings (course TEXT, student TEXT, status TEXT, PRIMARY KEY (course, student));
      CREATE TABLE students (name TEXT PRIMARY KEY, courses INTEGER);
      """;

  final Projection projection;
  private final JdbcTemplate queries;

  ReadModel(Client client, DataSource pool) {
    Read topics = Read.of("courses", "students");
    projection = new Projection(client, "school", topics, pool::getConnection, SETUP, this::apply);
    queries = new JdbcTemplate(pool);
  }

  List<String> rows() {
    return Stream.of("courses", "bookings", "students").flatMap(this::rowsOf).toList();
  }

  private void apply(Connection connection, Event event) {
    JdbcTemplate db = new JdbcTemplate(new SingleConnectionDataSource(connection, true));
    String key = event.key();
    switch (event.data()) {
      case Opened it -> {
        String price = String.format(Locale.ROOT, "%.2f", it.price());
        db.update("INSERT INTO courses VALUES (?, ?, ?)", key, it.seats(), price);
      }
      case Booked(String student, _) -> {
        db.update("UPDATE courses SET free = free - 1 WHERE name = ?", key);
        db.update("INSERT INTO bookings VALUES (?, ?, 'unpaid')", key, student);
      }
      case Paid(String student) ->
          db.update("REPLACE INTO bookings VALUES (?, ?, 'paid')", key, student);
      case Released(String student) -> {
        db.update("UPDATE courses SET free = free + 1 WHERE name = ?", key);
        db.update("DELETE FROM bookings WHERE course = ? AND student = ?", key, student);
      }
      case Enrolled _ -> {
        db.update("INSERT OR IGNORE INTO students VALUES (?, 0)", key);
        db.update("UPDATE students SET courses = courses + 1 WHERE name = ?", key);
      }
      case Withdrawn _ ->
          db.update("UPDATE students SET courses = courses - 1 WHERE name = ?", key);
      case null, default -> {}
    }
  }

  private Stream<String> rowsOf(String table) {
    return queries.queryForList("SELECT * FROM " + table + " ORDER BY 1, 2").stream()
        .map(row ->
            row.values().stream().map(String::valueOf).collect(joining(" ", table + " ", "")));
  }
}
