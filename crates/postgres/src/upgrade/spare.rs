//! A node's second data directory, of another major version, during an upgrade.
//!
//! ```text
//!   data                  the version that serves
//!   data.quorate-pg18     the spare; its name has its version
//! ```
//!
//! `pg_upgrade` runs on a copy, so the files of a server that serves are never linked or changed.
//! The module `places` keeps the versions apart in tablespaces.

pub(crate) mod places;

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

use quorate_core::Lsn;
use quorate_sql::SessionSettings;

use crate::base::files::{private_dir, read, remove_tree, replace, sync_dir, with_suffix};
use crate::base::install::{Install, major_of};
use crate::base::limits::{UPGRADE_REPORT_LINES, VERSION_MAX, VERSION_MIN};
use crate::base::staging::{Staging, is_empty};
use crate::base::{Error, ServerOptions, tool};
use crate::datadir::conf::Settings;
use crate::datadir::contents::is_ours;
use crate::datadir::{conf, tablespaces, wal_directory};
use crate::process::supervisor::kill_leftovers;
use crate::transfer::bootstrap::set_up;
use crate::wal::{controldata, timelines};

/// What a spare's name has between the name of the node's data directory and the version.
const SUFFIX: &str = ".quorate-pg";

/// The spare server with these programs.
///
/// # Errors
/// [`Error::Directory`] if the WAL disk is missing, [`Error::SocketPath`].
pub fn server(node: &ServerOptions, install: Install) -> Result<ServerOptions, Error> {
    let spare = ServerOptions {
        data_dir: directory(node, install.major()),
        run_dir: with_suffix(&node.run_dir, "-next"),
        relay_dir: with_suffix(&node.relay_dir, "-next"),
        log_file: node.log_file.with_file_name("upgrade.log"),
        wal_dir: wal_directory::home(node)?,
        run_as: node.run_as.clone(),
        environment: node.environment.clone(),
        install,
    };
    spare.check().map(|()| spare)
}

/// The socket of a node's spare.
pub fn socket(node: &ServerOptions) -> PathBuf {
    crate::base::options::socket_in(&with_suffix(&node.run_dir, "-next"))
}

fn directory(node: &ServerOptions, major: u32) -> PathBuf {
    with_suffix(&node.data_dir, &format!("{SUFFIX}{major}"))
}

/// The data directory of a spare's node, and the spare's version. `None` for another kind of server.
pub(crate) fn node_data(spare: &ServerOptions) -> Option<(PathBuf, u32)> {
    let (name, major) = spare.data_dir.file_name()?.to_str()?.rsplit_once(SUFFIX)?;
    Some((spare.data_dir.with_file_name(name), major.parse().ok()?))
}

/// Whether the node's programs or its data are not of this version.
pub fn is_other_version(node: &ServerOptions, major: u32) -> bool {
    node.install.major() != major
        || major_of(&node.data_dir)
            .map_or_else(|| directory(node, major).exists(), |own| own != major)
}

/// Makes the stopped spare the stopped node's data directory, and the other way round. A spare of
/// another system identifier is left over from an earlier attempt, so the node gets no data instead.
/// Can be repeated after a crash.
///
/// # Errors
/// [`Error::Tool`], [`Error::Io`].
pub async fn exchange(
    node: &ServerOptions,
    install: Install,
    system_id: Option<u64>,
) -> Result<(), Error> {
    let (spare, data) = (server(node, install)?, &node.data_dir);
    kill_leftovers(&spare)?;
    if spare.data_dir.exists()
        && (!is_ours(&spare.data_dir)
            || Some(controldata::read(&spare).await?.system_id) != system_id)
    {
        discard(&spare).await?;
    }
    if let Some(own) = major_of(data).filter(|own| *own != spare.install.major()) {
        let aside = ServerOptions { data_dir: directory(node, own), ..spare.clone() };
        discard(&aside).await?;
        fs::rename(data, aside.data_dir).map_err(Error::io("move away", data))?;
    }
    // Tablespaces move only while the node has no data, so a start after a crash continues here.
    if is_empty(data)? {
        data.parent().map_or(Ok(()), sync_dir)?;
        let mut former = leftovers(node);
        former.retain(|other| other.data_dir != spare.data_dir);
        for other in &former {
            places::park(other).await?;
        }
        if spare.data_dir.exists() {
            places::hand_over(&spare, node, &former).await?;
            fs::rename(&spare.data_dir, data).map_err(Error::io("rename into", data))?;
        }
    }
    data.parent().map_or(Ok(()), sync_dir)?;
    node.install.switch_to(&spare.install);
    Ok(())
}

