//! All hosts are patched by the guide, while clients work through HAProxy and psycopg's pool.

use std::collections::BTreeMap;
use std::fs::{self, File};
use std::os::unix::fs::{PermissionsExt, symlink};
use std::process::{Child, Command, Stdio};

use anyhow::{Context, Result, ensure};
use quorate_e2e::cluster::free_port;
use quorate_e2e::wire::Session;
use quorate_e2e::{Cluster, Scenario, limits, needs};

use crate::ca::FormerCertificate;
use crate::common::ask;

const HOSTS: [&str; 3] = ["n1", "n2", "n3"];

/// A program that ends with the test.
struct Running(Child);

impl Drop for Running {
    fn drop(&mut self) {
        let _ = self.0.kill();
        let _ = self.0.wait();
    }
}

#[test]
#[ignore = "long, balancers, pg-minors, psycopg, 2 min"]
fn new_programs_and_a_new_ca_fail_no_transaction() -> Result<()> {
    let scenario =
        Scenario::new("each host gets a new minor version and a restart, then all a new CA");
    let old = needs::path("pg-minors", "QUORATE_E2E_POSTGRES_UNPATCHED")?;
    let new = needs::path("pg-minors", "QUORATE_E2E_POSTGRES_PATCHED")?;
    let programs = tempfile::tempdir()?;
    fs::set_permissions(&programs, fs::Permissions::from_mode(0o755))?;
    let mut builder = Cluster::of(3);
    for host in HOSTS {
        symlink(&old, programs.path().join(host))?;
        builder = builder.postgres_bin(host, &programs.path().join(host));
    }
    let mut cluster = builder.start()?;
    let mut admin = Session::open(cluster.node("n1")?.gateway(), cluster.login())?;
    admin.simple("CREATE TABLE orders (id bigserial PRIMARY KEY, paid bool)")?.ok()?;
    let port = free_port()?;
    let _haproxy = haproxy(&cluster, port)?;
    let mut load = load(&cluster, port)?;
    for host in HOSTS {
        wait_for_orders(&cluster)?;
        let before = version(&cluster, host).context("no version")?;
        scenario.step(cluster.command(host, &["drain", host]).or_else(|e| cluster.explain(e))?);
        cluster.stop_quorate(host)?;
        fs::remove_file(programs.path().join(host))?;
        symlink(&new, programs.path().join(host))?;
        cluster.restart(host)?;
        cluster.command(host, &["undrain", host]).or_else(|e| cluster.explain(e))?;
        let after = version(&cluster, host).context("no version")?;
        ensure!(before != after, "{host} still runs {before}");
        scenario.step(format!("{host} went from {before} to {after}"));
    }
    let former = FormerCertificate::take(&cluster, "n1")?;
    cluster.command("n1", &["ca", "rotate", "--prepare"])?;
    cluster.command("n1", &["ca", "rotate", "--yes"])?;
    former.check_refused(&cluster)?;
    wait_for_orders(&cluster)?;

    drop(load.0.stdin.take());
    let outcomes: BTreeMap<String, u64> =
        serde_json::from_reader(load.0.stdout.take().context("no output")?)?;
    scenario.step(format!("{outcomes:?}"));
    // The gateway may close a connection between the pool's check and its use.
    let is_expected = |it: &String| it == "committed" || it == "before BEGIN: 57P01";
    ensure!(outcomes.keys().all(is_expected), "{outcomes:?}");
    ensure!(paid_orders(&cluster)? == outcomes["committed"], "the rows differ from the commits");
    cluster.check_logs()
}

fn version(cluster: &Cluster, host: &str) -> Option<String> {
    let status = ask(cluster, host, "/api/status")?;
    status["nodes"][host]["status"]["server"]["version"].as_str().map(str::to_owned)
}

fn paid_orders(cluster: &Cluster) -> Result<u64> {
    let mut session = Session::open(cluster.node("n1")?.gateway(), cluster.login())?;
    Ok(session.value("SELECT count(*) FROM orders WHERE paid")?.parse()?)
}

fn wait_for_orders(cluster: &Cluster) -> Result<()> {
    let wanted = paid_orders(cluster)? + 200;
    cluster.wait_until(limits::RECOVER, "clients commit", || {
        (paid_orders(cluster).ok()? > wanted).then_some(())
    })
}

/// Runs the first port of the packaged example, with this cluster's addresses.
fn haproxy(cluster: &Cluster, port: u16) -> Result<Running> {
    let example = include_str!("../../../../packaging/haproxy.cfg");
    let (example, _) = example.split_once("    server n1").context("no servers")?;
    let mut config = example
        .replace("bind :5432", &format!("bind 127.0.0.1:{port}"))
        .replace("send-proxy-v2 ", "");
    for node in cluster.nodes() {
        config +=
            &format!("    server {} {} port {}\n", node.name(), node.gateway(), node.web().port());
    }
    let path = cluster.dir().join("haproxy.cfg");
    fs::write(&path, config)?;
    let mut command = Command::new("haproxy");
    command.args(["-db", "-n", "100", "-f"]).arg(path).stdin(Stdio::null());
    Ok(Running(command.stderr(File::create(cluster.dir().join("haproxy.log"))?).spawn()?))
}

fn load(cluster: &Cluster, port: u16) -> Result<Running> {
    let login = cluster.login();
    let mut command = Command::new(needs::path("psycopg", "QUORATE_TEST_PSYCOPG")?);
    command.args(["-c", include_str!("../../drivers/python/pooled_load.py")]);
    command.env("PGHOST", "127.0.0.1").env("PGPORT", port.to_string());
    command
        .env("PGUSER", &login.user)
        .env("PGPASSWORD", &login.password)
        .env("PGDATABASE", &login.database);
    Ok(Running(command.stdin(Stdio::piped()).stdout(Stdio::piped()).spawn()?))
}
