//! Changes of the record of a sharded database.

use super::{Applied, State, WallMillis};
use crate::because::Because;
use crate::combinations::{Operation, check_replicated};
use crate::shards::{GROUPS_MAX, Shards, worker_token};

impl State {
    /// Replaces or removes a record that still has the revision `expect`. Its groups' tokens expire.
    pub(super) fn put_shards(
        &mut self,
        at: WallMillis,
        expect: Option<u64>,
        shards: Option<&Shards>,
        by_database: bool,
        because: &Because,
    ) -> Applied {
        if self.shards.as_ref().map(|it| it.revision) != expect {
            return Err("the groups have changed meanwhile: try again".to_owned());
        } else if shards.is_some_and(|it| it.roster.groups.len() > GROUPS_MAX) {
            return Err(format!("a database can have {} workers", GROUPS_MAX - 1));
        } else if expect.is_none() {
            let database = shards.map(|it| &*it.database);
            check_replicated(self, Operation::BecomeGroup, database, by_database)?;
        }
        for group in shards.iter().flat_map(|it| it.roster.groups.values()) {
            self.tokens.remove(&worker_token(&group.token_hash));
        }
        self.note(at, "shards", because.clone());
        self.shards = shards.map(|it| Shards { revision: self.last_event(), ..it.clone() });
        Ok(())
    }

    /// Separates a group whose data is being replaced from the others.
    pub(super) fn hold_shards(&mut self) {
        let revision = self.last_event() + 1;
        if let Some(shards) = &mut self.shards {
            (shards.is_held, shards.revision) = (true, revision);
        }
    }
}
