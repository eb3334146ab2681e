import java.sql.Connection;
import java.sql.DriverManager;
import java.sql.SQLException;
import java.util.Properties;
import java.util.Scanner;

/** Writes with JDBC. The protocol is in src/attack/drivers/protocol.rs. */
final class WithJdbc {
    /** Longer than every query timeout, whose cancel request should come first. */
    private static final String SOCKET_TIMEOUT_SECONDS = "15";

    private static String table;
    private static Connection db;
    private static int timeoutSeconds;

    public static void main(String[] args) throws ClassNotFoundException, InterruptedException {
        Class.forName("org.postgresql.Driver");
        table = args[0];
        System.out.println("ok");
        var requests = new Scanner(System.in);
        while (requests.hasNextLine()) {
            try {
                System.out.println(serve(requests.nextLine().split(" ")));
            } catch (SQLException error) {
                var sqlstate = error.getSQLState() == null ? "-" : error.getSQLState();
                System.out.println("error " + sqlstate + " " + error.toString().replace('\n', ' '));
            }
        }
    }

    private static String serve(String[] words) throws SQLException, InterruptedException {
        if (words[0].equals("connect")) {
            connect(words[1], words[2], words[3]);
            return "ok";
        }
        int id = Integer.parseInt(words[1]);
        db.setAutoCommit(true);
        switch (words[0]) {
            case "prepared" -> insert(id, 1);
            case "literal" -> execute("INSERT INTO %s VALUES (" + id + ", 1)");
            case "keyed" -> execute("INSERT INTO %s_keyed VALUES (?, 1) ON CONFLICT DO NOTHING", id);
            default -> {
                return transaction(words[0], id, Integer.parseInt(words[2]));
            }
        }
        return "ok";
    }

    private static void connect(String host, String port, String timeout) throws SQLException {
        if (db != null) {
            db.close();
        }
        timeoutSeconds = Integer.parseInt(timeout);
        var options = new Properties();
        options.setProperty("user", System.getenv("PGUSER"));
        options.setProperty("password", System.getenv("PGPASSWORD"));
        options.setProperty("sslmode", System.getenv("PGSSLMODE"));
        options.setProperty("loginTimeout", timeout);
        options.setProperty("socketTimeout", SOCKET_TIMEOUT_SECONDS);
        var url = "jdbc:postgresql://%s:%s/%s".formatted(host, port, System.getenv("PGDATABASE"));
        db = DriverManager.getConnection(url, options);
    }

    private static String transaction(String action, int id, int thinkMs)
            throws SQLException, InterruptedException {
        db.setAutoCommit(false);
        try {
            work(action, id, thinkMs);
        } catch (SQLException error) {
            db.rollback();
            throw error;
        }
        if (action.equals("abandon")) {
            db.rollback();
            return "abandoned";
        }
        System.out.println("committing");
        db.commit();
        return "ok";
    }

    private static void work(String action, int id, int thinkMs)
            throws SQLException, InterruptedException {
        insert(id, 1);
        if (action.equals("nested")) {
            var kept = db.setSavepoint();
            insert(id, 2);
            db.releaseSavepoint(kept);
            var undone = db.setSavepoint();
            insert(id, 3);
            Thread.sleep(thinkMs);
            db.rollback(undone);
            return;
        }
        insert(id, 2);
        Thread.sleep(thinkMs);
    }

    private static void insert(int id, int part) throws SQLException {
        execute("INSERT INTO %s VALUES (?, ?)", id, part);
    }

    /** The driver names a statement on the server once a connection has run it five times. */
    private static void execute(String sql, int... values) throws SQLException {
        try (var statement = db.prepareStatement(sql.formatted(table))) {
            statement.setQueryTimeout(timeoutSeconds);
            for (int i = 0; i < values.length; i++) {
                statement.setInt(i + 1, values[i]);
            }
            statement.executeUpdate();
        }
    }
}
