//! No answer is a success for a commit that is lost, or can still be lost.

use anyhow::Result;
use quorate_core::Term;
use quorate_gateway::Verdict;

use crate::door::{Door, Mode, in_both_modes};
use crate::raw::{Raw, Say};

in_both_modes! {
    each_commit_of_a_lost_block_fails
    an_error_waits_for_a_request
    an_ended_wait_holds_reads_and_notifications
    what_the_gateway_cannot_read_waits_for_a_quorum
    a_write_after_the_query_for_the_id_waits_for_a_quorum
    a_single_write_waits_for_a_quorum_after_its_commit
    ordinary_statements_wait_only_in_postgresql
    a_lowered_value_reaches_no_later_transaction
    the_token_leaves_the_protocol_as_it_was
    a_sync_commits_also_after_a_simple_query
    a_rejected_parse_drops_the_unnamed_statement
    no_query_of_the_gateway_precedes_an_isolation_level
    a_read_that_writes_is_not_repeated
    no_session_hides_warnings_from_the_log
}

const INSERT: &str = "INSERT INTO t VALUES (1)";
const COUNT: &str = "SELECT count(*) FROM t";

async fn with_table(mode: Mode) -> Result<(Door, Raw)> {
    let door = Door::open(mode).await?;
    door.define("CREATE TABLE t (i bigint); CREATE SEQUENCE s").await?;
    let raw = door.raw().await?;
    Ok((door, raw))
}

async fn fail_over(door: &Door) {
    door.no_writer();
    door.writer(Term(door.cluster_term().0 + 1));
    door.heard().await;
}

fn query(sql: &str) -> Say {
    Say::new().query(sql)
}

fn flush(say: Say) -> Say {
    say.message(b'H', b"")
}

async fn each_commit_of_a_lost_block_fails(mode: Mode) -> Result<()> {
    let (door, mut raw) = with_table(mode).await?;
    let ignored: [fn() -> Say; 5] = [
        || query("SELECT 1"),
        || query("ROLLBACK TO a; SELECT 1"),
        || query("SELECT 1; COMMIT"),
        || Say::new().parse("", "COMMIT").sync(),
        || Say::new().parse("", "ROLLBACK").sync(),
    ];
    let commits: [fn() -> Say; 4] = [
        || query("END"),
        || query("COMMIT; SELECT 1"),
        || query("PREPARE TRANSACTION 'x'"),
        || Say::new().statement("COMMIT").sync(),
    ];
    for (ignored, commit) in ignored.iter().flat_map(|it| commits.map(|commit| (it, commit))) {
        for sql in ["BEGIN", INSERT, "SAVEPOINT a"] {
            raw.ask(sql).await?.ok();
        }
        fail_over(&door).await;
        assert_eq!(raw.ask("SELECT 1").await?.code(), "40001");
        assert_eq!(raw.ask("ROLLBACK TO a").await?.code(), "40001");
        assert_eq!(raw.exchange(ignored()).await?.status, 'E');
        let answer = raw.exchange(commit()).await?;
        assert_eq!((answer.code(), answer.status), ("40001", 'I'), "{:?}", commit().0);
    }
    assert_eq!(raw.value(COUNT).await?, "0");
    Ok(())
}

/// asyncpg sends no Sync after it has prepared a statement, and drops errors that come meanwhile.
async fn an_error_waits_for_a_request(mode: Mode) -> Result<()> {
    let (door, mut raw) = with_table(mode).await?;
    let prepare = |name| flush(Say::new().parse(name, INSERT).describe(b'S', name));
    raw.ask("BEGIN").await?.ok();
    raw.say(prepare("a")).await?;
    raw.until(b'n').await?;
    fail_over(&door).await;
    assert!(raw.is_silent().await);
    assert_eq!(raw.ask("COMMIT").await?.code(), "40001");

    raw.say(flush(Say::new().statement(INSERT))).await?;
    raw.until(b'C').await?;
    fail_over(&door).await;
    assert!(raw.is_silent().await);
    assert_eq!(raw.exchange(Say::new().sync()).await?.code(), "08007");

    raw.say(prepare("b")).await?;
    raw.until(b'n').await?;
    fail_over(&door).await;
    assert!(raw.is_silent().await);
    raw.exchange(Say::new().run("b", &[])).await?.ok();
    assert_eq!(door.value(COUNT).await?, "1");
    Ok(())
}

