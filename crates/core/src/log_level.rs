//! The ceiling of PostgreSQL's `log_min_messages`. The gate learns from a warning in PostgreSQL's log
//! that a commit is visible without a quorum (R29), so nothing may hide warnings there.

/// The setting.
pub const NAME: &str = "log_min_messages";

/// Its highest value.
pub const CEILING: &str = "warning";

/// The values above that. For the server's log, `log` ranks above `error`.
pub const TOO_HIGH: [&str; 4] = ["error", "log", "fatal", "panic"];

/// Why they are rejected.
pub const REASON: &str = "Quorate needs PostgreSQL's warnings in the log, to notice commits that \
                          stop waiting for standbys";

/// Whether this value of this setting hides warnings from the log.
pub fn hides_warnings(name: &[u8], value: &[u8]) -> bool {
    name.eq_ignore_ascii_case(NAME.as_bytes())
        && TOO_HIGH.iter().any(|level| value.eq_ignore_ascii_case(level.as_bytes()))
}
