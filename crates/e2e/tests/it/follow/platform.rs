//! A follower whose host has another platform than its leader's.

use anyhow::{Result, ensure};
use quorate_e2e::{Cluster, Scenario, limits};

use super::{follows, init, invitation, lead, refused, sql, status, wait_finding};
use crate::unfit_hosts::platform::{ARCHITECTURE, ORDER, move_to, wait_for_record};

#[test]
#[ignore = "long"]
fn a_follower_of_another_platform_is_warned_and_cannot_lead() -> Result<()> {
    let _scenario = Scenario::new("the leader has another architecture and an older C.UTF-8");
    let mut leader = Cluster::of(1).start()?;
    move_to(&mut leader, "n1", &[ARCHITECTURE, ORDER])?;
    wait_finding(&leader, "collation-changed", "architecture")?;
    sql(&leader, "ALTER ROLE quorate RESET quorate.architecture")?;
    sql(&leader, "ALTER ROLE quorate RESET quorate.c_utf8_order")?;
    wait_for_record(&leader, "n1")?;
    leader.wait_until(limits::REJOIN, "the leader agrees with its record", || {
        (!status(&leader)["findings"].to_string().contains("collation-")).then_some(())
    })?;

    let (token, link) = invitation(&leader)?;
    let (port, login) = (leader.node("n1")?.gateway().port(), leader.login());
    let server = format!("host=127.0.0.1 port={port} user={}", login.user);
    let bin = quorate_e2e::postgres::bin_dir()?.display().to_string();
    for (source, secret) in
        [(&server, ("PGPASSWORD", &*login.password)), (&link, ("QUORATE_TOKEN", &*token))]
    {
        let mut follower = Cluster::of(1).without_nodes()?;
        let args = ["--follow", source, "--postgres-bin", &bin];
        let notes = init(&mut follower, &args, secret)?["notes"].to_string();
        ensure!(notes.contains("written with the architecture new"), "{notes}");
        ensure!(notes.contains("does not sort by code point"), "{notes}");
        follows(&follower)?;
        wait_finding(&follower, "collation-differs", "architecture")?;
        if *source == link {
            refused(lead(&follower), "--allow-unfit")?;
        }
    }
    Ok(())
}
