//! Publications, restored dumps, triggers and revoked rights stop no writer.

use anyhow::{Result, ensure};
use quorate_e2e::wire::Session;
use quorate_e2e::workload::Login;
use quorate_e2e::{Cluster, Scenario, limits, local, needs};

use crate::backups::{archive, write};
use crate::carried::{adopt, wait_stage};
use crate::major_version::session;

/// Gives the table an ordinary OID, as a take-over, an upgrade or a restored dump does.
const RENUMBER: &str = "
CREATE TABLE quorate.new (LIKE quorate.term INCLUDING ALL);
INSERT INTO quorate.new TABLE quorate.term;
DROP TABLE quorate.term;
ALTER TABLE quorate.new RENAME TO term;
ALTER TABLE quorate.term OWNER TO quorate";

/// Runs a statement without the gateway.
pub(crate) fn as_superuser(cluster: &Cluster, node: &str, sql: &str) -> Result<()> {
    let mut config = tokio_postgres::Config::new();
    config.host_path(cluster.node(node)?.socket_dir()).user("postgres").dbname("postgres");
    local::run(config.options("-c synchronous_commit=local"), sql, limits::ADMIN_QUERY).map(drop)
}

fn wait_recorded(cluster: &Cluster) -> Result<()> {
    let socket = cluster.node(&cluster.wait_writer()?)?.socket_dir();
    cluster.wait_until(limits::REJOIN, "quorate.term has the term", || {
        let found = local::one(&socket, "SELECT term FROM quorate.term").ok()?;
        (found == cluster.term().to_string()).then_some(())
    })
}

#[test]
#[ignore = "long, 1 min"]
fn a_publication_of_all_tables_gets_only_the_users_changes() -> Result<()> {
    let scenario =
        Scenario::new("a publication includes quorate.term, and its slot changes writers");
    let cluster = Cluster::of(2).start()?;
    write(&cluster, RENUMBER)?;
    write(
        &cluster,
        "CREATE TABLE orders (id int PRIMARY KEY); CREATE PUBLICATION p FOR ALL TABLES",
    )?;
    adopt(&cluster, "n1", "cdc", &[])?;
    write(&cluster, "SELECT pg_create_logical_replication_slot('cdc', 'pgoutput')")?;
    wait_stage(&cluster, "n1", "cdc", "ready")?;
    write(&cluster, "INSERT INTO orders VALUES (1)")?;
    cluster.command_until_done("n1", &["switchover"])?;
    cluster.wait_healthy()?;
    archive(&cluster, "")?;
    cluster.command("n2", &["backup"])?;
    cluster.command("n2", &["drill", "restore"])?;
    let kinds =
        "SELECT string_agg(chr(get_byte(data, 0)), '') FROM pg_logical_slot_peek_binary_changes(
        'cdc', NULL, NULL, 'proto_version', '1', 'publication_names', 'p', 'messages', 'true')";
    let kinds = session(&cluster, "n2", "postgres")?.value(kinds)?;
    ensure!(kinds == "BRIC", "the consumer gets {kinds}");

    scenario.step("without the publication, the row returns to the table");
    write(&cluster, "DROP PUBLICATION p")?;
    wait_recorded(&cluster)
}

#[test]
fn no_change_of_quorates_table_or_rights_stops_the_next_term() -> Result<()> {
    let scenario = Scenario::new("the only node restarts after each change");
    let cluster = Cluster::of(1).start()?;
    for change in [
        "UPDATE quorate.term SET term = 90, timeline = 91",
        "UPDATE quorate.term SET term = 90",
        "ALTER TABLE quorate.term ADD CHECK (false) NOT VALID",
        "DROP SCHEMA quorate CASCADE",
        "CREATE PUBLICATION p FOR ALL TABLES",
        "DO $$ BEGIN EXECUTE format('REVOKE ALL ON FUNCTION %s FROM PUBLIC', (
            SELECT string_agg(oid::regprocedure::text, ',') FROM pg_proc
            WHERE proname IN ('pg_logical_emit_message', 'pg_stat_get_activity'))); END $$",
    ] {
        scenario.step(change);
        let term = cluster.term();
        write(&cluster, change)?;
        cluster.kill_postmaster("n1")?;
        cluster.wait_writer_after(term)?;
        if change.starts_with("UPDATE") {
            wait_recorded(&cluster)?;
        }
    }
    Ok(())
}

