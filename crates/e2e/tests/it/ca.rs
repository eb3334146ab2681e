//! The rotation of the cluster's CA.

use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::LazyLock;

use anyhow::{Context, Result, ensure};
use quorate_core::NodeId;
use quorate_e2e::tables::Application;
use quorate_e2e::wire::Session;
use quorate_e2e::{Cluster, Scenario, check, limits, postgres};
use quorate_link::{Identity, Kind, LinkStream, Links};
use serde_json::json;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::runtime::Runtime;

use crate::common::{flows, patient, wait_finding};

const PREPARE: [&str; 3] = ["ca", "rotate", "--prepare"];
const ROTATE: [&str; 3] = ["ca", "rotate", "--yes"];

static RUNTIME: LazyLock<Runtime> = LazyLock::new(|| Runtime::new().expect("a runtime"));

/// Replaces a cluster's CA.
pub(crate) fn rotate(cluster: &Cluster) -> Result<()> {
    cluster.command("n1", &ROTATE).map(drop).or_else(|e| cluster.explain(e))
}

/// A node's certificate and key, as on a disk that is retired before a rotation.
pub(crate) struct FormerCertificate(Identity);

impl FormerCertificate {
    pub(crate) fn take(cluster: &Cluster, node: &str) -> Result<Self> {
        identity(cluster, node).map(Self)
    }

    /// Checks that every running node refuses it because of its CA.
    pub(crate) fn check_refused(&self, cluster: &Cluster) -> Result<()> {
        for name in cluster.nodes_up().map(|node| node.name()) {
            let error = self.dial(cluster, name).err().context("the certificate is accepted")?;
            let text = error.to_string();
            ensure!(text.contains("rejected") && text.contains("CA did not sign"), "{error:#}");
        }
        Ok(())
    }

    /// The caller trusts the node's present CA, so that a refusal is the node's.
    fn dial(&self, cluster: &Cluster, name: &str) -> Result<LinkStream> {
        let present = identity(cluster, name)?.ca_pem;
        let links = Links::new(&self.0.clone().also_trusting(Some(&present))?)?;
        let peer = NodeId::new(name)?;
        links.set_peers([(peer, cluster.node(name)?.link().to_string())].into());
        Ok(RUNTIME.block_on(links.dial(peer, Kind::Control))?)
    }
}

fn identity(cluster: &Cluster, node: &str) -> Result<Identity> {
    Ok(Identity::load(&cluster.node(node)?.dir().join("identity"))?)
}

/// Saves the output of `quorate ca`.
fn save_ca(cluster: &Cluster, name: &str) -> Result<PathBuf> {
    let mut command = Command::new(cluster.binary().path());
    let printed = command.args(["ca", "--dir"]).arg(cluster.node("n1")?.dir()).output()?;
    let file = cluster.dir().join(name);
    std::fs::write(&file, printed.stdout)?;
    Ok(file)
}

/// Logs in at each gateway, with only these CAs trusted.
fn verify(cluster: &Cluster, trusted: &Path) -> Result<()> {
    for node in cluster.data_nodes_up() {
        let mut psql = Command::new(postgres::bin_dir()?.join("psql"));
        psql.env("PGPASSWORD", &cluster.login().password).env("PGSSLROOTCERT", trusted);
        let url = format!("postgresql://postgres@{}/postgres?sslmode=verify-full", node.gateway());
        let output = psql.args(["-Xc", "SELECT 1", &url]).output()?;
        ensure!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
    }
    Ok(())
}

fn is_served(stream: &mut LinkStream) -> bool {
    RUNTIME.block_on(async {
        let sent = stream.write_all(b"GET /api/names HTTP/1.1\r\nhost: node\r\n\r\n").await;
        sent.is_ok() && stream.read_u8().await.is_ok()
    })
}

