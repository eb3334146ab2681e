//! Changes the server to the major version that the cluster has switched to (R23).

use std::sync::Arc;

use quorate_postgres::{Error, Install, Mode, spare};

use super::marks::{REWOUND, SPOILT};
use super::{Database, Facts};

/// Finds this host's programs of a major version. Blocks.
pub type FindPrograms = Arc<dyn Fn(u32) -> Option<Install> + Send + Sync>;

impl Database {
    /// This host's programs of a major version.
    pub async fn programs(&self, major: u32) -> Result<Install, Error> {
        let find = Arc::clone(&self.find_programs);
        let found = tokio::task::spawn_blocking(move || find(major)).await.ok().flatten();
        found.ok_or_else(|| Error::Past {
            reason: format!(
                "PostgreSQL {major} is not installed: install it, or name its directory as \
                 postgres.upgrade_bin in quorate.toml"
            ),
            hint: "Quorate needs no restart for that.",
        })
    }

    /// Whether the cluster has switched to a version that this node does not use yet.
    pub fn is_other_version(&self) -> bool {
        let version = self.cluster.borrow().authority.version;
        version.is_some_and(|version| spare::is_other_version(&self.options, version.major))
    }

    /// Stops the server and the spare, and exchanges their directories.
    pub(crate) async fn exchange_version(&self, major: u32) -> Result<(), Error> {
        let (_, install, _turn) = tokio::join!(
            self.server.stop(Mode::Immediate),
            self.programs(major),
            self.spare_turn.lock()
        );
        self.facts.send_replace(Facts::default());
        let state = self.cluster.borrow().clone();
        if state.authority.version.is_none_or(|version| version.major != major) {
            return Ok(());
        }
        // They describe the former data.
        self.take_mark(REWOUND)?;
        self.take_mark(SPOILT)?;
        spare::exchange(&self.options, install?, state.system_id).await
    }
}
