//! Regions that disagree, or are lost.

use anyhow::{Result, ensure};
use quorate_e2e::regions::Regions;
use quorate_e2e::{Cluster, Scenario};

use super::Day;

const SCHEMA: &str = "CREATE TABLE member (id int PRIMARY KEY, who text UNIQUE); \
                      CREATE TABLE note (id int PRIMARY KEY, body text)";
const RULES: &str = "'public.member' = { writes = 'anywhere', conflict = 'latest' }\n\
                     'public.note' = { writes = 'anywhere', conflict = 'ask', judge = 'us' }";

#[test]
#[ignore = "long, 3 min"]
fn regions_conflict_and_then_one_is_lost() -> Result<()> {
    let scenario = Scenario::new("two regions write while cut apart; later one is lost for good");
    let clusters = vec![("us", Cluster::of(1)), ("eu", Cluster::of(1))];
    let mut regions = Regions::start(SCHEMA, RULES, clusters)?;
    regions["us"].run("INSERT INTO note VALUES (1, '')")?;
    regions.wait_streams()?;
    regions.cut_off("eu");
    for (region, id) in [("us", 1), ("eu", 2)] {
        let writes =
            format!("INSERT INTO member VALUES ({id}, 'ann'); UPDATE note SET body = '{region}'");
        regions[region].run(&writes)?;
    }
    regions.heal();
    regions.wait_streams()?;
    let us = regions.all.remove(0);
    let mut session = us.session()?;
    let mut day = Day::of(scenario, us.cluster)?;

    let finding = day.sees(&["open conflicts: 1"])?;
    let runbook = day.runbook_of(&finding, "region-attention")?;
    day.run_all(&runbook, &["quorate region status", "quorate region conflicts --open"])?;
    let open = day.cluster.command("n1", &["region", "conflicts", "--open"])?;
    let id = open[0]["id"].to_string();
    day.run(&runbook, "quorate region resolve ID --keep current", &[("ID", &id)])?;
    day.sees(&["parked rows: 1"])?;
    ensure!(day.run(&runbook, "quorate region parked", &[])?.0.contains("member"));
    day.run(&runbook, "quorate region conflicts --table NAME", &[("NAME", "public.member")])?;
    session.simple("DELETE FROM member")?.ok()?;
    day.ends_well()?;
    day.run(&runbook, "quorate region compare", &[])?;

    regions.all[0].cluster.host_gone("n1")?;
    let finding = day.sees(&["region eu", "runbook region-lag"])?;
    let runbook = day.runbook_of(&finding, "region-lag")?;
    day.run(&runbook, "quorate region remove NAME", &[("NAME", "eu")])?;
    day.ends_well()
}
