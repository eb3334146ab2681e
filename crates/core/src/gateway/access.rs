//! Which clients may log in: rules of the cluster document, similar to `pg_hba.conf`.
//!
//! The first matching rule decides. Without rules, every role logs in with its password. If there
//! are rules and none matches, the client is rejected. [`AccessRules`] exist only for rules that
//! passed all checks.

// Addresses without the sockets of `std::net`.
use core::net::IpAddr;
use std::fmt;

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::document::Invalid;
use crate::gateway::{Gateway, Tls};
use crate::limits;

mod pattern;

pub use pattern::{Address, is_everything, name_matches};
pub(crate) use pattern::{check_patterns, everything, patterns_match};

/// One rule of the cluster document. Changes live, for new connections.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct AccessRule {
    /// Names of databases. A `*` at the end matches any ending. Default: all.
    #[serde(default = "everything", skip_serializing_if = "is_everything")]
    pub database: Vec<String>,
    /// Names of roles. A `*` at the end matches any ending. Default: all.
    #[serde(default = "everything", skip_serializing_if = "is_everything")]
    pub role: Vec<String>,
    /// Addresses of clients: networks (`10.0.0.0/8`, `fd00::/8`), single addresses, `local` for
    /// loopback addresses and Unix sockets, or `*` for all. Default: all.
    #[serde(default = "everything", skip_serializing_if = "is_everything")]
    pub address: Vec<String>,
    /// Encryption that a connection must have to match. Default: any.
    #[serde(default)]
    pub tls: TlsNeed,
    /// The authentication method for matching connections, or their rejection.
    pub action: Action,
    /// The reason for the rule, for the log file. Clients never see it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub because: Option<String>,
}

/// Encryption that a rule requires.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum TlsNeed {
    /// Encrypted or not.
    #[default]
    Any,
    /// Encrypted.
    Required,
    /// Encrypted, with a verified client certificate whose common name is the role's name.
    Certificate,
}

/// The authentication method for a connection, or its rejection.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
#[schemars(rename = "AccessAction")]
pub enum Action {
    /// The client needs the role's password.
    Password,
    /// The client needs a verified certificate whose common name is the role's name, and no
    /// password.
    Certificate,
    /// The client needs nothing, and may log in as any role. Only for `local` and loopback
    /// addresses, or together with `tls = "certificate"`.
    Trust,
    /// The client is rejected.
    Reject,
}

/// A client that wants to log in.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Asking<'a> {
    /// The requested database. If the client names none, it is the role's name, as in PostgreSQL.
    pub database: &'a str,
    /// Whether the client requests physical replication. Only rules match that name the database
    /// `replication` in full.
    pub physical: bool,
    /// The requested role.
    pub role: &'a str,
    /// The client's address. A loopback address for a Unix socket.
    pub address: IpAddr,
    /// The connection's encryption. `None`: there is none.
    pub tls: Option<TlsFacts<'a>>,
}

/// An encrypted connection.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct TlsFacts<'a> {
    /// Common name of the client's certificate, when it has one that was **verified**.
    pub client_cn: Option<&'a str>,
}

/// The decision on a login, and the reason.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Decision {
    /// The decision.
    pub verdict: Verdict,
    /// Index of the rule that decided. `None`: no rule matched, or there are none.
    pub rule: Option<usize>,
    /// The reason, as one sentence for the log file.
    pub because: String,
}

/// The decision on a login.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Verdict {
    /// Ask for the role's password.
    Password,
    /// Accept, because the certificate proves the role.
    Certificate,
    /// Accept without proof.
    Trust,
    /// Reject with this error.
    Reject(Rejection),
}

/// The error that a rejected client gets.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Rejection {
    /// SQLSTATE.
    pub code: &'static str,
    /// The message.
    pub message: String,
    /// The hint.
    pub hint: &'static str,
}

/// The rules in force, checked and parsed.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct AccessRules {
    rules: Vec<(AccessRule, Vec<Address>)>,
    tls: Tls,
}

/// The database name of physical replication in rules, as in `pg_hba.conf`.
const REPLICATION: &str = "replication";

