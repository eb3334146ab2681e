//! A leader with two followers.

use anyhow::{Context, Result, ensure};
use quorate_e2e::{Cluster, Scenario, postgres};

use super::{
    SEIZE, follows, insert, lead, refused, run, shows, start_follower_with, status, wait_status,
};

fn id(cluster: &Cluster) -> Result<String> {
    status(cluster)["cluster_id"].as_str().map(str::to_owned).context("no ID")
}

fn follows_cluster(follower: &Cluster, leader: &Cluster) -> Result<()> {
    let name = format!("cluster {}", id(leader)?);
    wait_status(follower, &format!("it follows {name}"), |status| {
        status["follow"]["other"] == name
    })?;
    follows(follower)
}

#[test]
#[ignore = "long, 2 min"]
fn the_others_follow_whichever_cluster_leads() -> Result<()> {
    let scenario = Scenario::new("the lead goes round as planned, and is then forced");
    let mut east = Cluster::of(1).without_cables().start()?;
    let follower = || {
        let mut cluster = Cluster::of(1).without_cables().without_nodes()?;
        start_follower_with(&postgres::bin_dir()?, &east, &mut cluster)?;
        anyhow::Ok(cluster)
    };
    let (west, north) = (follower()?, follower()?);
    let all = [&west, &north, &east];
    for (row, leader) in (1..).zip(all) {
        lead(leader)?;
        insert(leader, row)?;
        for other in all.into_iter().filter(|it| !std::ptr::eq(*it, leader)) {
            follows_cluster(other, leader)?;
            shows(other, row)?;
            refused(insert(other, 0), "Send writes to")?;
        }
        wait_status(leader, "it shows both followers", |status| {
            let follow = &status["follow"];
            follow["lag_ms"].is_u64() && follow["further"][0]["lag_ms"].is_u64()
        })?;
    }

    scenario.step("the leader is lost");
    east.power_loss()?;
    run(&north, &SEIZE).or_else(|e| north.explain(e))?;
    refused(run(&west, &SEIZE), "`quorate lead`")?;
    insert(&north, 4)?;
    follows_cluster(&west, &north)?;
    shows(&west, 4)?;
    east.revive()?;
    wait_status(&east, "it is fenced", |status| status["follow"]["stance"] == "superseded")?;
    run(&east, &["follow", "--yes"])?;
    shows(&east, 4)?;

    scenario.step("one follower is removed");
    refused(run(&north, &["follow", "--forget", "--yes"]), &id(&west)?)?;
    run(&north, &["follow", "--forget", &id(&west)?, "--yes"])?;
    lead(&east)?;
    follows_cluster(&north, &east)?;
    ensure!(status(&east)["follow"]["further"].is_null());
    refused(run(&west, &["lead", "--wait", "8"]), "no longer knows this cluster")
}
