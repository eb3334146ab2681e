//! Chosen tables and rows go to another server.

use anyhow::{Result, ensure};
use quorate_e2e::plain_server::PlainServer;
use quorate_e2e::wire::Session;
use quorate_e2e::{Cluster, Scenario, needs};

use super::{conninfo, copy, plain, under_load};
use crate::backups::write;

#[test]
#[ignore = "long, 1 min"]
fn one_changed_row_among_a_million_is_found_and_repaired() -> Result<()> {
    let scenario = Scenario::new(
        "while one row changes all the time, a comparison names only the row that is wrong",
    );
    let cluster = Cluster::of(1).start()?;
    let other = plain(&cluster)?;
    write(
        &cluster,
        "CREATE TABLE big (id int PRIMARY KEY, n int); CREATE TABLE log AS SELECT 'a' line FROM generate_series(1, 3)",
    )?;
    for tenth in 0..10 {
        write(
            &cluster,
            &format!(
                "INSERT INTO big SELECT {tenth} * 100000 + id, 0 FROM generate_series(1, 100000) id"
            ),
        )?;
    }
    copy(
        &cluster,
        &["start", "big", "log", "--database", "postgres", "--to", &conninfo(&other, "postgres")],
    )?;
    let damage = "SET session_replication_role = replica; UPDATE big SET n = NULL WHERE id = 777777; INSERT INTO log VALUES ('a')";
    other.sql(&["\\connect shop", damage])?;
    let mut session = Session::open(cluster.node("n1")?.gateway(), cluster.login())?;
    let update = "UPDATE big SET n = n + 1 WHERE id IN (1, (SELECT random() * 700000)::int)";
    let written = under_load(
        || session.simple(update).and_then(|answer| answer.ok()).is_ok(),
        || {
            let words = [
                "public.big: 1000000 rows, at least 1 DIFFERENT\n  (id)=(777777)\n",
                "public.log: 3 rows, at least 1",
            ];
            cluster.refuses("n1", &["copy", "verify"], &words)?;
            cluster.refuses("n1", &["copy", "switch"], &["still takes the writes", "differ"])?;
            scenario.step(copy(&cluster, &["verify", "--repair"])?);
            Ok(())
        },
    )?;
    let found = other.sql(&[
        "\\connect shop",
        "SELECT n, (SELECT count(*) FROM log) FROM big WHERE id = 777777",
    ])?;
    ensure!(written > 10 && found == "0|3", "{found} after {written} writes");
    Ok(())
}

#[test]
#[ignore = "long"]
fn a_copy_breaks_no_updates_keys_or_retention() -> Result<()> {
    let _scenario = Scenario::new(
        "a table has a published column list, keys from a trigger, a timeout, and a partition that \
         is dropped during the copy",
    );
    let cluster = Cluster::of(1).start()?;
    let other = plain(&cluster)?;
    let there = |sql| other.sql(&["\\connect shop", sql]);
    let mut here = Session::open(cluster.node("n1")?.gateway(), cluster.login())?;
    let schema = "
        CREATE SEQUENCE numbers; CREATE SEQUENCE hibernate_sequence;
        CREATE TABLE events (id bigint, year int, body text, PRIMARY KEY (id, year)) PARTITION BY LIST (year);
        CREATE TABLE old PARTITION OF events FOR VALUES IN (2025);
        CREATE TABLE recent PARTITION OF events FOR VALUES IN (2026);
        CREATE FUNCTION number_it() RETURNS trigger LANGUAGE plpgsql
            AS $$BEGIN NEW.id := nextval('public.numbers'); RETURN NEW; END$$;
        CREATE TRIGGER number_it BEFORE INSERT ON events FOR EACH ROW EXECUTE FUNCTION number_it()";
    there(schema)?;
    here.simple(schema)?.ok()?;
    here.simple(
        "INSERT INTO events SELECT 0, 2025 + g % 2, repeat('x', 100000) FROM generate_series(1, 400) g;
         CREATE SEQUENCE unshared; SELECT setval('hibernate_sequence', 70);
         CREATE PUBLICATION warehouse FOR TABLE events (id, year) WITH (publish_via_partition_root);
         ALTER DATABASE postgres SET statement_timeout = '20ms'",
    )?
    .ok()?;
    let to = conninfo(&other, "postgres");
    let start = ["copy", "start", "--database", "postgres", "--to", &to, "events"];
    let with_filter = [&start[..], &["--where", "events: body <> ''"]].concat();
    let words = [
        "table public.recent needs",
        "publication warehouse",
        "lacks the sequences public.unshared.",
    ];
    cluster.refuses("n1", &with_filter, &words)?;
    copy(&cluster, &start[1..])?;

    here.simple("SET statement_timeout = 0")?.ok()?;
    here.simple("DROP PUBLICATION warehouse; DROP TABLE old")?.ok()?;
    for command in ["verify", "switch"] {
        cluster.refuses("n1", &["copy", command], &["dropped or detached table public.old"])?;
    }
    there("ALTER TABLE events DETACH PARTITION old")?;
    copy(&cluster, &["switch"])?;
    let found = there("INSERT INTO events VALUES (0, 2026); SELECT count(*), max(id) FROM events")?;
    ensure!(found == "201|401", "{found}");
    ensure!(there("SELECT nextval('hibernate_sequence')")? == "71");
    Ok(())
}

