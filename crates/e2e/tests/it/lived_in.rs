//! The lived-in database fits plain servers, and names the parts that they lack.

use std::fs::{Permissions, set_permissions};
use std::os::unix::fs::PermissionsExt;

use anyhow::{Result, ensure};
use quorate_e2e::lived_in::{LivedIn, Part, SETTINGS, TABLES_PER_TENANT, tenant};
use quorate_e2e::plain_server::PlainServer;
use quorate_e2e::postgres;
use quorate_e2e::wire::Session;
use quorate_e2e::workload::Login;

#[test]
fn a_plain_server_gets_the_chosen_parts() -> Result<()> {
    let dir = tempfile::tempdir()?;
    set_permissions(dir.path(), Permissions::from_mode(0o755))?;
    let settings = SETTINGS.map(|(name, value)| format!("{name}={value}"));
    let server = PlainServer::start(&postgres::bin_dir()?, &dir.path().join("db"), &[], &settings)?;
    let login =
        Login { user: "postgres".into(), password: "secret".into(), database: "postgres".into() };
    let contents = LivedIn::new(2).without(&[Part::Dblink]).create(server.socket_dir(), &login)?;
    ensure!(contents.to_string().contains("dblink (not chosen)"), "{contents}");

    let mut client = Session::open(server.socket_dir(), &Login { user: tenant(2), ..login })?;
    for (sql, expected) in [
        ("SELECT count(*) FROM pg_tables WHERE schemaname = user", TABLES_PER_TENANT),
        ("SELECT place_order(1, 5)", 1),
        ("SELECT shop.count_rows('audit_inserts')", 1),
        ("SELECT count(*) FROM shop.documents", 0),
        ("SET app.tenant = 3; SELECT count(*) FROM shop.documents", 100),
        ("CALL shop.import_events(2); SELECT count(at) FROM shop.events", 2),
        ("SELECT shop.report()", 0),
        ("SELECT count(*) FROM pg_prepared_xacts", 1),
        ("SELECT count(*) FROM pg_event_trigger", contents.has(Part::LoginTrigger).into()),
        ("SELECT count(to_regclass('shop.places'))", contents.has(Part::Postgis).into()),
    ] {
        let value = client.value(sql)?;
        ensure!(value == expected.to_string(), "{sql}: {value}");
    }
    Ok(())
}
