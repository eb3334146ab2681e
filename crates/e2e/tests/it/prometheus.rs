//! `/metrics` and the dashboard with Prometheus' own programs.

use std::fmt::Write as _;
use std::fs::{self, File};
use std::net::SocketAddr;
use std::process::{Child, Command};
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use quorate_e2e::cluster::free_port;
use quorate_e2e::status::get_within;
use quorate_e2e::{Cluster, Scenario, limits, local};
use serde_json::{Value, json};

use crate::backups::{archive, through};
use crate::common::{flows, patient, wait_alert};
use crate::slots::session;

const NEED: &str = "this test needs `promtool`: run `cargo xtask metrics`";
/// Some statistics are read only once a minute.
const VALUES: Duration = Duration::from_secs(150);

/// A program that ends with the test.
struct Running(Child);

impl Drop for Running {
    fn drop(&mut self) {
        let _ = self.0.kill();
        let _ = self.0.wait();
    }
}

/// Starts a Prometheus that scrapes all nodes.
fn prometheus(cluster: &Cluster, at: SocketAddr) -> Result<Running> {
    let targets: Vec<_> = cluster.nodes().iter().map(|node| node.web().to_string()).collect();
    let job = json!({ "job_name": "quorate", "scrape_interval": "2s", "static_configs": [{ "targets": targets }] });
    // JSON is YAML.
    let config = cluster.dir().join("prometheus.yml");
    fs::write(&config, json!({ "scrape_configs": [job] }).to_string())?;
    let mut command = Command::new("prometheus");
    command.arg("--config.file").arg(config).arg(format!("--web.listen-address={at}"));
    command.arg("--storage.tsdb.path").arg(cluster.dir().join("prometheus"));
    command.stderr(File::create(cluster.dir().join("prometheus.log"))?);
    Ok(Running(command.spawn().context(NEED)?))
}

/// Whether an expression has a series whose value is a number.
fn has_value(prometheus: SocketAddr, expression: &str) -> bool {
    let path = expression.bytes().fold("/api/v1/query?query=".to_owned(), |mut path, byte| {
        let _ = write!(path, "%{byte:02X}");
        path
    });
    let answer = get_within(prometheus, &path, limits::PAGE).unwrap_or_default();
    // A long answer comes in chunks, so this does not parse it.
    let values = answer.split("\"value\":[").skip(1).filter_map(|rest| rest.split('"').nth(1));
    values.filter_map(|value| value.parse::<f64>().ok()).any(f64::is_finite)
}

fn check_with_promtool(cluster: &Cluster, web: SocketAddr) -> Result<()> {
    let file = cluster.dir().join("metrics.txt");
    fs::write(&file, get_within(web, "/metrics", limits::PAGE)?)?;
    let mut promtool = Command::new("promtool");
    let said =
        promtool.args(["check", "metrics"]).stdin(File::open(file)?).output().context(NEED)?;
    ensure!(said.status.success(), "{}", String::from_utf8_lossy(&said.stderr));
    Ok(())
}

#[test]
#[ignore = "promtool, 1 min"]
fn every_panel_of_the_dashboard_has_a_value() -> Result<()> {
    let scenario =
        Scenario::new("a cluster with clients, a backup, a consumer and a late standby is scraped");
    let cluster = Cluster::of(3).early_alerts().start()?;
    let at = SocketAddr::from(([127, 0, 0, 1], free_port()?));
    let _prometheus = prometheus(&cluster, at)?;
    archive(&cluster, "[nodes.n3.contract]\nmax_lag_ms = 600")?;
    let workload = cluster.workload(patient(), &[]);
    flows(&cluster, &workload)?;
    cluster.command_until_done("n1", &["backup"])?;
    cluster.command_until_done("n1", &["drill", "restore", "--no-html"])?;
    let create = "SELECT pg_create_logical_replication_slot('cdc', 'test_decoding')";
    session(&cluster, "n1")?.value(create)?;
    let whose = ["--owner", "data team", "--consumer", "the warehouse"];
    let adopt = ["slots", "adopt", "cdc", "--max-bytes", "256MB", "--drop", "never"];
    cluster.command_until_done("n1", &[&adopt[..], &whose].concat())?;
    let mut consumer = through(&cluster, "n1", "pg_recvlogical")?;
    consumer.args(["-d", "postgres", "-S", "cdc", "--start", "-s", "1", "-f", "/dev/null"]);
    let _consumer = Running(consumer.spawn()?);
    local::pause_replay(&cluster.node("n3")?.socket_dir())?;
    wait_alert(&cluster, "n1", "lag-over-contract/n3", true)?;

    let dashboard: Value = serde_json::from_str(&cluster.says("n1", &["metrics", "dashboard"])?)?;
    let panels = dashboard["panels"].as_array().context("no panels")?;
    let targets = panels.iter().flat_map(|panel| panel["targets"].as_array().into_iter().flatten());
    let mut empty: Vec<_> = targets.filter_map(|target| target["expr"].as_str()).collect();
    ensure!(empty.len() >= panels.len(), "{dashboard}");
    scenario.step(format!("{} panels have {} queries", panels.len(), empty.len()));
    empty.extend([
        "quorate_gateway_query_microseconds_total",
        "quorate_gateway_query_seconds_total",
    ]);
    let waited = cluster.wait_until(VALUES, "every query has a value", || {
        empty.retain(|expression| !has_value(at, expression));
        empty.is_empty().then_some(())
    });
    waited.with_context(|| format!("{empty:#?}"))?;
    cluster.nodes().iter().try_for_each(|node| check_with_promtool(&cluster, node.web()))
}
