//! Tablespaces whose directory exists only on the writer's host.

use std::process::Command;

use anyhow::{Result, ensure};
use quorate_e2e::workload::sql_through;
use quorate_e2e::{Cluster, Scenario, limits, local, needs, postgres};

use crate::common::{flows, patient, settle, standbys};

#[test]
#[ignore = "long, root"]
fn standbys_make_the_directory_that_replay_misses() -> Result<()> {
    let scenario = Scenario::new(
        "CREATE TABLESPACE is replayed on hosts that do not have its directory: the standbys make it, \
         and writes go on",
    );
    let cluster = Cluster::of(3).start()?;
    let workload = cluster.workload(patient(), &[]);
    flows(&cluster, &workload)?;
    let place = cluster.dir().join("disk/fast");
    let made = |command: &mut Command| -> Result<()> {
        ensure!(command.status()?.success(), "{command:?}");
        Ok(())
    };
    std::fs::create_dir(cluster.dir().join("disk"))?;
    needs::root()?;
    made(Command::new("chown").arg("postgres").arg(cluster.dir().join("disk")))?;
    made(postgres::as_postgres("mkdir".as_ref())?.arg(&place))?;
    // All nodes share this host, so the directory must be gone when the standbys replay the
    // command.
    let standbys = standbys(&cluster)?;
    for standby in &standbys {
        local::pause_replay(&cluster.node(standby)?.socket_dir())?;
    }
    let writer = cluster.wait_writer()?;
    let create = format!("CREATE TABLESPACE fast LOCATION '{}'", place.display());
    sql_through(cluster.login(), cluster.node(&writer)?.gateway(), &create)?;
    std::fs::rename(&place, place.with_extension("away"))?;
    for standby in &standbys {
        // The server may end before it answers.
        let _ = local::resume_replay(&cluster.node(standby)?.socket_dir());
    }
    cluster
        .wait_until(limits::RECOVER, "the directory is made", || place.exists().then_some(()))?;
    scenario.step("a standby made the directory");
    settle(&scenario, &cluster, workload)
}
