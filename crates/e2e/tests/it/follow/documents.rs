//! The cluster document follows the leader's.

use anyhow::{Result, ensure};
use quorate_e2e::wire::Session;
use quorate_e2e::workload::Login;
use quorate_e2e::{Cluster, Scenario, limits};

use super::{Pair, follows, lead, run, sql, status, wait_finding, wait_status};

/// Admits only `postgres` and this role.
pub(super) fn admit(cluster: &Cluster, role: &str) -> Result<()> {
    let rules = format!("[{{ role = [\"postgres\", \"{role}\"], action = \"password\" }}]");
    cluster.command_until_done("n1", &["config", "set", "gateway.access", &rules]).map(drop)
}

/// Waits until each gateway admits one role, and rejects another.
pub(super) fn admits(cluster: &Cluster, admitted: &str, barred: &str) -> Result<()> {
    cluster.wait_until(
        limits::REJOIN,
        &format!("{admitted} can log in, and {barred} cannot"),
        || {
            let holds = |gateway| {
                let login = |user: &str| Login { user: user.to_owned(), ..cluster.login().clone() };
                let refusal =
                    Session::open(gateway, &login(barred)).err().map(|it| format!("{it:#}"));
                Session::open(gateway, &login(admitted)).is_ok()
                    && refusal.is_some_and(|it| it.contains("28000"))
            };
            cluster.nodes_up().all(|node| holds(node.gateway())).then_some(())
        },
    )
}

pub(super) fn create_roles(cluster: &Cluster) -> Result<()> {
    let password = &cluster.login().password;
    let create =
        |role| sql(cluster, &format!("CREATE ROLE {role} LOGIN PASSWORD '{password}'")).map(drop);
    ["former", "shop"].into_iter().try_for_each(create)
}

pub(super) fn has_setting(cluster: &Cluster, name: &str, value: &str) -> Result<()> {
    cluster.wait_until(limits::REJOIN, &format!("{name} is {value}"), || {
        sql(cluster, &format!("SHOW {name}")).ok().filter(|found| found == value).map(drop)
    })
}

#[test]
fn access_rules_and_settings_travel_and_overrides_stay() -> Result<()> {
    let scenario =
        Scenario::new("the follower gets each change of the leader, except where it has its own");
    let pair = Pair::apart(1)?;
    create_roles(&pair.east)?;
    admit(&pair.east, "former")?;
    run(&pair.east, &["config", "set", "name", "east"])?;
    let Pair { east, west, line: _line } = pair.connect()?;
    let set = |cluster, name: &str, value| {
        run(cluster, &["config", "set", &format!("postgresql.{name}"), value])
    };
    west.refuses("n1", &["config", "get", "name"], &["does not set name"])?;
    run(&west, &["config", "set", "name", "west"])?;
    set(&west, "work_mem", "9MB")?;
    set(&east, "work_mem", "7MB")?;
    set(&east, "timezone", "Europe/Berlin")?;
    admit(&east, "shop")?;
    admits(&west, "shop", "former")?;
    has_setting(&west, "timezone", "Europe/Berlin")?;
    for cluster in [&east, &west] {
        wait_finding(
            cluster,
            "documents-differ",
            "overrides the leader's settings postgresql.work_mem",
        )?;
    }

    scenario.step("each cluster keeps its own value after a change of the lead");
    let answer = lead(&west)?;
    ensure!(answer["sentences"].to_string().contains("postgresql.work_mem"), "{answer}");
    admit(&west, "former")?;
    follows(&east)?;
    admits(&east, "former", "shop")?;
    has_setting(&east, "work_mem", "7MB")?;
    has_setting(&west, "work_mem", "9MB")?;

    scenario.step("the leader's value ends an override");
    set(&east, "work_mem", "9MB")?;
    wait_status(&east, "it has no override", |status| status["follow"]["overrides"].is_null())?;
    set(&west, "work_mem", "5MB")?;
    has_setting(&east, "work_mem", "5MB")?;
    ensure!(status(&east)["follow"]["differing"].is_null());

    scenario.step("access rules of its own are a warning");
    admit(&east, "shop")?;
    wait_finding(&west, "follower-own-access", "has its own gateway.access")?;
    ensure!(status(&east)["cluster_name"] == "east" && status(&west)["cluster_name"] == "west");
    east.check_logs()?;
    west.check_logs()
}
