//! `quorate start` creates a cluster that follows another one, or continues an archive.

use anyhow::{Context, Result, ensure};
use quorate_e2e::workload::sql_through;
use quorate_e2e::{Cluster, Scenario, postgres};

use super::hosts::Hosts;
use crate::backups::{PRECIOUS, ROWS, archive, write};

/// Waits until all hosts vote in a cluster that follows, and show these rows.
fn wait_following(hosts: &Hosts, leader: &Cluster, rows: &str) -> Result<()> {
    hosts.wait_until("all hosts follow", |hosts| {
        let follows = |host| {
            let status = hosts.status(host).ok()?;
            let own = &status["nodes"][super::NAMES[host]]["status"];
            let read = sql_through(leader.login(), hosts.gateway(host).addr, ROWS).ok()?;
            let is_whole = status["voters"].as_array()?.len() == 3 && own["doing"] == "following";
            (is_whole && status["follow"]["stance"] == "follows" && read == [[Some(rows.into())]])
                .then_some(())
        };
        (0..3).try_for_each(follows)
    })
}

#[test]
#[ignore = "long, 1 min"]
fn peers_become_a_follower_and_resume_after_it_leads() -> Result<()> {
    let scenario = Scenario::new(
        "three hosts with the same options follow a cluster, replace a wiped founder, take the \
         lead, and restart as the leader although their token is used up",
    );
    let leader = Cluster::of(1).without_cables().start()?;
    write(&leader, PRECIOUS)?;
    let invitation = leader.command("n1", &["token", "--follower"])?;
    let text = |key: &str| invitation[key].as_str().context("no token");
    let mut hosts = Hosts::on_loopback()?;
    let options = [("QUORATE_FOLLOW", text("link")?), ("QUORATE_TOKEN_FILE", "../token")];
    (0..3).try_for_each(|host| hosts.start_with(host, &options))?;
    ensure!(hosts.wait_ended(0)? == Some(1), "n1 went on without a token");
    hosts.wait_log(0, "--token-file")?;
    hosts.write("token", &format!("{}\n", text("token")?))?;
    hosts.start_with(0, &options)?;
    wait_following(&hosts, &leader, "42")?;

    scenario.step("the founder loses its directory");
    hosts.wipe(0)?;
    hosts.start_with(0, &options)?;
    write(&leader, "INSERT INTO precious VALUES (43)")?;
    hosts.wait_log(0, "joined the cluster")?;
    wait_following(&hosts, &leader, "42,43")?;

    scenario.step(hosts.command(1, &["lead", "--wait", "90"])?);
    let cluster = hosts.wait_whole()?;
    (0..3).try_for_each(|host| hosts.kill(host))?;
    (0..3).try_for_each(|host| hosts.start_with(host, &options))?;
    ensure!(hosts.wait_whole()? == cluster, "a second cluster appeared");
    sql_through(leader.login(), hosts.gateway(2).addr, "INSERT INTO precious VALUES (44)")?;
    hosts.check_logs(1)
}

#[test]
#[ignore = "long, 1 min"]
fn peers_restore_an_archive_although_the_founder_is_killed() -> Result<()> {
    let scenario = Scenario::new(
        "three hosts with the same options continue a lost cluster's archive; the founder dies \
         while its restored server runs, and a later restart keeps the new commits",
    );
    let mut former = Cluster::of(1).start()?;
    let place = archive(&former, "[postgresql]\nwork_mem = '17MB'\n")?;
    let space = former.dir().join("fast");
    std::fs::create_dir(&space)?;
    std::process::Command::new("chown").arg("postgres").arg(&space).status()?;
    write(&former, &format!("CREATE TABLESPACE fast LOCATION '{}'", space.display()))?;
    write(&former, &format!("SET default_tablespace = fast; {PRECIOUS}"))?;
    former.command_until_done("n1", &["backup"])?;
    former.stop_quorate("n1")?;
    former.destroy_hosts()?;
    let folder = space.read_dir()?.next().context("the tablespace is empty")??.path();
    std::fs::remove_dir_all(&folder)?;

    let mut hosts = Hosts::on_loopback()?;
    // This `pg_ctl` hangs once, when the restored server is to stop.
    let (slow, reached) = (former.dir().join("slow"), space.with_extension("reached"));
    std::fs::create_dir(&reached)?;
    std::process::Command::new("chown").arg("postgres").arg(&reached).status()?;
    let script = format!(
        "case \" $* \" in *' stop '*) mkdir {}/stop 2>/dev/null && exec sleep 600;; esac\n\
         exec \"$real\" \"$@\"",
        reached.display()
    );
    postgres::replace_program(&slow, &postgres::bin_dir()?, "pg_ctl", &script)?;
    let (place, slow) = (place.display().to_string(), slow.display().to_string());
    let options = [("QUORATE_FROM_ARCHIVE", &*place), ("QUORATE_POSTGRES_BIN", &slow)];
    (0..3).try_for_each(|host| hosts.start_with(host, &options))?;
    hosts.wait_until("n1 has restored", |_| reached.join("stop").exists().then_some(()))?;
    ensure!(folder.exists() && hosts.is_untouched(1) && hosts.is_untouched(2));
    hosts.kill(0)?;
    scenario.step("the founder is killed");
    hosts.start_with(0, &options)?;
    let cluster = hosts.wait_whole()?;
    ensure!(hosts.sql(1, "SHOW work_mem")? == ["17MB"], "the archive's document is not in force");
    hosts.sql(2, "INSERT INTO precious VALUES (43)")?;

    (0..3).try_for_each(|host| hosts.kill(host))?;
    (0..3).try_for_each(|host| hosts.start_with(host, &options))?;
    ensure!(hosts.wait_whole()? == cluster, "a second cluster appeared");
    ensure!(hosts.sql(1, ROWS)? == ["42,43"]);
    hosts.check_logs(1)
}
