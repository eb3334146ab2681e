//! Planned work: a gateway that drains, and clients that yield to a switchover.

use anyhow::Result;
use quorate_wire::Startup;

use crate::door::{Door, Mode, in_both_modes};
use crate::raw::{Raw, Say};

in_both_modes! {
    clients_leave_between_two_transactions
    only_clients_with_long_transactions_yield
}

async fn clients_leave_between_two_transactions(mode: Mode) -> Result<()> {
    let door = Door::open(mode).await?;
    door.define("CREATE TABLE drained (i int)").await?;
    let (mut idle, mut listener) = (door.raw().await?, door.raw().await?);
    listener.ask("LISTEN jobs").await?.ok();
    let mut in_block = [door.raw().await?, door.raw().await?];
    in_block[1].ask("LISTEN jobs").await?.ok();
    for client in &mut in_block {
        client.ask("BEGIN").await?.ok();
    }
    let mut console = door.console().await?;
    door.change(|view| view.draining = Some("drained"));
    for client in [&mut idle, &mut listener] {
        let said = client.last_word().await?;
        assert_eq!((&said.code[..], &said.message[..]), ("57P01", "drained"));
    }
    let startup = Startup::new(&[("user", "postgres"), ("database", &door.database)]);
    assert_eq!(Raw::connect(door.address, &startup).await?.last_word().await?.code, "57P03");
    for client in &mut in_block {
        client.ask("INSERT INTO drained VALUES (1)").await?.ok();
        client.say(Say::new().query("COMMIT").query("INSERT INTO drained VALUES (100)")).await?;
        assert_eq!(client.answer().await?.ok().commands, ["COMMIT"]);
        assert_eq!(client.last_word().await?.code, "57P01");
    }
    door.change(|view| view.draining = None);
    console.ask("SHOW NODES").await?.ok();
    assert_eq!(door.raw().await?.value("SELECT sum(i) FROM drained").await?, "2");
    Ok(())
}

async fn only_clients_with_long_transactions_yield(mode: Mode) -> Result<()> {
    let door = Door::with(mode, |wanted| wanted.hold_ms = 600_000).await?;
    let mut long = [door.raw().await?, door.raw().await?];
    long[1].ask("LISTEN jobs").await?.ok();
    for client in &mut long {
        client.ask("BEGIN; SELECT 1").await?.ok();
    }
    door.change(|view| view.seeks_quiet = true);
    for client in &mut long {
        client.ask("SELECT pg_sleep(0.3); COMMIT").await?.ok();
        client.say(Say::new().query("SELECT 1")).await?;
        assert!(client.is_silent().await);
    }
    assert_eq!(door.raw().await?.value("SELECT 2").await?, "2");
    door.change(|view| view.seeks_quiet = false);
    for client in &mut long {
        assert_eq!(client.answer().await?.value(), "1");
    }
    Ok(())
}
