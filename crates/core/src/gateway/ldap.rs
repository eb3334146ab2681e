//! The LDAP directories that verify passwords for access rules.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::certificates::check_pem;
use super::check_ranges;
use crate::Secret;
use crate::document::Invalid;
use crate::limits::{LDAP_SERVERS_MAX, LDAP_TIMEOUT_MS_MAX};

/// Stands for the role's name in a search filter.
pub const USERNAME: &str = "$username";

/// Stands for a bind password in all output. In a new document, it keeps the stored password.
pub const HIDDEN: &str = "(hidden)";

/// One directory. With `base_dn`, the gateway searches for a role's entry, and binds as that.
/// Otherwise it binds as `prefix`, the role's name, and `suffix`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields, default)]
#[schemars(rename = "LdapDirectory")]
pub struct Directory {
    /// Servers with the same content, such as `ldaps://ldap1.example.com` or `ldap://10.0.0.5:389`.
    pub servers: Vec<String>,
    /// Whether connections to `ldap://` servers begin with StartTLS.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub start_tls: bool,
    /// The CAs of the servers' certificates, as PEM text. Default: those of each node's system.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub ca: Option<String>,
    /// The text before the role's name, such as `uid=`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub prefix: Option<String>,
    /// The text after it, such as `,ou=people,dc=example,dc=com`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub suffix: Option<String>,
    /// Where the search begins.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub base_dn: Option<String>,
    /// How deep it goes. Default `sub`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub scope: Option<Scope>,
    /// Its filter. Default `(uid=$username)`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub search_filter: Option<String>,
    /// The account that searches. Default: the search is anonymous.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub bind_dn: Option<String>,
    /// That account's password. Output shows `(hidden)`, which keeps the password if it is sent back.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub bind_password: Option<Secret>,
    /// Milliseconds that one server has for a login, before the next one is tried. Default 3000.
    pub timeout_ms: u64,
}

/// The entries that a search examines.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
#[schemars(rename = "LdapScope")]
pub enum Scope {
    /// The base itself.
    Base,
    /// Its children.
    One,
    /// The base and everything below it.
    Sub,
}

impl Default for Directory {
    fn default() -> Self {
        Self {
            servers: Vec::new(),
            start_tls: false,
            ca: None,
            prefix: None,
            suffix: None,
            base_dn: None,
            scope: None,
            search_filter: None,
            bind_dn: None,
            bind_password: None,
            timeout_ms: 3000,
        }
    }
}

impl Directory {
    /// The search filter, with [`USERNAME`] in it.
    pub fn filter(&self) -> &str {
        self.search_filter.as_deref().unwrap_or("(uid=$username)")
    }

    /// Whether it has [`HIDDEN`] in place of its password.
    pub fn is_password_hidden(&self) -> bool {
        self.bind_password.as_ref().is_some_and(|password| password.0 == HIDDEN)
    }

    /// Adds all problems of the directory at `path`.
    pub(super) fn validate(&self, path: &str, problems: &mut Vec<Invalid>) {
        check_ranges(path, &[("timeout_ms", self.timeout_ms, 1, LDAP_TIMEOUT_MS_MAX)], problems);
        check_pem(&format!("{path}.ca"), self.ca.as_deref(), "CERTIFICATE", problems);
        let mut bad = |field: &str, problem: String| {
            problems.push(Invalid { field: format!("{path}.{field}"), problem });
        };
        if !(1..=LDAP_SERVERS_MAX).contains(&self.servers.len()) {
            bad("servers", format!("needs 1 to {LDAP_SERVERS_MAX} servers"));
        }
        if !self.servers.iter().all(|server| is_server(server)) {
            bad(
                "servers",
                "each must be ldap://HOST or ldaps://HOST, with an optional :PORT".into(),
            );
        }
        let of_search = [
            ("scope", self.scope.is_some()),
            ("search_filter", self.search_filter.is_some()),
            ("bind_dn", self.bind_dn.is_some()),
        ];
        for (field, _) in of_search.iter().filter(|(_, is_set)| *is_set && self.base_dn.is_none()) {
            bad(field, "has no effect without base_dn".to_owned());
        }
        if self.base_dn.is_some() == (self.prefix.is_some() || self.suffix.is_some()) {
            bad("base_dn", "set either this, for a search, or prefix and suffix".to_owned());
        }
        if !self.filter().contains(USERNAME) {
            let problem = format!("lacks {USERNAME}, so one password would open every role");
            bad("search_filter", problem);
        }
        let has_password = self.bind_password.as_ref().is_some_and(|it| !it.0.is_empty());
        if self.bind_dn.is_some() != has_password {
            bad("bind_password", "set both this and bind_dn, or neither".to_owned());
        }
    }
}

fn is_server(text: &str) -> bool {
    let place = text.strip_prefix("ldap://").or_else(|| text.strip_prefix("ldaps://"));
    let place = place.unwrap_or_default();
    let is_plain = |c: char| c.is_ascii_alphanumeric() || "-._:[]".contains(c);
    !place.is_empty() && !place.starts_with(':') && place.chars().all(is_plain)
}
