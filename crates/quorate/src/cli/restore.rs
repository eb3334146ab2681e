//! `quorate restore`: runs a server that shows the database as it was at a moment, from the archive.

use std::fs::File;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Result, bail};
use quorate_agent::backup::restore::{Restore, Stage};
use quorate_backup::Store;
use quorate_core::TimelineId;
use quorate_core::backup::{
    BackupId, BackupRecord, Gap, Listing, RecoveryTarget, chain, choose_backup, parse_time,
    restorable,
};
use quorate_core::human_readable::{bytes, seconds};
use quorate_postgres::{
    Install, Past, RESTORING, ServerOptions, Target, User, begin_restore, check_beside, home,
    kill_leftovers,
};
use serde_json::{Value, json};

use super::backup::show;
use super::{Global, archive, lock, replace, run};
use crate::config::{Config, with_hint};

/// `quorate restore`.
#[derive(Debug, Clone, clap::Args)]
pub struct RestoreArgs {
    /// Restore the commits before this moment. Default: everything in the archive.
    ///
    ///   "2026-12-21 14:05:00+01"  a time (UTC if you give no offset)
    ///   730                       a transaction ID
    ///   0/9A4B1C8                 a WAL position
    ///   before_upgrade            a restore point
    ///   "name:before upgrade"     a restore point with an unusual name
    #[arg(long, verbatim_doc_comment, value_parser = target)]
    pub to: Option<Target>,
    /// A new directory for the restored server, on a disk with space for the whole data directory.
    #[arg(long, value_name = "DIR", required_unless_present = "replace")]
    pub into: Option<PathBuf>,
    /// Replace the cluster's data with the restored data, and discard all later commits. The
    /// command shows the restored data and asks first. This host's node becomes the writer.
    #[arg(long, conflicts_with_all = ["into", "postgres_bin"])]
    pub replace: bool,
    /// With --replace: do not ask for confirmation.
    #[arg(long, requires = "replace", conflicts_with = "into")]
    pub yes: bool,
    /// Follow this timeline, such as a timeline that --replace abandoned. Default: the newest.
    #[arg(long, value_name = "NUMBER", value_parser = clap::value_parser!(u32).range(1..))]
    pub timeline: Option<u32>,
    #[command(flatten)]
    pub archive: archive::ArchiveArgs,
    /// Directory of PostgreSQL's programs, which must be of the backup's major version.
    /// Default: the programs of this host's node, or the installed programs.
    #[arg(long)]
    pub postgres_bin: Option<PathBuf>,
}

fn target(text: &str) -> Result<Target, String> {
    match text.parse()? {
        // The time zone of a server that does not run yet is unknown.
        Target::Time(text) => match parse_time(&text) {
            Some(_) => Ok(Target::Time(with_offset(&text))),
            None => Err("use a time such as 2026-12-21 14:05:00+01".to_owned()),
        },
        other => Ok(other),
    }
}

/// Parses a time to the microsecond. A time without an offset is in UTC.
fn with_offset(text: &str) -> String {
    let (day, clock) = text.trim().split_once(['T', ' ']).unwrap_or((text.trim(), "00:00"));
    let offset = if clock.contains(['+', '-', 'Z']) { "" } else { "+00" };
    format!("{day} {clock}{offset}")
}

/// Translates a target for the choice of a backup.
fn sought(target: Option<&Target>) -> RecoveryTarget {
    match target {
        None => RecoveryTarget::End,
        Some(Target::Time(text)) => {
            parse_time(text).map_or(RecoveryTarget::Searched, RecoveryTarget::Time)
        }
        Some(Target::Lsn(lsn)) => RecoveryTarget::Position(*lsn),
        Some(Target::Xid(_) | Target::Name(_)) => RecoveryTarget::Searched,
    }
}

/// Runs `quorate restore`.
pub(crate) async fn restore(global: &Global, args: RestoreArgs) -> Result<()> {
    let Some(into) = &args.into else { return Box::pin(replace::replace(global, &args)).await };
    let into = std::path::absolute(into)?;
    let source = Source::find(global, &args).await?;
    // A witness without PostgreSQL or a damaged quorate.toml must not prevent a restore.
    let node = Config::load(global.dir()).and_then(|config| run::server_options(&config)).ok();
    let options = server(node.clone(), &args, &source.backup, &into)?;
    let shown = source.restore(global, (options, node.as_ref()), None).await?;
    if global.json {
        println!("{}", shown.json());
        return Ok(());
    }
    let (sudo, options) = (shown.sudo(), &shown.past.options);
    let (data, socket) = (options.data_dir.display(), options.run_dir.display());
    println!("The restored server runs beside the cluster, read-only:");
    println!("Look:   {sudo}psql -h {socket} -U postgres");
    println!(
        "Copy:   {sudo}pg_dump -h {socket} -U postgres -t <table> <database> | psql <the cluster>"
    );
    println!("Write:  SET default_transaction_read_only = off (no change reaches the cluster)");
    let (bin, into) = (options.install.bin_dir.display(), into.display());
    println!("Remove: {sudo}{bin}/pg_ctl stop -m fast -D {data}, then remove {into}");
    Ok(())
}

