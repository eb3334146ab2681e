//! Finds out whether an archive's cluster still runs. Its copy would be a second writer of the same
//! data, for the applications that reach only one of the two.

use std::sync::Arc;
use std::time::{Duration, Instant};

use anyhow::Result;
use quorate_agent::node::wall_millis;
use quorate_backup::{Catalog, Store};
use quorate_core::Lsn;
use quorate_core::backup::Head;
use quorate_core::human_readable::seconds;
use quorate_core::limits::HEAD_EVERY_MS;

use crate::cli::archive::{self, Opened};
use crate::cli::backup::show;
use crate::cli::{Global, operate};

/// How late a writer may store its sign of life, and how long another node takes to follow a writer
/// that stopped.
const GRACE: Duration = Duration::from_secs(8);
/// A sign of life of this age is from a lost cluster, even if two clocks differ.
const STALE: Duration = Duration::from_secs(120);
/// Pause between two looks.
const LOOK: Duration = Duration::from_secs(1);

/// An archive that must stand still.
pub(super) struct Watch {
    store: Arc<dyn Store>,
    head: Option<Head>,
    end: Lsn,
    /// Whether the operator has accepted a cluster that still runs.
    is_accepted: bool,
}

impl Watch {
    pub(super) fn new(archive: &Opened, yes: bool) -> Self {
        let (store, head) = (Arc::clone(&archive.store), archive.catalog.head.clone());
        Self { store, head, end: end(&archive.catalog), is_accepted: yes }
    }

    /// Waits for the next sign of life if one may still come, and asks the operator if it does.
    /// Returns whether it came.
    pub(super) async fn before(&mut self, global: &Global) -> Result<bool> {
        let is_alive = !self.is_accepted && self.awaits_sign(global).await?;
        if is_alive {
            self.ask()?;
        }
        Ok(is_alive)
    }

    /// Asks the operator if the archive has changed during the restore.
    pub(super) async fn after(&mut self) -> Result<()> {
        if !self.is_accepted && self.has_changed().await? { self.ask() } else { Ok(()) }
    }

    /// Whether the former cluster runs. After `--yes`, only this call waits for its sign of life.
    pub(super) async fn still_runs(&self, global: &Global) -> Result<bool> {
        Ok(self.is_accepted && (self.has_changed().await? || self.awaits_sign(global).await?))
    }

    /// Version 0.2.0 stores no sign of life but its WAL.
    async fn has_changed(&self) -> Result<bool> {
        let now = archive::apart(&self.store, |store| quorate_backup::catalog(&**store)).await?;
        Ok(now.head != self.head || end(&now) != self.end)
    }

    /// Returns whether a new sign of life came.
    async fn awaits_sign(&self, global: &Global) -> Result<bool> {
        let Some(head) = &self.head else { return Ok(false) };
        let age = Duration::from_millis(wall_millis().saturating_sub(head.at));
        let next = if head.stopped { Duration::ZERO } else { Duration::from_millis(HEAD_EVERY_MS) };
        let until = Instant::now() + if age < STALE { next + GRACE } else { Duration::ZERO };
        let mut is_alive = false;
        while let Some(left) = until.checked_duration_since(Instant::now()).filter(|_| !is_alive) {
            show(global, &format!("checking that the former cluster has ended: {}", seconds(left)));
            tokio::time::sleep(LOOK).await;
            let now = archive::apart(&self.store, |store| quorate_backup::head(&**store)).await?;
            is_alive = now.as_ref() != Some(head);
        }
        show(global, "");
        Ok(is_alive)
    }

    fn ask(&mut self) -> Result<()> {
        let writer =
            self.head.as_ref().map_or(String::new(), |h| format!(" (writer {})", h.writer));
        let question = format!(
            "The cluster of {}{writer} still runs and archives. The new cluster would be a copy \
             that lacks its later commits, and both would accept writes.\n\
             Stop the former cluster first, unless you want such a copy.",
            self.store.place("")
        );
        operate::confirm(&question, false)?;
        self.is_accepted = true;
        Ok(())
    }
}

/// The highest position in an archive.
fn end(catalog: &Catalog) -> Lsn {
    let wal = &catalog.listing.wal;
    wal.timelines()
        .into_iter()
        .filter_map(|timeline| wal.newest(timeline))
        .max()
        .unwrap_or_default()
}
