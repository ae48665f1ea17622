// The example for HikariCP in docs/drivers.md. tests/src/clients/pools.rs describes input and output.

import com.zaxxer.hikari.HikariDataSource;
import java.sql.SQLException;
import java.sql.SQLTransientException;
import java.time.Instant;
import java.util.Scanner;

public class HikariApp {
  static HikariDataSource open(String url) {
    var pool = new HikariDataSource();
    pool.setJdbcUrl(url);
    pool.setPassword(System.getenv("PGPASSWORD"));
    pool.setMaximumPoolSize(5);
    pool.setInitializationFailTimeout(-1); // The application also starts during a failover.
    return pool;
  }

  static void write(HikariDataSource pool, long row) throws SQLException, InterruptedException {
    var deadline = Instant.now().plusSeconds(60);
    while (true) {
      try (var connection = pool.getConnection();
          var insert = connection.prepareStatement("INSERT INTO t VALUES (?) ON CONFLICT DO NOTHING")) {
        insert.setLong(1, row);
        insert.execute();
        return;
      } catch (SQLException error) {
        var isTransient =
            error instanceof SQLTransientException
                || String.valueOf(error.getSQLState()).matches("08...|57P0[123]|40001|40P01");
        if (!isTransient || Instant.now().isAfter(deadline)) throw error;
        Thread.sleep(50);
      }
    }
  }

  static void work(HikariDataSource pool, int worker, String[] args) {
    try {
      for (long row = Long.parseLong(args[2]) + worker; ; row += Long.parseLong(args[1])) {
        write(pool, row);
        System.out.println(worker + " " + row);
        Thread.sleep(Long.parseLong(args[3]));
      }
    } catch (SQLException | InterruptedException error) {
      error.printStackTrace();
    }
  }

  public static void main(String[] args) throws SQLException {
    var pool = open(args[0]);
    for (int number = 0; number < Integer.parseInt(args[1]); number++) {
      int worker = number;
      var thread = new Thread(() -> work(pool, worker, args));
      thread.setDaemon(true);
      thread.start();
    }
    for (var input = new Scanner(System.in); input.hasNextInt(); ) {
      try (var connection = pool.getConnection();
          var statement = connection.createStatement()) {
        statement.execute("SELECT pg_sleep(" + input.nextInt() + ")");
      }
      System.out.println("slept");
    }
  }
}
