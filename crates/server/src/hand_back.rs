//! `quorate standalone`: ends Quorate's control of a node's data directory.
//!
//! The mark `released` is written first, so that Quorate never starts the data again. All later
//! steps can be repeated, by running the command again on the stopped node.

use std::path::Path;

use anyhow::{Context, Result, bail, ensure};
use quorate_agent::Node;
use quorate_agent::database::stopped;
use quorate_agent::shared::durable_file;
use quorate_api::cluster::Released;
use quorate_core::Lsn;
use quorate_core::document::Document;
use quorate_postgres::{Claim, ServerOptions};

use crate::config::Config;
use crate::database::options_of_any;
use crate::take_over::{Record, Stage};
use crate::{lock, offline};

/// The mark's content if the cluster goes on without this data, or if the data was a standby's and
/// Quorate never started it.
const STANDBY: &[u8] = b"standby\n";
/// The mark's content once the directory has all its files. Its server may run by then.
const DONE: &[u8] = b"";
const PRIMARY: &[u8] = b"primary\n";

/// A former standby has the cluster's subscriptions and jobs, and its clients' passwords.
const SECOND_PRIMARY: &str = ", although it was a standby: the cluster gets none of its writes, and \
    its subscriptions and scheduled jobs run a second time";

/// Begins the end of a node's answer if it could not release the former service.
pub const SERVICE_LEFT: &str = " If this command ran on another host";

/// Stops the server of a node that has left its cluster, or that `is_last` in it.
pub(crate) async fn of_running(node: &Node, dir: &Path, is_last: bool) -> Result<Released> {
    let (config, database) =
        (Config::load(dir)?, node.parts.database.as_ref().context("no database")?);
    stopped::refuse_half_patched(&database.options)?;
    // A shutdown ends the commits that wait, and no client may take that for a confirmation.
    node.parts.gate.close();
    database.retire().await;
    if is_last {
        quorate_postgres::absorb_tail(&database.options).await?;
    }
    mark(&config, if is_last { PRIMARY } else { STANDBY })?;
    let document = node.parts.consensus.state().document_copy();
    restore_files(&config, &database.options, Some(document)).await?;
    // The service may not be allowed to write below /etc. The command then does this step.
    let service = restore_service(&config).err().map(|error| {
        format!("{SERVICE_LEFT}, repeat it on that one after Quorate has stopped: {error:#}.")
    });
    let released = released(&config, &database.options, true, !is_last)?;
    Ok(Released { text: released.text + &service.unwrap_or_default(), ..released })
}

/// Releases the data of a stopped node that no cluster needs, or completes an interrupted release.
pub async fn of_stopped(config: &Config) -> Result<Released> {
    let _lock = lock::take(&config.dir)?;
    let (options, me) = (options_of_any(config)?, config.file.name);
    let record = Record::of_present_data(config)?;
    if !config.released_file().exists() {
        stopped::refuse_half_patched(&options)?;
        let is_primary = match record.filter(|record| record.stage != Stage::Done) {
            Some(record) => !record.is_standby,
            None => match offline::read_state(config).await?.nodes {
                // Nobody can have joined without this node's vote, so its own store knows.
                nodes if nodes.keys().eq([&me]) => {
                    refuse_unreplayed(&options).await.map(|()| true)?
                }
                nodes if !nodes.contains_key(&me) => false,
                _ => bail!(
                    "{me} is not running, and other nodes may need its data. Start Quorate, and run \
                     `quorate standalone` again. If the other nodes are lost, run `quorate recover` first"
                ),
            },
        };
        if is_primary {
            // After `quorate recover`, only the tail may have the last commits (R27).
            quorate_postgres::absorb_tail(&options).await?;
        }
        mark(config, if is_primary { PRIMARY } else { STANDBY })?;
    }
    let was_standby = std::fs::read(config.released_file())? == STANDBY;
    let is_untouched =
        Record::of_present_data(config)?.is_some_and(|record| record.stage == Stage::Prepared);
    if is_untouched {
        mark(config, DONE)?;
    } else if std::fs::read(config.released_file())? != DONE {
        let _claim = Claim::take(&options)?;
        restore_files(config, &options, None).await?;
    }
    restore_service(config)?;
    released(config, &options, false, was_standby)
}

