//! `archive_mode` as `ALTER SYSTEM` has set it, which overrides the cluster document.

use std::path::PathBuf;

use crate::base::files::{read, replace};
use crate::base::{Error, ServerOptions};

const SETTING: &str = "archive_mode";

/// Whether `postgresql.auto.conf` turns PostgreSQL's own archiving on.
pub fn archives_by_own_files(options: &ServerOptions) -> bool {
    read(&file(options)).is_ok_and(|text| is_on(&String::from_utf8_lossy(&text)))
}

/// Turns archiving off in `postgresql.auto.conf` of a stopped server.
///
/// # Errors
/// [`Error::Io`].
pub fn stop_own_archiving(options: &ServerOptions) -> Result<(), Error> {
    let path = file(options);
    let mut text = read(&path).map_err(Error::io("read", &path))?;
    text.extend(format!("\n{SETTING} = 'off'\n").bytes());
    replace(&path, &text, options.run_as.as_ref()).map(drop)
}

fn file(options: &ServerOptions) -> PathBuf {
    options.data_dir.join("postgresql.auto.conf")
}

/// The last line of a setting counts.
fn is_on(text: &str) -> bool {
    let value = |line: &str| {
        let mut words = line.split([' ', '\t', '=', '\'']).filter(|word| !word.is_empty());
        words.next()?.eq_ignore_ascii_case(SETTING).then_some(words.next()?.to_lowercase())
    };
    text.lines().rev().find_map(value).is_some_and(|value| value != "off")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_last_line_decides() {
        assert!(is_on("work_mem = '1MB'\narchive_mode = 'always'\n"));
        assert!(!is_on("archive_mode = 'on'\narchive_mode = 'off'\n"));
        assert!(!is_on("# archive_mode = 'on'\narchive_command = 'true'\n"));
    }
}
