//! Finds the commit records in a running server's WAL. Stops for good at anything that it does not
//! understand, because that could hide a commit.

use std::ops::ControlFlow;

use quorate_core::Lsn;
use quorate_core::fresh::Commit;
use quorate_core::replay::WalOrigins;

use crate::definitions::{DefinitionChange, Definitions};
use crate::event::{COMMIT, COMMIT_PREPARED};
use crate::limits::RECORD_KEPT_MAX;
use crate::origins::OriginCounter;
use crate::{Event, Invalid, Reader, Record};

/// The last operation of transactions in all supported versions: `XLOG_XACT_INVALIDATIONS`.
const LAST_OPERATION: u8 = 0x60;

/// Reads consecutive WAL, in portions of any size.
#[derive(Debug)]
pub struct CommitScanner {
    reader: Reader,
    definitions: Definitions,
    changes: Vec<DefinitionChange>,
    awaits_replay: bool,
    origins: OriginCounter,
}

impl CommitScanner {
    /// Reports the commits that begin at `from` or later.
    pub fn new(from: Lsn, segment_bytes: u64) -> Self {
        let reader = Reader::from_page(from, segment_bytes);
        Self {
            reader,
            definitions: Definitions::new(),
            changes: Vec::new(),
            awaits_replay: false,
            origins: OriginCounter::new(),
        }
    }

    /// The position of the next byte to push. The first one is that of a page.
    pub fn position(&self) -> Lsn {
        self.reader.position()
    }

    /// The changes of definitions in the last bytes.
    pub fn take_changes(&mut self) -> Vec<DefinitionChange> {
        std::mem::take(&mut self.changes)
    }

    /// Whether the last bytes had a commit that waits for its replay on standbys.
    pub fn awaits_replay(&self) -> bool {
        self.awaits_replay
    }

    /// The WAL of a recent transaction. That of its subtransactions counts once it has ended.
    pub fn bytes_of(&self, xid: u32) -> u64 {
        self.origins.bytes_of(xid).into()
    }

    /// The origins of the WAL since the last call.
    pub fn take_origins(&mut self) -> WalOrigins {
        self.origins.take()
    }

    /// Reads the bytes that begin at `start`, and gives each complete commit record to `found`.
    ///
    /// # Errors
    /// [`Invalid`] for a gap, for damage, and for unknown kinds of WAL. Push nothing after that.
    pub fn push(
        &mut self,
        start: Lsn,
        bytes: &[u8],
        mut found: impl FnMut(Commit),
    ) -> Result<(), Invalid> {
        if start != self.position() {
            return Err(Invalid { at: start, problem: "a gap before it" });
        }
        let mut unknown = Ok(());
        self.awaits_replay = false;
        self.changes.clear();
        let _ = self.reader.push(bytes, &mut |record| match commit(&record) {
            Ok(commit) => {
                if let Some(event) = &record.catalog
                    && let Some(format) = record.format
                    && let Some((database, objects)) = self.definitions.after(event, format)
                    && let Some(Commit { end, xid, .. }) = commit
                {
                    self.changes.push(DefinitionChange { end, xid, database, objects });
                }
                self.origins.add(&record);
                self.awaits_replay |= record.awaits_replay;
                commit.into_iter().for_each(&mut found);
                ControlFlow::Continue(())
            }
            Err(problem) => {
                unknown = Err(Invalid { at: record.at, problem });
                ControlFlow::Break(())
            }
        })?;
        unknown
    }
}

