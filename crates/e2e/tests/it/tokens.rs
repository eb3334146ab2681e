//! Consistency tokens after a change of writer, and sessions whose data was lost.

use std::collections::BTreeSet;

use anyhow::{Context, Result, ensure};
use quorate_e2e::cable::Affected;
use quorate_e2e::wire::{self, Said, Session, fatal};
use quorate_e2e::{Cluster, Scenario, limits, local, needs};

const COUNT: &str = "SELECT count(*) FROM seen";

fn session(cluster: &Cluster, through: &str) -> Result<Session> {
    let gateway = cluster.gateways(&[through]).swap_remove(0);
    let mut session = Session::open(gateway.addr, cluster.login())?;
    session.simple("SET quorate.consistency = 'causal'")?.ok()?;
    Ok(session)
}

/// Writes a row, and returns the token of a session that has seen it.
fn write(session: &mut Session) -> Result<String> {
    session.simple("INSERT INTO seen VALUES (1)")?.ok()?;
    session.value("SHOW quorate.token")
}

/// PostgreSQL 18 keeps an implicit block open from an Execute to the next Sync.
#[test]
#[ignore = "pg18"]
fn writes_commit_after_a_session_has_read_its_token() -> Result<()> {
    const SHOW: &str = "SHOW quorate.token";
    const INSERT: &str = "INSERT INTO seen VALUES (1)";
    let bin = needs::pg18()?;
    let cluster = Cluster::of(1).postgres_bin("n1", &bin).start()?;
    let (mut writes, mut other) = (session(&cluster, "n1")?, session(&cluster, "n1")?);
    writes.simple("CREATE TABLE seen (i int)")?.ok()?;
    let query = |sql| wire::framed(b'Q', &wire::text(sql));
    writes
        .simple(&format!("CREATE FUNCTION adds() RETURNS void LANGUAGE sql AS '{INSERT}'"))?
        .ok()?;
    let ways = [
        vec![query(SHOW), query(INSERT)],
        vec![query("SELECT current_setting('quorate.token'), adds()")],
        vec![query("SHOW quorate.token; SELECT adds()")],
        vec![query("BEGIN"), query(SHOW), query("COMMIT"), query(SHOW), query(INSERT)],
        vec![[wire::closed("none"), query(SHOW)].concat(), query(INSERT)],
        vec![[wire::parse("", "SELECT 1"), query(SHOW)].concat(), query(INSERT)],
    ];
    let mut rows = 0;
    for (number, requests) in ways.iter().enumerate() {
        for requests_per_write in [1, requests.len()] {
            let mut last = None;
            for chunk in requests.chunks(requests_per_write) {
                writes.send_bytes(&chunk.concat())?;
                for _ in chunk {
                    last = writes.answer()?.ok()?.0.pop();
                }
            }
            rows += 1;
            ensure!(other.value(COUNT)? == rows.to_string(), "way {number} has not committed");
            ensure!(last == Some(Said::Ready('I')), "way {number} ends with {last:?}");
        }
    }
    Ok(())
}

#[test]
fn a_token_is_good_under_every_later_writer() -> Result<()> {
    let scenario = Scenario::new(
        "a session passes its token on after the writer's host is lost, and again after a \
         switchover back: each session with the token sees the row",
    );
    let mut cluster = Cluster::of(3).start()?;
    let first = cluster.wait_healthy()?.writer.unwrap_or_default();
    let others = cluster.others(&first);
    let mut old = session(&cluster, &others[0])?;
    old.simple("CREATE TABLE seen (i int)")?.ok()?;
    let token = write(&mut old)?;
    cluster.host_gone(&first)?;
    let second = cluster.wait_other_writer(&first)?;
    scenario.step(format!("{second} writes after {first}; the token is {token}"));
    for node in &others {
        let mut new = session(&cluster, node)?;
        new.simple(&format!("SET quorate.token = '{token}'"))?.ok()?;
        for _ in 0..50 {
            ensure!(new.value(COUNT)? == "1", "a session through {node} misses the row");
        }
    }
    ensure!(old.value(COUNT)? == "1", "the session that wrote it misses it");
    let token = write(&mut old)?;
    cluster.restart(&first)?;
    cluster.wait_healthy()?;
    cluster.command_until_done(&second, &["switchover", "--to", &first])?;
    cluster.wait_other_writer(&second)?;
    for node in cluster.others("") {
        let mut new = session(&cluster, &node)?;
        new.simple(&format!("SET quorate.token = '{token}'"))?.ok()?;
        for _ in 0..50 {
            ensure!(new.value(COUNT)? == "2", "a session through {node} misses a row");
        }
    }
    Ok(())
}

