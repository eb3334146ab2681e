//! The gateway's settings about certificates and TLS versions.

use core::net::IpAddr;

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::Gateway;
use crate::document::Invalid;
use crate::limits::{CERTIFICATE_NAMES_MAX, PEM_BYTES_MAX};

/// A version of TLS.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub enum TlsVersion {
    /// TLS 1.2.
    #[serde(rename = "1.2")]
    V1_2,
    /// TLS 1.3.
    #[serde(rename = "1.3")]
    V1_3,
}

pub(super) fn validate(gateway: &Gateway, problems: &mut Vec<Invalid>) {
    check_pem("gateway.client_ca", gateway.client_ca.as_deref(), "CERTIFICATE", problems);
    check_pem("gateway.client_crl", gateway.client_crl.as_deref(), "X509 CRL", problems);
    let mut bad = |problem| {
        problems.push(Invalid { field: "gateway.certificate_names".to_owned(), problem });
    };
    if gateway.certificate_names.len() > CERTIFICATE_NAMES_MAX {
        bad(format!("has more than {CERTIFICATE_NAMES_MAX} names"));
    }
    for name in gateway.certificate_names.iter().filter(|name| !is_host(name)) {
        bad(format!("{name:?} is no host name or address: write it in ASCII, without a port"));
    }
}

/// Checks that a setting has PEM sections with this label, and nothing secret.
pub(super) fn check_pem(field: &str, text: Option<&str>, label: &str, problems: &mut Vec<Invalid>) {
    let Some(text) = text else { return };
    let begin = format!("-----BEGIN {label}-----");
    let problem = if text.contains("PRIVATE KEY") {
        "contains a private key, which everybody could read here. Remove the key".to_owned()
    } else if !text.contains(&begin) {
        format!("lacks {begin}. Give the content of a PEM file, not its path")
    } else if text.len() > PEM_BYTES_MAX {
        format!("has {} bytes, and the limit is {PEM_BYTES_MAX}", text.len())
    } else {
        return;
    };
    problems.push(Invalid { field: field.to_owned(), problem });
}

fn is_host(name: &str) -> bool {
    let is_plain = |c: char| c.is_ascii_alphanumeric() || "-_".contains(c);
    let is_label = |label: &str| (1..=63).contains(&label.len()) && label.chars().all(is_plain);
    let mut labels = name.strip_prefix("*.").unwrap_or(name).split('.');
    name.parse::<IpAddr>().is_ok() || name.len() <= 253 && labels.all(is_label)
}
