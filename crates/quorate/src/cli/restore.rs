//! `quorate restore`: runs a server that shows the database as it was at a moment, from the archive.

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Instant;

use anyhow::{Result, bail};
use quorate_backup::{Feeder, Store, Unpack};
use quorate_core::Lsn;
use quorate_core::backup::{
    BackupRecord, Gap, Listing, RecoveryTarget, chain, choose_backup, parse_time, restorable,
};
use quorate_core::human_readable::{bytes, seconds};
use quorate_postgres::{
    Install, Past, RESTORING, Restore, ServerOptions, Target, User, begin_restore, check_beside,
    home, kill_leftovers,
};
use serde_json::json;

use super::backup::show;
use super::{Global, archive, lock, run};
use crate::config::{Config, with_hint};

/// `quorate restore`.
#[derive(Debug, Clone, clap::Args)]
pub struct RestoreArgs {
    /// The moment: a time ("2026-12-21 14:05:00+01"; in UTC without an offset), a transaction (730), a
    /// position (0/9A4B1C8) or the name of a restore point (name:… if it is no plain word). What committed
    /// before it is shown, it and what came later is not. Default: everything that the archive has.
    #[arg(long, value_parser = target)]
    pub to: Option<Target>,
    /// A new directory for the restored server, on a disk with room for the whole database.
    #[arg(long, value_name = "DIR")]
    pub into: PathBuf,
    #[command(flatten)]
    pub archive: archive::ArchiveArgs,
    /// Directory of PostgreSQL's programs, which must be of the backup's major version. Default: those of the
    /// node on this host, or installed ones.
    #[arg(long)]
    pub postgres_bin: Option<PathBuf>,
}

fn target(text: &str) -> Result<Target, String> {
    match text.parse()? {
        // Nobody knows the time zone of a server that does not run yet.
        Target::Time(text) => match parse_time(&text) {
            Some(_) => Ok(Target::Time(with_offset(&text))),
            None => Err("write the time like this: 2026-12-21 14:05:00+01".to_owned()),
        },
        other => Ok(other),
    }
}

/// A time as it was written, to the microsecond, in UTC unless it says otherwise.
fn with_offset(text: &str) -> String {
    let (day, clock) = text.trim().split_once(['T', ' ']).unwrap_or((text.trim(), "00:00"));
    let offset = if clock.contains(['+', '-', 'Z']) { "" } else { "+00" };
    format!("{day} {clock}{offset}")
}

/// What of the archive a target means.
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

/// Runs it.
pub async fn restore(global: &Global, args: RestoreArgs) -> Result<()> {
    let (store, listing) = archive::open(global, &args.archive).await?;
    let backup = choose_backup(&listing, &sought(args.to.as_ref())).map_err(anyhow::Error::msg)?;
    let into = std::path::absolute(&args.into)?;
    let hint = |e: quorate_postgres::Error| with_hint(&e, e.hint());
    // A witness without PostgreSQL or a damaged quorate.toml must not prevent a restore.
    let node = Config::load(global.dir()).and_then(|config| run::server_options(&config)).ok();
    if let Some(node) = &node {
        let known = |oid: &str| backup.tablespaces.contains_key(oid);
        check_beside(node, listing.record.system_id, known).await.map_err(hint)?;
    }
    let options = server(node, &args, backup, &into)?;
    let size = quorate_backup::room_to_unpack(&listing, backup);
    let marker = into.join(RESTORING);
    if lock::is_held(&marker) {
        bail!(
            "another restore writes to {}: wait until it ends, or name another directory",
            into.display()
        );
    }
    if begin_restore(&options, &into, size).map_err(hint)? {
        eprintln!("an earlier restore into {} was interrupted: beginning anew", into.display());
    }
    // Held until this function ends. Some file systems have no locks.
    let marker = std::fs::File::open(&marker)?;
    let _ = marker.try_lock();
    let past = tokio::select! {
        past = run_restored(global, (&store, &listing, backup), &options, args.to.as_ref()) => past?,
        _ = tokio::signal::ctrl_c() => {
            show(global, "");
            let _ = kill_leftovers(&options);
            bail!("stopped: run the same command to begin anew, or remove {}", into.display());
        }
    };
    let until = listing.wal.whole_until(&listing.lineage, backup.from);
    let gap = restorable(&listing).gaps.into_iter().find(|gap| gap.from == until);
    tell(global, (backup, args.to.as_ref(), gap), &past);
    Ok(())
}

