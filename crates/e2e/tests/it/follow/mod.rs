//! A cluster that follows another cluster, an archive or a foreign server, and takes the lead.

mod archive;
mod combined;
mod consumers;
mod distance;
mod documents;
mod life;
mod lost;
mod planned;
mod platform;
mod prepared;
mod refusals;
mod released;
mod server;
mod several;
mod subscribed;
mod succession;
mod upgraded;

use std::path::Path;

use anyhow::{Context, Result, bail, ensure};
use quorate_e2e::binary::Binary;
use quorate_e2e::cable::{Cable, Mode};
use quorate_e2e::workload::{TABLE, sql_through};
use quorate_e2e::{Builder, Cluster, Workload, limits};
use serde_json::Value;

use crate::common::{ask, patient};
use crate::major_version::running;

/// Lets the checks on private sockets read all tables.
const READABLE: &str = "GRANT SELECT ON ALL TABLES IN SCHEMA public TO PUBLIC";
const SEIZE: [&str; 4] = ["lead", "--without-the-other", "--allow-loss", "any"];

/// Two clusters, and the line between their regions. `east` leads first.
struct Pair {
    east: Cluster,
    west: Cluster,
    line: Vec<Cable>,
}

impl Pair {
    /// Starts `east`. `west` has no nodes yet.
    fn apart(nodes: usize) -> Result<Self> {
        Self::running(&Binary::find()?, nodes)
    }

    /// The same with another program.
    fn running(binary: &Binary, nodes: usize) -> Result<Self> {
        Self::built([nodes; 2].map(|nodes| Cluster::of(nodes).binary(binary.clone())))
    }

    /// The same with other programs of PostgreSQL, connected.
    fn with_programs(bin: &Path, [east, west]: [usize; 2]) -> Result<Self> {
        let mut pair = Self::built([running(bin, east), running(bin, west)])?;
        start_follower_with(bin, &pair.east, &mut pair.west)?;
        Ok(pair)
    }

    fn built([east, west]: [Builder; 2]) -> Result<Self> {
        let mut line = Vec::new();
        let mut routes_to = |cluster: &Cluster| {
            let mut text = "[follow_routes]\n".to_owned();
            for node in cluster.nodes() {
                let cable = Cable::new(node.link())?;
                text += &format!("\"{}\" = \"{}\"\n", node.link(), cable.addr());
                line.push(cable);
            }
            anyhow::Ok(text)
        };
        let mut west = west.without_cables().without_nodes()?;
        let east = east.without_cables().config(&routes_to(&west)?).start()?;
        west.set_config(&routes_to(&east)?);
        Ok(Self { east, west, line })
    }

    fn connect(mut self) -> Result<Self> {
        let (token, link) = invitation(&self.east)?;
        start_follower(&mut self.west, &link, ("QUORATE_TOKEN", &token))?;
        Ok(self)
    }

    fn set_line(&self, mode: Mode) {
        self.line.iter().for_each(|cable| cable.set(mode));
    }
}

/// Clients that try the gateways of all these clusters in turn.
fn workload(clusters: [&Cluster; 2]) -> Workload {
    let gateways = clusters.iter().flat_map(|cluster| cluster.gateways(&[])).collect();
    Workload::start(patient(), clusters[0].login().clone(), gateways, 1)
}

/// A token for a follower, and the address for it.
fn invitation(leader: &Cluster) -> Result<(String, String)> {
    let answer = run(leader, &["token", "--follower"])?;
    let text = |key: &str| answer[key].as_str().map(str::to_owned).context("no token");
    Ok((text("token")?, text("link")?))
}

fn init(cluster: &mut Cluster, args: &[&str], (key, value): (&str, &str)) -> Result<Value> {
    let plain = cluster.binary().clone();
    cluster.use_binary(plain.with_env(key, value));
    let answer = cluster.init_from(args);
    cluster.use_binary(plain);
    answer
}

