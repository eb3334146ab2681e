//! Finds transactions in the archived WAL.

use std::collections::BTreeSet;
use std::ops::ControlFlow;

use anyhow::Result;
use quorate_agent::features::backup::table_files;
use quorate_core::backup::{BackupId, BackupRecord};
use quorate_core::because::list as joined;
use quorate_core::human_readable::table;
use quorate_core::{Lsn, visible};
use quorate_undo::{Line, Search, Wanted, unbroken_backups};
use quorate_wal::Committed;

use super::UndoArgs;
use crate::cli::Global;
use crate::cli::api_client::Failure;
use crate::cli::archive::{self, Opened};
use crate::cli::backup::show;
use crate::cli::restore::deliver::failed;
use crate::cli::restore::live::Live;

/// Shows the position that is read.
fn reading(global: &Global) -> impl Fn(Lsn) + Send + use<> {
    let global = global.clone();
    move |at| show(&global, &format!("reading the WAL: at {at}"))
}

/// The commits of these transactions since a backup, and the IDs that have none.
async fn scan(
    global: &Global,
    opened: &Opened,
    backup: &BackupRecord,
    mut left: BTreeSet<u32>,
) -> Result<(Vec<Committed>, BTreeSet<u32>)> {
    let (listing, backup, reading) =
        (opened.catalog.listing.clone(), backup.clone(), reading(global));
    let scanned = archive::apart(&opened.store, move |store| {
        let mut found = Vec::new();
        quorate_backup::commits(&**store, &listing, &backup, &reading, |commit| {
            let before = left.len();
            commit.xids.iter().for_each(|xid| _ = left.remove(xid));
            found.extend((left.len() < before).then_some(commit));
            if left.is_empty() { ControlFlow::Break(()) } else { ControlFlow::Continue(()) }
        })?;
        Ok((found, left))
    });
    let scanned = scanned.await;
    show(global, "");
    scanned
}

/// These transactions in the order of their commits, and the newest backup that began before all of them.
pub(super) async fn commits(
    global: &Global,
    opened: &Opened,
    ids: BTreeSet<u32>,
) -> Result<(BackupId, Vec<Committed>)> {
    let mut why = String::new();
    for backup in unbroken_backups(&opened.catalog).map_err(failed)?.iter().rev() {
        let (found, left) = scan(global, opened, backup, ids.clone()).await?;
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
    let only = match (&args.table, &args.database) {
        (Some(table), database) => Some(Wanted::Table(database.clone(), table.clone())),
        (None, database) => database.clone().map(Wanted::Database),
    };
    let search = Search { since: args.since, only, lines: args.limit, deadline: None };
    let now = table_files::of_server(&live.gateway, args.database.as_deref()).await?;
    let (Opened { store, catalog, .. }, reading) = (opened, reading(global));
    let recent =
        archive::apart(&store, move |store| Ok(search.run(&**store, &catalog, now, &reading)))
            .await;
    show(global, "");
    let recent = recent?.map_err(failed)?;
    if global.json {
        println!("{}", serde_json::to_string(&recent)?);
    } else if recent.transactions.is_empty() {
        let since = recent.since;
        println!(
            "no such transaction since {since}: --since looks further back, and --table shows small ones too"
        );
    } else {
        let row = |it: &Line| {
            vec![
                it.time.clone(),
                it.id.to_string(),
                visible::line(it.database()),
                visible::line(&it.words()),
            ]
        };
        let head = ["COMMITTED", "ID", "DATABASE", "CHANGES"].map(str::to_owned).to_vec();
        print!(
            "{}",
            table(&Vec::from_iter([head].into_iter().chain(recent.transactions.iter().map(row))))
        );
        println!(
            "`quorate undo ID` reverses a change of rows. `quorate restore --to ID --table NAME` gets a table back."
        );
    }
    Ok(())
}
