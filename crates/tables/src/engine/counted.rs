//! Numbers the commits, so that a store notices when it has lost some.
//!
//! An engine cannot tell a damaged journal from one that a crash has cut short, and drops the rest
//! in both cases. Two records reveal the loss:
//!
//! - The **receipt**, outside the engine, has the number of the newest confirmed commit. An engine
//!   with a lower number has lost its end.
//! - Each commit adds a **mark** with its number, and removes the previous mark. An engine with two
//!   marks has lost the commits between them.

use std::io;
use std::sync::{Arc, Mutex, PoisonError};

use bytes::Bytes;

use super::{Changes, Engine, Visit};
use crate::flaw::{self, Flaw};

/// The key of the disk's tokens. Consensus marks the copies of a store without tokens as lost.
pub(crate) const TOKENS: &[u8] = b"token";
const MARK: u8 = b'n';

/// Keeps one number apart from the engine.
pub(crate) trait Receipt: Send + Sync + 'static {
    /// `None` if the number is missing or damaged.
    fn read(&self) -> io::Result<Option<u64>>;
    fn write(&self, commits: u64) -> io::Result<()>;
    /// Makes the last written number survive a power cut.
    fn sync(&self) -> io::Result<()>;
}

/// An engine whose commits have numbers.
pub(crate) struct Counted {
    engine: Arc<dyn Engine>,
    receipt: Arc<dyn Receipt>,
    /// The newest commit's number. `None` after a failed commit, which may or may not be on disk.
    newest: Mutex<Option<u64>>,
}

impl Counted {
    /// Removes the disk's tokens if the engine may have lost a commit, or if the caller has a
    /// `doubt`.
    pub(crate) fn open(
        engine: Arc<dyn Engine>,
        receipt: Arc<dyn Receipt>,
        doubt: Option<String>,
    ) -> io::Result<Self> {
        let mut marks = Vec::new();
        engine.scan(&[MARK], &[MARK + 1], false, &mut |key, _| {
            let number = key[1..].try_into().map_err(io::Error::other)?;
            marks.push(u64::from_be_bytes(number));
            Ok(true)
        })?;
        let (held, confirmed) = (marks.last().copied().unwrap_or(0), receipt.read()?);
        let loss = match confirmed {
            _ if marks.len() > 1 => Some("a part of its journal is missing".to_owned()),
            Some(confirmed) if confirmed > held => {
                Some(format!("it has confirmed {confirmed} batches of writes, but holds {held}"))
            }
            Some(_) => None,
            None if held > 0 => Some("its file `receipt` is missing or damaged".to_owned()),
            // The store is new, or from a release without receipts.
            None => receipt.write(0).and_then(|()| receipt.sync()).map(|()| None)?,
        };
        let newest = Mutex::new(Some(held.max(confirmed.unwrap_or(0))));
        let counted = Self { engine, receipt, newest };
        if let Some(because) = doubt.or(loss) {
            tracing::warn!(
                %because,
                "the store of quorum tables may have lost confirmed writes, so this node fetches \
                 its items again where other copies exist"
            );
            let mut changes: Changes = marks.into_iter().map(|n| (mark(n), None)).collect();
            if !flaw::has(Flaw::TrustDamagedJournal) {
                changes.insert(TOKENS.to_vec(), None);
            }
            counted.commit(&changes)?;
            counted.receipt.sync()?;
        }
        Ok(counted)
    }
}

impl Engine for Counted {
    fn get(&self, key: &[u8]) -> io::Result<Option<Bytes>> {
        self.engine.get(key)
    }

    fn scan(&self, from: &[u8], to: &[u8], reverse: bool, visit: Visit<'_>) -> io::Result<()> {
        self.engine.scan(from, to, reverse, visit)
    }

    fn commit(&self, changes: &Changes) -> io::Result<()> {
        let mut newest = self.newest.lock().unwrap_or_else(PoisonError::into_inner);
        let last = newest.take();
        let last = last.ok_or_else(|| io::Error::other("an earlier write to the disk failed"))?;
        let mut changes = changes.clone();
        changes.extend([(mark(last), None), (mark(last + 1), Some(Bytes::new()))]);
        self.engine.commit(&changes)?;
        // In the other order, every crash could look like a loss.
        self.receipt.write(last + 1)?;
        *newest = Some(last + 1);
        Ok(())
    }

    fn has_room(&self) -> bool {
        self.engine.has_room()
    }
}

fn mark(number: u64) -> Vec<u8> {
    [&[MARK], &number.to_be_bytes()[..]].concat()
}