fn start_follower(cluster: &mut Cluster, source: &str, secret: (&str, &str)) -> Result<()> {
    start_nodes(&quorate_e2e::postgres::bin_dir()?, cluster, source, secret)
}

fn start_follower_with(bin: &Path, leader: &Cluster, follower: &mut Cluster) -> Result<()> {
    let (token, link) = invitation(leader)?;
    start_nodes(bin, follower, &link, ("QUORATE_TOKEN", &token))
}

fn start_nodes(
    bin: &Path,
    cluster: &mut Cluster,
    source: &str,
    secret: (&str, &str),
) -> Result<()> {
    init(cluster, &["--follow", source, "--postgres-bin", &bin.to_string_lossy()], secret)?;
    follows(cluster)?;
    for name in cluster.others("n1") {
        cluster.join(&name)?;
        follows(cluster)?;
    }
    Ok(())
}

/// Runs a command on the last node that is up.
fn run(cluster: &Cluster, args: &[&str]) -> Result<Value> {
    cluster.command(cluster.nodes_up().last().context("no node runs")?.name(), args)
}

fn lead(cluster: &Cluster) -> Result<Value> {
    run(cluster, &["lead", "--wait", "90"]).or_else(|e| cluster.explain(e))
}

fn status(cluster: &Cluster) -> Value {
    cluster.nodes_up().find_map(|node| ask(cluster, node.name(), "/api/status")).unwrap_or_default()
}

fn wait_status(cluster: &Cluster, what: &str, holds: impl Fn(&Value) -> bool) -> Result<()> {
    cluster.wait_until(limits::REJOIN, what, || holds(&status(cluster)).then_some(()))
}

/// Waits until every running node votes, gets WAL and serves reads.
fn follows(cluster: &Cluster) -> Result<()> {
    wait_status(cluster, "all nodes follow", |status| {
        let works = |name: &str| {
            let own = &status["nodes"][name]["status"];
            let votes = status["voters"].as_array().is_some_and(|all| all.contains(&name.into()));
            votes
                && own["term"] == status["term"]
                && own["doing"] == "following"
                && own["server"]["reads"] == true
        };
        status["follow"]["stance"] == "follows" && cluster.nodes_up().all(|node| works(node.name()))
    })
}

fn sql(cluster: &Cluster, sql: &str) -> Result<String> {
    let gateway = cluster.nodes_up().last().context("no node runs")?.gateway();
    Ok(sql_through(cluster.login(), gateway, sql)?.into_iter().flatten().flatten().collect())
}

fn insert(cluster: &Cluster, id: i64) -> Result<String> {
    sql(cluster, &format!("INSERT INTO {TABLE} VALUES ({id}, 0)"))
}

/// Waits until a read through a gateway shows a row.
fn shows(cluster: &Cluster, id: i64) -> Result<()> {
    let (query, mut last) = (format!("SELECT id FROM {TABLE} WHERE id = {id}"), Ok(String::new()));
    let shown = cluster.wait_until(limits::REJOIN, &format!("a read shows row {id}"), || {
        last = sql(cluster, &query);
        last.as_ref().is_ok_and(|found| !found.is_empty()).then_some(())
    });
    shown.with_context(|| format!("{last:?}"))
}

fn refused<T: std::fmt::Debug>(result: Result<T>, words: &str) -> Result<()> {
    match result {
        Ok(answer) => bail!("no error about {words:?}: {answer:?}"),
        Err(error) => ensure!(format!("{error:?}").contains(words), "no {words:?} in: {error:?}"),
    }
    Ok(())
}

fn wait_finding(cluster: &Cluster, id: &str, words: &str) -> Result<()> {
    wait_status(cluster, &format!("the finding {id} has {words:?}"), |status| {
        let mut all = status["findings"].as_array().into_iter().flatten();
        all.any(|it| it["id"] == id && it.to_string().contains(words))
    })
}

fn logged(cluster: &Cluster, words: &str) -> usize {
    cluster.nodes().iter().map(|node| node.log().matches(words).count()).sum()
}