/// The spares that exist beside a node's data, also incomplete ones.
pub fn leftovers(node: &ServerOptions) -> Vec<ServerOptions> {
    let exists = |dir: &PathBuf| {
        ["", ".cloning", ".removing"].iter().any(|end| with_suffix(dir, end).exists())
    };
    let found = (VERSION_MIN..=VERSION_MAX).map(|major| directory(node, major)).filter(exists);
    found
        .filter_map(|data_dir| {
            Some(ServerOptions { data_dir, ..server(node, node.install.clone()).ok()? })
        })
        .collect()
}

/// Ends a spare's processes, and removes its files. The rename keeps half a directory from passing for
/// a spare.
///
/// # Errors
/// [`Error::Leftover`], [`Error::Tool`], [`Error::Io`].
pub async fn discard(spare: &ServerOptions) -> Result<(), Error> {
    let locations = blocking(spare, |spare| {
        let (data, doomed) = (&spare.data_dir, with_suffix(&spare.data_dir, ".removing"));
        kill_leftovers(spare)?;
        let begun = tablespaces::noted(&Staging::old_notes(data, "cloning"));
        let locations = [begun, places::locations(&doomed), places::locations(data)].concat();
        if data.exists() {
            remove_tree(&doomed)?;
            fs::rename(data, &doomed).map_err(Error::io("move away", data))?;
        }
        Ok(locations)
    });
    let locations = locations.await?;
    if let Some((node_data, major)) = node_data(spare) {
        let version = (major_of(&node_data) != Some(major)).then_some(major);
        places::remove(spare, version, &locations, &tablespaces::links(&node_data)).await?;
    }
    // These directories go last, because they lead the next attempt to the tablespaces.
    let removed = blocking(spare, |spare| {
        let doomed = with_suffix(&spare.data_dir, ".removing");
        Staging::clear(&spare.data_dir, "cloning")?;
        wal_directory::remove_of(spare, &doomed);
        remove_tree(&doomed)
    });
    removed.await
}

async fn blocking<T: Send + 'static>(
    spare: &ServerOptions,
    work: fn(&ServerOptions) -> Result<T, Error>,
) -> Result<T, Error> {
    let (spare, lost) = (spare.clone(), Error::io("remove", &spare.data_dir));
    tokio::task::spawn_blocking(move || work(&spare)).await.map_err(|e| lost(e.into()))?
}

/// Turns a copy that was shut down as a primary into a data directory of a newer version, by links.
/// `superuser` is the one that `initdb` once created. `pg_upgrade` itself copies the locale.
///
/// # Errors
/// [`Error::Past`] with `pg_upgrade`'s report, [`Error::Tool`], [`Error::Io`].
pub async fn upgrade(
    (old, new): (&ServerOptions, &ServerOptions),
    superuser: &str,
    settings: &Settings,
    progress: impl FnMut(&str),
) -> Result<(), Error> {
    let (control, owner) = (controldata::read(old).await?, new.run_as.as_ref());
    let mut create = initdb(new, superuser)?;
    create.arg(format!("--wal-segsize={}", control.segment_bytes >> 20));
    match control.checksum_version {
        0 => create.args((new.install.major() >= 18).then_some("--no-data-checksums")),
        _ => create.arg("--data-checksums"),
    };
    tool::run(create, None, |_| {}).await?.success("initdb")?;
    for name in ["postgresql.conf", crate::restore::recovery::SETTINGS] {
        replace(
            &new.data_dir.join(name),
            &read(&old.data_dir.join(name)).unwrap_or_default(),
            owner,
        )?;
    }
    conf::write(new, settings)?;

    let apart = "-c synchronous_standby_names= -c archive_mode=off -c shared_buffers=128MB -c huge_pages=off \
                 -c default_transaction_read_only=off -c statement_timeout=0 -c quorate_upgrade.restoring=on";
    let mut command = tool::command(new, "pg_upgrade");
    command.arg("-b").arg(old.install.bin_dir()).arg("-B").arg(new.install.bin_dir());
    command.arg("-d").arg(&old.data_dir).arg("-D").arg(&new.data_dir).arg("-s").arg(&new.run_dir);
    command.args(["-U", superuser]);
    command.args(["--link", "-o", apart, "-O", apart]).current_dir(&old.data_dir);
    let outcome = tool::run(command, None, progress).await?;
    if !outcome.status.success() {
        // The steps that went well would bury the cause.
        let failed: Vec<_> = outcome
            .output
            .split("; ")
            .filter(|line| !line.ends_with(" ok") && !line.starts_with("--"))
            // The report quotes these files, which may not stay.
            .filter(|line| !line.contains("pg_upgrade_output.d") && !line.ends_with("the file:"))
            .map(|line| line.trim_end_matches("  A list of"))
            .collect();
        let reason =
            format!("pg_upgrade has failed:{}\n  {}", report(&new.data_dir), failed.join("\n  "));
        // A minor release can add an option, which only equally recent releases of other versions know.
        let hint = match reason.contains("ERROR:  unrecognized parameter") {
            true => {
                "The new version lacks an option of the old one: install its newest minor release. \
                 The cluster's data is unchanged"
            }
            false => "The cluster's data is unchanged",
        };
        return Err(Error::Past { reason, hint });
    }
    crate::upgrade::after_upgrade::complete((old, new), &control).await?;
    // `pg_upgrade` has put the new version's folders into the directories of the copy.
    places::park(new).await?;
    discard(old).await?;
    set_up(new, &new.data_dir).await?;
    wal_directory::place(new, &new.data_dir)
}

