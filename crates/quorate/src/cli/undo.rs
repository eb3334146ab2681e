//! `quorate undo`: reverses committed transactions, and keeps all later ones.

use std::collections::BTreeSet;
use std::fmt::Write;
use std::fs::DirBuilder;
use std::io::IsTerminal;
use std::os::unix::fs::DirBuilderExt;
use std::path::{Path, PathBuf};

use anyhow::{Context, Result, bail, ensure};
use quorate_agent::features::backup::table_files;
use quorate_core::visible;
use quorate_undo::{Difference, Name, TableReport, Undo, Wanted};
use quorate_wal::{Committed, Time};
use serde_json::json;

use super::api_client::Failure;
use super::archive::{self, ArchiveArgs};
use super::backup::show;
use super::restore::live::Live;
use super::restore::partial::{self, Scratch};
use super::restore::source::{Destination, Source, say};
use super::{Global, moment, operate};

mod saved;
mod search;

/// The options of `quorate undo`.
#[derive(Debug, clap::Args)]
pub struct UndoArgs {
    /// The transactions to undo together, as --list shows them.
    #[arg(value_name = "ID", required_unless_present = "list", conflicts_with = "list")]
    ids: Vec<u64>,
    /// List the largest recent transactions, and the last drops and truncations.
    #[arg(long)]
    list: bool,
    /// With --list: only transactions that have changed this table, however small they are.
    #[arg(long, value_name = "NAME", conflicts_with = "ids")]
    table: Option<Name>,
    /// With --list: only transactions in this database.
    #[arg(long, value_name = "NAME", conflicts_with = "ids")]
    database: Option<String>,
    /// With --list: the earliest commit, such as "2026-12-21 14:05+01".
    #[arg(long, value_name = "TIME", default_value = "1 hour ago", value_parser = since, conflicts_with = "ids")]
    since: Time,
    /// With --list: the most lines of each kind.
    #[arg(long, value_name = "LINES", default_value_t = quorate_undo::LINES, conflicts_with = "ids")]
    limit: u16,
    /// Undo the other rows if later writes conflict with some. Default: a conflict aborts the undo.
    #[arg(long, conflicts_with = "list")]
    skip_conflicts: bool,
    /// Undo a transaction that this host has undone before. That also reverses a later write which
    /// repeated the mistake's change.
    #[arg(long, conflicts_with = "list")]
    again: bool,
    /// Only show the changes and the conflicts.
    #[arg(long, conflicts_with_all = ["list", "yes"])]
    dry_run: bool,
    /// Do not ask for confirmation.
    #[arg(long, conflicts_with = "list")]
    yes: bool,
    /// A directory for the temporary restored server. Default: beside the node's data directory.
    #[arg(long, value_name = "DIR", conflicts_with = "list")]
    scratch: Option<PathBuf>,
    /// The file with the secret key of an encrypted archive, as for `quorate restore`.
    #[arg(long, value_name = "FILE")]
    key_file: Option<PathBuf>,
}

fn since(text: &str) -> Result<Time, String> {
    moment::time(text, jiff::Timestamp::now())
}

/// Runs `quorate undo`.
pub(crate) async fn undo(global: &Global, args: UndoArgs) -> Result<()> {
    let live = Live::find(global).await?;
    let own = ArchiveArgs { key_file: args.key_file.clone(), ..ArchiveArgs::default() };
    if args.list {
        return Box::pin(search::list(
            global,
            &live,
            archive::open(global, &own, None).await?,
            &args,
        ))
        .await;
    }
    if !args.yes && !args.dry_run && !std::io::stdin().is_terminal() {
        bail!("an undo needs confirmation: without a terminal, use --yes or --dry-run");
    }
    let opened = archive::open(global, &own, None).await?;
    // The WAL has transaction IDs without their epoch.
    let ids = args.ids.iter().map(|id| *id as u32).collect();
    let (backup, commits) = search::commits(global, &opened, ids).await?;
    let (Some(first), Some(last)) = (commits.first(), commits.last()) else {
        bail!("name a transaction")
    };
    let refuse = |error| refusal(error, first.id);
    let obstacles: Vec<_> = commits.iter().filter_map(Difference::obstacle).collect();
    ensure!(obstacles.is_empty(), refuse(quorate_undo::Error::Refused(obstacles)));
    if !args.again {
        saved::check_new(global, &commits)?;
    }
    let mut source = Source::before(global, opened, last.after.end, backup).await?;
    let scratch =
        Scratch::claim(&live.options, args.scratch.as_deref(), &source.plan.backup, None).await?;
    let work = async {
        let difference = read(global, &mut source, &scratch, &commits).await?.map_err(refuse)?;
        let db = live.gateway.database(difference.database()).open().await?;
        let undo = Box::pin(Undo::stage(&db, &difference)).await.map_err(refuse)?;
        Box::pin(apply(global, &args, &undo, &commits)).await
    };
    scratch.during(work).await
}

fn refusal(error: quorate_undo::Error, id: u32) -> anyhow::Error {
    let other = format!(
        "`quorate restore --to {id} --table NAME --as NEW` restores a table as it was before"
    );
    match error {
        quorate_undo::Error::Refused(_) => {
            Failure::Refused(format!("{error}. Nothing has changed. {other}")).into()
        }
        error => anyhow::Error::from(error).context("nothing has changed"),
    }
}

