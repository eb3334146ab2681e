//! Tables with each kind of index, and random statements on them.

use tokio_postgres::Client;

use crate::harness::Node;

/// Tables that the load changes are named `t0` to `t5`.
pub(super) const TABLES: u64 = 6;

/// SplitMix64.
pub(super) struct Random(pub(super) u64);

impl Random {
    pub(super) fn below(&mut self, end: u64) -> u64 {
        self.0 = self.0.wrapping_add(0x9E37_79B9_7F4A_7C15);
        let mixed = (self.0 ^ self.0 >> 30).wrapping_mul(0xBF58_476D_1CE4_E5B9);
        let mixed = (mixed ^ mixed >> 27).wrapping_mul(0x94D0_49BB_1331_11EB);
        (mixed ^ mixed >> 31) % end
    }

    pub(super) fn pick<T: Copy>(&mut self, choices: &[T]) -> T {
        choices[self.below(choices.len() as u64) as usize]
    }
}

pub(super) async fn create(node: &Node, has_tablespace: bool, ballast_pages: u32) {
    let mut sql = "CREATE EXTENSION amcheck; CREATE EXTENSION pg_visibility; \
                   CREATE SEQUENCE s START 10000; CREATE UNLOGGED TABLE unlogged (id int PRIMARY KEY);"
        .to_owned();
    let names = ["t0", "t1", "t2", "t3", "t4", "t5", "quiet", "shrinks", "dropped", "hollow"];
    for (number, name) in names.into_iter().enumerate() {
        let place = if has_tablespace && number % 2 == 1 { "TABLESPACE space" } else { "" };
        sql += &format!(
            "CREATE TABLE {name} (id int PRIMARY KEY, v int, pad text) {place}; \
             INSERT INTO {name} SELECT g, g, repeat('p', 90) FROM generate_series(1, 1500) g;"
        );
    }
    sql += &format!(
        "CREATE INDEX ON t0 (v); CREATE INDEX ON t1 USING hash (v); \
         CREATE INDEX ON t2 USING gin ((ARRAY[v])); CREATE INDEX ON t3 USING brin (v) WITH (pages_per_range = 2); \
         CREATE INDEX ON t4 USING gist (point(v, id)); CREATE INDEX ON t5 USING spgist (point(v, id)); \
         CREATE TABLE ballast WITH (fillfactor = 10) AS \
           SELECT g AS id, 0 AS v, repeat('b', 500) FROM generate_series(1, {ballast_pages}) g; \
         DELETE FROM hollow WHERE id > 100"
    );
    node.sql(&sql).await;
    node.sql(&format!("VACUUM (ANALYZE, TRUNCATE off) ballast, {}", names.join(", "))).await;
}

/// Runs random statements on the first `tables`. Most of them succeed.
pub(super) async fn run(node: &Node, random: &mut Random, steps: u64, tables: u64) {
    let (one, two) = (node.client().await.unwrap(), node.client().await.unwrap());
    let compression = random.pick(&["off", "pglz"]);
    for client in [&one, &two] {
        let sql = format!("SET lock_timeout = 5; SET wal_compression = {compression}");
        client.batch_execute(&sql).await.unwrap();
    }
    for _ in 0..steps {
        let (table, key) = (format!("t{}", random.below(tables)), random.below(1500));
        // Two transactions on one row make a multixact.
        let shares = random.below(8) == 0;
        if shares {
            attempt(&two, &format!("BEGIN; SELECT FROM {table} WHERE id = {key} FOR KEY SHARE"))
                .await;
        }
        attempt(&one, &statements(random, &table, key)).await;
        if shares {
            attempt(&two, "COMMIT").await;
        }
    }
}

fn statements(random: &mut Random, t: &str, key: u64) -> String {
    let (n, x) = (random.below(1_000_000), format!("x{}", random.below(4)));
    let rows = format!("id BETWEEN {key} AND {}", key + random.pick(&[0, 5, 60]));
    let update = format!("UPDATE {t} SET v = {n} WHERE {rows}");
    let read = format!("SELECT sum(v) FROM {t} WHERE {rows}");
    let new =
        format!("SELECT nextval('s'), {n}, repeat('i', 90) FROM generate_series(1, {})", n % 300);
    let end = random.pick(&["COMMIT", "ROLLBACK"]);
    match random.below(72) {
        0..14 => update,
        14..20 => format!("UPDATE {t} SET pad = '{n}' WHERE {rows}"),
        // The reads mark index entries as dead.
        20..28 => format!("DELETE FROM {t} WHERE {rows}; {read}; {read}"),
        28..36 => format!("INSERT INTO {t} {new}"),
        36..38 => format!(
            "UPDATE {t} SET pad = (SELECT string_agg(md5(g::text), '') \
             FROM generate_series(1, 300) g) WHERE id = {key}"
        ),
        38..44 => format!("SELECT sum(v) FROM {t}"),
        44..49 => format!("VACUUM (TRUNCATE off, FREEZE {}) {t}", n % 2),
        49..52 => format!(
            "BEGIN; {update}; SAVEPOINT a; DELETE FROM {t} WHERE {rows}; ROLLBACK TO a; {end}"
        ),
        52..55 => format!("BEGIN; {update}; PREPARE TRANSACTION '{x}'"),
        55..58 => format!("{end} PREPARED '{x}'"),
        58..62 => format!(
            "CREATE TABLE {x} AS SELECT * FROM {t} WHERE id < {key}; ALTER TABLE {x} ADD PRIMARY KEY (id)"
        ),
        62 => format!("DROP TABLE {x}"),
        63 => format!("TRUNCATE {x}"),
        64 => format!("VACUUM FULL {t}"),
        65 => format!("REINDEX TABLE {t}"),
        66 => "VACUUM FULL pg_database".to_owned(),
        67 => format!("INSERT INTO unlogged VALUES ({n})"),
        68..70 => format!("DELETE FROM shrinks WHERE id > {key}; VACUUM shrinks"),
        _ => format!("INSERT INTO shrinks {new}"),
    }
}

/// Only locks, and names that are taken or missing, may make a statement fail.
async fn attempt(client: &Client, statements: &str) {
    for statement in statements.split("; ") {
        if let Err(error) = client.batch_execute(statement).await {
            let code = error.code().map_or("", |code| code.code());
            let expected = ["55P03", "42704", "42710", "42P01", "42P07"];
            assert!(expected.contains(&code), "{statement}: {error:?}");
            return client.batch_execute("ROLLBACK").await.unwrap();
        }
    }
}
