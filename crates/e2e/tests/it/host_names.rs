//! Clusters whose nodes go by host names, while the name service fails.

use anyhow::{Result, ensure};
use quorate_e2e::name_server::{self, Answers};
use quorate_e2e::regions::Regions;
use quorate_e2e::{Cluster, Scenario, limits, sandbox};

use crate::common::{findings, flows, patient, settle, wait_finding};

/// Waits until each node has this text among its addresses on disk.
fn wait_remembered(cluster: &Cluster, text: &str) -> Result<()> {
    cluster.wait_until(limits::RECOVER, &format!("all nodes remember {text}"), || {
        let mut files = cluster.nodes_up().map(|node| node.dir().join("addresses.json"));
        files.all(|it| std::fs::read_to_string(it).is_ok_and(|it| it.contains(text))).then_some(())
    })
}

#[test]
#[ignore = "long, namespaces, 1 min"]
fn a_cluster_needs_no_name_service() -> Result<()> {
    sandbox::test("host_names::a_cluster_needs_no_name_service", || {
        let scenario =
            Scenario::new("a join with slow lookups; a failover and a start without any");
        let mut cluster = Cluster::of(3).later(1).host_names()?.start()?;
        name_server::set(Answers::Slow)?;
        cluster.join("n3")?;
        cluster.wait_healthy()?;
        scenario.step(wait_finding(&cluster, "n1", "resolver-fails/n1")?);

        name_server::set(Answers::Silent)?;
        let workload = cluster.workload(patient(), &[]);
        let writer = cluster.wait_writer()?;
        cluster.kill_quorate(&writer)?;
        cluster.wait_other_writer(&writer)?;
        flows(&cluster, &workload)?;
        cluster.power_loss()?;
        cluster.revive()?;
        settle(&scenario, &cluster, workload)?;
        let finding = wait_finding(&cluster, "n1", "resolver-fails/n2")?;
        ensure!(finding.contains(name_server::ADDRESS), "{finding}");
        scenario.step(finding);

        scenario.step("all hosts have moved while they were down");
        name_server::set(Answers::Elsewhere)?;
        cluster.wait_until(limits::RECOVER, "the findings end", || {
            findings(&cluster, "n1").iter().all(|it| !it.starts_with("resolver")).then_some(())
        })?;
        wait_remembered(&cluster, "127.0.0.2")?;
        cluster.power_loss()?;
        name_server::set(Answers::Prompt)?;
        cluster.revive()?;
        cluster.wait_healthy().map(drop)
    })
}

#[test]
#[ignore = "long, namespaces, 1 min"]
fn a_new_writer_finds_the_other_region() -> Result<()> {
    sandbox::test("host_names::a_new_writer_finds_the_other_region", || {
        let _scenario = Scenario::new("without a name service, and after a rotation of the CA");
        let rules = crate::regions::latest_for("t");
        let clusters = vec![("us", Cluster::of(1)), ("eu", Cluster::of(2).host_names()?)];
        let regions = Regions::start("CREATE TABLE t (id int PRIMARY KEY)", &rules, clusters)?;
        let (us, eu) = (&regions["us"], &regions["eu"]);
        let host = name_server::host("us");
        eu.apply(&regions.document("eu", &rules).replace("127.0.0.1", &host))?;
        wait_remembered(&eu.cluster, &host)?;
        name_server::set(Answers::Silent)?;

        let sealed = eu.value("SELECT password FROM quorate.home")?;
        crate::ca::rotate(&eu.cluster)?;
        eu.wait_for(&format!("SELECT password = '{sealed}' FROM quorate.home"), "f")?;
        eu.cluster.command_until_done("n1", &["switchover"])?;
        us.run("INSERT INTO t VALUES (1)")?;
        eu.run("INSERT INTO t VALUES (2)")?;
        regions.wait_for("SELECT count(*) FROM t", "2")
    })
}