const HINT_NO_RULE: &str = "Add a matching access rule ([[gateway.access]]) to the cluster \
    document (quorate config edit).";
const HINT_REJECTED: &str = "An access rule ([[gateway.access]]) in the cluster document rejects \
    this login; the node's log file names the rule.";
const HINT_CERTIFICATE: &str =
    "Connect over TLS with a client certificate whose common name is the role's name.";
const HINT_NAME: &str = "Use the name as PostgreSQL stores it, with at most 63 bytes.";
const HINT_TLS: &str = "Connect with sslmode=require or stricter.";

impl AccessRules {
    /// Checks and parses the rules of a document. Returns all problems at once. A gateway without
    /// [`AccessRules`] rejects all logins.
    pub fn new(gateway: &Gateway) -> Result<Self, Vec<Invalid>> {
        let problems = validate(&gateway.access, gateway.tls);
        if !problems.is_empty() {
            return Err(problems);
        }
        let compile = |rule: &AccessRule| {
            let addresses = rule.address.iter().filter_map(|text| Address::parse(text).ok());
            (rule.clone(), addresses.collect())
        };
        Ok(Self { rules: gateway.access.iter().map(compile).collect(), tls: gateway.tls })
    }

    /// Decides on a login.
    pub fn decide(&self, asking: &Asking<'_>) -> Decision {
        if self.tls == Tls::Required && asking.tls.is_none() {
            let message = format!("this gateway accepts only encrypted connections: {asking}");
            let because = format!("gateway.tls = \"required\" rejects {asking}");
            return Decision::reject(None, message, HINT_TLS, because);
        }
        // PostgreSQL cuts longer names. A rule could not match the name that PostgreSQL then uses.
        if asking.role.len().max(asking.database.len()) > limits::PG_NAME_MAX {
            let message = "a role or database name has more than 63 bytes".to_owned();
            let because = format!("no role or database has such a long name: {asking}");
            return Decision::reject(None, message, HINT_NAME, because);
        }
        if self.rules.is_empty() {
            let because = format!("gateway.access has no rules: {asking} needs a password");
            return Decision { verdict: Verdict::Password, rule: None, because };
        }
        match self.rules.iter().position(|rule| matches(rule, asking)) {
            Some(at) => apply(at, &self.rules[at].0, asking),
            None => self.no_rule(asking),
        }
    }

    fn no_rule(&self, asking: &Asking<'_>) -> Decision {
        let message = format!("no gateway.access rule for {asking}");
        let because = match self.near_miss(asking) {
            Some((at, need)) => {
                format!(
                    "no access rule matches {asking}; \
                     gateway.access[{at}] would match {need}"
                )
            }
            None => format!("no access rule matches {asking}"),
        };
        Decision::reject(None, message, HINT_NO_RULE, because)
    }

    /// The first rule that would match with other encryption, and what is missing. Only for the log
    /// file: clients must not learn how to pass.
    fn near_miss(&self, asking: &Asking<'_>) -> Option<(usize, &'static str)> {
        let cert = Asking { tls: Some(TlsFacts { client_cn: Some(asking.role) }), ..*asking };
        let at = self.rules.iter().position(|rule| matches(rule, &cert))?;
        let need = match self.rules[at].0.tls {
            TlsNeed::Any | TlsNeed::Required => "over TLS",
            TlsNeed::Certificate => "with a certificate of that role",
        };
        Some((at, need))
    }
}

impl Asking<'_> {
    /// Whether the client has a verified certificate of the role.
    fn has_certificate(&self) -> bool {
        self.tls.and_then(|tls| tls.client_cn).is_some_and(|cn| cn == self.role)
    }
}

/// Written like PostgreSQL's own messages. Names are escaped, so that they cannot add lines to a
/// log file.
impl fmt::Display for Asking<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (role, database) = (self.role.escape_debug(), self.database.escape_debug());
        let address = self.address.to_canonical();
        let tls = if self.tls.is_some() { "SSL encryption" } else { "no encryption" };
        if self.physical {
            write!(f, "replication connection from ")?;
        }
        write!(f, "host \"{address}\", user \"{role}\", database \"{database}\", {tls}")
    }
}

