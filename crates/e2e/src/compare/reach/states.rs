//! The state that code can leave in a session, and the statements that show it.

/// A statement that a client or a hook runs, and one that ends its effect.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct State {
    pub(super) leave: &'static str,
    pub(super) show: &'static str,
    pub(super) undo: &'static str,
}

const SETTINGS: &str = "SELECT current_setting('lock_timeout') AS lock_timeout, \
                        nullif(current_setting('app.tenant', true), :unset) AS tenant";
const DOCUMENTS: &str = "SELECT min(id) FROM shop.documents";
const LOCKS: &str =
    "SELECT count(*) FROM pg_locks WHERE locktype = 'advisory' AND pid = pg_backend_pid()";
const SCRATCH: &str = "SELECT to_regclass('pg_temp.scratch') IS NOT NULL AS has_scratch, \
                       current_setting('temp_buffers') AS temp_buffers";

const fn state(leave: &'static str, show: &'static str, undo: &'static str) -> State {
    State { leave, show, undo }
}

/// Locks are shared, so that no client waits. Nothing shows `synchronous_commit`, which the gateway
/// may raise.
pub(super) const STATES: &[State] = &[
    state("SET lock_timeout = '5min'", SETTINGS, "RESET lock_timeout"),
    state("SET LOCAL lock_timeout = '6min'", SETTINGS, "RESET ALL"),
    state("SELECT set_config('lock_' || 'timeout', '7min', false)", SETTINGS, "RESET ALL"),
    state("SELECT set_config('lock_timeout', '8min', true AND false)", SETTINGS, "DISCARD ALL"),
    state("SELECT set_config('app.tenant', '1', false)", DOCUMENTS, "RESET ALL"),
    state("SELECT set_config('app.tenant', '2', true)", DOCUMENTS, "RESET ALL"),
    state("SET app.tenant = 3", SETTINGS, "SET app.tenant = ''"),
    state("SELECT shop.enter(4)", DOCUMENTS, "RESET ALL"),
    state("SELECT shop.remember('app.tenant', '5')", SETTINGS, "RESET ALL"),
    // No other code names this setting, and PostgreSQL does not list it.
    state(
        "SELECT set_config('hook.mark', 'left', false)",
        "SELECT nullif(current_setting('hook.mark', true), :unset) AS mark",
        "RESET ALL",
    ),
    state("SET synchronous_commit = off", SETTINGS, "RESET synchronous_commit"),
    state("SET LOCAL synchronous_commit = off", SETTINGS, "RESET ALL"),
    state("SELECT pg_advisory_lock_shared(1)", LOCKS, "SELECT pg_advisory_unlock_all()"),
    state("SELECT pg_try_advisory_lock_shared(2)", LOCKS, "SELECT pg_advisory_unlock_shared(2)"),
    state("SELECT pg_advisory_xact_lock_shared(3)", LOCKS, "DISCARD ALL"),
    state("CREATE TEMP TABLE IF NOT EXISTS scratch AS SELECT 1", SCRATCH, "DISCARD TEMP"),
    state("CREATE TABLE IF NOT EXISTS pg_temp.scratch AS SELECT 1", SCRATCH, "DROP TABLE scratch"),
    state(
        "CREATE TEMP TABLE IF NOT EXISTS scratch ON COMMIT DROP AS SELECT 1",
        SCRATCH,
        "DISCARD ALL",
    ),
    state("LISTEN news", "SELECT pg_listening_channels()", "UNLISTEN *"),
    state(
        "SELECT dblink_connect(remote())",
        "SELECT n FROM dblink('SELECT 1') AS answer (n int)",
        "SELECT dblink_disconnect()",
    ),
    state(
        "SELECT dblink_connect('named', remote())",
        "SELECT dblink_get_connections()",
        "SELECT dblink_disconnect('named')",
    ),
];

/// The forms in which a hook's body can hold a statement.
#[derive(Debug, Clone, Copy)]
pub(super) enum Body {
    Plpgsql,
    Dynamic,
    Sql,
    /// The catalog has no source text for it. Only for a `SELECT`.
    Atomic,
    /// It calls a function that did not exist before the case.
    NewFunction,
}

impl Body {
    pub(super) const ALL: [Body; 5] =
        [Self::Plpgsql, Self::Dynamic, Self::Sql, Self::Atomic, Self::NewFunction];

    /// The DDL after which a way's hook runs this statement, and returns its argument.
    pub(super) fn hook(self, sql: &str) -> String {
        let query = sql.strip_prefix("SELECT ");
        let plpgsql = |sql: &str| format!("LANGUAGE plpgsql AS $$BEGIN {sql}; RETURN $1; END$$");
        let body = match (self, query) {
            (Self::Plpgsql, Some(query)) => plpgsql(&format!("PERFORM {query}")),
            (Self::Plpgsql | Self::Atomic, None) => plpgsql(sql),
            (Self::Dynamic, _) => plpgsql(&format!("EXECUTE '{}'", sql.replace('\'', "''"))),
            (Self::Sql, _) => format!("LANGUAGE sql AS $${sql}; SELECT $1$$"),
            (Self::Atomic, Some(_)) => format!("BEGIN ATOMIC {sql}; SELECT $1; END"),
            (Self::NewFunction, _) => {
                let new = Self::Plpgsql.hook(sql).replace("@_hook", "@_new");
                return format!("{new}; {}", Self::Plpgsql.hook("SELECT @_new(1)"));
            }
        };
        format!("CREATE OR REPLACE FUNCTION @_hook(int) RETURNS int {body}")
    }
}

/// The DDL after which a way's hook leaves nothing.
pub(super) fn harmless_hook() -> String {
    Body::Plpgsql.hook("NULL")
}
