//! Finds transactions in the archived WAL.

use std::collections::BTreeSet;
use std::ops::ControlFlow;

use anyhow::Result;
use quorate_backup::indexed_tables;
use quorate_core::backup::{BackupId, BackupRecord, usable};
use quorate_core::because::list as joined;
use quorate_core::human_readable::table;
use quorate_core::visible;
use quorate_undo::{Line, List, Wanted};
use quorate_wal::{Committed, Time};
use serde_json::json;

use super::UndoArgs;
use crate::cli::Global;
use crate::cli::api_client::Failure;
use crate::cli::archive::{self, Opened};
use crate::cli::backup::show;
use crate::cli::restore::live::{self, Live};

/// Tables that one line names. `--json` has all.
const TABLES_SHOWN_MAX: usize = 4;

/// The backups from which the WAL reaches the archive's end, oldest first.
fn backups(opened: &Opened) -> Result<Vec<BackupRecord>> {
    let all = usable(&opened.catalog.listing);
    let whole = all.iter().filter(|backup| backup.until >= opened.catalog.end());
    let whole: Vec<_> = whole.map(|backup| backup.record.clone()).collect();
    let none = "the archive has no backup with all later WAL: see `quorate backup list`";
    if whole.is_empty() { Err(Failure::Refused(none.to_owned()).into()) } else { Ok(whole) }
}

/// Gives the commits since a backup to `see`, with a state of its own.
async fn scan<T: Send + 'static>(
    global: &Global,
    opened: &Opened,
    backup: &BackupRecord,
    mut state: T,
    see: impl Fn(&mut T, Committed) -> ControlFlow<()> + Send + 'static,
) -> Result<T> {
    let (listing, backup, line) = (opened.catalog.listing.clone(), backup.clone(), global.clone());
    let reading = move |at| show(&line, &format!("reading the WAL: at {at}"));
    let scanned = archive::apart(&opened.store, move |store| {
        quorate_backup::commits(&**store, &listing, &backup, &reading, |it| see(&mut state, it))?;
        Ok(state)
    });
    let state = scanned.await;
    show(global, "");
    state
}

/// These transactions in the order of their commits, and the newest backup that began before all of them.
pub(super) async fn commits(
    global: &Global,
    opened: &Opened,
    ids: BTreeSet<u32>,
) -> Result<(BackupId, Vec<Committed>)> {
    let see = |(left, found): &mut (BTreeSet<u32>, Vec<Committed>), commit: Committed| {
        let before = left.len();
        commit.xids.iter().for_each(|xid| _ = left.remove(xid));
        found.extend((left.len() < before).then_some(commit));
        if left.is_empty() { ControlFlow::Break(()) } else { ControlFlow::Continue(()) }
    };
    let mut why = String::new();
    for backup in backups(opened)?.iter().rev() {
        let (left, found) = scan(global, opened, backup, (ids.clone(), Vec::new()), see).await?;
        // The WAL since the backup must have all of a transaction's changes.
        let early = found.iter().filter(|it| !it.is_whole || it.before.end < backup.to);
        let early: Vec<_> = early.map(|it| it.id).collect();
        why = match (left.is_empty(), early.is_empty()) {
            (true, true) => return Ok((backup.id, found)),
            (true, false) => {
                format!("transaction {} began before the oldest backup had ended", joined(early))
            }
            (false, _) => format!(
                "the archive has no commit of transaction {}: see `quorate undo --list`",
                joined(left)
            ),
        };
    }
    Err(Failure::Refused(why).into())
}

/// `quorate undo --list`.
pub(super) async fn list(
    global: &Global,
    live: &Live,
    opened: Opened,
    args: &UndoArgs,
) -> Result<()> {
    let mut backups = backups(&opened)?;
    let first = backups.iter().rposition(|backup| Time::from_millis(backup.began) <= args.since);
    let backups = backups.split_off(first.unwrap_or(0));
    let (oldest, since) = (backups[0].clone(), args.since.max(Time::from_millis(backups[0].began)));
    let former = archive::apart(&opened.store, move |store| {
        Ok(backups.iter().flat_map(|backup| indexed_tables(&**store, backup)).collect())
    });
    let only = match (&args.table, &args.database) {
        (Some(table), database) => Some(Wanted::Table(database.clone(), table.clone())),
        (None, database) => database.clone().map(Wanted::Database),
    };
    let now = live::tables(&live.gateway, args.database.as_deref()).await?;
    let list = List::new(former.await?, now, only.as_ref(), args.limit.into());
    if list.lacks_table() {
        return Err(Failure::Refused(
            "neither the writer nor a backup has such a table".to_owned(),
        )
        .into());
    }
    let see = move |list: &mut List, commit: Committed| {
        list.see(&commit, since);
        ControlFlow::Continue(())
    };
    let lines = scan(global, &opened, &oldest, list, see).await?.finish();
    if global.json {
        println!("{}", json!({ "since": since.to_string(), "transactions": lines }));
    } else if lines.is_empty() {
        println!(
            "no such transaction since {since}: --since looks further back, and --table shows small ones too"
        );
    } else {
        print!("{}", visible::lines(&table(&rows(&lines))));
        println!(
            "`quorate undo ID` reverses a change of rows. `quorate restore --to ID --table NAME` gets a table back."
        );
    }
    Ok(())
}

fn rows(lines: &[Line]) -> Vec<Vec<String>> {
    let row = |Line { time, id, tables }: &Line| {
        let database = tables.iter().find_map(|it| it.database.clone()).unwrap_or("-".to_owned());
        let mut changes = Vec::from_iter(
            tables.iter().take(TABLES_SHOWN_MAX).map(quorate_undo::TableChange::words),
        );
        changes.extend(
            (tables.len() > TABLES_SHOWN_MAX)
                .then(|| format!("{} more", tables.len() - TABLES_SHOWN_MAX)),
        );
        vec![
            time.clone(),
            id.to_string(),
            visible::line(&database),
            visible::line(&changes.join("; ")),
        ]
    };
    let head = ["COMMITTED", "ID", "DATABASE", "CHANGES"].map(str::to_owned).to_vec();
    [head].into_iter().chain(lines.iter().map(row)).collect()
}
