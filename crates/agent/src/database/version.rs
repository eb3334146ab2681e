//! Changes the server to the major version that the cluster has switched to (R23).

use std::sync::Arc;

use quorate_postgres::{Error, Install, Mode, spare};
use tokio::sync::Mutex;

use super::directory::{REWOUND, SPOILT};
use super::{Database, Facts};

/// Finds this host's programs of a major version. Blocks.
pub type FindPrograms = Arc<dyn Fn(u32) -> Option<Install> + Send + Sync>;

/// What the servers beside the node's own share: those of upgrades and of rehearsals.
pub struct Spares {
    /// Locked while a spare server runs, or its directory changes.
    pub turn: Mutex<()>,
    /// Locked while a rehearsal has its servers.
    pub(super) rehearsal_turn: Mutex<()>,
    find_programs: FindPrograms,
}

impl Spares {
    pub(super) fn new(find_programs: FindPrograms) -> Self {
        Self { turn: Mutex::default(), rehearsal_turn: Mutex::default(), find_programs }
    }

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
}

impl Database {
    /// Stops the server and the spare, and exchanges their directories.
    pub(crate) async fn exchange_version(&self, major: u32) -> Result<(), Error> {
        let (_, install, _turn) = tokio::join!(
            self.server.stop(Mode::Immediate),
            self.spares.programs(major),
            self.spares.turn.lock()
        );
        self.probes.facts.send_replace(Facts::default());
        let state = self.cluster.borrow().clone();
        if state.authority.version.is_none_or(|version| version.major != major) {
            return Ok(());
        }
        // They describe the former data.
        self.directory.take_mark(REWOUND)?;
        self.directory.take_mark(SPOILT)?;
        spare::exchange(&self.options, install?, state.system_id).await
    }
}
