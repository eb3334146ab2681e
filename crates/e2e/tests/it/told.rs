//! Reports about failovers, lag and the writer must be true.

use std::fs;

use anyhow::{Context, Result, ensure};
use quorate_e2e::workload::sql_through;
use quorate_e2e::{Cluster, Scenario, limits, local};
use serde_json::Value;

use crate::common::ask;

/// The messages about an alert that a receiver got.
fn heard(file: &std::path::Path, rule: &str) -> Vec<Value> {
    let text = fs::read_to_string(file).unwrap_or_default();
    let messages = text.lines().filter_map(|line| serde_json::from_str(line).ok());
    messages.filter(|message: &Value| message["rule"] == rule).collect()
}

#[test]
fn a_cut_off_writer_is_replaced_and_everybody_is_told_so() -> Result<()> {
    let scenario = Scenario::new(
        "after a switchover, the writer is cut off: a receiver gets one message about the failover \
         and none about the switchover; the old writer names no writer, and the new one reports \
         its lag",
    );
    let dir = tempfile::tempdir()?;
    let file = dir.path().join("heard");
    let notify = format!(
        "[[notify]]\nname = \"test\"\ncommand = [\"sh\", \"-c\", \"cat >> {0}; echo >> {0}\"]\n",
        file.display()
    );
    let cluster = Cluster::of(3).config(&notify).start()?;
    let first = cluster.wait_healthy()?.writer.context("no writer")?;
    cluster.command(&first, &["switchover"])?;
    let old = cluster.wait_healthy()?.writer.context("no writer")?;
    ensure!(old != first, "{first} still writes");
    cluster.cut_off(&old);
    let new = cluster.wait_other_writer(&old)?;
    scenario.step(format!("{old} is cut off, and {new} writes"));

    cluster.wait_until(limits::RECOVER, "the old writer knows that it knows no writer", || {
        let status = ask(&cluster, &old, "/api/status")?;
        let writes = status["nodes"][&old]["status"]["doing"] == "writing";
        let warned = status["warnings"].to_string().contains("knows no serving writer");
        (status["writer"].is_null() && !writes && warned).then_some(())
    })?;
    let socket = cluster.node(&new)?.socket_dir();
    local::query(&socket, "SELECT pg_logical_emit_message(false, 'test', repeat('x', 20000))")?;
    let lag =
        cluster.wait_until(limits::RECOVER, "the old writer lacks what was written", || {
            let status = ask(&cluster, &new, "/api/status")?;
            status["nodes"][&old]["lag"]["bytes"].as_u64().filter(|bytes| *bytes > 20_000)
        })?;
    ensure!(lag < 2_000_000, "it lacks {lag} bytes");
    scenario.step(format!("{old} names no writer, and lacks {lag} bytes"));

    cluster.wait_until(limits::RECOVER, "the failover is told", || {
        (!heard(&file, "failover-happened").is_empty()).then_some(())
    })?;
    cluster.heal();
    cluster.wait_healthy()?;
    let told = heard(&file, "failover-happened");
    ensure!(told.len() == 1, "told {} times: {told:?}", told.len());
    let sentence = told[0]["sentence"].as_str().unwrap_or_default();
    ensure!(sentence.starts_with(&format!("{new} took over from {old} (")), "{sentence}");
    scenario.step(format!("told once: {sentence}"));
    cluster.check_logs()
}

#[test]
fn alter_system_on_one_node_is_told() -> Result<()> {
    let scenario = Scenario::new(
        "ALTER SYSTEM changes one server: the review says that the cluster's settings are not in force",
    );
    let cluster = Cluster::of(3).start()?;
    let writer = cluster.wait_healthy()?.writer.context("no writer")?;
    let other = cluster.others(&writer).swap_remove(0);
    let settings = |verdict: &str| {
        let items = ask(&cluster, &other, "/api/review")?;
        let item = items.as_array()?.iter().find(|item| item["id"] == "settings")?.clone();
        (item["verdict"] == verdict).then(|| item["evidence"].to_string())
    };
    cluster.wait_until(limits::RECOVER, "settings are in force", || settings("proved"))?;
    let gateway = cluster.node(&writer)?.gateway();
    sql_through(cluster.login(), gateway, "ALTER SYSTEM SET work_mem = '5MB'")?;
    let said = cluster.wait_until(limits::RECOVER, "it is told", || settings("refuted"))?;
    ensure!(said.contains(&format!("ALTER SYSTEM has set work_mem on {writer}")), "{said}");
    scenario.step(said);
    sql_through(cluster.login(), gateway, "ALTER SYSTEM RESET work_mem")?;
    cluster.wait_until(limits::RECOVER, "settings are in force again", || settings("proved"))?;
    cluster.check_logs()
}

#[test]
fn a_missing_library_is_reported_before_a_failover() -> Result<()> {
    let _scenario = Scenario::new("a function needs a library that the standby's host lacks");
    let cluster = Cluster::of(2).witness().start()?;
    let writer = cluster.wait_healthy()?.writer.context("no writer")?;
    // All nodes share this host, and PostgreSQL creates no function without its library.
    let sql = "CREATE EXTENSION cube; CREATE EXTENSION hstore; \
               UPDATE pg_proc SET probin = '$libdir/absent' WHERE proname = 'cube_dim'";
    sql_through(cluster.login(), cluster.node(&writer)?.gateway(), sql)?;
    cluster.wait_until(limits::RECOVER, "the status names the library", || {
        let warnings = ask(&cluster, &writer, "/api/status")?["warnings"].to_string();
        warnings.contains("lacks libraries that functions or settings need: absent.").then_some(())
    })?;
    cluster.check_logs()
}

#[test]
fn who_is_left_alone_follows_nobody() -> Result<()> {
    let scenario = Scenario::new(
        "the writer and a standby are lost: the last node reports that it receives no WAL, knows \
         no writer, and knows no copy's lag",
    );
    let mut cluster = Cluster::of(3).start()?;
    let writer = cluster.wait_healthy()?.writer.context("no writer")?;
    let others = cluster.others(&writer);
    cluster.host_gone(&others[0])?;
    cluster.host_gone(&writer)?;
    let last = &others[1];
    let row = cluster.wait_until(limits::RECOVER, "the last node says so", || {
        let status = ask(&cluster, last, "/api/status")?;
        let row = &status["nodes"][last]["status"];
        let knows_none = status["writer"].is_null() && status["nodes"][last]["lag"].is_null();
        (knows_none && row["doing"] == "detached").then(|| row["because"]["sentence"].to_string())
    })?;
    ensure!(row.contains("receives no WAL: "), "{row}");
    scenario.step(row);
    Ok(())
}
