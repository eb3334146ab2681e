//! Verifies the pages that `pg_rewind` will fetch. It verifies none itself, and writes them in place.

use std::collections::BTreeSet;
use std::path::Path;

use quorate_core::Lsn;
use quorate_wal::page::RelationFile;
use quorate_wal::patch::{Basis, FilePlan};

use super::edit::{Edit, Target};
use super::fetch::{Fetch, Local};
use super::new_wal::NewWal;
use super::source::{Session, Source};
use super::worker::Worker;
use super::{Step, Transfers, listing, own_wal};
use crate::base::Error;

/// Drops all edits.
struct Nowhere;

impl Target for Nowhere {
    fn edit(&mut self, _: &str, _: Edit<'_>) -> Result<(), Error> {
        Ok(())
    }
}

impl Transfers {
    /// Reads the pages that a patch would fetch, and changes nothing. `pg_rewind` fetches some more, but
    /// replay overwrites those.
    ///
    /// # Errors
    /// As for [`Self::patch`].
    pub async fn check_rewind_pages(
        &self,
        writer: &Path,
        fork: Lsn,
        progress: impl FnMut(Step),
    ) -> Result<(), Error> {
        let turn = self.turn().await;
        let session = Session::open(writer).await?;
        let source = session.source();
        self.work(Some(turn), progress, move |worker| check(worker, &source, fork)).await
    }
}

fn check(worker: &Worker, source: &Source, fork: Lsn) -> Result<(), Error> {
    let (control, wal) = own_wal::open(worker)?;
    let (bookmark, mentions) = own_wal::read(worker, &control, &wal, fork)?;
    let version = listing::version(worker.options(), &control);
    let (own, writers) = (listing::of(worker.data(), &version)?, source.listing(&version)?);
    let basis = Basis::Patch(&mentions);
    let mut spans = FilePlan::new((&own, &writers), basis, &bookmark, &BTreeSet::new())?.fetch;
    spans.retain(|span| RelationFile::parse(&span.path).is_some_and(|it| !it.fork.is_map()));
    let history = source.history(control.segment_bytes())?;
    let mut fetch = Fetch::new(worker, source, &control, NewWal::new(history, fork));
    fetch.follows_wal = false;
    let local = Local { edited: (worker.data(), &own), former: None };
    fetch.files(spans, (&local, None), &mut Nowhere)
}
