//! Transaction blocks at the level `fresh`, whose first reads a standby answers.

use anyhow::Result;

use crate::door::{Mode, in_both_modes};
use crate::fresh::Fresh;
use crate::raw::{Answer, Raw, Say};
use crate::reads::WHERE;
use crate::server::eventually;

in_both_modes! {
    a_standby_answers_until_the_block_needs_the_writer
    a_block_gets_the_same_answers_as_on_the_writer
    a_block_with_one_snapshot_stays_on_the_writer
    a_begin_may_share_its_group_with_a_query
}

/// Leaves the client in a block of which the standby has answered a query.
async fn begin_on_standby(fresh: &Fresh, raw: &mut Raw, begin: &str) {
    eventually("the standby answers within a block", async || {
        fresh.release().await.unwrap();
        assert_eq!(raw.ask(begin).await.unwrap().ok().status, 'T');
        let answer = raw.ask(WHERE).await.unwrap();
        assert_eq!(answer.status, 'T');
        if answer.value() == "off" {
            raw.ask("ROLLBACK").await.unwrap().ok();
        }
        (answer.value() == "on").then_some(())
    })
    .await;
}

async fn a_standby_answers_until_the_block_needs_the_writer(mode: Mode) -> Result<()> {
    let fresh = Fresh::new(mode).await?;
    let mut raw = fresh.reader().await?;
    begin_on_standby(&fresh, &mut raw, "BEGIN").await;
    let open = "SELECT count(*) FROM pg_stat_activity
        WHERE datname = current_database() AND state = 'idle in transaction'";
    assert_eq!(fresh.door.value(open).await?, "0");
    fresh.write("UPDATE counter SET v = 1").await?;
    assert_eq!(raw.value("SELECT v FROM counter").await?, "1");
    raw.ask("UPDATE counter SET v = 2").await?.ok();
    assert_eq!(raw.value("SELECT v || standby FROM counter, place").await?, "2off");
    assert_eq!(raw.ask("ROLLBACK").await?.status, 'I');
    assert_eq!(fresh.door.value("SELECT v FROM counter").await?, "1");

    // A standby that lags makes the block begin on the writer.
    begin_on_standby(&fresh, &mut raw, "BEGIN READ ONLY -- a comment").await;
    fresh.pause_replay().await?;
    fresh.write("UPDATE counter SET v = 3").await?;
    let answer = raw.ask("SELECT v || standby FROM counter, place").await?;
    assert_eq!((answer.value(), answer.status), ("3off", 'T'));
    assert_eq!(raw.ask("UPDATE counter SET v = 4").await?.code(), "25006");
    Ok(())
}

/// What a client can go on with after its first query.
fn continuations() -> Vec<Vec<Say>> {
    let queries = |all: &[&str]| all.iter().map(|sql| Say::new().query(sql)).collect();
    let three = "SELECT generate_series(1, 3)";
    let portal = |name: &str, rows| {
        let first = Say::new().parse("", three).bind(name, "", &[]).execute(name, rows).sync();
        vec![first, Say::new().execute(name, 0).sync()]
    };
    let extended = |sql| Say::new().statement(sql).sync();
    vec![
        queries(&["COMMIT", "COMMIT"]),
        queries(&["END"]),
        queries(&["ABORT"]),
        queries(&["BEGIN", "SELECT 1"]),
        queries(&["", "SELECT 1"]),
        queries(&["SELECT 1 / v FROM counter", "SELECT 1", "COMMIT"]),
        queries(&["SELECT 1 / v FROM counter", "ROLLBACK TO nowhere"]),
        queries(&["SELECT FROM missing", "SELECT 1"]),
        queries(&["SAVEPOINT a", "SELECT 1 / v FROM counter", "ROLLBACK TO a", "SELECT 1"]),
        queries(&["SET LOCAL work_mem = '7MB'", "SELECT current_setting('work_mem')", "COMMIT"]),
        queries(&["SELECT set_config('app.id', '7', true)", "SELECT current_setting('app.id')"]),
        queries(&["SET work_mem = '7MB'", "ROLLBACK", "SHOW work_mem"]),
        queries(&["SET TRANSACTION ISOLATION LEVEL REPEATABLE READ"]),
        queries(&["SELECT current_setting('transaction_read_only')"]),
        queries(&["DECLARE c CURSOR FOR SELECT 1", "FETCH c"]),
        queries(&["COMMIT AND CHAIN", "SELECT 1"]),
        queries(&["SELECT 1; COMMIT; SELECT 2"]),
        queries(&["VACUUM counter"]),
        queries(&["DISCARD ALL"]),
        queries(&["SELECT now() = now()", "SELECT now() < statement_timestamp()"]),
        queries(&["/* quorate: eventual */ SELECT 1"]),
        portal("", 1),
        portal("named", 0),
        vec![
            Say::new().parse("", three).bind("", "", &[]).sync(),
            Say::new().execute("", 0).sync(),
        ],
        vec![extended("SELECT 1 / v FROM counter"), extended("SELECT 1"), extended("COMMIT")],
        vec![extended("SELECT 1"), extended("SELECT 1"), Say::new().sync(), extended("COMMIT")],
        vec![
            Say::new().parse("one", "SELECT 1").describe(b'S', "one").sync(),
            Say::new().parse("same", "SELECT 1").sync(),
            Say::new().run("one", &[]),
            Say::new().run("same", &[]),
            Say::new().close(b'S', "one").close(b'S', "same").sync(),
            Say::new().run("one", &[]),
        ],
        vec![
            Say::new().parse("end", "COMMIT").sync(),
            Say::new().run("end", &[]),
            Say::new().close(b'S', "end").sync(),
        ],
    ]
}

