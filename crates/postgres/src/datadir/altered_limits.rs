//! `max_connections` and similar limits as `ALTER SYSTEM` has set them. They override Quorate's files,
//! and a standby cannot replay WAL with a lower value than its primary had.

use std::collections::BTreeMap;
use std::io::ErrorKind;

use crate::base::files::{read, replace};
use crate::base::{Error, ServerOptions};

/// The limits that `postgresql.auto.conf` had.
#[derive(Debug, Default, PartialEq, Eq)]
pub struct AlteredLimits {
    /// Those that are still in effect.
    pub kept: BTreeMap<&'static str, u64>,
    /// Those that were too low.
    pub removed: Vec<&'static str>,
}

/// Removes each limit that is below its value in `least` from `postgresql.auto.conf` of a stopped server.
///
/// # Errors
/// [`Error::Io`].
pub fn remove_low_limits(
    options: &ServerOptions,
    least: &BTreeMap<&'static str, u64>,
) -> Result<AlteredLimits, Error> {
    let path = options.data_dir.join("postgresql.auto.conf");
    let text = match read(&path) {
        Err(error) if error.kind() == ErrorKind::NotFound => Vec::new(),
        text => text.map_err(Error::io("read", &path))?,
    };
    let (rest, limits) = without_low_limits(&text, least);
    if !limits.removed.is_empty() {
        replace(&path, &rest, options.run_as.as_ref())?;
    }
    Ok(limits)
}

/// The other lines stay as they are, in any encoding.
fn without_low_limits(
    text: &[u8],
    least: &BTreeMap<&'static str, u64>,
) -> (Vec<u8>, AlteredLimits) {
    let limit = |line: &[u8]| {
        let words = str::from_utf8(line).ok()?.trim().split([' ', '\t', '=', '\'']);
        let mut words = words.filter(|word| !word.is_empty());
        let (name, least) = least.get_key_value(words.next()?.to_lowercase().as_str())?;
        Some((*name, words.next()?.parse::<u64>().ok()?, *least))
    };
    let (mut rest, mut limits) = (Vec::new(), AlteredLimits::default());
    for line in text.split_inclusive(|byte| *byte == b'\n') {
        match limit(line) {
            Some((name, value, least)) if value < least => {
                limits.removed.push(name);
                continue;
            }
            Some((name, value, _)) => drop(limits.kept.insert(name, value)),
            None => {}
        }
        rest.extend(line);
    }
    (rest, limits)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_limits_below_the_primarys_are_removed() {
        let others = b"# max_connections = '5'\nmax_wal_senders = '32'\napp.city = 'K\xf6ln'\n";
        let text = [&b"MAX_connections = '120'\n"[..], others].concat();
        let least = [("max_connections", 130), ("max_wal_senders", 32)].into();
        let (rest, limits) = without_low_limits(&text, &least);
        assert_eq!(rest, others);
        assert_eq!(limits.removed, ["max_connections"]);
        assert_eq!(limits.kept, [("max_wal_senders", 32)].into());
    }
}