async fn an_ended_wait_holds_reads_and_notifications(mode: Mode) -> Result<()> {
    let (door, mut reader) = with_table(mode).await?;
    let mut listener = door.raw().await?;
    listener.ask("LISTEN news").await?.ok();
    reader.ask(COUNT).await?.ok();
    door.cluster.verdict.send_replace(Verdict::Hold);
    door.admin().await?.batch_execute(&format!("{INSERT}; NOTIFY news")).await?;
    reader.say(query(COUNT)).await?;
    assert!(reader.is_silent().await && listener.is_silent().await);
    door.cluster.verdict.send_replace(Verdict::Pass);
    assert_eq!(reader.answer().await?.value(), "1");
    listener.until(b'A').await?;
    Ok(())
}

async fn what_the_gateway_cannot_read_waits_for_a_quorum(mode: Mode) -> Result<()> {
    let (door, _) = with_table(mode).await?;
    door.define("CREATE FUNCTION number() RETURNS bigint RETURN nextval('s')").await?;
    let long = format!("SELECT '{}'; SET LOCAL synchronous_commit = off", "x".repeat(300_000));
    let trigger = "CREATE FUNCTION f() RETURNS trigger LANGUAGE plpgsql AS $$BEGIN \
        PERFORM set_config('synchronous' || '_commit', 'off', true); RETURN NULL; END$$; \
        CREATE TRIGGER f AFTER INSERT ON t EXECUTE FUNCTION f()";
    let lowering = [
        "SELECT set_config('synchronous_commit', 'off', true)",
        "SELECT 1; SET LOCAL synchronous_commit = off",
        "SELECT set_config('synchronous_commit'::text, 'off', true)",
        "SELECT set_config(E'synchronous\\137commit', 'off', true)",
        "SET LOCAL U&\"synchronous\\005fcommit\" = off",
        "DO $$BEGIN EXECUTE 'SET LOCAL synchronous' || '_commit = off'; END$$",
        &long,
    ];
    let prepare = "PREPARE p AS SELECT set_config($1, 'off', true)";
    let view = format!(
        "CREATE FUNCTION g() RETURNS bigint LANGUAGE sql AS '{INSERT} RETURNING i'; \
         CREATE VIEW v AS SELECT g()"
    );
    let others = [
        vec![prepare, "BEGIN", "EXECUTE p('synchronous' || '_commit')", INSERT, "COMMIT"],
        vec!["SELECT nextval('s')"],
        vec!["SELECT number()"],
        vec!["BEGIN", "SELECT nextval('s')", "COMMIT"],
        vec![trigger, INSERT],
        vec![&view, "SELECT * FROM v"],
    ];
    let blocks = lowering.map(|sql| vec!["BEGIN", sql, INSERT, "COMMIT"]);
    for (case, statements) in blocks.into_iter().chain(others).enumerate() {
        let mut raw = door.raw().await?;
        let (last, first) = statements.split_last().unwrap();
        for sql in first {
            raw.ask(sql).await?.ok();
        }
        door.cluster.replicated.send_replace(None);
        raw.say(query(last)).await?;
        assert!(raw.is_silent().await, "case {case}");
        door.cluster.replicated.send_replace(Some(true));
        raw.answer().await?.ok();
    }
    door.cluster.replicated.send_replace(Some(false));
    assert_eq!(door.raw().await?.ask(INSERT).await?.code(), "08007");
    Ok(())
}

