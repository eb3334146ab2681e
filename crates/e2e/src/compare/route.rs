//! The ways from a client to the database.

use std::fmt;

/// A kind of gateway, and a consistency level.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Route {
    pub(super) is_on_writer: bool,
    pub(super) is_fresh: bool,
}

impl Route {
    pub(super) const SHORTEST: Route = Route { is_on_writer: true, is_fresh: false };
    pub(super) const ALL: [Route; 4] = [
        Route::SHORTEST,
        Route { is_on_writer: false, is_fresh: false },
        Route { is_on_writer: true, is_fresh: true },
        Route { is_on_writer: false, is_fresh: true },
    ];

    /// The startup options. Without `read_from`, an idle writer would answer all fresh reads.
    pub(super) fn options(self) -> &'static str {
        if self.is_fresh { "-c quorate.consistency=fresh -c quorate.read_from=replica" } else { "" }
    }
}

impl fmt::Display for Route {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let node = if self.is_on_writer { "the writer's" } else { "a standby's" };
        let level = if self.is_fresh { "fresh" } else { "strong" };
        write!(f, "{node} gateway at {level}")
    }
}