/// The backup and the WAL that lead to a target.
pub(super) struct Source {
    store: Arc<dyn Store>,
    pub(super) listing: Listing,
    pub(super) backup: BackupRecord,
    target: Option<Target>,
}

/// A restored server that runs.
pub(super) struct Shown {
    backup: BackupId,
    /// The time to unpack the backup.
    copied: Duration,
    pub(super) past: Past,
    /// The reason why the restore missed its target.
    pub(super) missed: Option<String>,
    /// Whether a gap in the archive ended the replay.
    pub(super) is_cut: bool,
}

impl Source {
    /// Reads the archive, and chooses the backup.
    pub(super) async fn find(global: &Global, args: &RestoreArgs) -> Result<Self> {
        let (store, mut listing) = archive::open(global, &args.archive).await?;
        if let Some(timeline) = args.timeline.map(TimelineId) {
            if listing.wal.newest(timeline).is_none() {
                bail!(
                    "the archive has no WAL of timeline {timeline}: `quorate events` shows the \
                     cluster's timelines"
                );
            }
            let read = move |store: &Arc<dyn Store>| quorate_backup::lineage(&**store, timeline);
            listing.lineage = archive::apart(&store, read).await?;
        }
        let backup = choose_backup(&listing, &sought(args.to.as_ref()));
        let backup = backup.map_err(anyhow::Error::msg)?.clone();
        Ok(Self { store, listing, backup, target: args.to.clone() })
    }

    /// Restores into the directory of `options`, and prints progress and the result. `node` is the
    /// server of this host's node. The restored server begins `timeline`, or else the next one.
    pub(super) async fn restore(
        self,
        global: &Global,
        (options, node): (ServerOptions, Option<&ServerOptions>),
        timeline: Option<TimelineId>,
    ) -> Result<Shown> {
        let Self { store, listing, backup, target } = self;
        if let Some(node) = node {
            let known = |oid: &str| backup.tablespaces.contains_key(oid);
            check_beside(node, listing.record.system_id, known).await.map_err(hinted)?;
        }
        let size = chain(&listing, &backup).into_iter().flatten().map(|backup| backup.bytes).sum();
        let into = options.data_dir.parent().unwrap_or(&options.data_dir).to_owned();
        let _marker = claim(&options, &into, quorate_backup::room_to_unpack(&listing, &backup))?;
        let until = listing.wal.whole_until(&listing.lineage, backup.from);
        let gap = restorable(&listing).gaps.into_iter().find(|gap| gap.from == until);
        let (id, report) = (backup.id, progress(global.clone(), backup.id, size));
        let restore = Restore {
            store,
            listing,
            backup,
            options: options.clone(),
            target: target.clone(),
            timeline,
            is_beside_node: node.is_some(),
        };
        let ran = tokio::select! {
            ran = restore.run(report) => ran,
            _ = tokio::signal::ctrl_c() => {
                let _ = kill_leftovers(&options);
                Err(format!(
                    "a signal interrupted the restore: repeat the command, or remove {}",
                    into.display()
                ))
            }
        };
        show(global, "");
        let (past, copied) = ran.map_err(anyhow::Error::msg)?;
        let (missed, is_cut) = (missed(target.as_ref(), gap, &past), past.all && gap.is_some());
        let shown = Shown { backup: id, copied, past, missed, is_cut };
        if !global.json {
            print!("{}", shown.text());
        }
        Ok(shown)
    }
}

/// An error of the server, with its hint.
pub(super) fn hinted(error: quorate_postgres::Error) -> anyhow::Error {
    with_hint(&error, error.hint())
}

/// Prepares the directory of a restore. The returned file locks out other restores while open.
fn claim(options: &ServerOptions, into: &Path, size: u64) -> Result<File> {
    let marker = into.join(RESTORING);
    if lock::is_held(&marker) {
        bail!(
            "another restore writes to {}: wait until it ends, or name another directory",
            into.display()
        );
    }
    if begin_restore(options, into, size).map_err(hinted)? {
        eprintln!("an earlier restore into {} did not finish: Quorate starts over", into.display());
    }
    let marker = File::open(&marker)?;
    // Some file systems have no locks.
    let _ = marker.try_lock();
    Ok(marker)
}

fn progress(global: Global, id: BackupId, size: u64) -> impl FnMut(Stage) + Send {
    move |stage| match stage {
        Stage::Copying(done, total) => {
            show(&global, &format!("copying backup {id}: {} of {}", bytes(done), bytes(total)));
        }
        Stage::Copied(_) if global.json => {}
        Stage::Copied(took) => {
            show(&global, "");
            println!("copied backup {id}: {} in {}", bytes(size), seconds(took));
        }
        Stage::Replaying(at, left) => {
            let left = bytes(left);
            show(&global, &format!("replaying WAL: at {at}, {left} to the end of the archive"));
        }
    }
}