async fn a_write_after_the_query_for_the_id_waits_for_a_quorum(mode: Mode) -> Result<()> {
    let (door, _) = with_table(mode).await?;
    let functions = format!(
        "CREATE FUNCTION writes() RETURNS int LANGUAGE plpgsql AS 'BEGIN {INSERT}; RETURN 1; END'; \
         CREATE FUNCTION hides() RETURNS int STABLE LANGUAGE plpgsql AS 'BEGIN RETURN writes(); END'"
    );
    door.define(&functions).await?;
    let lowers = "SELECT set_config('synchronous' || '_commit', 'off', true)";
    let mut early = Vec::new();
    for write in ["SELECT hides()", "DECLARE c CURSOR WITH HOLD FOR SELECT writes()"] {
        let mut raw = door.raw().await?;
        for sql in ["BEGIN", lowers, write] {
            raw.ask(sql).await?.ok();
        }
        door.cluster.replicated.send_replace(Some(false));
        if raw.ask("COMMIT").await?.code() != "08007" {
            early.push(write);
        }
        door.cluster.replicated.send_replace(Some(true));
    }
    assert!(early.is_empty(), "acknowledged without a quorum: {early:?}");
    assert_eq!(door.value(COUNT).await?, "2");
    Ok(())
}

async fn a_single_write_waits_for_a_quorum_after_its_commit(mode: Mode) -> Result<()> {
    let (door, mut raw) = with_table(mode).await?;
    // The commit takes long enough for the command tag to arrive by itself.
    let trigger = "CREATE FUNCTION hurry() RETURNS trigger LANGUAGE plpgsql AS $$ BEGIN \
        PERFORM pg_sleep(0.05); SET LOCAL synchronous_commit = off; RETURN NULL; END $$; \
        CREATE CONSTRAINT TRIGGER hurry AFTER INSERT ON t INITIALLY DEFERRED \
        FOR EACH ROW EXECUTE FUNCTION hurry()";
    door.define(trigger).await?;
    door.cluster.replicated.send_replace(None);
    raw.say(Say::new().statement(INSERT).sync()).await?;
    assert!(raw.is_silent().await);
    door.cluster.replicated.send_replace(Some(true));
    assert_eq!(raw.answer().await?.ok().commands, ["INSERT 0 1"]);
    Ok(())
}

async fn ordinary_statements_wait_only_in_postgresql(mode: Mode) -> Result<()> {
    let (door, mut raw) = with_table(mode).await?;
    door.cluster.replicated.send_replace(Some(false));
    let computed = "SELECT set_config('app.' || 'user', 'x', true)";
    for sql in ["SET client_min_messages = error", "INSERT INTO t VALUES (nextval('s'))"]
        .into_iter()
        .chain(["BEGIN", "SELECT nextval('s')", INSERT, "COMMIT"])
        .chain(["BEGIN", computed, INSERT, "ROLLBACK", "BEGIN"])
    {
        raw.ask(sql).await?.ok();
    }
    // As PostgREST begins each request.
    let sql = "SELECT set_config('search_path', $1, true), set_config($2, $3, true)";
    let request = Say::new().parse("", sql).run("", &["public", "request.method", "POST"]);
    raw.exchange(request).await?.ok();
    raw.ask(INSERT).await?.ok();
    raw.ask("COMMIT").await?.ok();
    assert!(door.cluster.fates.lock().unwrap().is_empty());
    Ok(())
}

async fn a_lowered_value_reaches_no_later_transaction(mode: Mode) -> Result<()> {
    let door = Door::open(mode).await?;
    for sql in [
        "SELECT set_config('synchronous' || '_commit', 'off', false)",
        "SELECT set_config(E'synchronous\\137commit', 'off', false)",
        "UPDATE pg_settings SET setting = 'off' WHERE name LIKE 'synchronous_com%'",
        "SET U&\"synchronous\\005fcommit\" = off",
        &format!("SELECT '{}'; SET synchronous_commit = off", "x".repeat(300_000)),
    ] {
        let mut raw = door.raw().await?;
        raw.ask(sql).await?.ok();
        assert_eq!(raw.value("SHOW synchronous_commit").await?, "on", "{sql:.60}");
    }
    Ok(())
}