/// Creates a server's directory, and returns the command that fills it.
pub(crate) fn initdb(server: &ServerOptions, superuser: &str) -> Result<Command, Error> {
    private_dir(&server.data_dir, server.run_as.as_ref())?;
    let mut command = tool::command(server, "initdb");
    command.arg("-D").arg(&server.data_dir).current_dir(&server.data_dir);
    command.args(["-U", superuser, "-E", "UTF8", "--no-sync", "--auth=trust"]);
    Ok(command)
}

/// Makes a standby that is to be promoted forget the timelines that it has not reached. If it has
/// diverged from one of them, it could not start.
///
/// # Errors
/// [`Error::Tool`], [`Error::Io`].
pub async fn forget_later_timelines(standby: &ServerOptions) -> Result<(), Error> {
    let control = controldata::read(standby).await?;
    timelines::forget_above(&standby.data_dir, control.timeline.max(control.min_recovery_timeline))
}

/// Whether a standby has replayed WAL that the newest timeline it knows of does not contain.
///
/// # Errors
/// [`Error::Tool`], [`Error::Io`], [`Error::Unreadable`].
pub async fn has_diverged(standby: &ServerOptions, replayed: Lsn) -> Result<bool, Error> {
    let segment_bytes = controldata::read(standby).await?.segment_bytes;
    let own = timelines::held(&standby.data_dir, replayed, segment_bytes)?;
    let newest = timelines::newest(&standby.data_dir)?;
    let shared = timelines::forks(&standby.data_dir, newest)?;
    Ok(own < newest && !shared.iter().any(|(ancestor, end)| *ancestor == own && replayed <= *end))
}

/// The objects that `pg_upgrade` has listed, and the errors of its tools.
fn report(data: &Path) -> String {
    let within =
        |dir: PathBuf| fs::read_dir(dir).into_iter().flatten().flatten().map(|entry| entry.path());
    let runs = within(data.join("pg_upgrade_output.d"));
    let lines = runs.flat_map(|run| within(run.join("log")).chain(within(run))).flat_map(|file| {
        let is_list = file.extension().is_some_and(|end| end == "txt");
        let text = String::from_utf8_lossy(&read(&file).unwrap_or_default()).into_owned();
        let wanted = text
            .lines()
            .filter(|line| is_list || line.contains(": error:") || line.contains("FATAL:"));
        wanted.map(|line| format!("\n  {}", line.trim())).collect::<Vec<_>>()
    });
    lines.take(UPGRADE_REPORT_LINES).collect()
}

/// Gives the planner of a running spare its statistics. From version 18 on, `pg_upgrade` keeps most.
///
/// # Errors
/// [`Error::Tool`], [`Error::Io`].
pub async fn analyze(spare: &ServerOptions, superuser: &str) -> Result<(), Error> {
    let mut command = tool::command(spare, "vacuumdb");
    command
        .args(["--all", "--analyze-only"])
        .args((spare.install.major() >= 18).then_some("--missing-stats-only"));
    command
        .env("PGHOST", &spare.run_dir)
        .env("PGPORT", crate::base::PORT.to_string())
        .env("PGUSER", superuser);
    let settings = SessionSettings::of_version(spare.install.major()).switches();
    command.env("PGOPTIONS", settings).current_dir(&spare.data_dir);
    tool::run(command, None, |_| {}).await?.success("vacuumdb").map(drop)
}
