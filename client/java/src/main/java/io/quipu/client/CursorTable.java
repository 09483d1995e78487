package io.quipu.client;

import java.sql.Connection;
import java.sql.PreparedStatement;
import java.sql.ResultSet;
import java.sql.SQLException;
import java.sql.SQLFeatureNotSupportedException;
import java.sql.Statement;
import java.util.Arrays;
import java.util.Objects;
import java.util.Set;
import java.util.stream.Stream;

/** A projection's cursor, in a table beside its read model. The other clients have the same. */
final class CursorTable implements AutoCloseable {
  /**
   * Stands for the cursor during a transaction, so that others see it only if a handler commits.
   */
  private static final String UNFINISHED = "unfinished";

  /** A serialization failure, a deadlock, and a lock's timeout. */
  private static final Set<String> POSTGRESQL_CONFLICTS = Set.of("40001", "40P01", "55P03");

  private static final int CHECK_SECONDS = 5;

  final Connection connection;
  private final String name;
  private final boolean isSqlite;

  /** A cursor is stored with its filter, since it has passed the events that this left out. */
  private final String filter;

  CursorTable(Connection connection, String name, String where) throws SQLException {
    this.connection = connection;
    this.name = name;
    this.filter = where == null || where.isEmpty() ? "" : " " + where;
    try {
      String product = connection.getMetaData().getDatabaseProductName();
      isSqlite = product.equals("SQLite");
      if (!isSqlite && !product.equals("PostgreSQL")) {
        throw new SQLFeatureNotSupportedException(
            "a projection into " + product + " is not supported");
      }
      connection.setAutoCommit(true);
    } catch (SQLException error) {
      close();
      throw error;
    }
  }

  void create() throws SQLException {
    // PostgreSQL fails one of two sessions that create a table at the same time.
    String first =
        isSqlite
            ? "PRAGMA journal_mode = WAL"
            : "DO $$ BEGIN PERFORM pg_advisory_xact_lock(hashtext('quipu_projections')); END $$";
    execute(
        first
            + "; CREATE TABLE IF NOT EXISTS quipu_projections"
            + " (name text PRIMARY KEY, cursor text NOT NULL)");
  }

  /** Null until the projection's first commit. */
  String cursor() throws SQLException {
    String stored;
    try (PreparedStatement query =
            prepare("SELECT cursor FROM quipu_projections WHERE name = ?", name);
        ResultSet rows = query.executeQuery()) {
      if (!rows.next()) {
        return null;
      }
      stored = rows.getString(1);
    } catch (SQLException error) {
      if (says(error, "no such table", "42P01")) {
        return null;
      }
      throw error;
    }
    if (stored.equals(UNFINISHED)) {
      throw ended(null);
    }
    String cursor = stored.split(" ", 2)[0];
    if (!stored.equals(cursor + filter)) {
      throw new IllegalStateException("the projection " + name + " had another filter; rebuild it");
    }
    return cursor;
  }

  /** Locks the projection. Begins nothing if another copy has moved it from this cursor. */
  boolean begin(String cursor, boolean rebuilds) throws SQLException {
    connection.setAutoCommit(false);
    String claim =
        "INSERT INTO quipu_projections AS it VALUES (?, ?) ON CONFLICT (name)"
            + " DO UPDATE SET cursor = excluded.cursor WHERE ? OR it.cursor = ?";
    if (update(claim, name, UNFINISHED, rebuilds, cursor == null ? "" : cursor + filter) == 0) {
      connection.rollback();
      connection.setAutoCommit(true);
      return false;
    }
    execute("SAVEPOINT quipu");
    return true;
  }

  void runScript(String script) throws SQLException {
    // So that tables can be dropped in any order.
    String deferred = "PRAGMA defer_foreign_keys = ON; %s\n; PRAGMA defer_foreign_keys = OFF";
    execute(isSqlite ? deferred.formatted(script) : script);
  }

  void commit(String cursor) throws SQLException {
    try {
      execute("RELEASE SAVEPOINT quipu");
    } catch (SQLException error) {
      if (says(error, "no such savepoint", "25P01", "3B001")) {
        throw ended(error);
      }
      throw error;
    }
    update("UPDATE quipu_projections SET cursor = ? WHERE name = ?", cursor + filter, name);
    connection.commit();
    connection.setAutoCommit(true);
  }

  boolean isBroken() throws SQLException {
    return !connection.isValid(CHECK_SECONDS);
  }

  /** Whether another transaction was in the way, so that a later attempt can succeed. */
  static boolean isConflict(Throwable error) {
    // A library such as Spring wraps the driver's exception.
    return Stream.iterate(error, Objects::nonNull, Throwable::getCause)
        .limit(10)
        .anyMatch(it ->
            it instanceof SQLException cause
                && says(cause, "[SQLITE_BUSY", POSTGRESQL_CONFLICTS.toArray(String[]::new)));
  }

  /** Rolls back first, because a pool keeps the connection open. */
  @Override
  public void close() {
    try (connection) {
      if (!connection.getAutoCommit()) {
        connection.rollback();
      }
    } catch (SQLException _) {
      // A broken connection has lost its transaction.
    }
  }

  /** Whether the error has this text of SQLite, or one of these states of PostgreSQL. */
  private static boolean says(SQLException error, String text, String... states) {
    return String.valueOf(error.getMessage()).contains(text)
        || Arrays.asList(states).contains(error.getSQLState());
  }

  /** Runs several statements. SQLite's driver does so only in executeUpdate. */
  private void execute(String script) throws SQLException {
    try (Statement statement = connection.createStatement()) {
      if (isSqlite) {
        statement.executeUpdate(script);
      } else {
        statement.execute(script);
      }
    }
  }

  private int update(String sql, Object... values) throws SQLException {
    try (PreparedStatement statement = prepare(sql, values)) {
      return statement.executeUpdate();
    }
  }

  private PreparedStatement prepare(String sql, Object... values) throws SQLException {
    PreparedStatement statement = connection.prepareStatement(sql);
    for (int at = 0; at < values.length; at++) {
      statement.setObject(at + 1, values[at]);
    }
    return statement;
  }

  private IllegalStateException ended(SQLException cause) {
    return new IllegalStateException(
        "a handler of the projection "
            + name
            + " has ended its transaction: take the commit or rollback out, and rebuild",
        cause);
  }
}