async fn the_token_leaves_the_protocol_as_it_was(mode: Mode) -> Result<()> {
    const SHOW: &str = "SHOW quorate.token";
    let (door, mut raw) = with_table(mode).await?;
    raw.say(flush(Say::new().parse("a", SHOW).describe(b'S', "a"))).await?;
    raw.until(b'T').await?;
    assert_eq!(raw.ask(INSERT).await?.ok().status, 'I');
    let after_commit = Say::new().statement("BEGIN").statement("COMMIT").query(SHOW);
    assert_eq!(raw.exchange(after_commit).await?.ok().status, 'I');
    // The insert belongs to the transaction of the query that fails.
    let failing = Say::new().statement(INSERT).query(&format!("{SHOW}; SELECT 1/0"));
    assert_eq!(raw.exchange(failing).await?.code(), "22012");
    assert_eq!(door.value(COUNT).await?, "1");
    Ok(())
}

async fn a_sync_commits_also_after_a_simple_query(mode: Mode) -> Result<()> {
    let (door, mut raw) = with_table(mode).await?;
    raw.exchange(Say::new().statement(INSERT).query(INSERT).sync()).await?.ok();
    assert_eq!(raw.answer().await?.ok().status, 'I');
    assert_eq!(door.value(COUNT).await?, "2");
    Ok(())
}

async fn a_rejected_parse_drops_the_unnamed_statement(mode: Mode) -> Result<()> {
    let (door, mut raw) = with_table(mode).await?;
    for rejected in ["SET log_min_messages = error", "/* quorate: nonsense */ SELECT 1"] {
        raw.exchange(Say::new().statement(INSERT).sync()).await?.ok();
        assert_eq!(raw.exchange(Say::new().parse("", rejected).sync()).await?.tags, "EZ");
        assert_eq!(raw.exchange(Say::new().run("", &[])).await?.code(), "26000");
    }
    assert_eq!(door.value(COUNT).await?, "2");
    Ok(())
}

async fn no_query_of_the_gateway_precedes_an_isolation_level(mode: Mode) -> Result<()> {
    let (_door, mut raw) = with_table(mode).await?;
    raw.ask("BEGIN").await?.ok();
    raw.ask(&format!("SET TRANSACTION ISOLATION LEVEL SERIALIZABLE; {INSERT}; COMMIT")).await?.ok();
    Ok(())
}

async fn a_read_that_writes_is_not_repeated(mode: Mode) -> Result<()> {
    let (door, mut raw) = with_table(mode).await?;
    let functions = format!(
        "CREATE FUNCTION note() RETURNS int LANGUAGE sql AS '{INSERT} RETURNING 1'; \
         CREATE FUNCTION lookup(writes bool) RETURNS int STABLE LANGUAGE plpgsql AS \
         $$BEGIN RETURN CASE WHEN writes THEN note() ELSE 0 END; END$$"
    );
    door.define(&functions).await?;
    for writes in [false, true] {
        door.cluster.verdict.send_replace(Verdict::Pass);
        raw.ask("SELECT 1").await?.ok();
        door.cluster.verdict.send_replace(Verdict::Hold);
        let sql = format!("SELECT lookup({writes})");
        raw.say(query(&sql)).await?;
        door.in_server(&format!("state = 'idle' AND query = '{sql}'")).await;
        fail_over(&door).await;
        door.cluster.verdict.send_replace(Verdict::Pass);
        let answer = raw.answer().await?;
        let expected = if writes { ("08007", answer.code()) } else { ("0", answer.value()) };
        assert_eq!(expected.0, expected.1);
    }
    assert_eq!(door.value(COUNT).await?, "1");
    raw.ask(INSERT).await?.ok();
    Ok(())
}

async fn no_session_hides_warnings_from_the_log(mode: Mode) -> Result<()> {
    let door = Door::with(mode, |wanted| wanted.hold_ms = 300).await?;
    let mut raw = door.raw().await?;
    assert_eq!(raw.ask("SET log_min_messages = error").await?.code(), "42501");
    let login = [("user", "postgres"), ("database", &door.database), ("log_min_messages", "log")];
    assert!(Raw::session(door.address, &login).await.is_err());
    let alter = format!("ALTER DATABASE {} SET log_min_messages = error", door.database);
    door.admin().await?.batch_execute(&alter).await?;
    fail_over(&door).await;
    assert_eq!(raw.ask("SELECT 1").await?.code(), "57P03");
    Ok(())
}
