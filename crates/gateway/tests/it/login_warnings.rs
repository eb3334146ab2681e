//! PostgreSQL's warnings at login reach every client, although clients share server connections.

use std::time::Duration;

use anyhow::Result;
use quorate_gateway::limits::ROLE_AGE_MS;
use quorate_wire::Startup;

use crate::door::{Door, Mode, in_both_modes};
use crate::raw::Raw;

in_both_modes! {
    each_login_is_warned_until_the_cause_is_gone
}

async fn each_login_is_warned_until_the_cause_is_gone(mode: Mode) -> Result<()> {
    let door = Door::open(mode).await?;
    let startup = Startup::new(&[("user", "postgres"), ("database", &door.database)]);
    let warnings =
        async || anyhow::Ok(Raw::connect(door.address, &startup).await?.answer().await?.notices);
    let admin = door.admin().await?;
    for (version, expected) in [("'0.1'", 1), ("pg_database_collation_actual_version(oid)", 0)] {
        let name = &door.database;
        let sql =
            format!("UPDATE pg_database SET datcollversion = {version} WHERE datname = '{name}'");
        admin.batch_execute(&sql).await?;
        tokio::time::sleep(Duration::from_millis(ROLE_AGE_MS)).await;
        for _ in 0..3 {
            let said = warnings().await?;
            assert_eq!(said.len(), expected, "{said:?}");
            assert!(said.iter().all(|it| it.message.contains("collation version")), "{said:?}");
        }
    }
    Ok(())
}
