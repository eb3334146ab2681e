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

#[test]
#[ignore = "long, 1 min"]
fn all_clusters_learn_a_new_ca() -> Result<()> {
    let _scenario = Scenario::new("a leader and a follower replace their CAs, and all reconnect");
    let mut east = Cluster::of(1).without_cables().start()?;
    let follower = || {
        let mut cluster = Cluster::of(1).without_cables().without_nodes()?;
        start_follower_with(&postgres::bin_dir()?, &east, &mut cluster)?;
        anyhow::Ok(cluster)
    };
    let (mut west, mut north) = (follower()?, follower()?);
    north.power_loss()?;
    refused(run(&east, &["ca", "rotate", "--yes"]), "pins this cluster's CA")?;
    north.revive()?;
    follows(&north)?;
    crate::ca::rotate(&east)?;
    crate::ca::rotate(&west)?;
    // The manual's way to replace the secret of a pair.
    let (token, link) = super::invitation(&east)?;
    let with_token = west.binary().with_env("QUORATE_TOKEN", &token);
    with_token.json(west.node("n1")?.dir(), &["follow", &link, "--yes"])?;
    for cluster in [&mut east, &mut west] {
        cluster.power_loss()?;
        cluster.revive()?;
    }
    east.wait_writer()?;
    insert(&east, 1)?;
    shows(&west, 1).and(shows(&north, 1))?;
    lead(&west)?;
    insert(&west, 2)?;
    shows(&east, 2).and(shows(&north, 2))
}
