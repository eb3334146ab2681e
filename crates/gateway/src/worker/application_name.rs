//! `gateway.application_name_add_host`: the client's address in its `application_name`.
//!
//! The port is left out, so that a host's clients have equal settings, and can share server
//! connections without a `SET` before each transaction.

use std::net::SocketAddr;
use std::rc::Rc;

use crate::limits;
use crate::net::address::SOCKET;
use crate::protocol::settings::{Parameter, Settings};
use crate::worker::handle::Handle;

const NAME: &[u8] = b"application_name";

/// Adds the address to the sorted settings of a login.
pub(crate) fn at_login(parameters: &mut Vec<Parameter>, address: SocketAddr) {
    match parameters.binary_search_by(|(name, _)| name[..].cmp(NAME)) {
        Ok(at) => parameters[at].1 = with_host(&parameters[at].1, address),
        Err(at) => parameters.insert(at, (NAME.into(), with_host(b"", address))),
    }
}

/// Adds it again after a `SET`, which some drivers send right after each login.
pub(crate) fn after_set(client: &Handle, settings: &mut Rc<Settings>) {
    if client.adds_host {
        let name = with_host(settings.get(NAME).unwrap_or_default(), client.address);
        *settings = settings.with([(NAME, Some(&name[..]))]);
    }
}

/// Shortens the name if necessary, because PostgreSQL would cut off the address.
fn with_host(name: &[u8], address: SocketAddr) -> Box<[u8]> {
    let host = if address == SOCKET {
        "[local]".to_owned()
    } else {
        address.ip().to_canonical().to_string()
    };
    if name.is_empty() || name == host.as_bytes() {
        return host.as_bytes().into();
    }
    let suffix = format!(" - {host}");
    let mut name = name.strip_suffix(suffix.as_bytes()).unwrap_or(name);
    let room = limits::NAME_MAX - suffix.len();
    if name.len() > room {
        // The encoding is unknown, so only an ASCII byte is taken for the end of a character.
        let end = name[..room].iter().rposition(u8::is_ascii).map_or(0, |last| last + 1);
        name = &name[..end];
    }
    [name, suffix.as_bytes()].concat().into()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_address_is_added_once_and_always_fits() {
        let host = "[::ffff:10.0.0.7]:4711".parse().unwrap();
        let long = "x".repeat(51);
        for (name, address, expected) in [
            ("shop", host, "shop - 10.0.0.7"),
            ("", host, "10.0.0.7"),
            ("psql", SOCKET, "psql - [local]"),
            ("a - 10.9.9.9", host, "a - 10.9.9.9 - 10.0.0.7"),
            (&format!("{long}äöü"), host, &format!("{long} - 10.0.0.7")),
        ] {
            let added = with_host(name.as_bytes(), address);
            assert_eq!(str::from_utf8(&added), Ok(expected));
            assert_eq!(with_host(&added, address), added);
        }
    }
}
