//! Pacing: a session's next write waits after a large one.

use anyhow::Result;
use quorate_core::replay::Pace;

use crate::door::{Door, Mode, in_both_modes};
use crate::raw::Say;

in_both_modes! {
    only_the_write_after_a_large_one_waits
    a_pinned_session_waits_too
}

const LARGE: &str = "INSERT INTO t SELECT generate_series(1, 500)";
const SMALL: &str = "INSERT INTO t VALUES (0)";

/// A gateway with the longest delay after large transactions.
async fn door(mode: Mode) -> Result<Door> {
    let door = Door::open(mode).await?;
    door.define("CREATE TABLE t(i int)").await?;
    door.change(|view| view.pace = Pace { large_percent: u32::MAX, ..Pace::default() });
    door.heard().await;
    Ok(door)
}

async fn only_the_write_after_a_large_one_waits(mode: Mode) -> Result<()> {
    let door = door(mode).await?;
    let (mut heavy, mut light) = (door.raw().await?, door.raw().await?);
    for sql in ["BEGIN", LARGE, LARGE, "COMMIT", "SELECT 1"] {
        heavy.ask(sql).await?.ok();
    }
    heavy.say(Say::new().query(SMALL)).await?;
    // Had these or the read waited, the heavy session's delay would be over.
    for sql in [SMALL, SMALL, "TRUNCATE t"] {
        light.ask(sql).await?.ok();
    }
    assert!(heavy.is_silent().await);
    door.change(|view| view.pace = Pace::default());
    heavy.answer().await?.ok();
    assert_eq!(door.value("SELECT count(*) FROM t").await?, "1");
    Ok(())
}

async fn a_pinned_session_waits_too(mode: Mode) -> Result<()> {
    let door = door(mode).await?;
    let mut heavy = door.raw().await?;
    heavy.ask(&format!("CREATE TEMP TABLE own(); {LARGE}")).await?.ok();
    heavy.say(Say::new().query("INSERT INTO own DEFAULT VALUES")).await?;
    assert!(heavy.is_silent().await);
    door.change(|view| view.pace = Pace::default());
    heavy.answer().await?.ok();
    Ok(())
}