#[test]
#[ignore = "long"]
fn only_the_chosen_rows_move_and_come_back() -> Result<()> {
    let _scenario = Scenario::new(
        "the rows of one region move to another server and back; all other rows stay writable",
    );
    let cluster = Cluster::of(1).start()?;
    let other = plain(&cluster)?;
    let (mut here, to) = (
        Session::open(cluster.node("n1")?.gateway(), cluster.login())?,
        conninfo(&other, "postgres"),
    );
    here.simple(
        "CREATE SCHEMA s; CREATE TYPE mood AS ENUM (); CREATE TABLE users (id int PRIMARY KEY, m mood);
         CREATE TABLE s.orders (id serial PRIMARY KEY, region text, n int, owner int REFERENCES users) PARTITION BY HASH (id);
         CREATE TABLE s.part PARTITION OF s.orders FOR VALUES WITH (MODULUS 1, REMAINDER 0);
         INSERT INTO s.orders (region, n) VALUES ('eu', 1), ('us', 10)",
    )?
    .ok()?;
    let start = ["copy", "start", "--database", "postgres", "--to", &to, "s.orders", "--where"];
    let bad = [&start[..], &["s.orders: true); DROP TABLE users; --", "users", "absent"]].concat();
    cluster.refuses(
        "n1",
        &bad,
        &[
            "no table absent",
            "filter of table s.part",
            "lacks the type public.mood",
            "foreign key orders_owner_fkey",
        ],
    )?;
    copy(&cluster, &[&start[1..], &["s.orders: region = 'eu'"]].concat())?;
    here.simple("UPDATE s.orders SET n = n * 2")?.ok()?;
    let there = |sql| other.sql(&["\\connect shop", sql]);
    let switch = ["copy", "switch", "--accept-differences"];
    cluster.refuses("n1", &switch, &["the same keys from s.orders_id_seq"])?;
    here.simple("ALTER SEQUENCE s.orders_id_seq MAXVALUE 999")?.ok()?;
    there("ALTER SEQUENCE s.orders_id_seq MINVALUE 1000 START 1000 RESTART")?;
    copy(&cluster, &["switch"])?;
    for sql in [
        "DELETE FROM s.orders",
        "UPDATE s.orders SET region = 'eu' WHERE id = 2",
        "TRUNCATE s.orders",
    ] {
        let code = if sql.starts_with("TRUNCATE") { "55000" } else { "25006" };
        ensure!(here.simple(sql)?.code() == code, "{sql} was allowed");
    }
    here.simple("UPDATE s.orders SET n = 30 WHERE region = 'us'")?.ok()?;
    ensure!(
        there(
            "INSERT INTO s.orders (region, n) VALUES ('eu', 100); SELECT sum(n), max(id) FROM s.orders"
        )? == "102|1000"
    );
    for (sql, words) in [
        ("TRUNCATE s.orders", "Use DELETE"),
        ("INSERT INTO s.orders VALUES (-1, NULL)", "only the rows with region = 'eu'"),
        ("UPDATE s.orders SET region = 'us'", "only the rows with region = 'eu'"),
    ] {
        ensure!(
            there(sql).is_err_and(|error| error.to_string().contains(words)),
            "{sql} was allowed"
        );
    }
    copy(&cluster, &["back"])?;
    ensure!(here.simple("TRUNCATE s.orders")?.code() == "55000");
    ensure!(there("DELETE FROM s.orders").is_err());
    here.simple("INSERT INTO s.orders (region, n) VALUES ('eu', 1000)")?.ok()?;
    ensure!(here.value("SELECT sum(n) FROM s.orders")? == "1132");
    drop(other);
    copy(&cluster, &["finish", "--without-the-other"])?;
    let left = "SELECT count(*) + (SELECT count(*) FROM pg_roles WHERE rolname ~ '^copy_') FROM pg_replication_slots";
    ensure!(here.value(left)? == "0");
    here.simple("TRUNCATE s.orders")?.ok()?;
    Ok(())
}

#[test]
#[ignore = "long, pg18"]
fn a_timeout_of_the_following_side_does_not_end_its_workers() -> Result<()> {
    let bin = needs::pg18()?;
    let cluster = Cluster::of(1).start()?;
    let initdb = ["--encoding=UTF8".to_owned(), "--locale=C".to_owned()];
    let other = PlainServer::start(bin.as_ref(), &cluster.dir().join("plain"), &initdb, &[])?;
    let table = "CREATE TABLE t (id int PRIMARY KEY CHECK (pg_sleep(0.1)::text = ''), json text)";
    other.sql(&["CREATE DATABASE shop", "ALTER DATABASE shop SET transaction_timeout = '1s'"])?;
    crate::backups::write(
        &cluster,
        &format!("{table}; INSERT INTO t SELECT generate_series(1, 15)"),
    )?;
    let to = conninfo(&other, "postgres");
    copy(&cluster, &["start", "--database", "postgres", "--to", &to, "t"])?;
    ensure!(copy(&cluster, &["verify"])?[0]["rows"] == 15);
    copy(&cluster, &["finish", "--yes"])?;
    ensure!(other.sql(&["\\connect shop", "SHOW transaction_timeout"])? == "1s");
    Ok(())
}
