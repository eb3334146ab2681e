//! Whether a certificate is for a host, by libpq's rules ("Client Verification of Server
//! Certificates" in PostgreSQL's manual).

use std::net::IpAddr;

use x509_parser::prelude::{GeneralName, X509Certificate};

use super::chain::NAME_CHARS_MAX;

/// Most names in a message.
const NAMES_SHOWN: usize = 4;

/// The common name counts only if no alternative name is of the host's kind: address or DNS name.
pub(super) fn check(certificate: &X509Certificate<'_>, host: &str) -> Result<(), String> {
    let alternatives = certificate.subject_alternative_name().or(Err("its names are damaged"))?;
    let is_address = host.parse::<IpAddr>().is_ok();
    let mut has_same_kind = false;
    let mut names = Vec::new();
    for name in alternatives.iter().flat_map(|it| &it.value.general_names) {
        match name {
            GeneralName::DNSName(name) => {
                has_same_kind |= !is_address;
                names.push((*name).to_owned());
            }
            GeneralName::IPAddress(bytes) => {
                has_same_kind |= is_address;
                names.extend(address(bytes).map(|it| it.to_string()));
            }
            GeneralName::Invalid(..) => has_same_kind = true,
            _ => {}
        }
    }
    let common = certificate.subject().iter_common_name().next().filter(|_| !has_same_kind);
    names.extend(common.map(|name| String::from_utf8_lossy(name.as_slice()).into_owned()));
    if names.iter().any(|name| matches(name, host.trim_end_matches('.'))) {
        return Ok(());
    }
    let quoted = |name: &String| format!("{:?}", format!("{name:.NAME_CHARS_MAX$}"));
    let shown = names.iter().take(NAMES_SHOWN).map(quoted).collect::<Vec<_>>().join(", ");
    Err(match names.is_empty() {
        true => format!("it names no host. Give the server one for {host}"),
        false => format!("it is not for {host}. Connect by one of its names, such as {shown}"),
    })
}

fn address(bytes: &[u8]) -> Option<IpAddr> {
    let v4 = <[u8; 4]>::try_from(bytes).map(IpAddr::from);
    v4.or_else(|_| <[u8; 16]>::try_from(bytes).map(IpAddr::from)).ok()
}

/// A wildcard stands for the whole first label.
fn matches(name: &str, host: &str) -> bool {
    match name.strip_prefix("*.").zip(host.split_once('.')) {
        Some((domain, (_, rest))) => domain.eq_ignore_ascii_case(rest),
        None => name.eq_ignore_ascii_case(host),
    }
}
