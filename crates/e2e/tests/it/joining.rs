//! New nodes and their first copy of the database.

use std::time::Duration;

use anyhow::{Context, Result, ensure};
use quorate_e2e::workload::sql_through;
use quorate_e2e::{Cluster, Scenario, limits};

use crate::common::{flows, patient, settle};

#[test]
#[ignore = "long"]
fn interrupted_clone_is_begun_again() -> Result<()> {
    let scenario = Scenario::new(
        "a node is killed in the middle of copying a large database: started again, it completes",
    );
    let mut cluster = Cluster::of(3).start()?;
    let writer = cluster.wait_writer()?;
    let joining = cluster.others(&writer).swap_remove(1);
    let gateway = cluster.gateways(&[&writer]).swap_remove(0);
    let large = "CREATE TABLE public.large AS SELECT i AS id, pg_catalog.md5(i::text) AS text \
                 FROM pg_catalog.generate_series(1, 400000) i;
                 GRANT SELECT ON public.large TO PUBLIC";
    sql_through(cluster.login(), gateway.addr, large)?;
    let workload = cluster.workload(patient(), &[&writer]);
    flows(&cluster, &workload)?;
    // A slow link makes the copy last long enough for the kill.
    cluster.slow(&joining, Duration::from_millis(10));
    cluster.command(&writer, &["rebuild", &joining, "--yes"])?;
    let copying = || {
        let status = cluster.status_of(&joining).ok()?;
        (status.doing(&joining) == "cloning").then_some(())
    };
    cluster.wait_until(limits::RECOVER, "the node is copying", copying)?;
    let data = cluster.node(&joining)?.dir().join("pg");
    cluster.wait_until(limits::RECOVER, "a part is copied", || {
        (size_of(&data) > 4 * 1024 * 1024).then_some(())
    })?;
    cluster.kill_quorate(&joining)?;
    scenario.step(format!("{joining} was killed with {} bytes copied", size_of(&data)));
    cluster.heal();
    cluster.restart(&joining)?;
    settle(&scenario, &cluster, workload)
}

#[test]
fn a_wrong_address_is_told_at_once_and_can_be_corrected() -> Result<()> {
    let scenario = Scenario::new(
        "a host that the cluster does not reach is rejected, and its token stays valid; another \
         one joins anyway, gets a new address, and follows",
    );
    let cluster = Cluster::of(1).start()?;
    let token = cluster.token("n1")?;
    let refused = cluster.join_at(&cluster.node("n1")?.gateway().to_string(), &token, "n2");
    let refused = format!("{:#}", refused.err().context("the gateway is no link port")?);
    ensure!(refused.contains("link port (6433 by default)"), "{refused}");
    let refused = cluster.join_from("127.0.0.2", "n1", &token, "n2", &[]);
    let refused = format!("{:#}", refused.err().context("nobody answers at 127.0.0.2")?);
    ensure!(refused.contains("n1 cannot reach n2 at 127.0.0.2:"), "{refused}");
    scenario.step(refused.lines().next_back().unwrap_or_default());
    ensure!(!cluster.guest_dir("n2").exists() && cluster.status_of("n1")?.nodes.len() == 1);
    cluster.join_from("127.0.0.2", "n1", &token, "n2", &["--no-check"])?;
    let lost = cluster.start_guest("n2")?;
    let move_to = |host| cluster.command("n1", &["address", "n2", host]);
    let silent = format!("{:#}", move_to("127.0.0.2").err().context("it was heard")?);
    ensure!(silent.contains("have received nothing"), "{silent}");
    drop(lost);
    let file = cluster.guest_dir("n2").join("quorate.toml");
    let text = std::fs::read_to_string(&file)?.replace("\"127.0.0.2\"", "\"127.0.0.1\"");
    std::fs::write(&file, text)?;
    let _found = cluster.start_guest("n2")?;
    let answer = move_to("127.0.0.1").or_else(|e| cluster.explain(e))?;
    scenario.step(format!("{answer}"));
    cluster.wait_until(limits::REJOIN, "n2 follows", || {
        (cluster.status_of("n1").ok()?.doing("n2") == "following").then_some(())
    })
}

#[test]
fn a_host_does_not_join_a_node_whose_advertised_address_is_wrong() -> Result<()> {
    let mut cluster = Cluster::of(1).start()?;
    let (file, token) = (cluster.node("n1")?.dir().join("quorate.toml"), cluster.token("n1")?);
    let (text, right) = (std::fs::read_to_string(&file)?, "advertise = \"127.0.0.1\"");
    let mut advertise = |host: &str| {
        cluster.stop_quorate("n1")?;
        std::fs::write(&file, text.replace(right, &format!("advertise = \"{host}\"")))?;
        cluster.restart("n1")?;
        cluster.wait_writer()?;
        cluster.wait_until(limits::RECOVER, "n1 has told its address", || {
            let status = cluster.command("n1", &["status"]).ok()?;
            status.to_string().contains(&format!("\"link\":\"{host}:")).then_some(())
        })?;
        anyhow::Ok(cluster.join_as("n1", &token, "n2"))
    };
    let refused = format!("{:#}", advertise("127.0.0.2")?.err().context("n2 has joined")?);
    ensure!(refused.contains("tells other nodes to connect to 127.0.0.2:"), "{refused}");
    advertise("127.0.0.1")?
}

fn size_of(dir: &std::path::Path) -> u64 {
    let Ok(entries) = std::fs::read_dir(dir) else { return 0 };
    let size = |entry: std::fs::DirEntry| match entry.metadata() {
        Ok(meta) if meta.is_dir() => size_of(&entry.path()),
        Ok(meta) => meta.len(),
        Err(_) => 0,
    };
    entries.flatten().map(size).sum()
}
