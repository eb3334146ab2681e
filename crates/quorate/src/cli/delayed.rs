//! `quorate delayed`: recovers deleted data from a delayed standby.

use std::io::{IsTerminal, Write};
use std::path::PathBuf;
use std::sync::Arc;

use anyhow::{Result, bail};
use quorate_core::human_readable::bytes;
use quorate_core::role::Role;
use quorate_postgres::{Admin, RolledForward, Stage, Target, roll_forward};
use quorate_server::config::{Config, with_hint};
use serde_json::json;

use super::{Global, moment, operate};

/// `quorate delayed …`.
#[derive(Debug, Clone, clap::Subcommand)]
pub enum DelayedCommand {
    /// Start a separate server from a delayed standby's data. The server shows the cluster's data
    /// at an earlier moment, so that you can read or dump deleted data. Run the command on the host
    /// of a delayed standby. The standby itself does not change, so that you can try other moments.
    RollForward(RollForwardArgs),
}

/// `quorate delayed roll-forward`.
#[derive(Debug, Clone, clap::Args)]
pub struct RollForwardArgs {
    /// The moment: a time ("2026-11-30 14:05:00+01", "10 minutes ago"), a transaction ID (730), a
    /// WAL position (0/16B3748) or a restore point. The separate server shows all commits before the moment, and none at or
    /// after it.
    #[arg(long, value_parser = target)]
    pub to: Target,
    /// A new directory for the separate server, on a disk with space for the whole data directory.
    #[arg(long)]
    pub into: PathBuf,
}

fn target(text: &str) -> Result<Target, String> {
    // PostgreSQL reads all other times, in the server's time zone.
    match text.trim().ends_with(" ago") {
        true => Ok(Target::Time(moment::time(text, jiff::Timestamp::now())?.to_string())),
        false => text.parse(),
    }
}

/// Runs one `delayed` command.
pub(crate) async fn delayed(global: &Global, command: DelayedCommand) -> Result<()> {
    let DelayedCommand::RollForward(args) = command;
    let config = Config::load(global.dir())?;
    let me = config.file.name;
    let status = operate::fetch_status(global).await?;
    let role = status.nodes.get(&me).map(|member| member.role);
    if role != Some(Role::Delayed) {
        bail!(
            "{me} has the node role {}: run this command on the host of a node with node role \
             delayed. `quorate config edit` changes node roles",
            role.unwrap_or_default()
        );
    }
    let writer = status.writer.and_then(|writer| status.nodes.get(&writer)?.status.as_ref());
    let end = writer.and_then(|writer| writer.server.as_ref()).map(|server| server.flushed);
    let into = std::path::absolute(&args.into)?;
    let options = quorate_server::database::server_options(&config)?;
    let admin = Admin::new(Arc::new(options.clone()));
    let rolled = tokio::select! {
        rolled = roll_forward(&options, &into, &args.to, end, |stage| progress(global, stage)) => {
            rolled
        }
        _ = tokio::signal::ctrl_c() => {
            resume(&admin).await;
            bail!("stopped: you can delete {}", into.display());
        }
    };
    resume(&admin).await;
    clear_line(global);
    let past = rolled.map_err(|e| match std::error::Error::source(&e) {
        Some(source) => with_hint(&format!("{e}: {source}"), e.hint()),
        None => with_hint(&e, e.hint()),
    })?;
    report(global, &past)
}

/// Resumes the node's own replay, which was paused while its data was copied.
async fn resume(admin: &Admin) {
    if let Err(e) = admin.pause_replay(false).await {
        eprintln!(
            "quorate: this node's replay is still paused ({e}). Resume replay with SELECT \
             pg_wal_replay_resume() on the node's private socket"
        );
    }
}

fn progress(global: &Global, stage: Stage) {
    if global.json || !std::io::stderr().is_terminal() {
        return;
    }
    let line = match stage {
        Stage::Fetching => "fetching missing WAL from the writer".to_owned(),
        Stage::Copying(done, total) => format!("copying: {} of {}", bytes(done), bytes(total)),
        Stage::Replaying(at, end) => {
            format!("replaying: at {at}, {} before the end of the WAL", bytes(end.bytes_since(at)))
        }
    };
    eprint!("\r\x1b[K{line}");
    let _ = std::io::stderr().flush();
}

fn clear_line(global: &Global) {
    if !global.json && std::io::stderr().is_terminal() {
        eprint!("\r\x1b[K");
    }
}

fn report(global: &Global, RolledForward { past, all }: &RolledForward) -> Result<()> {
    let (data, socket) = (&past.options.data_dir, &past.options.run_dir);
    if global.json {
        // A copy that lacks commits is an error, so `lacks` is always null.
        let answer = json!({ "data_dir": data, "socket_dir": socket, "replayed": past.replayed,
            "last_commit": past.last_commit, "whole_log": all, "lacks": null });
        println!("{answer}");
        return Ok(());
    }
    let last = match &past.last_commit {
        Some(at) => format!("the last commit was at {at}"),
        None => {
            format!("the separate server contains everything before WAL position {}", past.replayed)
        }
    };
    println!("A separate server with older data is running: {last}.");
    if *all {
        println!(
            "No transaction committed at or after the moment that you chose: the separate server \
             contains all commits that this node has."
        );
    }
    let (data, socket) = (data.display(), socket.display());
    let bin = past.options.install.bin_dir().display().to_string();
    println!("Look:   psql -h {socket} -U postgres");
    // Otherwise psql would go on after a table that exists, and set its sequence back.
    let load = "psql -1 -v ON_ERROR_STOP=1 -f - <the cluster>";
    println!(
        "Return a dropped table: pg_dump -h {socket} -U postgres -t <table> <database> | {load}"
    );
    println!("        (if the table exists, that fails and changes nothing)");
    println!("Write:  SET default_transaction_read_only = off (no change reaches the cluster)");
    println!(
        "Remove: {bin}/pg_ctl stop -m fast -D {data}, then remove the separate server's directory"
    );
    Ok(())
}
