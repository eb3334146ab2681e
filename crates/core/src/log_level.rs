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
///
/// From PostgreSQL 19 on, the value is a list with levels for types of processes, such as
/// `warning, backend:error`. Every entry counts, because workers and walsenders commit too.
pub fn hides_warnings(name: &[u8], value: &[u8]) -> bool {
    let is_too_high =
        |word: &[u8]| TOO_HIGH.iter().any(|it| word.eq_ignore_ascii_case(it.as_bytes()));
    let mut words = value.split(|byte| !byte.is_ascii_alphanumeric() && *byte != b'_');
    name.eq_ignore_ascii_case(NAME.as_bytes()) && words.any(is_too_high)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_entry_of_a_list_counts() {
        for (value, hides) in [
            ("warning", false),
            ("LOG", true),
            ("warning,backend:error", true),
            (r#" "Backend:FATAL" , "WARNING""#, true),
            ("error, backend:warning", true),
            ("warning, syslogger:debug1, autovacuum:notice", false),
        ] {
            assert_eq!(hides_warnings(NAME.as_bytes(), value.as_bytes()), hides, "{value}");
        }
        assert!(!hides_warnings(b"client_min_messages", b"error"));
    }
}