/// A primary's recovery stays on the timeline of its control file, so it would drop the WAL of a later
/// one, such as `quorate recover` may have fetched.
async fn refuse_unreplayed(options: &ServerOptions) -> Result<()> {
    let control = quorate_postgres::read_control_data(options).await?;
    let held = quorate_postgres::position_at(options, Lsn(u64::MAX), control.segment_bytes)?.tli;
    ensure!(
        held <= control.timeline.max(control.min_recovery_timeline),
        "PostgreSQL has yet to replay the WAL of timeline {held}. Start Quorate, and run `quorate \
         standalone` again when this node writes"
    );
    Ok(())
}

/// Lets the former service start a released directory again.
pub fn restore_service(config: &Config) -> Result<()> {
    let record = Record::of_present_data(config)?.filter(|_| config.released_file().exists());
    record.map_or(Ok(()), |record| record.service.restore(&options_of_any(config)?))
}

fn mark(config: &Config, content: &[u8]) -> Result<()> {
    std::fs::create_dir_all(config.postgres_dir())?;
    Ok(durable_file::replace(&config.released_file(), content)?)
}

/// Without the running node's `document`, this reads the stopped node's store.
async fn restore_files(
    config: &Config,
    options: &ServerOptions,
    document: Option<Document>,
) -> Result<()> {
    let as_standby = std::fs::read(config.released_file())? == STANDBY;
    match Record::of_present_data(config)? {
        Some(_) => {
            quorate_postgres::restore_former_files(options, &Record::files(config), as_standby)?
        }
        None => {
            let document = match document {
                Some(document) => document,
                None => offline::read_state(config).await?.document_copy(),
            };
            quorate_postgres::release(options, &document.parameters(), as_standby)?;
        }
    }
    mark(config, DONE)
}

fn released(
    config: &Config,
    options: &ServerOptions,
    is_running: bool,
    was_standby: bool,
) -> Result<Released> {
    let dir = options.data_dir.display();
    let stop = if is_running { "stop Quorate here, then " } else { "" };
    let text = match Record::of_present_data(config)? {
        None => format!(
            "this node left the cluster. {dir} holds an ordinary PostgreSQL server now: {stop}start \
             the server with `{}`. It starts as a writable primary{}. The file {dir}/postgresql.conf \
             has the cluster's PostgreSQL settings, and sets the listening address. Access rules, \
             TLS, pools, backups and the variables of postgresql.env do not carry over.",
            start_command(options),
            if was_standby { SECOND_PRIMARY } else { "" }
        ),
        Some(record) if record.stage == Stage::Prepared => format!(
            "Quorate has not touched {dir}, and its former service may start it again.{}",
            if record.is_standby {
                " Run `quorate remove` for this node on another host."
            } else {
                ""
            }
        ),
        Some(record) => {
            // With its former address, a second primary would get the writes of some applications.
            let part = match options.data_dir.join("standby.signal").exists() {
                true => {
                    "It starts as a standby, and streams if its former primary_conninfo and slot \
                         still exist. `pg_ctl promote` would make it a primary of its own"
                }
                false => "It starts as the primary, with all commits",
            };
            let start = record.service.start_command(&start_command(options));
            format!(
                "{dir} has its former configuration files again: {stop}start the server with \
                 {start}. {part}. Changes of the cluster document do not carry over. A standby \
                 starts only if its files give at least the max_connections and max_wal_senders that \
                 `pg_controldata` shows."
            )
        }
    };
    Ok(Released { text, data_dir: options.data_dir.display().to_string() })
}

/// A command for the user who runs Quorate. `pg_ctl` is not on Debian's `PATH`, refuses root, and
/// fails in a working directory that PostgreSQL's user cannot enter.
fn start_command(options: &ServerOptions) -> String {
    let path = |path: &Path| shell_word(&path.to_string_lossy());
    let as_user = options
        .run_as
        .as_ref()
        .map(|user| format!("runuser -u {} -- env -C / ", shell_word(&user.name)));
    format!(
        "{}{} -D {} -l {} start",
        as_user.unwrap_or_default(),
        path(&options.install.tool("pg_ctl")),
        path(&options.data_dir),
        path(&options.data_dir.join("server.log"))
    )
}

fn shell_word(text: &str) -> String {
    match text.chars().all(|c| c.is_ascii_alphanumeric() || "/._-".contains(c)) {
        true => text.to_owned(),
        false => format!("'{}'", text.replace('\'', r"'\''")),
    }
}
