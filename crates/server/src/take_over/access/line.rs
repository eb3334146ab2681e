//! Turns one line of `pg_hba.conf` into access rules. Each error names what has no equivalent.
//!
//! A line's list matches if any of its words does, but a rule matches only if all its conditions do.
//! So a list with words of several kinds becomes several rules.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};

use quorate_core::gateway::access::{
    AccessRule, Action, Address, ClientCertificate, ClientName, DatabaseIs, REPLICATION, TlsNeed,
};
use quorate_core::limits::PG_NAME_MAX;

use super::expressions;
use super::tokens::Token;
use crate::take_over::facts::{Facts, HbaLine};

/// The rules that match the line's clients. They name no directory yet.
pub(super) fn rules(
    line: &HbaLine,
    fields: &[Vec<Token>],
    facts: &Facts,
) -> Result<Vec<AccessRule>, String> {
    let common = method(line, fields, facts)?;
    let mut rules = Vec::new();
    for database in databases(&fields[1], &common, facts)? {
        rules.extend(roles(&fields[2], &database, facts)?);
    }
    Ok(rules)
}

/// The rule for all databases and roles.
fn method(line: &HbaLine, fields: &[Vec<Token>], facts: &Facts) -> Result<AccessRule, String> {
    let mut rule = AccessRule::for_all(match line.method() {
        "md5" | "password" => Action::Password,
        "scram-sha-256" => Action::Scram,
        "cert" => Action::Certificate,
        "peer" => Action::Peer,
        "ldap" => Action::Ldap,
        "trust" => Action::Trust,
        "reject" => Action::Reject,
        other => return Err(format!("the method {other}")),
    });
    rule.tls = match line.kind() {
        "local" | "host" | "hostnogssenc" => TlsNeed::Any,
        "hostssl" => TlsNeed::Required,
        "hostnossl" if facts.has_tls() => TlsNeed::Off,
        // It matched every client of the server, and the gateway's TLS must not change that.
        "hostnossl" => TlsNeed::Any,
        other => return Err(format!("the connection type {other}")),
    };
    rule.address = addresses(line, rule.action)?;
    rule.client_certificate = match (rule.action, line.option("clientcert")) {
        (Action::Certificate | Action::Reject, _) | (_, None) => None,
        (_, Some("verify-ca")) => Some(ClientCertificate::VerifyCa),
        (_, Some(_)) => Some(ClientCertificate::VerifyFull),
    };
    let mut names =
        fields[3..].iter().flatten().filter_map(|it| it.text.strip_prefix("clientname="));
    let compares_name = rule.certificate() == Some(ClientCertificate::VerifyFull);
    rule.client_name = (compares_name && names.next_back() == Some("DN")).then_some(ClientName::Dn);
    rule.map = line.option("map").filter(|name| !name.is_empty()).map(str::to_owned);
    let is_near = |text: &String| Address::parse(text).is_ok_and(|it| it.is_loopback());
    if rule.action == Action::Trust
        && rule.certificate().is_none()
        && !rule.address.iter().all(is_near)
    {
        return Err("trust for other hosts".to_owned());
    }
    Ok(rule)
}

fn databases(words: &[Token], rule: &AccessRule, facts: &Facts) -> Result<Vec<AccessRule>, String> {
    let (mut names, mut rules) = (Names::default(), Vec::new());
    let related = |is| AccessRule { database_is: Some(is), ..rule.clone() };
    for word in words {
        match word.text.as_str() {
            "sameuser" if !word.is_quoted => rules.push(related(DatabaseIs::SameUser)),
            "samerole" | "samegroup" if !word.is_quoted => {
                rules.push(related(DatabaseIs::SameRole))
            }
            REPLICATION if word.is_quoted => names.regexes.push(expressions::of_name(REPLICATION)),
            REPLICATION if facts.databases.iter().any(|name| name == REPLICATION) => {
                return Err("a difference between replication and the database of that name".into());
            }
            _ => names.add(word, facts)?,
        }
    }
    let Names { patterns: database, regexes: database_regex } = names;
    rules.extend((!database.is_empty()).then(|| AccessRule { database, ..rule.clone() }));
    rules.extend(
        (!database_regex.is_empty()).then(|| AccessRule { database_regex, ..rule.clone() }),
    );
    Ok(rules)
}

fn roles(words: &[Token], rule: &AccessRule, facts: &Facts) -> Result<Vec<AccessRule>, String> {
    let (mut names, mut member_of) = (Names::default(), Vec::new());
    for word in words {
        match word.group() {
            Some(group) => member_of.push(group.to_owned()),
            None => names.add(word, facts)?,
        }
    }
    let Names { patterns: role, regexes: role_regex } = names;
    let each = [
        (!role.is_empty()).then(|| AccessRule { role, ..rule.clone() }),
        (!role_regex.is_empty()).then(|| AccessRule { role_regex, ..rule.clone() }),
        (!member_of.is_empty()).then(|| AccessRule { member_of, ..rule.clone() }),
    ];
    Ok(each.into_iter().flatten().collect())
}

/// The words of a list, by the setting that can express them.
#[derive(Default)]
struct Names {
    patterns: Vec<String>,
    regexes: Vec<String>,
}

impl Names {
    fn add(&mut self, word: &Token, facts: &Facts) -> Result<(), String> {
        let name = &word.text;
        match name.strip_prefix('/').filter(|_| facts.has_patterns()) {
            Some(regex) => self.regexes.push(expressions::carried(regex, false)?),
            None if word.is_keyword("all") => self.patterns.push("*".to_owned()),
            // Nothing has such a name.
            None if name.is_empty() || name.len() > PG_NAME_MAX => {}
            // In a pattern, `*` would match other names too.
            None if name.contains('*') => self.regexes.push(expressions::of_name(name)),
            None => self.patterns.push(name.clone()),
        }
        Ok(())
    }
}

/// Never `*` or `local`, which match both TCP and the socket.
fn addresses(line: &HbaLine, action: Action) -> Result<Vec<String>, String> {
    let text = line.address.as_deref().unwrap_or_default();
    let these = |all: &[&str]| Ok(all.iter().map(|it| (*it).to_owned()).collect());
    let (base, ones, leading): (IpAddr, _, _) = match (text.parse(), line.mask) {
        (Ok(IpAddr::V4(base)), Some(IpAddr::V4(mask))) => {
            let mask = mask.to_bits();
            let base = Ipv4Addr::from_bits(base.to_bits() & mask);
            (base.into(), mask.count_ones(), mask.leading_ones())
        }
        (Ok(IpAddr::V6(base)), Some(IpAddr::V6(mask))) if base.to_ipv4_mapped().is_none() => {
            let mask = mask.to_bits();
            let base = Ipv6Addr::from_bits(base.to_bits() & mask);
            (base.into(), mask.count_ones(), mask.leading_ones())
        }
        _ if line.kind() == "local" => return these(&["socket"]),
        _ if text == "all" => return these(&["0.0.0.0/0", "::/0"]),
        _ if text == "localhost" && action != Action::Reject => {
            return these(&["127.0.0.1", "::1"]);
        }
        _ => return Err(format!("the address {text}")),
    };
    if ones == leading {
        these(&[&format!("{base}/{ones}")])
    } else {
        Err("a mask with gaps".into())
    }
}