#[test]
#[ignore = "long"]
fn a_consensus_store_that_is_older_than_the_data_opens_no_term() -> Result<()> {
    let _scenario = Scenario::new("an operator puts back all files of a node but PostgreSQL's");
    let mut cluster = Cluster::of(1).start()?;
    let dir = cluster.node("n1")?.dir().to_owned();
    let tar = |words: &[&str]| -> Result<()> {
        ensure!(
            std::process::Command::new("tar").args(words).current_dir(&dir).status()?.success()
        );
        Ok(())
    };
    cluster.stop_quorate("n1")?;
    tar(&["cf", "../old.tar", "--exclude=./pg", "--exclude=*.log", "."])?;
    for _ in 0..3 {
        cluster.restart("n1")?;
        cluster.wait_writer()?;
        cluster.stop_quorate("n1")?;
    }
    tar(&["xf", "../old.tar"])?;
    cluster.restart("n1")?;
    cluster.wait_until(limits::RECOVER, "the status names the cause", || {
        cluster.output("n1", &["status"]).ok()?.1.contains("records a later term").then_some(())
    })?;
    ensure!(cluster.writer().is_none());
    Ok(())
}

#[test]
#[ignore = "long, pg18"]
fn login_triggers_do_not_run_for_quorate() -> Result<()> {
    let _scenario = Scenario::new("login triggers write to a table that only their path finds");
    let bin = needs::pg18()?;
    let cluster = Cluster::of(2).postgres_bin("n1", &bin).postgres_bin("n2", &bin).start()?;
    write(&cluster, "CREATE DATABASE shop")?;
    for database in ["postgres", "shop"] {
        let sql = "CREATE TABLE visits (role name);
            CREATE FUNCTION visit() RETURNS event_trigger LANGUAGE plpgsql
                AS 'BEGIN INSERT INTO visits VALUES (session_user); END';
            CREATE EVENT TRIGGER visit ON login EXECUTE FUNCTION visit()";
        session(&cluster, "n1", database)?.simple(sql)?.ok()?;
    }
    // Earlier releases lack the setting.
    write(&cluster, "ALTER ROLE quorate RESET event_triggers")?;
    cluster.command("n1", &["restart", "--rolling"])?;
    write(&cluster, "CREATE DATABASE later")?;
    let schemas = "SELECT count(to_regnamespace('quorate'))";
    ensure!(session(&cluster, "n1", "later")?.value(schemas)? == "0");
    cluster.command("n1", &["rebuild", "n1", "--yes"])?;
    cluster.command_until_done("n1", &["switchover"])?;
    let status = cluster.output("n1", &["status"])?.1;
    ensure!(!status.contains("cannot check"), "{status}");
    Ok(())
}

#[test]
#[ignore = "long"]
fn a_role_without_the_catalogs_keeps_its_session_state() -> Result<()> {
    let _scenario = Scenario::new("an operator revokes some views, and then a catalog");
    let cluster = Cluster::of(1).start()?;
    let login = Login { user: "app".to_owned(), ..cluster.login().clone() };
    write(&cluster, &format!("CREATE ROLE app LOGIN PASSWORD '{}'", login.password))?;
    for revoked in ["pg_locks, pg_settings", "pg_depend"] {
        write(&cluster, &format!("REVOKE ALL ON {revoked} FROM PUBLIC"))?;
        let open = || Session::open(cluster.node("n1")?.gateway(), &login);
        let mut client = open()?;
        client.simple("SET work_mem = '5MB'")?.ok()?;
        client.simple("CREATE TEMP TABLE own AS SELECT 7")?.ok()?;
        ensure!(open()?.simple("TABLE own")?.code() == "42P01");
        ensure!(client.value("TABLE own")? == "7" && client.value("SHOW work_mem")? == "5MB");
    }
    Ok(())
}
