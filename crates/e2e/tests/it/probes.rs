//! The probes follow a node's role, for any client that can reach the web port.

use std::io::{Read, Write};
use std::net::{SocketAddr, TcpStream};

use anyhow::{Context, Result, ensure};
use quorate_e2e::workload::sql_through;
use quorate_e2e::{Cluster, Scenario, limits, local};

/// The status of a request such as `GET /live`, sent with a load balancer's foreign `Host` header.
pub(crate) fn probe(web: SocketAddr, request: &str) -> Result<u16> {
    let mut stream = TcpStream::connect_timeout(&web, limits::STATUS)?;
    stream.set_read_timeout(Some(limits::PAGE))?;
    stream.write_all(format!("{request} HTTP/1.0\r\nHost: balancer.example\r\n\r\n").as_bytes())?;
    let mut answer = String::new();
    stream.read_to_string(&mut answer)?;
    Ok(answer.split(' ').nth(1).context("the answer is not HTTP")?.parse()?)
}

/// Those of the four main probes that pass.
pub(crate) fn passing(web: SocketAddr) -> Result<String> {
    let mut passed = Vec::new();
    for name in ["live", "ready", "primary", "replica"] {
        match probe(web, &format!("GET /{name}"))? {
            200 => passed.push(name),
            status => ensure!(status == 503, "/{name} answered {status}"),
        }
    }
    Ok(passed.join(" "))
}

#[test]
fn probes_follow_roles_lag_and_the_majority() -> Result<()> {
    let scenario = Scenario::new(
        "a load balancer finds the writer and the standbys, also after a failover, and leaves a \
         node that has lost its majority",
    );
    let mut cluster = Cluster::of(3).start()?;
    let wait = |cluster: &Cluster, node: &str, wanted: &str| {
        let web = cluster.node(node)?.web();
        cluster.wait_until(limits::RECOVER, &format!("{node} passes {wanted}"), || {
            passing(web).ok().filter(|passed| passed == wanted)
        })
    };
    let answers = |cluster: &Cluster, node: &str, request: &str, wanted: u16| {
        let web = cluster.node(node)?.web();
        cluster.wait_until(limits::RECOVER, &format!("{request} gets {wanted} on {node}"), || {
            probe(web, request).ok().filter(|status| *status == wanted)
        })
    };
    let old = cluster.wait_writer()?;
    let others = cluster.others(&old);
    wait(&cluster, &old, "live ready primary")?;
    for standby in &others {
        wait(&cluster, standby, "live ready replica")?;
    }
    for request in ["OPTIONS /primary", "HEAD /master", "GET /read-write", "GET /read-only"] {
        answers(&cluster, &old, request, 200)?;
    }
    answers(&cluster, &old, "POST /primary", 405)?;
    let foreign = probe(cluster.node(&old)?.web(), "GET /api/status")?;
    ensure!((400..500).contains(&foreign), "the API answered a foreign host name with {foreign}");
    answers(&cluster, &others[0], "OPTIONS /sync", 200)?;
    answers(&cluster, &others[0], "GET /replica?lag=soon", 400)?;

    let socket = cluster.node(&others[0])?.socket_dir();
    local::pause_replay(&socket)?;
    let filler = "CREATE TABLE filler AS SELECT generate_series(1, 10000) AS i";
    sql_through(cluster.login(), cluster.node(&old)?.gateway(), filler)?;
    answers(&cluster, &others[0], "GET /replica?lag=64kB", 503)?;
    answers(&cluster, &others[0], "GET /replica?lag=1GB", 200)?;
    local::resume_replay(&socket)?;
    answers(&cluster, &others[0], "GET /replica?lag=64kB", 200)?;

    scenario.step(format!("{old} is lost"));
    cluster.host_gone(&old)?;
    let webs = [cluster.node(&others[0])?.web(), cluster.node(&others[1])?.web()];
    let mut unready = 0;
    let new = cluster.wait_until(limits::RECOVER, "another node passes /primary", || {
        unready += webs.iter().filter(|web| probe(**web, "GET /ready").ok() == Some(503)).count();
        webs.iter().position(|web| probe(*web, "GET /primary").ok() == Some(200))
    })?;
    ensure!(unready == 0, "/ready failed {unready} times during the failover");

    scenario.step(format!("{} writes, and loses its majority", others[new]));
    cluster.host_gone(&others[1 - new])?;
    wait(&cluster, &others[new], "live").map(drop)
}
