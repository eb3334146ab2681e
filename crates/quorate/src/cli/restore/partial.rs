//! Restores only the files that some tables need, and proves that by the restored catalog.

use std::collections::BTreeSet;
use std::fs::File;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use anyhow::{Context, Result, bail};
use quorate_agent::features::backup::table_files;
use quorate_backup::{TableFiles, indexed_tables};
use quorate_core::backup::BackupRecord;
use quorate_postgres::{Admin, SPARE_MEMORY, ServerOptions, discard_restore};
use quorate_sql::Server;
use quorate_undo::Wanted;
use quorate_wal::Relation;

use super::hinted;
use super::server::{self, Unmapped};
use super::source::{Destination, Shown, Source, say};
use crate::cli::backup::show;
use crate::cli::{Global, archive};

/// A server that is removed afterwards needs to survive no crash.
const THROWAWAY: [(&str, &str); 3] =
    [("fsync", "off"), ("autovacuum", "off"), ("full_page_writes", "off")];

/// The directory of a restored server that only one command uses.
pub(in crate::cli) struct Scratch {
    pub(in crate::cli) destination: Destination,
    pub(in crate::cli) dir: PathBuf,
    _lock: File,
}

impl Scratch {
    /// Removes what an earlier command has left. The directory lies in `parent`, or beside the node's data.
    pub(in crate::cli) async fn claim(
        node: &ServerOptions,
        parent: Option<&Path>,
        backup: &BackupRecord,
        bin: Option<&Path>,
    ) -> Result<Self> {
        let dir = match parent {
            Some(parent) => std::path::absolute(parent)?.join("quorate-scratch"),
            None => node.data_dir.with_file_name("scratch"),
        };
        let path = dir.with_extension("lock");
        let lock =
            File::create(&path).with_context(|| format!("cannot create {}", path.display()))?;
        if lock.try_lock().is_err() {
            bail!("another restore or undo uses {}: wait until it ends", dir.display());
        }
        let options = server::server(Some(node.clone()), bin, backup, &dir)?;
        discard_restore(&options, &dir).await.map_err(hinted)?;
        let settings = [&SPARE_MEMORY[..], &THROWAWAY].concat();
        let destination =
            Destination { options, timeline: None, settings, unmapped: Unmapped::Beside };
        Ok(Self { destination, dir, _lock: lock })
    }

    /// Runs work, and then removes the server, also after an error or a signal.
    pub(in crate::cli) async fn during<T>(
        &self,
        work: impl Future<Output = Result<T>>,
    ) -> Result<T> {
        let done = tokio::select! {
            done = Box::pin(work) => done,
            _ = tokio::signal::ctrl_c() => Err(anyhow::anyhow!("a signal interrupted the command")),
        };
        if let Err(error) = discard_restore(&self.destination.options, &self.dir).await {
            eprintln!("note: cannot remove {}: {error}", self.dir.display());
        }
        done
    }
}

/// A superuser's login to a restored server.
pub(in crate::cli) async fn login(options: &ServerOptions) -> Server {
    let admin = Admin::new(Arc::new(options.clone()));
    Server::local("the restored server", admin.quiet_login("postgres").await)
}

/// The relations that the plan's backup lists, and that `wanted` does not need by that list.
pub(in crate::cli) async fn unwanted(
    source: &Source,
    wanted: &Wanted,
) -> Result<BTreeSet<Relation>> {
    let backup = source.plan.backup.clone();
    let listed =
        archive::apart(&source.archive.store, move |store| Ok(indexed_tables(&**store, &backup)))
            .await?;
    let needed = wanted.files(&listed);
    Ok(listed
        .iter()
        .flat_map(TableFiles::relations)
        .filter(|file| !needed.contains(file))
        .collect())
}

/// Changes the plan so that it leaves these relations out, if its WAL allows that.
pub(in crate::cli) async fn leave_out(
    global: &Global,
    source: &mut Source,
    relations: BTreeSet<Relation>,
) -> Result<()> {
    let (mut plan, listing, line) =
        (source.plan.clone(), source.archive.catalog.listing.clone(), global.clone());
    let reading = move |at| show(&line, &format!("reading the WAL: at {at}"));
    let planned = archive::apart(&source.archive.store, move |store| {
        plan.leave_out(&**store, &listing, relations, &reading).map(|()| plan)
    });
    source.plan = planned.await?;
    show(global, "");
    Ok(())
}

/// The wanted files that a restore has left out, as after a rename. `listed` has the restored tables.
pub(in crate::cli) fn lacking(
    source: &Source,
    wanted: &Wanted,
    listed: &[TableFiles],
) -> BTreeSet<Relation> {
    &wanted.files(listed) & source.plan.left_out.relations()
}

/// Returns the running server, and its tables in the wanted databases.
pub(super) async fn restore(
    global: &Global,
    source: &mut Source,
    into: &Destination,
    wanted: &Wanted,
) -> Result<(Shown, Vec<TableFiles>)> {
    let mut unwanted = unwanted(source, wanted).await?;
    // The moment stays the same, so the second attempt lacks nothing.
    loop {
        leave_out(global, source, unwanted.clone()).await?;
        let shown = Box::pin(source.restore(global, into)).await?;
        let listed = table_files::of_server(&login(&into.options).await, wanted.database()).await?;
        let lacking = lacking(source, wanted, &listed);
        if lacking.is_empty() {
            return Ok((shown, listed));
        }
        say(global, "the backup had those files under another name: restoring again");
        discard(&into.options, &shown).await?;
        unwanted = &unwanted - &lacking;
    }
}

/// Removes a restored server.
pub(in crate::cli) async fn discard(options: &ServerOptions, shown: &Shown) -> Result<()> {
    let dir = options.data_dir.parent().context("the server has no directory")?;
    discard_restore(options, dir).await.map_err(hinted)?;
    server::clear(&shown.tablespaces);
    Ok(())
}
