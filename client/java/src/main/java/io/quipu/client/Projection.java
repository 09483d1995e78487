package io.quipu.client;

import java.sql.Connection;
import java.sql.SQLException;
import java.time.Duration;
import java.util.Optional;
import java.util.function.BooleanSupplier;
import java.util.regex.Pattern;

/**
 * Keeps tables of SQLite or PostgreSQL up to date. It applies events in the one order, and commits
 * their cursor with the rows, so each event takes effect exactly once.
 */
public final class Projection {
  /** An idle projection sees its stop after this time. */
  private static final Duration POLL = Duration.ofSeconds(1);

  private static final int NAME_CHARACTERS_MAX = 255;

  private final Session session;
  private final String name;
  private final Read read;
  private final Connector database;
  private final String setup;
  private final RowHandler handler;

  /** Opens a connection, such as {@code dataSource::getConnection}. The projection closes it. */
  @FunctionalInterface
  public interface Connector {
    Connection connect() throws SQLException;
  }

  /** Applies one event. It must not commit or roll back. */
  @FunctionalInterface
  public interface RowHandler {
    void handle(Connection db, Event event) throws SQLException;
  }

  private enum Mode {
    FOLLOW,
    CATCH_UP,
    REBUILD
  }

  /**
   * Connects to nothing yet.
   *
   * @param read the topics, and perhaps a filter
   * @param setup SQL that leaves empty tables; it runs before the first event, also of a rebuild
   */
  public Projection(
      Client client, String name, Read read, Connector database, String setup, RowHandler handler) {
    if (name.isEmpty() || name.length() > NAME_CHARACTERS_MAX) {
      throw new IllegalArgumentException("a projection's name has 1 to 255 characters");
    }
    if (Pattern.compile("(?i)\\bpragma\\s+foreign_keys\\b").matcher(setup).find()) {
      throw new IllegalArgumentException("PRAGMA foreign_keys has no effect in setup");
    }
    if (!read.hasOnlyFilter()) {
      throw new IllegalArgumentException("a projection's read has only topics and a filter");
    }
    this.session = client.session;
    this.name = name;
    this.read = read.ordered();
    this.database = database;
    this.setup = setup;
    this.handler = handler;
  }

  /** Applies events until {@code stop} is true, through outages of the cluster and the database. */
  public void run(BooleanSupplier stop) throws SQLException {
    project(Mode.FOLLOW, stop);
  }

  /** Applies the events up to the end of the topics. */
  public void catchUp() throws SQLException {
    project(Mode.CATCH_UP, () -> false);
  }

  /** Runs the setup and applies all events again, in one transaction. */
  public void rebuild() throws SQLException {
    project(Mode.REBUILD, () -> false);
  }

  /** Returns once the tables have all that the client has read or appended. */
  public void await() throws SQLException {
    await(session.token(), session.timeout);
  }

  /**
   * Returns once the tables have all that a {@link Client#token} stands for, or all events if it is
   * null. The projection may run in another process.
   *
   * @throws QuipuException.Unavailable after the timeout
   */
  public void await(String token, Duration timeout) throws SQLException {
    BooleanSupplier isLate = Backoff.deadline(timeout);
    Backoff backoff = new Backoff(100);
    Optional.ofNullable(token).ifPresent(Session::checkedToken);
    try (CursorTable table = open()) {
      for (String lack; (lack = lack(table, token)) != null; backoff.pause()) {
        if (isLate.getAsBoolean()) {
          throw QuipuException.timedOut("the projection " + name + " " + lack);
        }
      }
    }
  }

