//! Declares each setting of the cluster document once: the first storage format that has it, whether
//! it travels to a follower, and whether a bug report may show its text.
//!
//! A setting without a row has that of its section. Tests fail if the document has a top-level field
//! without a row, or any field that `docs/reference/configuration.md` lacks.

use serde_json::Value;

/// One setting, or one section.
#[derive(Debug, Clone, Copy)]
pub struct Setting {
    /// Its names from the top of the document, with dots between. `*` stands for a name that users
    /// choose, and a list adds no name.
    pub path: &'static str,
    /// The first storage format that has it. It is not written while it has its default.
    pub format: u32,
    /// Whether a follower keeps its own value. `State::apply` reads this, so a change for a setting
    /// that exists needs a storage format.
    pub is_own: bool,
    /// Whether its values are Quorate's own words, or names of nodes. Other text may be secret.
    pub is_word: bool,
}

/// A setting that a follower takes from its leader.
const fn shared(path: &'static str, format: u32) -> Setting {
    Setting { path, format, is_own: false, is_word: false }
}

/// A setting that describes a cluster's own hosts, its commit rule or its archive's place.
const fn own(path: &'static str, format: u32) -> Setting {
    Setting { is_own: true, ..shared(path, format) }
}

/// The first format that has roles, databases, a maintenance window and a document's file.
pub const DECLARED_FORMAT: u32 = 29;

/// All declarations, by their paths.
pub const SETTINGS: &[Setting] = &[
    shared("archive", 2),
    own("archive.second", 28),
    own("archive.to", 2),
    own("attested", 1),
    own("attested.region-conflicts", 3),
    own("attested.unlogged", 21),
    shared("backup", 2),
    shared("backup.drill", 2).word(),
    own("backup.from", 2),
    shared("backup.keep_monthly", 28),
    shared("backup.keep_weekly", 28),
    shared("backup.keep_yearly", 28),
    shared("backup.threads", 28),
    own("clone_max_rate_mb", 18),
    own("copies", 1),
    own("copy_zones", 1),
    own("databases", DECLARED_FORMAT),
    shared("defaults", 17),
    shared("defaults.overlap_flush", 25),
    shared("defaults.replay_budget_ms", 18),
    shared("defaults.scrub", 27),
    shared("disk", 1),
    own("failback_after_ms", 20),
    shared("gateway", 1),
    shared("gateway.access.action", 1).word(),
    shared("gateway.application_name_add_host", 19),
    shared("gateway.chosen", 26).word(),
    shared("gateway.consistency", 1).word(),
    shared("gateway.drain_ms", 19),
    shared("gateway.drain_notice_ms", 19),
    shared("gateway.pool.mode", 1).word(),
    shared("gateway.pool.on_lost_work", 21).word(),
    shared("gateway.pools.on_lost_work", 21).word(),
    shared("gateway.read_from", 1).word(),
    shared("gateway.stateful_functions", 22),
    shared("gateway.stateless_functions", 22),
    shared("gateway.synchronous_commit_floor", 1).word(),
    shared("gateway.tls", 1).word(),
    own("level", 1).word(),
    own("maintenance", DECLARED_FORMAT),
    own("max_lag_on_failover", 1),
    own("min_copies", 1),
    own("min_copy_zones", 1),
    own("name", 24),
    own("nodes", 1),
    own("nodes.*.follow", 1).word(),
    own("nodes.*.role", 1).word(),
    own("overlap_flush", 17),
    shared("postgresql", 1),
    own("postgresql.archive_command", 1),
    own("postgresql.archive_library", 1),
    own("postgresql.archive_mode", 1),
    // Older nodes own the next five, and would refuse to write PostgreSQL's configuration.
    shared("postgresql.max_wal_senders", 5),
    shared("postgresql.wal_receiver_status_interval", 19),
    shared("postgresql.wal_receiver_timeout", 19),
    shared("postgresql.wal_retrieve_retry_interval", 19),
    shared("postgresql.wal_sender_timeout", 19),
    own("regions", 3),
    own("regions.keep_conflicts_days", DECLARED_FORMAT),
    own("replay_budget_ms", 18),
    own("rewind_method", 23).word(),
    own("roles", DECLARED_FORMAT),
    shared("scrub", 27),
    own("semi_sync_timeout_ms", 1),
    shared("slots", 1),
    shared("slots.*.drop", 1).word(),
    shared("strict_reads", 1),
    own("suspect_after_ms", 1),
    own("sync_nodes", 1).word(),
    shared("targets", 1),
    shared("targets.archive_lag_ms", 2),
    shared("targets.restore_ms", 2),
    own("tier", 2).word(),
    own("timing", 1).word(),
    shared("validation", 1),
];

impl Setting {
    const fn word(self) -> Self {
        Self { is_word: true, ..self }
    }

    /// The last name of its path.
    pub fn key(&self) -> &'static str {
        self.path.rsplit('.').next().unwrap_or(self.path)
    }

    /// Whether a serialized document has it.
    pub fn is_in(&self, document: &Value) -> bool {
        has(document, &Vec::from_iter(self.path.split('.')))
    }
}

/// Ignores the case of names, as PostgreSQL does.
fn has(value: &Value, path: &[&str]) -> bool {
    let Some((name, rest)) = path.split_first() else { return !value.is_null() };
    match value {
        Value::Array(items) => items.iter().any(|item| has(item, path)),
        Value::Object(fields) => fields.iter().any(|(key, inner)| {
            (*name == "*" || key.eq_ignore_ascii_case(name)) && has(inner, rest)
        }),
        Value::Null | Value::Bool(_) | Value::Number(_) | Value::String(_) => false,
    }
}
