//! Roles and databases in the cluster document.

use anyhow::{Result, ensure};
use quorate_e2e::workload::{Login, sql_through};
use quorate_e2e::{Cluster, Scenario};

use crate::slots::session;

const WAIT: [&str; 4] = ["config", "wait", "--timeout", "30"];
const LOOK: [&str; 4] = ["config", "wait", "--timeout", "1"];

const GROUPS: &str = "SELECT string_agg(pg_get_userbyid(roleid), ' ' ORDER BY roleid) FROM pg_auth_members \
                      WHERE pg_get_userbyid(member) = 'The \"app\"'";

#[test]
fn declarations_alter_objects_and_changes_by_sql_are_only_reported() -> Result<()> {
    let scenario =
        Scenario::new("Quorate creates and alters, never drops, and undoes SQL only on request");
    let cluster = Cluster::of(1).start()?;
    let file = cluster.dir().join("app.password");
    std::fs::write(&file, "pass'word\n")?;
    let logged = "[postgresql]\nlog_statement = 'all'\n";
    let document = |groups: &str| {
        format!(
            "{logged}[roles.'The \"app\"']\npassword_file = {file:?}\nmember_of = [{groups}]\n\
             [roles.readers]\nlogin = false\n\
             [databases.shop]\nowner = 'The \"app\"'\nextensions = ['earthdistance']\n"
        )
    };
    cluster.apply("n1", logged)?;
    cluster.apply("n1", &document("'readers', 'pg_monitor'"))?;
    cluster.command("n1", &WAIT)?;
    let app =
        Login { user: "The \"app\"".into(), password: "pass'word".into(), database: "shop".into() };
    let gateway = cluster.node("n1")?.gateway();
    sql_through(&app, gateway, "CREATE TABLE places (at earth)")?;
    let mut db = session(&cluster, "n1")?;
    ensure!(db.value(GROUPS)? == "pg_monitor readers");

    scenario.step("SQL changes everything");
    db.simple(
        r#"ALTER ROLE "The ""app""" CREATEDB PASSWORD NULL; GRANT pg_read_all_data TO "The ""app""";
           ALTER DATABASE shop OWNER TO postgres; DROP ROLE readers"#,
    )?
    .ok()?;
    let changes =
        ["has CREATEDB", "not that of its file", "belongs to postgres", "readers no longer exists"];
    cluster.refuses("n1", &LOOK, &changes)?;
    crate::common::wait_finding(&cluster, "n1", "declared-object-changed/database shop")?;

    scenario.step("a changed declaration revokes only what it had granted");
    cluster.apply("n1", &document(""))?;
    cluster.refuses("n1", &LOOK, &["is a member of pg_read_all_data", "belongs to postgres"])?;
    ensure!(db.value(GROUPS)? == "pg_read_all_data");
    cluster.command("n1", &["config", "reapply"])?;
    cluster.command("n1", &WAIT)?;
    ensure!(db.simple(GROUPS)?.value().is_none());
    sql_through(&app, gateway, "CREATE SCHEMA as_owner")?;

    scenario.step("one failure stops no other object, and nothing is dropped");
    cluster
        .apply("n1", &format!("{logged}[databases.a]\nextensions = ['absent']\n[databases.b]\n"))?;
    cluster.refuses("n1", &LOOK, &["database a", "absent"])?;
    ensure!(db.value("SELECT count(*) FROM pg_database WHERE datname IN ('b', 'shop')")? == "2");
    sql_through(&app, gateway, "TABLE places")?;
    let node = cluster.node("n1")?;
    let postgres_log = std::fs::read_to_string(node.dir().join("pg/postgresql.log"))?;
    ensure!(postgres_log.contains("CREATE TABLE places"), "PostgreSQL logs no statements");
    let store =
        String::from_utf8_lossy(&std::fs::read(node.dir().join("consensus.redb"))?).into_owned();
    for text in [postgres_log, store, node.log()] {
        ensure!(
            !text.contains("SCRAM-SHA-256$") && !text.contains("pass'word"),
            "a secret is stored"
        );
    }
    cluster.check_logs()
}
