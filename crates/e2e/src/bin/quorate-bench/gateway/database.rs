//! The lived-in database around pgbench's tables, and the scripts that use it.

use std::fs::{Permissions, set_permissions, write};
use std::os::unix::fs::PermissionsExt;
use std::path::Path;

use anyhow::Result;
use quorate_e2e::lived_in::{Contents, LivedIn, Part, ROWS};
use quorate_e2e::wire::Address;
use quorate_e2e::workload::Login;

use super::rig::{PASSWORD, USER};

pub(super) const INSERT: &[&str] = &["-f", "insert.sql"];
pub(super) const TRIGGER: &[&str] = &["-f", "trigger.sql"];
pub(super) const POSTGIS: &[&str] = &["-f", "postgis.sql"];
pub(super) const SET_CONFIG: &[&str] = &["-f", "set-config.sql"];
pub(super) const SET_CONFIG_BOUND: &[&str] = &["-f", "set-config.sql", "-M", "extended"];
pub(super) const SET_CONFIG_FUNCTION: &[&str] = &["-f", "set-config-function.sql"];

/// Adds the schema to the benchmark's database. A prepared transaction would keep dead rows, and a
/// publication would reject updates of tables without a key.
pub(super) fn create(address: impl Into<Address>, tenants: u32) -> Result<Contents> {
    let login = Login { user: "postgres".into(), password: PASSWORD.into(), database: USER.into() };
    LivedIn::new(tenants).without(&Part::INTRUSIVE).create(address, &login)
}

/// Writes the scripts to the directory in which pgbench runs.
pub(super) fn write_scripts(dir: &Path) -> Result<()> {
    // `\gset` fails unless the policy lets the row through.
    let request = |enter: &str| {
        format!(
            "\\set tenant :id % 10\nBEGIN;\nSELECT {enter};\n\
             SELECT title FROM shop.documents WHERE id = :id \\gset\nCOMMIT;"
        )
    };
    let nearness = "SELECT ST_AsText(location), \
                    ST_Distance(location, ST_SetSRID(ST_MakePoint(13, 52), 4326)) \
                    FROM shop.places WHERE id = :id;";
    for (args, script) in [
        (INSERT, "INSERT INTO pgbench_history VALUES (1, 1, 1, 1, now());"),
        (TRIGGER, "INSERT INTO shop.events (document) VALUES (:id);"),
        (POSTGIS, nearness),
        (SET_CONFIG, &request("set_config('app.tenant', :tenant::text, true)")),
        (SET_CONFIG_FUNCTION, &request("shop.enter(:tenant)")),
    ] {
        let file = dir.join(args[1]);
        write(&file, format!("\\set id random(1, {ROWS})\n{script}\n"))?;
        set_permissions(file, Permissions::from_mode(0o644))?;
    }
    Ok(())
}