impl Shown {
    pub(super) fn json(&self) -> Value {
        let Self { backup, copied, past, missed, .. } = self;
        json!({
            "backup": backup, "data_dir": past.options.data_dir, "socket_dir": past.options.run_dir,
            "replayed": past.replayed, "last_commit": past.last_commit, "missed": missed,
            "copy_ms": copied.as_millis() as u64,
        })
    }

    fn text(&self) -> String {
        let last = self.past.last_commit.as_ref();
        let last = last.map_or(String::new(), |at| format!(": the last commit was at {at}"));
        let note = self.missed.as_ref().map_or(String::new(), |missed| format!("note: {missed}\n"));
        format!("replayed WAL up to {}{last}\n{note}", self.past.replayed)
    }

    /// The beginning of a command for this server: its directories are closed to other users, and
    /// `pg_ctl` refuses to run as root.
    pub(super) fn sudo(&self) -> String {
        let user = self.past.options.run_as.as_ref();
        user.map_or(String::new(), |user| format!("sudo -u {} ", user.name))
    }
}

/// The server that is to run the backup.
fn server(
    node: Option<ServerOptions>,
    args: &RestoreArgs,
    backup: &BackupRecord,
    into: &Path,
) -> Result<ServerOptions> {
    let major = backup.postgresql.split(|c: char| !c.is_ascii_digit()).next().unwrap_or_default();
    let (install, run_as) = match node {
        Some(node) if args.postgres_bin.is_none() && node.install.major.to_string() == major => {
            (node.install, node.run_as)
        }
        node => {
            let usual = PathBuf::from(format!("/usr/lib/postgresql/{major}/bin"));
            let usual = Some(usual).filter(|dir| dir.exists());
            let install = Install::find(args.postgres_bin.clone().or(usual).as_deref());
            let run_as = match node {
                Some(node) => node.run_as,
                None => User::for_server(None).map_err(hinted)?,
            };
            (install.map_err(hinted)?, run_as)
        }
    };
    if install.major.to_string() != major {
        bail!(
            "backup {} comes from PostgreSQL {}, and the programs in {} are version {}. Name the \
             programs of version {major} with --postgres-bin",
            backup.id,
            backup.postgresql,
            install.bin_dir.display(),
            install.version
        );
    }
    Ok(home(install, run_as, into))
}

/// The reason why the restore missed its target. The server then shows everything after the
/// backup, up to the first gap.
fn missed(target: Option<&Target>, gap: Option<Gap>, past: &Past) -> Option<String> {
    if let Some(Gap { from, to }) = gap.filter(|_| past.all) {
        return Some(format!(
            "the archive lacks the WAL from {from} to {to}: the restore has no commit after {from}"
        ));
    }
    let target = target.filter(|_| past.all)?;
    Some(match target {
        Target::Time(at) => {
            format!(
                "the archive has no commit at or after {at}: the restore stops at the end of the \
                 archive"
            )
        }
        Target::Xid(xid) => format!(
            "the WAL after the backup has no commit of transaction {xid}: the restore stops at \
             the end of the archive"
        ),
        Target::Lsn(lsn) => {
            format!("the archive ends before {lsn}: the restore stops at the end of the archive")
        }
        Target::Name(name) => format!(
            "the WAL after the backup has no restore point {name}: the restore stops at the end \
             of the archive"
        ),
    })
}

#[cfg(test)]
mod tests {
    use quorate_core::Lsn;

    use super::*;

    #[test]
    fn a_gap_is_not_taken_for_the_end() {
        let install = Install { bin_dir: "/x".into(), major: 15, version: "15.1".into() };
        let options = home(install, None, Path::new("/srv/look"));
        let past = Past { options, replayed: Lsn(5), last_commit: None, all: true, lacks: None };
        let (time, gap) = (target("2026-12-21 13:05").unwrap(), Gap { from: Lsn(5), to: Lsn(9) });
        let told = |target, gap, past: &Past| missed(target, gap, past).unwrap_or_default();
        assert!(told(Some(&time), None, &past).contains("stops at the end of the archive"));
        for target in [Some(&time), None] {
            assert!(told(target, Some(gap), &past).contains("lacks the WAL from 0/5 to 0/9"));
        }
        let met = Past { all: false, ..past };
        assert_eq!(missed(Some(&time), Some(gap), &met), None);
    }

    #[test]
    fn times_are_in_utc_unless_they_say_otherwise() {
        let time = |text: &str| target(text).unwrap();
        let exact = Target::Time("2026-12-21 14:05:00.000250+01".to_owned());
        assert_eq!(time("2026-12-21T14:05:00.000250+01"), exact);
        assert_eq!(time("2026-12-21 13:05"), Target::Time("2026-12-21 13:05+00".to_owned()));
        assert_eq!(time("2026-12-21"), Target::Time("2026-12-21 00:00+00".to_owned()));
        assert_eq!(sought(Some(&exact)), RecoveryTarget::Time(1_797_858_300_000));
        assert!(target("yesterday 14:00").unwrap_err().contains("use a time such as"));
        assert_eq!(time("before-migration"), Target::Name("before-migration".to_owned()));
    }
}
