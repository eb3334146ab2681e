//! Turns the options of an `ldap` line into a directory of the cluster document.

use quorate_core::Secret;
use quorate_core::gateway::ldap::{Directory, Scope, USERNAME};

use crate::take_over::facts::HbaLine;

/// `written` are the line's own words, because early releases of PostgreSQL do not show the scheme.
/// The error names what has no equivalent.
pub(super) fn of_line(line: &HbaLine, written: &[&str]) -> Result<Directory, String> {
    let option = |name| line.option(name).map(str::to_owned);
    let is_ldaps = |word: &&str| *word == "ldapscheme=ldaps" || word.starts_with("ldapurl=ldaps:");
    let scheme = if written.iter().any(is_ldaps) { "ldaps" } else { "ldap" };
    let port = line.option("ldapport").map(|port| format!(":{port}")).unwrap_or_default();
    let server = |host: &str| match host.parse::<std::net::Ipv6Addr>() {
        Ok(_) => format!("{scheme}://[{host}]{port}"),
        Err(_) if host.contains(':') && !host.ends_with(']') => format!("{scheme}://{host}"),
        Err(_) => format!("{scheme}://{host}{port}"),
    };
    let hosts = line.option("ldapserver").unwrap_or_default().split_whitespace();
    let servers: Vec<String> = hosts.map(server).collect();
    if servers.is_empty() {
        return Err("LDAP servers that only DNS names".to_owned());
    }
    let common =
        Directory { servers, start_tls: option("ldaptls").is_some(), ..Directory::default() };
    let Some(base_dn) = option("ldapbasedn") else {
        return Ok(Directory {
            prefix: option("ldapprefix"),
            suffix: option("ldapsuffix"),
            ..common
        });
    };
    let scope = match line.option("ldapscope") {
        None => Some(Scope::Base),
        Some("1") => Some(Scope::One),
        Some("2") => None,
        Some(other) => return Err(format!("the LDAP scope {other}")),
    };
    let by_attribute = option("ldapsearchattribute").map(|name| format!("({name}={USERNAME})"));
    let enclosed = |it: String| if it.starts_with('(') { it } else { format!("({it})") };
    let filled = |name| option(name).filter(|text| !text.is_empty());
    let directory = Directory {
        base_dn: Some(base_dn),
        scope,
        search_filter: option("ldapsearchfilter").map(enclosed).or(by_attribute),
        bind_dn: filled("ldapbinddn"),
        bind_password: filled("ldapbindpasswd").map(Secret),
        ..common
    };
    match crate::ldap::check_settings(&directory) {
        Ok(()) => Ok(directory),
        Err(_) => Err("a search filter outside RFC 4515".to_owned()),
    }
}