/// Restores the transactions' tables, and reads their rows before and after each commit.
async fn read(
    global: &Global,
    source: &mut Source,
    scratch: &Scratch,
    commits: &[Committed],
) -> Result<Result<Difference, quorate_undo::Error>> {
    let wanted =
        Wanted::Files(commits.iter().flat_map(|it| it.changed.rows.keys().copied()).collect());
    let (into, plan) = (&scratch.destination, source.plan.clone());
    let mut unwanted = partial::unwanted(source, &wanted).await?;
    loop {
        source.plan = plan.clone();
        partial::leave_out(global, source, unwanted).await?;
        (source.plan.stop, source.plan.is_held) = (commits[0].before, true);
        let shown = Box::pin(source.restore(global, into)).await?;
        let dir = scratch.dir.join("rows");
        DirBuilder::new()
            .mode(0o700)
            .create(&dir)
            .with_context(|| format!("cannot create {}", dir.display()))?;
        if let Some(difference) =
            Box::pin(step_through(global, source, into, (commits, &wanted), &dir)).await?
        {
            return Ok(difference);
        }
        say(global, "the backup's index lacks a file of those tables: restoring everything");
        partial::discard(&into.options, &shown).await?;
        unwanted = BTreeSet::new();
    }
}

/// `None`: a needed file was left out.
async fn step_through(
    global: &Global,
    source: &mut Source,
    into: &Destination,
    (commits, wanted): (&[Committed], &Wanted),
    dir: &Path,
) -> Result<Option<Result<Difference, quorate_undo::Error>>> {
    let (past, mut difference) =
        (partial::login(&into.options).await, Difference::new(dir.to_owned()));
    for (commit, number) in commits.iter().zip(1..) {
        show(
            global,
            &format!(
                "reading the rows of transaction {}: {number} of {}",
                commit.id,
                commits.len()
            ),
        );
        if source.plan.stop.end < commit.before.end {
            source.advance(into, commit.before).await?;
        }
        let listed =
            table_files::of_server(&past, Some(difference.database()).filter(|it| !it.is_empty()))
                .await?;
        if !partial::lacking(source, wanted, &listed).is_empty() {
            return Ok(None);
        }
        if let Err(error) = Box::pin(difference.before(&past, commit, &listed)).await {
            return Ok(Some(Err(error)));
        }
        source.advance(into, commit.after).await?;
        if let Err(error) = Box::pin(difference.after(&past)).await {
            return Ok(Some(Err(error)));
        }
    }
    show(global, "");
    Ok(Some(Ok(difference)))
}

/// A trial shows the conflicts. It is rolled back, so that no row stays locked while the operator reads.
async fn apply(
    global: &Global,
    args: &UndoArgs,
    undo: &Undo<'_>,
    commits: &[Committed],
) -> Result<()> {
    let refuse = |error| refusal(error, commits[0].id);
    let waits =
        || eprintln!("note: another transaction has locked one of those rows: trying again");
    for Committed { id, time, .. } in commits {
        say(global, &format!("transaction {id} committed at {time}"));
    }
    let mut reports = undo.attempt(&waits).await.map_err(refuse)?;
    say(global, &picture(&reports));
    let result = |reports: &[TableReport], undone: Option<(u64, &Path)>| {
        let (ids, (id, saved)) = (Vec::from_iter(commits.iter().map(|it| it.id)), undone.unzip());
        json!({ "transactions": ids, "tables": reports, "undone_by": id, "saved_in": saved })
    };
    if !args.yes {
        undo.roll_back().await?;
    }
    let is_stopped = |reports: &[TableReport]| conflicts(reports) > 0 && !args.skip_conflicts;
    if !args.yes && !args.dry_run && !is_stopped(&reports) {
        operate::confirm("Apply these changes?", false)?;
        let shown = conflicts(&std::mem::replace(
            &mut reports,
            undo.attempt(&waits).await.map_err(refuse)?,
        ));
        if conflicts(&reports) != shown {
            say(global, &format!("the conflicts have changed meanwhile:\n{}", picture(&reports)));
        }
    }
    if args.dry_run || is_stopped(&reports) {
        if global.json {
            println!("{}", result(&reports, None));
        }
        let why = format!(
            "later writes conflict with {}, so nothing has changed. --skip-conflicts undoes the others",
            counted(conflicts(&reports))
        );
        ensure!(!is_stopped(&reports), Failure::Refused(why));
        say(global, "nothing has changed, because of --dry-run");
        return Ok(());
    }
    let saved = saved::new_file(global, &commits[0])?;
    let id = undo.save(&saved).await.map_err(refuse)?;
    undo.commit().await.with_context(|| {
        format!("`SELECT txid_status({id})` shows whether the undo has committed")
    })?;
    saved::note_undone(global, commits, id);
    let rows = counted(reports.iter().map(|it| it.inserts + it.resets + it.deletes).sum());
    let text = format!(
        "transaction {id} has undone {rows}, and skipped {}. The old and new rows are in {}",
        conflicts(&reports),
        saved.display()
    );
    operate::print_result(global, &text, result(&reports, Some((id, &saved))));
    Ok(())
}

fn counted(rows: u64) -> String {
    format!("{rows} row{}", if rows == 1 { "" } else { "s" })
}

fn conflicts(reports: &[TableReport]) -> u64 {
    reports.iter().flat_map(|report| report.conflicts.values()).sum()
}

fn picture(reports: &[TableReport]) -> String {
    let mut text = String::new();
    for TableReport { table, inserts, resets, deletes, conflicts, sample, sample_of_conflicts } in
        reports
    {
        let lines = |all: &[String]| {
            String::from_iter(all.iter().map(|it| format!("    {}\n", visible::line(it))))
        };
        let _ = write!(
            text,
            "{table}: the undo inserts {}, resets {resets} and deletes {deletes}\n{}",
            counted(*inserts),
            lines(sample)
        );
        for (reason, rows) in conflicts {
            let _ = writeln!(text, "  conflict in {}: {reason}", counted(*rows));
        }
        text += &lines(sample_of_conflicts);
    }
    text.trim_end().to_owned()
}
