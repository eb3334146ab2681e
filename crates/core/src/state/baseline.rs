//! Changes of the [baseline](crate::fitness::Baseline) with which hosts are compared.

use super::{Applied, State, WallMillis};
use crate::fitness::Defect;
use crate::{Because, Term};

impl State {
    pub(super) fn set_baseline(&mut self, term: Term, defects: &[Defect]) -> Applied {
        if term != self.authority.term {
            return Err(format!("term {term} has ended"));
        }
        self.baseline.defects = defects.to_vec();
        Ok(())
    }

    pub(super) fn allow_unfit(&mut self, at: WallMillis, term: Term) -> Applied {
        if term < self.authority.term {
            return Err(format!("term {term} has ended: try again"));
        }
        self.baseline.allowed = Some(term);
        let text = format!("an operator accepts an unfit writer for term {term}");
        self.note(at, "unfit-allowed", Because::new("fitness", text));
        Ok(())
    }
}
