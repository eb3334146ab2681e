//! Patterns for names and client addresses.

use core::net::{IpAddr, Ipv4Addr, Ipv6Addr};

use regex_lite::{Regex, RegexBuilder};

use super::Origin;
use crate::document::Invalid;
use crate::limits;

/// The pattern that matches every name and every address.
const ANY: &str = "*";

/// A pattern for client addresses.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Address {
    /// All addresses.
    Everywhere,
    /// This host: 127.0.0.0/8, ::1 and Unix sockets.
    Local,
    /// Unix sockets.
    Socket,
    /// A network.
    Net {
        /// First address of the network. Never an IPv4-mapped IPv6 address.
        base: IpAddr,
        /// Length of the prefix in bits.
        prefix: u8,
    },
}

impl Address {
    /// Parses `*`, `local`, `socket`, an address, or a network such as `10.0.0.0/8`. The error explains the
    /// problem.
    pub fn parse(text: &str) -> Result<Self, String> {
        match text {
            ANY => return Ok(Address::Everywhere),
            "local" => return Ok(Address::Local),
            "socket" => return Ok(Address::Socket),
            _ => {}
        }
        let (base, prefix) = match text.split_once('/') {
            Some((base, prefix)) => (base, Some(prefix)),
            None => (text, None),
        };
        let Ok(base) = base.parse::<IpAddr>() else {
            return Err(format!(
                "{text:?} is not an address: use a network such as \"10.0.0.0/8\", an address, \
                 \"local\", \"socket\" or \"*\", but no host name"
            ));
        };
        let width = width(base);
        let prefix = match prefix {
            None => width,
            Some(text) => match text.parse::<u8>() {
                Ok(prefix) if prefix <= width && !text.starts_with('+') => prefix,
                _ => return Err(format!("{base}/{text} needs a prefix length from 0 to {width}")),
            },
        };
        let first = first_address(base, prefix);
        if first != base {
            return Err(format!(
                "{text:?} has bits set beyond its prefix: write \"{first}/{prefix}\" for the \
                 network or \"{base}/{width}\" for the one address"
            ));
        }
        Ok(unmapped(base, prefix))
    }

    /// Whether the pattern matches a client. No network contains a Unix socket.
    pub fn matches(&self, origin: Origin<'_>) -> bool {
        match origin {
            Origin::Host(address) => self.contains(address),
            Origin::Socket { .. } => !matches!(self, Address::Net { .. }),
        }
    }

    /// Whether the pattern matches an address. An IPv4-mapped IPv6 address counts as IPv4.
    pub fn contains(&self, address: IpAddr) -> bool {
        let address = address.to_canonical();
        match *self {
            Address::Everywhere => true,
            Address::Local => address.is_loopback(),
            Address::Socket => false,
            Address::Net { base, prefix } => {
                base.is_ipv4() == address.is_ipv4() && first_address(address, prefix) == base
            }
        }
    }

    /// Whether the pattern matches only this host's own addresses.
    pub fn is_loopback(&self) -> bool {
        match *self {
            Address::Everywhere => false,
            Address::Local | Address::Socket => true,
            Address::Net { base, prefix } => {
                base.is_loopback() && prefix >= if base.is_ipv4() { 8 } else { 128 }
            }
        }
    }
}

/// Whether a pattern matches a name. A `*` at the end matches any ending. Upper and lower case
/// differ, as in PostgreSQL's startup packet.
pub fn name_matches(pattern: &str, name: &str) -> bool {
    match pattern.strip_suffix('*') {
        Some(beginning) => name.starts_with(beginning),
        None => pattern == name,
    }
}

/// Whether any of the patterns matches.
pub(crate) fn patterns_match(patterns: &[String], name: &str) -> bool {
    patterns.iter().any(|pattern| name_matches(pattern, name))
}

/// The list that matches every name.
pub(crate) fn everything() -> Vec<String> {
    vec![ANY.to_owned()]
}

/// Whether a list is the default, which matches every name.
pub fn is_everything(patterns: &[String]) -> bool {
    matches!(patterns, [one] if one == ANY)
}

/// Checks a list of patterns for names.
pub(crate) fn check_patterns(field: &str, patterns: &[String], problems: &mut Vec<Invalid>) {
    let mut bad = |problem: String| problems.push(Invalid { field: field.to_owned(), problem });
    if patterns.is_empty() {
        bad("is empty: add a name, or remove the setting to match all".to_owned());
    }
    for pattern in patterns {
        let name = pattern.strip_suffix('*').unwrap_or(pattern);
        if pattern.is_empty() {
            bad("an empty name matches nothing; \"*\" matches all".to_owned());
        } else if name.contains('*') {
            bad(format!("{pattern:?} has a * inside, but a * may appear only at the end"));
        } else if name.len() > limits::PG_NAME_MAX {
            let max = limits::PG_NAME_MAX;
            bad(format!("{pattern:?} is too long: names in PostgreSQL have at most {max} bytes"));
        }
    }
}

/// Compiles a regular expression. As in PostgreSQL, it can match any part of a name, and `.` matches
/// a line break. The time of a match is linear in the name's length.
pub fn regex(text: &str) -> Result<Regex, String> {
    let mut builder = RegexBuilder::new(text);
    builder.dot_matches_new_line(true).size_limit(limits::REGEX_BYTES_MAX);
    builder.build().map_err(|error| format!("{text:?} is no usable regular expression: {error}"))
}

/// Checks a list of regular expressions.
pub(super) fn check_regexes(field: &str, texts: &[String], problems: &mut Vec<Invalid>) {
    let errors = texts.iter().filter_map(|text| regex(text).err());
    problems.extend(errors.map(|problem| Invalid { field: field.to_owned(), problem }));
}

fn width(address: IpAddr) -> u8 {
    if address.is_ipv4() { 32 } else { 128 }
}

/// The first address of the network that an address is in.
fn first_address(address: IpAddr, prefix: u8) -> IpAddr {
    match address {
        IpAddr::V4(v4) => {
            let mask = u32::MAX.checked_shl(32 - u32::from(prefix.min(32))).unwrap_or(0);
            Ipv4Addr::from_bits(v4.to_bits() & mask).into()
        }
        IpAddr::V6(v6) => {
            let mask = u128::MAX.checked_shl(128 - u32::from(prefix.min(128))).unwrap_or(0);
            Ipv6Addr::from_bits(v6.to_bits() & mask).into()
        }
    }
}

/// Converts an IPv4-mapped network, such as `::ffff:10.0.0.0/104`, to IPv4: 10.0.0.0/8.
fn unmapped(base: IpAddr, prefix: u8) -> Address {
    match base.to_canonical() {
        v4 if v4 != base && prefix >= 96 => Address::Net { base: v4, prefix: prefix - 96 },
        _ => Address::Net { base, prefix },
    }
}