#[test]
fn a_token_takes_nothing_away() -> Result<()> {
    let scenario = Scenario::new(
        "a session uses a token that is older than its own last write: it still sees that write, \
         although a replica has only the data up to the token",
    );
    let cluster = Cluster::of(2).start()?;
    let writer = cluster.wait_healthy()?.writer.unwrap_or_default();
    let replica = cluster.others(&writer).swap_remove(0);
    let mut writes = session(&cluster, &writer)?;
    writes.simple("CREATE TABLE seen (i int)")?.ok()?;
    let old = write(&mut writes)?;
    let mut reads = session(&cluster, &replica)?;
    reads.simple("SET quorate.read_from = 'replica'")?.ok()?;
    cluster.wait_until(limits::RECOVER, "the replica shows it", || {
        (reads.value(COUNT).ok()? == "1").then_some(())
    })?;
    let socket = cluster.node(&replica)?.socket_dir();
    local::pause_replay(&socket)?;
    let new = write(&mut writes)?;
    scenario.step(format!("{old}, then {new}"));
    writes.simple(&format!("SET quorate.token = '{old}'"))?.ok()?;
    ensure!(writes.value("SHOW quorate.token")? == new, "its token went back");
    ensure!(writes.value(COUNT)? == "2", "the session lost its own write");
    writes.simple("SET quorate.token = ''")?.ok()?;
    ensure!(writes.simple("SHOW quorate.token")?.ok()?.value().is_none_or(|token| token != new));
    Ok(())
}

#[test]
fn a_token_of_a_lost_past_is_refused() -> Result<()> {
    let scenario = Scenario::new(
        "async: a writer is lost with a commit that no standby received: the session that made the \
         commit and those with its token get an error, and continue once they drop the token",
    );
    let mut cluster = Cluster::of(3).start()?;
    let old = cluster.wait_healthy()?.writer.unwrap_or_default();
    let document = "timing = \"async\"\nmax_lag_on_failover = 100000000\n";
    cluster.apply(&old, document).or_else(|e| cluster.explain(e))?;
    cluster.wait_until(limits::RECOVER, "the writer's copy is enough", || {
        let status = cluster.status()?;
        let [rule] = &status.authority.rules[..] else { return None };
        (rule.policy == "writer_only").then_some(())
    })?;
    cluster.wait_healthy()?;
    let others = cluster.others(&old);
    let mut writes = session(&cluster, &others[0])?;
    writes.simple("CREATE TABLE seen (i int)")?.ok()?;
    let kept = write(&mut writes)?;
    // Its copies have received this much.
    let mut reads = session(&cluster, &others[1])?;
    cluster.wait_until(limits::RECOVER, "a replica shows it", || {
        reads.simple("SET quorate.read_from = 'replica'").ok()?.ok().ok()?;
        (reads.value(COUNT).ok()? == "1").then_some(())
    })?;
    let wal = Affected::Only(BTreeSet::from(["wal"]));
    cluster.partition_for(&format!("{old} | {}", others.join(" ")), &wal);
    let lost = write(&mut writes)?;
    cluster.host_gone(&old)?;
    let new = cluster.wait_other_writer(&old)?;
    scenario.step(format!("{new} writes without what {old} acknowledged last; token {lost}"));
    let answer = fatal(writes.simple(COUNT))?;
    ensure!(answer.code() == "QR010", "a lost past was answered with {answer}");
    cluster.keep_connections()?;
    let (mut other, answer) =
        cluster.wait_until(limits::RECOVER, "a connection stays open", || {
            let mut other = session(&cluster, &others[1]).ok()?;
            other.simple(&format!("SET quorate.token = '{lost}'")).ok()?;
            let answer = other.simple(COUNT).ok()?;
            Some((other, answer))
        })?;
    ensure!(answer.code() == "QR010", "a lost past was answered with {answer}");
    other.simple("SET quorate.token = ''")?.ok()?;
    let value = other.value(COUNT).context("after it was given up")?;
    ensure!(value == "1", "{value} rows");
    other.simple(&format!("SET quorate.token = '{kept}'"))?.ok()?;
    ensure!(other.value(COUNT)? == "1", "a token of what was kept is no good");
    Ok(())
}