#[test]
fn a_new_ca_breaks_no_session() -> Result<()> {
    let _scenario = Scenario::new("under load, and with a transaction open through a standby");
    let cluster = Cluster::of(2).witness().start()?;
    let former = FormerCertificate::take(&cluster, "n2")?;
    let only_former = save_ca(&cluster, "former.pem")?;
    let workload = cluster.workload(patient(), &[]);
    let mut session = Session::open(cluster.node("n2")?.gateway(), cluster.login())?;
    session.simple("BEGIN; CREATE TEMP TABLE across ()")?.ok()?;
    let term = cluster.term();

    cluster.command("n2", &PREPARE)?;
    let both = save_ca(&cluster, "both.pem")?;
    verify(&cluster, &only_former).and(verify(&cluster, &both))?;
    ensure!(former.check_refused(&cluster).is_err(), "the former CA is refused too early");
    rotate(&cluster)?;

    former.check_refused(&cluster)?;
    verify(&cluster, &both).and(verify(&cluster, &save_ca(&cluster, "new.pem")?))?;
    ensure!(verify(&cluster, &only_former).is_err(), "a gateway shows the former CA");
    session.simple("TABLE across; COMMIT")?.ok()?;
    flows(&cluster, &workload)?;
    let ledger = workload.stop();
    ensure!(ledger.troubles().is_empty() && cluster.term() == term, "{:?}", ledger.troubles());
    check::all(&cluster, &ledger).map(drop)
}

#[test]
#[ignore = "long, 1 min"]
fn a_rotation_waits_for_every_node_and_survives_restarts() -> Result<()> {
    let scenario = Scenario::new("nodes are down, join, and lose their power around a rotation");
    let mut cluster = Cluster::of(4).later(1).start()?;
    let former = FormerCertificate::take(&cluster, "n3")?;
    cluster.kill_quorate("n3")?;
    cluster.refuses("n1", &ROTATE, &["nothing changed", "n3 does not answer"])?;
    cluster.restart("n3")?;
    cluster.command_until_done("n1", &PREPARE)?;
    cluster.command("n2", &["ca", "rotate", "--cancel"])?;
    ensure!(identity(&cluster, "n3")?.trusted_pem() == former.0.ca_pem);

    cluster.command("n1", &PREPARE)?;
    scenario.step(wait_finding(&cluster, "n2", "ca-rotation-open")?);
    cluster.power_loss()?;
    cluster.restart("n1").and(cluster.restart("n2"))?;
    cluster.wait_writer()?;
    let impatient = ["ca", "rotate", "--yes", "--wait", "1"];
    cluster.refuses("n2", &impatient, &["not finished", "n3 does not answer"])?;
    cluster.restart("n3")?;
    rotate(&cluster)?;

    scenario.step("a new node replays the whole log, in the midst of the next rotation");
    let second = FormerCertificate::take(&cluster, "n3")?;
    cluster.command("n1", &PREPARE)?;
    cluster.join("n4")?;
    cluster.wait_healthy()?;
    former.check_refused(&cluster)?;
    rotate(&cluster)?;
    cluster.power_loss()?;
    cluster.revive()?;
    cluster.wait_healthy()?;
    former.check_refused(&cluster).and(second.check_refused(&cluster))
}

#[test]
fn the_former_key_opens_nothing() -> Result<()> {
    let _scenario = Scenario::new("access keys are replaced in between, and open streams end");
    let cluster = Cluster::of(1).tables().start()?;
    let former = FormerCertificate::take(&cluster, "n1")?;
    let old = Application::start(&cluster)?;
    let at = cluster.tables_at("n1")?;
    let list = |application: &Application| application.ask(at, "ListTables", &json!({}));
    cluster.refuses("n1", &ROTATE, &["nothing changed", "access keys of quorum tables: test"])?;

    cluster.command("n1", &PREPARE)?;
    let key = cluster.command("n1", &["tables", "key", "create", "next"])?;
    let text = |name: &str| key[name].as_str().map(str::to_owned).context("no key");
    let mut new = old.clone();
    new.credentials.id = text("id")?;
    new.credentials.secret = quorate_dynamodb::Secret::new(text("secret")?).into();
    cluster.wait_until(limits::RECOVER, "both keys work", || list(&old).and(list(&new)).ok())?;
    cluster.command("n1", &["tables", "key", "revoke", "test"])?;
    ensure!(is_served(&mut former.dial(&cluster, "n1")?));
    let mut open = former.dial(&cluster, "n1")?;
    rotate(&cluster)?;
    ensure!(!is_served(&mut open), "a stream of the former CA is still served");
    list(&new).map(drop)
}
