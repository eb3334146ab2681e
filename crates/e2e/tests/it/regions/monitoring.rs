//! Checks the reports about regions: `status`, the page, alerts, `explain`, `review` and the drill.

use std::io::{Read, Write};

use anyhow::{Result, ensure};
use quorate_e2e::regions::Regions;
use quorate_e2e::{Cluster, Scenario, limits};

use super::under_load;

const SCHEMA: &str = "CREATE TABLE t (id int PRIMARY KEY, v text UNIQUE)";
const RULE: &str = r#""public.t" = { writes = "anywhere", conflict = "latest" }"#;

#[test]
#[ignore = "long, alone"]
fn every_report_knows_regions_and_the_drill_passes() -> Result<()> {
    let scenario = Scenario::new("a region is cut off by a drill, and later gets a parked row");
    let regions =
        Regions::start(SCHEMA, RULE, vec![("us", Cluster::of(3)), ("eu", Cluster::of(1))])?;
    let (us, eu) = (&regions["us"], &regions["eu"]);
    let shows = |command: &[&str], words: &str| {
        // `review` fails while it refutes an item.
        let text = || {
            us.cluster.command("n2", command).map_or_else(|e| format!("{e:#}"), |v| v.to_string())
        };
        let is_so = || text().contains(words).then_some(());
        us.cluster.wait_until(limits::RECOVER * 2, &format!("{command:?} has {words}"), is_so)
    };
    us.cluster.wait_healthy()?;
    shows(&["status"], "\"stage\":\"active\"")?;
    shows(&["explain"], "one change is lost if two regions change the same row of public.t")?;

    scenario.step("the drill");
    let write = |region: &str, n: u64| {
        format!(
            "INSERT INTO t VALUES ({0}, '{region}{n}') ON CONFLICT (id) DO UPDATE SET v = excluded.v",
            n % 9
        )
    };
    under_load(&[us, eu], write, || {
        let drill =
            us.cluster.command_until_done("n1", &["drill", "region-cut", "--yes", "--no-html"])?;
        let record = &drill["record"];
        ensure!(
            record["outcome"] == "passed" && record["measures"]["region"]["repaired"] == 0,
            "{drill}"
        );
        Ok(())
    })?;
    shows(&["review"], "region-drill")?;

    scenario.step("a parked row");
    regions.wait_streams()?;
    regions.cut_off("eu");
    us.run("INSERT INTO t VALUES (101, 'same')")?;
    eu.run("INSERT INTO t VALUES (100, 'same')")?;
    regions.heal();
    shows(&["alerts"], "region-attention")?;
    shows(&["status"], "parked rows: 1")?;
    let mut page = std::net::TcpStream::connect(us.cluster.node("n3")?.web())?;
    page.write_all(b"GET /page/regions HTTP/1.0\r\nHost: localhost\r\n\r\n")?;
    let mut html = String::new();
    page.read_to_string(&mut html)?;
    ensure!(html.contains("id=\"regions\""), "{html}");
    regions.check("t")
}
