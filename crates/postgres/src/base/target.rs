//! A moment of the past, as an operator names it.

use std::str::FromStr;

use quorate_core::Lsn;

/// A moment of the past: everything before it, and nothing from it on.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Target {
    /// Commits before this time, which is in PostgreSQL's format.
    Time(String),
    /// Commits before that of this transaction.
    Xid(u64),
    /// The WAL before this position.
    Lsn(Lsn),
    /// The WAL up to a restore point, as `pg_create_restore_point()` makes it.
    Name(String),
}

/// Bytes of a restore point's name that PostgreSQL accepts.
const RESTORE_POINT_MAX: usize = 63;

/// Words that PostgreSQL reads as times.
const TIMES: [&str; 6] = ["now", "today", "yesterday", "tomorrow", "epoch", "infinity"];

impl FromStr for Target {
    type Err = String;

    /// Positions have a slash, transactions are numbers, and restore points are single words. One with another
    /// name follows `name:`.
    fn from_str(text: &str) -> Result<Self, String> {
        if let Some(name) = text.strip_prefix("name:") {
            let is_name = (1..=RESTORE_POINT_MAX).contains(&name.len());
            return match is_name && !name.contains(char::is_control) {
                true => Ok(Self::Name(name.to_owned())),
                false => {
                    Err(format!("a restore point name must have 1 to {RESTORE_POINT_MAX} bytes"))
                }
            };
        }
        if let Ok(lsn) = text.parse() {
            return Ok(Self::Lsn(lsn));
        }
        if let Ok(xid) = text.parse() {
            return Ok(Self::Xid(xid));
        }
        let word = |c: char| c.is_ascii_alphanumeric() || ".-_".contains(c);
        let is_word = text.starts_with(|c: char| c.is_ascii_alphabetic()) && text.chars().all(word);
        if is_word && !TIMES.contains(&text.to_ascii_lowercase().as_str()) {
            return Ok(Self::Name(text.to_owned()));
        }
        let plain = |c: char| word(c) || " :,+/".contains(c);
        if !text.is_empty() && text.chars().all(plain) {
            return Ok(Self::Time(text.to_owned()));
        }
        Err("use a time (2026-11-30 14:05:00+01), a transaction ID (730), a WAL position \
             (0/16B3748) or the name of a restore point"
            .to_owned())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn moments_are_told_apart_by_how_they_are_written() {
        let lsn = Lsn(0x16B_3748);
        assert_eq!("0/16B3748".parse(), Ok(Target::Lsn(lsn)));
        assert_eq!("730".parse(), Ok(Target::Xid(730)));
        for time in ["2026-11-30 14:05:00.25+01", "yesterday 14:00", "Today", "2026-11-30"] {
            assert_eq!(time.parse(), Ok(Target::Time(time.to_owned())));
        }
        let name = "before-migration_2.0";
        assert_eq!(name.parse(), Ok(Target::Name(name.to_owned())));
        for odd in ["2026", "0/1", "now", "before Ida's \"fix\" – 2"] {
            assert_eq!(format!("name:{odd}").parse(), Ok(Target::Name(odd.to_owned())));
        }
        for wrong in ["", "now'; DROP TABLE t; --", "a\nb", "$(id)", "name:", "name:a\nb"] {
            assert!(wrong.parse::<Target>().is_err(), "{wrong}");
        }
    }
}