  private void project(Mode mode, BooleanSupplier stop) throws SQLException {
    // The first contact fails like any call, since an address may be wrong.
    read.from("latest").pageSize(1).page(session);
    CursorTable table = open();
    Backoff backoff = new Backoff(Session.PAUSE_MILLIS_MAX);
    BooleanSupplier warns = Backoff.deadline(session.timeout);
    do {
      try {
        table = table == null ? open() : table;
        table.create();
        while (advance(table, mode, stop)) {
          backoff = new Backoff(Session.PAUSE_MILLIS_MAX);
          warns = Backoff.deadline(session.timeout);
        }
        return;
      } catch (SQLException | RuntimeException error) {
        boolean isDown = table == null || table.isBroken();
        boolean mayPass =
            CursorTable.isConflict(error) || error instanceof QuipuException.Unavailable;
        if (!isDown && !mayPass) {
          throw error;
        }
        if (isDown || warns.getAsBoolean()) {
          session.onWarning.accept("the projection " + name + " tries again: " + error);
          warns = Backoff.deadline(session.timeout);
        }
      } finally {
        Optional.ofNullable(table).ifPresent(CursorTable::close);
        table = null;
      }
      backoff.pause();
    } while (!stop.getAsBoolean());
  }

  private CursorTable open() throws SQLException {
    return new CursorTable(database.connect(), name, read.filter());
  }

  /** Makes at most one transaction. Returns whether another must follow. */
  private boolean advance(CursorTable table, Mode mode, BooleanSupplier stop) throws SQLException {
    boolean rebuilds = mode == Mode.REBUILD;
    String stored = rebuilds ? null : table.cursor();
    // BEFORE the transaction, so that an idle projection holds no lock.
    Page page = page(stored, mode == Mode.FOLLOW && stored != null, stop);
    if (page != null && !page.cursor().equals(stored)) {
      if (!table.begin(stored, rebuilds)) {
        return true;
      }
      if (stored == null) {
        table.runScript(setup);
      }
      while (page != null) {
        apply(table, page);
        if (page.complete() && !(rebuilds && page.more())) {
          table.commit(page.cursor());
          break;
        }
        page = page(page.cursor(), !page.complete() && !page.more(), stop);
      }
    }
    return page != null && (mode == Mode.FOLLOW || page.more());
  }

  /** Returns null after a stop. */
  private Page page(String cursor, boolean waits, BooleanSupplier stop) {
    Read next = read.cursor(cursor).waitFor(waits ? POLL : Duration.ZERO);
    Page page = session.outlasting(() -> next.page(session), stop);
    if (page != null && page.undecided() > 0) {
      session.onWarning.accept(
          "the filter of the projection "
              + name
              + " leaves out events that lack a field which it names, or have it with another type,"
              + " such as a decimal's text");
    }
    boolean isHeld = page != null && !page.heldBackBy().isEmpty() && page.cursor().equals(cursor);
    return isHeld && !waits ? page(cursor, true, stop) : page;
  }

  private void apply(CursorTable table, Page page) throws SQLException {
    for (Event event : page.events()) {
      try {
        Cause.of(event).around(() -> handler.handle(table.connection, event));
      } catch (SQLException | RuntimeException error) {
        error.addSuppressed(
            new Exception("the projection " + name + " has failed at " + event.place()));
        throw error;
      }
    }
  }

  /** Why the read model may lack an event up to the token; null if it has them all. */
  private String lack(CursorTable table, String token) throws SQLException {
    String cursor;
    try {
      cursor = table.cursor();
    } catch (SQLException error) {
      if (!CursorTable.isConflict(error)) {
        throw error;
      }
      return "has a locked database";
    }
    while (cursor != null) {
      Page page = read.cursor(cursor).pageSize(1).page(session);
      if (!page.events().isEmpty()) {
        Event event = page.events().getFirst();
        boolean isLater = token != null && event.position().substring(0, 16).compareTo(token) > 0;
        return isLater ? null : "has not applied " + event.place();
      }
      if (!page.more()) {
        return null;
      }
      if (!page.heldBackBy().isEmpty()) {
        return "waits for " + page.describeHeldBack();
      }
      cursor = page.cursor();
    }
    return "has never run";
  }
}
