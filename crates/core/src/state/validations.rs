//! Results of validation queries in the replicated state.

use super::{Applied, State, WallMillis};
use crate::authority::Phase;
use crate::validation::{Validated, ValidationSpec, event};

impl State {
    /// Records a result, if it comes from the present writer and its query has not changed since.
    pub(super) fn validate(
        &mut self,
        at: WallMillis,
        name: &str,
        document: u64,
        ran: &Validated,
    ) -> Applied {
        let authority = &self.authority;
        let serves = authority.phase == Phase::Serving && authority.writer == Some(ran.node);
        if authority.term != ran.term || !serves {
            return Err(format!(
                "only the writer of term {} reports results of validation queries",
                authority.term
            ));
        }
        let Some(now) = self.query(name, self.document_version()) else {
            return Err(format!("the cluster document has no validation query {name}"));
        };
        if self.query(name, document) != Some(now) {
            return Err(format!(
                "validation query {name} changed while it ran, and will run again"
            ));
        }
        self.validations.insert(name.to_owned(), ran.clone());
        let (kind, because) = event(name, ran);
        self.note(at, kind, because);
        Ok(())
    }

    fn query(&self, name: &str, version: u64) -> Option<&ValidationSpec> {
        let version = self.documents.iter().find(|v| v.version == version)?;
        version.document.validation.get(name)
    }

    /// Removes the results of queries that the cluster document has changed or removed.
    pub(super) fn forget_validations(&mut self) {
        let version = self.document_version();
        let mut validations = std::mem::take(&mut self.validations);
        validations.retain(|name, _| {
            let now = self.query(name, version);
            now.is_some() && now == self.query(name, version - 1)
        });
        self.validations = validations;
    }
}
