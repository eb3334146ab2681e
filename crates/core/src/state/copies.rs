//! Changes of the records of copies.

use super::{Applied, State, WallMillis};
use crate::Term;
use crate::because::Because;
use crate::combinations::{Operation, check_replicated};
use crate::copies::TableCopy;
use crate::limits::COPIES_MAX;

impl State {
    /// Replaces or removes a record that still has the revision `expect`. The term keeps a former
    /// writer's switch from arriving after its successor has opened the source again.
    pub(super) fn put_copy(
        &mut self,
        at: WallMillis,
        name: &str,
        (term, expect): (Term, Option<u64>),
        copy: Option<&TableCopy>,
        because: &Because,
    ) -> Applied {
        if term != self.authority.term || self.copies.get(name).map(|it| it.revision) != expect {
            return Err(format!("copy {name} or the writer has changed meanwhile: try again"));
        } else if expect.is_none() && self.copies.len() >= COPIES_MAX {
            return Err(format!("the cluster has {COPIES_MAX} copies: finish one first"));
        } else if expect.is_none() {
            check_replicated(self, Operation::StartCopy, copy.map(|it| &*it.database), false)?;
        }
        self.note(at, "copy", because.clone());
        let revision = self.last_event();
        match copy {
            Some(copy) => {
                self.copies.insert(name.to_owned(), TableCopy { revision, ..copy.clone() })
            }
            None => self.copies.remove(name),
        };
        Ok(())
    }

    pub(super) fn last_event(&self) -> u64 {
        self.events.back().map_or(0, |event| event.seq)
    }
}