fn commit(record: &Record) -> Result<Option<Commit>, &'static str> {
    const NO_ID: &str = "a commit without a transaction ID";
    let xid = match (record.kind, &record.event) {
        (COMMIT, _) => record.xid,
        // The ID follows long lists, and the reader keeps only the beginning of a huge record.
        (COMMIT_PREPARED, Some(Event::Transaction(transaction)))
            if record.end.bytes_since(record.at) <= RECORD_KEPT_MAX as u64 =>
        {
            *transaction.xids.last().ok_or(NO_ID)?
        }
        (COMMIT_PREPARED, _) => return Err(NO_ID),
        ((manager, operation), _) if manager == COMMIT.0 && operation > LAST_OPERATION => {
            return Err("an unknown record of a transaction");
        }
        _ => return Ok(None),
    };
    if xid == 0 { Err(NO_ID) } else { Ok(Some(Commit { at: record.at, end: record.end, xid })) }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::Time;
    use crate::sample::{SEGMENT, Sample};

    fn scan(wal: &Sample, bytes: &[u8], from: Lsn) -> Result<Vec<Commit>, &'static str> {
        let (mut scanner, mut commits) = (CommitScanner::new(from, SEGMENT), Vec::new());
        for part in bytes[(scanner.position().0 - wal.begin().0) as usize..].chunks(1000) {
            let pushed = scanner.push(scanner.position(), part, |commit| commits.push(commit));
            pushed.map_err(|invalid| invalid.problem)?;
        }
        Ok(commits)
    }

    #[test]
    fn a_scan_begins_within_a_segment_and_crosses_a_switch() {
        let mut wal = Sample::new();
        wal.filler(20_000);
        let (_, fork) = wal.commit(5, Time(0));
        wal.abort(6, Time(0));
        let (at, end) = wal.commit(7, Time(0));
        wal.switch();
        let (last_at, last_end) = wal.commit(8, Time(0));
        let commits = [Commit { at, end, xid: 7 }, Commit { at: last_at, end: last_end, xid: 8 }];
        assert_eq!(scan(&wal, wal.bytes(), fork), Ok(commits.to_vec()));
    }

    #[test]
    fn only_a_commit_with_invalidations_changes_the_catalog() {
        let mut wal = Sample::new();
        let mut commit = |xid, parts: &[u32]| {
            let parts = parts.iter().flat_map(|number| number.to_ne_bytes());
            let data: Vec<u8> = [0; 8].into_iter().chain(parts).collect();
            wal.record((COMMIT.0, COMMIT.1 | crate::event::FLAG), xid, &[], &data).1
        };
        // A database and one invalidation, then only a subtransaction.
        let changed = commit(5, &[0b1001, 5, 1663, 1, 0xFEFE_FEFE, 5, 20_000, 0]);
        commit(6, &[0b10, 1, 7]);
        wal.commit(8, Time(0));
        let mut scanner = CommitScanner::new(wal.begin(), SEGMENT);
        scanner.push(wal.begin(), wal.bytes(), drop).unwrap();
        let change = DefinitionChange { end: changed, xid: 5, database: 5, objects: vec![20_000] };
        assert_eq!(scanner.take_changes(), [change]);
    }

    #[test]
    fn only_the_beginning_of_a_large_transaction_counts_as_small() {
        let mut wal = Sample::new();
        // A large transaction, many small ones and vacuum write a third each.
        for xid in (100..600).flat_map(|small| [7, small, 0]) {
            wal.raw((10, 0), xid, &[0; 1000]);
        }
        let mut scanner = CommitScanner::new(wal.begin(), SEGMENT);
        scanner.push(wal.begin(), wal.bytes(), drop).unwrap();
        let WalOrigins { all, small, bounded } = scanner.take_origins();
        assert_eq!([small * 100 / all, bounded * 100 / all], [41, 66]);
        assert_eq!(scanner.take_origins(), WalOrigins::default());
    }

    #[test]
    fn unknown_wal_ends_the_scan() {
        let problem = |write: fn(&mut Sample), change: fn(&mut [u8])| {
            let mut wal = Sample::new();
            write(&mut wal);
            let mut bytes = wal.bytes().to_vec();
            change(&mut bytes);
            scan(&wal, &bytes, wal.begin()).unwrap_err()
        };
        let commit: fn(&mut Sample) = |wal| _ = wal.commit(7, Time(0));
        assert!(problem(commit, |bytes| bytes[0] = 0x1A).contains("unknown version"));
        assert!(problem(commit, |bytes| bytes[66] ^= 1).contains("checksum"));
        assert!(problem(|wal| _ = wal.raw((1, 0x70), 7, &[]), |_| {}).contains("unknown record"));
        assert!(problem(|wal| _ = wal.raw(COMMIT_PREPARED, 0, &[]), |_| {}).contains("without"));
        let gap = CommitScanner::new(Lsn(SEGMENT), SEGMENT).push(Lsn(SEGMENT + 8), &[0], drop);
        assert_eq!(gap.unwrap_err().problem, "a gap before it");
    }
}