impl Decision {
    fn reject(rule: Option<usize>, message: String, hint: &'static str, because: String) -> Self {
        let rejection = Rejection { code: "28000", message, hint };
        Self { verdict: Verdict::Reject(rejection), rule, because }
    }
}

fn matches((rule, addresses): &(AccessRule, Vec<Address>), asking: &Asking<'_>) -> bool {
    let tls = match rule.tls {
        TlsNeed::Any => true,
        TlsNeed::Required => asking.tls.is_some(),
        TlsNeed::Certificate => asking.has_certificate(),
    };
    let database = match asking.physical {
        true => rule.database.iter().any(|name| name == REPLICATION),
        false => patterns_match(&rule.database, asking.database),
    };
    tls && database
        && patterns_match(&rule.role, asking.role)
        && addresses.iter().any(|address| address.contains(asking.address))
}

/// Applies the matching rule.
fn apply(at: usize, rule: &AccessRule, asking: &Asking<'_>) -> Decision {
    let why = rule.because.as_ref().map(|text| format!(": {text}")).unwrap_or_default();
    let sentence = |what: &str| format!("gateway.access[{at}] {what} {asking}{why}");
    let (verdict, because) = match rule.action {
        Action::Password => (Verdict::Password, sentence("asks for a password of")),
        Action::Trust => (Verdict::Trust, sentence("trusts")),
        Action::Certificate if asking.has_certificate() => {
            (Verdict::Certificate, sentence("accepts the certificate of"))
        }
        Action::Certificate => {
            let message = format!("certificate authentication failed for user \"{}\"", asking.role);
            let because = sentence("needs a verified certificate of that role from");
            return Decision::reject(Some(at), message, HINT_CERTIFICATE, because);
        }
        Action::Reject => {
            let message = format!("gateway.access rejects connection for {asking}");
            return Decision::reject(Some(at), message, HINT_REJECTED, sentence("rejects"));
        }
    };
    Decision { verdict, rule: Some(at), because }
}

/// All problems of the rules.
pub(crate) fn validate(rules: &[AccessRule], tls: Tls) -> Vec<Invalid> {
    let mut problems = Vec::new();
    if rules.len() > limits::ACCESS_RULES_MAX {
        let max = limits::ACCESS_RULES_MAX;
        let problem = format!("has {} rules, and the limit is {max}", rules.len());
        problems.push(Invalid { field: "gateway.access".to_owned(), problem });
    }
    for (at, rule) in rules.iter().enumerate() {
        let path = format!("gateway.access[{at}]");
        check_patterns(&format!("{path}.database"), &rule.database, &mut problems);
        check_patterns(&format!("{path}.role"), &rule.role, &mut problems);
        let mut bad = |field: &str, problem: String| {
            problems.push(Invalid { field: format!("{path}.{field}"), problem });
        };
        let addresses: Vec<_> = rule.address.iter().map(|text| Address::parse(text)).collect();
        if addresses.is_empty() {
            bad(
                "address",
                "is empty: name networks, or remove the setting to match all".to_owned(),
            );
        }
        for problem in addresses.iter().filter_map(|address| address.as_ref().err()) {
            bad("address", problem.clone());
        }
        let needs_tls = rule.tls != TlsNeed::Any || rule.action == Action::Certificate;
        if needs_tls && tls == Tls::Off {
            let problem = "this rule needs TLS, but gateway.tls is \"off\": no client can match";
            bad("tls", problem.to_owned());
        }
        let far = addresses.iter().flatten().any(|address| !address.is_loopback());
        if rule.action == Action::Trust && rule.tls != TlsNeed::Certificate && far {
            bad("action", TRUST_FROM_AFAR.to_owned());
        }
    }
    problems
}

/// An error, because a document cannot have warnings, and other rules serve every legitimate
/// purpose.
const TRUST_FROM_AFAR: &str = "\"trust\" needs no password for any matching role. Use \"trust\" \
    only with address = [\"local\"] or tls = \"certificate\", or use \"password\" or \
    \"certificate\"";

#[cfg(test)]
mod tests;
