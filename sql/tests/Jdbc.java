import java.sql.DriverManager;
import java.sql.ResultSet;
import java.sql.SQLException;
import java.time.OffsetDateTime;

/** Prints what PostgreSQL's JDBC driver gets from the URL in its argument. */
public class Jdbc {
  public static void main(String[] arguments) throws SQLException {
    try (var connection = DriverManager.getConnection(arguments[0])) {
      var catalog = connection.getMetaData();
      print(catalog.getTables(null, "public", "depart%", null), "TABLE_TYPE");
      print(catalog.getColumns(null, "public", "flights", "timestamp"), "TYPE_NAME");
      print(catalog.getPrimaryKeys(null, "public", "flights"), "COLUMN_NAME");
      print(catalog.getImportedKeys(null, "public", "flights"), "FK_NAME");
      print(catalog.getIndexInfo(null, "public", "flights", false, true), "INDEX_NAME");
      print(catalog.getFunctions(null, "public", "%"), "FUNCTION_NAME");
      catalog.getTablePrivileges(null, "public", "flights").close();
      catalog.getTypeInfo().close();
      connection.setTransactionIsolation(catalog.getDefaultTransactionIsolation());
      connection.setAutoCommit(false);
      var query = connection.prepareStatement(
          "SELECT key, timestamp FROM airports WHERE type = ? AND timestamp < ? ORDER BY 1 LIMIT ?");
      query.setFetchSize(1);
      // The driver prepares a statement on the server at its fifth use.
      for (int use = 0; use < 7; use++) {
        query.setString(1, "opened");
        query.setObject(2, OffsetDateTime.now());
        query.setInt(3, 9);
        print(query.executeQuery(), "key");
      }
    }
  }

  private static void print(ResultSet rows, String column) throws SQLException {
    while (rows.next()) {
      System.out.println(rows.getString(column));
    }
  }
}
