//! The settings that Quorate's sessions override, whatever a role or a database has.

/// Settings that decide how PostgreSQL prints values. Every connection has them, so that any server
/// reads the values without loss.
pub const TEXT_SETTINGS: [(&str, &str); 8] = [
    ("client_encoding", "UTF8"),
    ("search_path", "pg_catalog"),
    ("DateStyle", "ISO"),
    ("IntervalStyle", "postgres"),
    ("TimeZone", "UTC"),
    ("extra_float_digits", "3"),
    ("bytea_output", "hex"),
    ("lc_monetary", "C"),
];

/// Each setting, and the first major version that has it.
const TIMEOUTS: [(&str, u32); 5] = [
    ("statement_timeout", 0),
    ("lock_timeout", 0),
    ("idle_in_transaction_session_timeout", 0),
    ("idle_session_timeout", 14),
    ("transaction_timeout", 17),
];

/// The timeouts that a server knows.
pub fn timeout_names(major: u32) -> impl Iterator<Item = &'static str> {
    TIMEOUTS.into_iter().filter(move |(_, since)| major >= *since).map(|(name, _)| name)
}

/// Statements that switch off the timeouts that only newer servers know.
pub(crate) fn without_newer_timeouts(major: u32) -> String {
    let newer = TIMEOUTS.into_iter().filter(|(_, since)| (1..=major).contains(since));
    newer.map(|(name, _)| format!("SET {name} = 0;")).collect::<Vec<_>>().concat()
}