/// Unpacks a backup, and lets a server replay WAL from there up to the target.
async fn run_restored(
    global: &Global,
    (store, listing, backup): (&Arc<dyn Store>, &Listing, &BackupRecord),
    options: &ServerOptions,
    target: Option<&Target>,
) -> Result<Past> {
    let began = Instant::now();
    let owner = options.run_as.as_ref().map(|user| (user.uid, user.gid));
    let tablespaces = options.data_dir.with_file_name("tablespaces");
    let bin_dir = options.install.bin_dir.clone();
    let unpack = Unpack { data: options.data_dir.clone(), tablespaces, owner, bin_dir };
    let (listed, record, line) = (listing.clone(), backup.clone(), global.clone());
    archive::apart(store, move |store| {
        let say = |done, total| {
            show(
                &line,
                &format!("copying backup {}: {} of {}", record.id, bytes(done), bytes(total)),
            );
        };
        quorate_backup::unpack(&**store, &listed, &record, &unpack, say)
    })
    .await?;
    show(global, "");
    if !global.json {
        let size = chain(listing, backup).into_iter().flatten().map(|backup| backup.bytes).sum();
        let (size, took) = (bytes(size), seconds(began.elapsed()));
        println!("copied backup {}: {size} in {took}", backup.id);
    }
    let wal = options.data_dir.join("pg_wal");
    let lineage = listing.lineage.clone();
    let timeline = lineage.timeline;
    let feeder = Feeder::new(Arc::clone(store), listing, lineage, backup.from, wal, owner);
    let mut feeder = feeder.map_err(archive::failed)?;
    let feed = |replayed: Lsn| match feeder.place(replayed) {
        Ok(placed) => Ok(placed.all),
        Err(e) => {
            Err(quorate_postgres::Error::Past { reason: archive::reason(&e), hint: e.hint() })
        }
    };
    let restore = Restore { options, target, timeline, from: backup.from };
    let end = listing.wal.newest(timeline).unwrap_or_default();
    let say = |at: Lsn| {
        let left = bytes(end.bytes_since(at));
        show(global, &format!("replaying WAL: at {at}, {left} to the end of the archive"));
    };
    let past = quorate_postgres::restore(&restore, feed, say).await;
    show(global, "");
    past.map_err(|e| match std::error::Error::source(&e) {
        Some(source) => with_hint(&format!("{e}: {source}"), e.hint()),
        None => with_hint(&e, e.hint()),
    })
}

/// The server that is to run the backup.
fn server(
    node: Option<ServerOptions>,
    args: &RestoreArgs,
    backup: &BackupRecord,
    into: &Path,
) -> Result<ServerOptions> {
    let hint = |e: quorate_postgres::Error| with_hint(&e, e.hint());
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
                None => User::for_server(None).map_err(hint)?,
            };
            (install.map_err(hint)?, run_as)
        }
    };
    if install.major.to_string() != major {
        bail!(
            "backup {} is of PostgreSQL {}, and the programs in {} are version {}: name those of \
             version {major} with --postgres-bin",
            backup.id,
            backup.postgresql,
            install.bin_dir.display(),
            install.version
        );
    }
    Ok(home(install, run_as, into))
}

/// Why the target was not met: everything behind the backup is shown then, up to a gap if there is one.
fn missed(target: Option<&Target>, gap: Option<Gap>, past: &Past) -> Option<String> {
    if let Some(Gap { from, to }) = gap.filter(|_| past.all) {
        return Some(format!(
            "the archive lacks the WAL from {from} to {to}: nothing that committed after {from} is shown"
        ));
    }
    let target = target.filter(|_| past.all)?;
    Some(match target {
        Target::Time(at) => format!("the archive has no commit from {at} on: this is all there is"),
        Target::Xid(xid) => format!(
            "the WAL behind the backup has no commit of transaction {xid}: this is the end of the archive"
        ),
        Target::Lsn(lsn) => format!("the archive ends before {lsn}: this is all there is"),
        Target::Name(name) => format!(
            "the WAL behind the backup has no restore point {name}: this is the end of the archive"
        ),
    })
}

fn tell(
    global: &Global,
    (backup, target, gap): (&BackupRecord, Option<&Target>, Option<Gap>),
    past: &Past,
) {
    let (data, socket) = (&past.options.data_dir, &past.options.run_dir);
    let missed = missed(target, gap, past);
    if global.json {
        let told = json!({ "backup": backup.id, "data_dir": data, "socket_dir": socket,
            "replayed": past.replayed, "last_commit": past.last_commit, "missed": missed });
        println!("{told}");
        return;
    }
    match &past.last_commit {
        Some(at) => println!("replayed WAL up to {}: the last commit is of {at}", past.replayed),
        None => println!("replayed WAL up to {}", past.replayed),
    }
    if let Some(missed) = missed {
        println!("note: {missed}");
    }
    let into = data.parent().unwrap_or(data).display();
    let (data, socket) = (data.display(), socket.display());
    let bin = past.options.install.bin_dir.display();
    // Its directories are closed to others, and pg_ctl refuses to run as root.
    let sudo = past.options.run_as.as_ref();
    let sudo = sudo.map_or(String::new(), |user| format!("sudo -u {} ", user.name));
    println!("It runs beside the cluster, read-only:");
    println!("Look:   {sudo}psql -h {socket} -U postgres");
    println!(
        "Take:   {sudo}pg_dump -h {socket} -U postgres -t <table> <database> | psql <the cluster>"
    );
    println!("Write:  SET default_transaction_read_only = off (nothing of it reaches the cluster)");
    println!("Forget: {sudo}{bin}/pg_ctl stop -m fast -D {data}, then remove {into}");
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_gap_is_not_taken_for_the_end() {
        let install = Install { bin_dir: "/x".into(), major: 15, version: "15.1".into() };
        let options = home(install, None, Path::new("/srv/look"));
        let past = Past { options, replayed: Lsn(5), last_commit: None, all: true, lacks: None };
        let (time, gap) = (target("2026-12-21 13:05").unwrap(), Gap { from: Lsn(5), to: Lsn(9) });
        let told = |target, gap, past: &Past| missed(target, gap, past).unwrap_or_default();
        assert!(told(Some(&time), None, &past).contains("this is all there is"));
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
        assert!(target("yesterday 14:00").unwrap_err().contains("like this"));
        assert_eq!(time("before-migration"), Target::Name("before-migration".to_owned()));
    }
}