/// All that a client can observe.
fn observed(answer: &Answer) -> String {
    let codes: Vec<_> = answer.errors.iter().chain(&answer.notices).map(|it| &it.code).collect();
    let rows: Vec<_> = answer.rows.iter().map(|row| row.cells()).collect();
    format!("{} {:?} {rows:?} {codes:?} {}", answer.tags, answer.commands, answer.status)
}

async fn a_block_gets_the_same_answers_as_on_the_writer(mode: Mode) -> Result<()> {
    let fresh = Fresh::new(mode).await?;
    for continuation in continuations() {
        let (mut raw, mut strong) = (fresh.reader().await?, fresh.door.raw().await?);
        strong.ask("SET quorate.consistency = strong").await?.ok();
        strong.ask("BEGIN").await?.ok();
        strong.ask(WHERE).await?.ok();
        begin_on_standby(&fresh, &mut raw, "BEGIN").await;
        for say in continuation.into_iter().chain([Say::new().query("ROLLBACK")]) {
            let expected = observed(&strong.exchange(say.clone()).await?);
            assert_eq!(observed(&raw.exchange(say.clone()).await?), expected, "{:?}", say.0);
        }
    }
    Ok(())
}

async fn a_block_with_one_snapshot_stays_on_the_writer(mode: Mode) -> Result<()> {
    let fresh = Fresh::new(mode).await?;
    let place_after = async |raw: &mut Raw, statements: &[&str]| {
        for sql in statements {
            raw.ask(sql).await.unwrap().ok();
        }
        let place = raw.value(WHERE).await.unwrap();
        raw.ask("COMMIT").await.unwrap().ok();
        place
    };
    for statements in [
        &["BEGIN ISOLATION LEVEL REPEATABLE READ READ ONLY"][..],
        &["BEGIN", "SET TRANSACTION ISOLATION LEVEL SERIALIZABLE"],
        &["SET default_transaction_isolation = 'repeatable read'", "BEGIN"],
    ] {
        let mut raw = fresh.reader().await?;
        begin_on_standby(&fresh, &mut raw, "START TRANSACTION").await;
        raw.ask("COMMIT").await?.ok();
        assert_eq!(place_after(&mut raw, statements).await, "off", "{statements:?}");
    }

    // The server's default changes while the client stays connected.
    let (mut raw, admin) = (fresh.reader().await?, fresh.door.admin().await?);
    begin_on_standby(&fresh, &mut raw, "BEGIN").await;
    raw.ask("COMMIT").await?.ok();
    admin
        .batch_execute("ALTER SYSTEM SET default_transaction_isolation = 'repeatable read'")
        .await?;
    admin.batch_execute("SELECT pg_reload_conf()").await?;
    // A single block also goes there while the gateway asks for the default again.
    const IN_A_ROW: usize = 20;
    eventually("blocks go to the writer, and other reads do not", async || {
        for _ in 0..IN_A_ROW {
            (place_after(&mut raw, &["BEGIN"]).await == "off").then_some(())?;
            (raw.value(WHERE).await.ok()? == "on").then_some(())?;
            tokio::time::sleep(std::time::Duration::from_millis(10)).await;
        }
        Some(())
    })
    .await;
    Ok(())
}

async fn a_begin_may_share_its_group_with_a_query(mode: Mode) -> Result<()> {
    let fresh = Fresh::new(mode).await?;
    let mut raw = fresh.reader().await?;
    eventually("the standby answers", async || {
        let say = Say::new().statement("BEGIN").statement(WHERE).sync();
        let answer = raw.exchange(say).await.unwrap();
        assert_eq!((&*answer.tags, answer.status), ("12C12DCZ", 'T'));
        assert_eq!(raw.ask("COMMIT").await.unwrap().ok().status, 'I');
        (answer.value() == "on").then_some(())
    })
    .await;
    Ok(())
}
