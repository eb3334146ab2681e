//! An upper bound of the WAL that the local standby can show (R19).
//!
//! The replay position is none: PostgreSQL shows a commit before it advances that position. So the
//! node counts the WAL before it passes it to the walreceiver.

use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Mutex, MutexGuard, PoisonError};

use quorate_core::{Lsn, Term};
use quorate_wire::backend::COPY_DATA;
use quorate_wire::replication::{FromServer, XLOG_HEADER};
use quorate_wire::{Event, Splitter};

/// The end of the standby's WAL, and the term to whose history all of that WAL belongs.
#[derive(Debug, Default)]
pub struct Ceiling {
    end: Mutex<Option<(Term, Lsn)>>,
    was_asked: AtomicBool,
    received: Mutex<Option<(Term, Lsn)>>,
}

impl Ceiling {
    /// `None` until a writer has accepted the WAL of the running server.
    pub fn get(&self) -> Option<(Term, Lsn)> {
        self.was_asked.store(true, Ordering::Relaxed);
        *self.lock()
    }

    /// Whether the server has replayed WAL that it neither had at its admission in this term, nor got
    /// from the stream. The end of a segment does not count: a switch reaches it before its padding.
    pub fn is_exceeded(&self, term: Term, replayed: Lsn, segment_bytes: u64) -> bool {
        let is_beyond = self.lock().is_some_and(|(of, end)| of == term && replayed > end);
        is_beyond && !replayed.0.is_multiple_of(segment_bytes)
    }

    /// The end of the WAL that came last from the stream, and the term in which it came.
    pub fn received(&self) -> Option<(Term, Lsn)> {
        *self.received.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Whether a read has asked for the ceiling since the last call.
    pub(crate) fn was_asked(&self) -> bool {
        self.was_asked.swap(false, Ordering::Relaxed)
    }

    /// Records that the writer of this term has accepted the local WAL, which ends at `end` (R4).
    pub fn admit(&self, term: Term, end: Lsn) {
        let mut ceiling = self.lock();
        *ceiling = (*ceiling).max(Some((term, end)));
    }

    /// Forgets the ceiling before the server starts, perhaps with other data.
    pub fn forget(&self) {
        *self.lock() = None;
    }

    /// Records WAL up to `end` that is about to reach the server.
    pub fn raise(&self, end: Lsn) {
        if let Some((_, lsn)) = &mut *self.lock() {
            *lsn = end.max(*lsn);
        }
    }

    /// Counts the WAL in the next bytes for a walreceiver.
    pub(crate) fn count(
        &self,
        stream: &mut Splitter,
        mut bytes: &[u8],
    ) -> Result<(), quorate_wire::Error> {
        loop {
            let step = stream.step(bytes, |tag| if tag == COPY_DATA { XLOG_HEADER } else { 0 })?;
            bytes = &bytes[step.used..];
            match step.event {
                None => return Ok(()),
                Some(Event::Head(part)) if part.tag == COPY_DATA => {
                    if let FromServer::XLogData { start, .. } = FromServer::parse(part.seen)? {
                        let end = Lsn(start.0 + (part.len - XLOG_HEADER) as u64);
                        self.raise(end);
                        let received = self.lock().map(|(term, _)| (term, end));
                        *self.received.lock().unwrap_or_else(PoisonError::into_inner) = received;
                    }
                }
                Some(Event::Head(_) | Event::End(_)) => {}
            }
        }
    }

    fn lock(&self) -> MutexGuard<'_, Option<(Term, Lsn)>> {
        self.end.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

#[cfg(test)]
mod tests {
    use bytes::{BufMut, BytesMut};
    use quorate_wire::frame::put;

    use super::*;

    #[test]
    fn only_replay_beyond_the_wal_of_this_term_exceeds_it() {
        let ceiling = Ceiling::default();
        let exceeds = |term, replayed| ceiling.is_exceeded(Term(term), Lsn(replayed), 1024);
        assert!(!exceeds(2, 908), "no writer has admitted the server");
        ceiling.admit(Term(2), Lsn(900));
        assert_eq!([900, 908, 1024].map(|replayed| exceeds(2, replayed)), [false, true, false]);
        assert!(!exceeds(3, 908), "the winner of the next term replays its tail");
    }

    #[test]
    fn wal_counts_before_its_first_byte_passes() {
        let mut bytes = BytesMut::new();
        put(&mut bytes, b'W', |out| out.put_slice(&[0; 3]));
        put(&mut bytes, COPY_DATA, |out| {
            out.put_u8(b'w');
            [1000, 9999, 0].into_iter().for_each(|word| out.put_u64(word));
            out.put_slice(&[7; 48]);
        });
        let (ceiling, mut stream) = (Ceiling::default(), Splitter::new());
        ceiling.admit(Term(2), Lsn(900));
        bytes[..bytes.len() - 48]
            .chunks(3)
            .for_each(|part| ceiling.count(&mut stream, part).unwrap());
        assert_eq!(ceiling.get(), Some((Term(2), Lsn(1048))));
        ceiling.admit(Term(2), Lsn(1000));
        assert_eq!(ceiling.get(), Some((Term(2), Lsn(1048))), "the server may still get the rest");
        ceiling.admit(Term(3), Lsn(1000));
        assert_eq!(ceiling.get(), Some((Term(3), Lsn(1000))));
    }
}
