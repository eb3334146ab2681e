//! PostgreSQL discards commit timestamps while a region is away.

use anyhow::Result;
use quorate_e2e::wire::Session;
use quorate_e2e::workload::Login;
use quorate_e2e::{Scenario, limits};

use super::{latest_for, pair};

const ROWS: &str = "SELECT string_agg(id || v, ' ' ORDER BY id) FROM t";

#[test]
#[ignore = "long"]
fn frozen_changes_keep_their_versions() -> Result<()> {
    let _scenario = Scenario::new(
        "a region deletes and updates rows during a partition, loses the slot, and freezes all \
         databases: the deleted row stays deleted, and the later update wins",
    );
    let regions = pair("CREATE TABLE t (id int PRIMARY KEY, v text)", &latest_for("t"))?;
    let (us, eu) = (&regions["us"], &regions["eu"]);
    us.run("INSERT INTO t VALUES (1, 'old'), (2, 'old'), (3, 'old')")?;
    regions.wait_streams()?;
    regions.cut_off("eu");
    eu.run("UPDATE t SET v = 'early' WHERE id = 2; UPDATE t SET v = 'eu' WHERE id = 3")?;
    us.run("DELETE FROM t WHERE id = 1; UPDATE t SET v = 'late' WHERE id = 2")?;
    // Freezing comes millions of transactions later, long after the next saving of timestamps.
    let now = us.value("SELECT pg_current_xact_id()")?;
    us.wait_for(&format!("SELECT next > {now} FROM quorate.commit_mark"), "t")?;
    us.cluster.command("n1", &["slots", "drop", "region_eu", "--yes"])?;
    us.run("ALTER DATABASE template0 ALLOW_CONNECTIONS true")?;
    let freeze = || -> Result<bool> {
        for database in ["template0", "template1", "postgres", "shop"] {
            let login = Login { database: database.to_owned(), ..us.login() };
            Session::open(us.gateways[0], &login)?.simple("VACUUM FREEZE")?.ok()?;
        }
        Ok(us.value("SELECT pg_xact_commit_timestamp(xmin) IS NULL FROM t WHERE id = 2")? == "t")
    };
    // The slot holds freezing back until it is really gone, and so does any older snapshot.
    us.cluster.wait_until(limits::REJOIN, "PostgreSQL has discarded the timestamp", || {
        freeze().map(|is_gone| is_gone.then_some(())).transpose()
    })??;
    us.run("SELECT quorate.forget(horizon, 100) FROM quorate.heartbeat")?;
    regions.heal();
    regions.wait_for(ROWS, "2late 3eu")?;
    regions.check("t")
}
