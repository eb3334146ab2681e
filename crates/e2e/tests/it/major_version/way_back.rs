//! The other version keeps following when the writer changes.

use anyhow::{Result, ensure};
use quorate_e2e::needs::new_major;
use quorate_e2e::{Cluster, Scenario, limits, local};

use super::{MAJOR, check_ended, session, upgradable, upgrade, wait_ready};
use crate::backups::write;
use crate::common::{flows, patient, settle};

const SCHEMA: &str = "
    CREATE TABLE seats (id int GENERATED ALWAYS AS IDENTITY PRIMARY KEY, seat int UNIQUE, twice int GENERATED ALWAYS AS (seat * 2) STORED);
    CREATE TABLE log (line text); CREATE TABLE emptied (n int PRIMARY KEY); CREATE TABLE nothing ();
    INSERT INTO seats (seat) SELECT generate_series(1, 1000); INSERT INTO log VALUES ('a'), ('a'), (NULL);
    GRANT SELECT ON ALL TABLES IN SCHEMA public TO PUBLIC";

/// Rows exchange a unique value, equal rows come and go, and a table is emptied.
const CHANGES: &str = "
    UPDATE seats SET seat = -seat WHERE id <= 2; UPDATE seats SET seat = 3 + seat WHERE id <= 2;
    INSERT INTO log VALUES ('a'), ('a'); DELETE FROM log WHERE ctid = (SELECT min(ctid) FROM log WHERE line = 'a');
    TRUNCATE emptied; INSERT INTO emptied SELECT count(*) FROM log; INSERT INTO nothing DEFAULT VALUES";

const FACTS: &str = "
    SELECT concat_ws(' ', sum(id * twice), (SELECT count(*) FROM log), (TABLE emptied), (SELECT count(*) FROM nothing)) FROM seats";

/// Gives the spares commits that the writer lacks, as a failover can.
fn change_only_spares(cluster: &Cluster, head: &str) -> Result<()> {
    let mut socket = cluster.node(head)?.socket_dir().into_os_string();
    socket.push("-next");
    let mut login = tokio_postgres::Config::new();
    login.host_path(socket).user("postgres").options("-c default_transaction_read_only=off");
    local::run(&login, &format!("{CHANGES}; DELETE FROM seats WHERE id = 9"), limits::RECOVER)?;
    Ok(())
}

#[test]
#[ignore = "long, alone, pg18, pg-old, 2 min"]
fn the_way_back_survives_a_switchover_and_a_failover() -> Result<()> {
    let scenario = Scenario::new(
        "the writer changes before and after the switch, under load: the stream begins anew each time, \
         and the old version takes over with all rows",
    );
    let (mut cluster, old) = upgradable(3)?;
    write(&cluster, SCHEMA)?;
    let workload = cluster.workload(patient(), &[]);
    flows(&cluster, &workload)?;
    upgrade(&cluster, &["prepare", new_major()?, "--no-rehearsal"])?;
    for (step, major) in [("switch", new_major()?), ("back", old.as_str())] {
        let head = cluster.wait_writer()?;
        let next = cluster.others(&head).remove(0);
        change_only_spares(&cluster, &head)?;
        cluster.command_until_done("n1", &["switchover", "--to", &next])?;
        write(&cluster, CHANGES)?;
        scenario.step(wait_ready(&cluster)?);
        if step == "back" {
            cluster.kill_quorate(&next)?;
            cluster.wait_other_writer(&next)?;
            cluster.restart(&next)?;
            cluster.wait_healthy_within(limits::REJOIN)?;
            write(&cluster, CHANGES)?;
            scenario.step(wait_ready(&cluster)?);
        }
        let mut db = session(&cluster, "n1", "postgres")?;
        ensure!(db.simple("CREATE TABLE late ()")?.code() == "55000", "the schema is not frozen");
        let facts = db.value(FACTS)?;
        upgrade(&cluster, &[step])?;
        let mut db = session(&cluster, "n1", "postgres")?;
        assert_eq!((db.value(MAJOR)?, db.value(FACTS)?), (major.to_owned(), facts));
        wait_ready(&cluster)?;
    }
    let status = crate::common::ask(&cluster, "n1", "/api/status").unwrap_or_default();
    let findings = status["findings"].to_string();
    ensure!(!findings.contains("quorate_upgrade"), "{findings}");
    upgrade(&cluster, &["abandon"])?;
    check_ended(&cluster, &old)?;
    settle(&scenario, &cluster, workload)
}
