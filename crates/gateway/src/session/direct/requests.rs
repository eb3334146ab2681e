//! Follows a direct client's messages, to know whether the server owes it an answer. In doubt it does,
//! so that no planned work ends a session within a statement.

use quorate_wire::{Error, Event, Splitter};

#[derive(Debug, Default)]
pub(super) struct Requests {
    splitter: Splitter,
    /// Messages that a ReadyForQuery is still to answer.
    owed: u32,
    /// Other requests have followed the last of those.
    is_unsynced: bool,
    /// The Syncs since the last Execute or simple query. PostgreSQL ignores them if that began a `COPY`.
    syncs: u32,
    /// The client has sent Terminate.
    pub(super) has_ended: bool,
}

impl Requests {
    /// Records bytes that go to the server.
    pub(super) fn after(&mut self, mut bytes: &[u8]) -> Result<(), Error> {
        loop {
            let step = self.splitter.step(bytes, |_| 0)?;
            bytes = &bytes[step.used..];
            match step.event {
                None => return Ok(()),
                Some(Event::Head(part)) => {
                    let tag = part.tag;
                    self.after_message(tag);
                }
                Some(Event::End(_)) => {}
            }
        }
    }

    fn after_message(&mut self, tag: u8) {
        match tag {
            b'Q' | b'F' | b'S' => {
                self.owed = self.owed.saturating_add(1);
                self.syncs = if tag == b'S' { self.syncs.saturating_add(1) } else { 0 };
                self.is_unsynced = false;
            }
            b'E' => {
                self.syncs = 0;
                self.is_unsynced = true;
            }
            b'c' | b'f' => {
                let ignored = std::mem::take(&mut self.syncs);
                self.owed = self.owed.saturating_sub(ignored);
                self.is_unsynced |= ignored > 0;
            }
            b'X' => self.has_ended = true,
            b'd' | b'H' => {}
            _ => self.is_unsynced = true,
        }
    }

    /// Records a ReadyForQuery.
    pub(super) fn after_ready(&mut self) {
        self.owed = self.owed.saturating_sub(1);
    }

    pub(super) fn are_answered(&self) -> bool {
        self.owed == 0 && !self.is_unsynced && self.splitter.at_boundary()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Each letter is a message of the client, except that `Z` is the server's.
    fn are_answered(tags: &str) -> bool {
        let mut requests = Requests::default();
        for tag in tags.bytes() {
            match tag {
                b'Z' => requests.after_ready(),
                _ => [tag, 0, 0, 0, 4].iter().for_each(|byte| requests.after(&[*byte]).unwrap()),
            }
        }
        requests.are_answered()
    }

    #[test]
    fn a_session_is_idle_only_after_its_last_answer() {
        for tags in ["", "QZ", "PBESPBESZZ", "QddcZ", "PBESddcSZ", "PBESddfSZQZ"] {
            assert!(are_answered(tags), "{tags}");
        }
        for tags in ["Q", "QQZ", "PBEH", "PBESZP", "Qddc", "PBESddc", "PBESddcS", "PBESQdcZ"] {
            assert!(!are_answered(tags), "{tags}");
        }
    }
}
