//! Turns `pg_hba.conf` into access rules of the gateway. Pure.
//!
//! No rule lets in a client that its line kept out. A line without an equivalent is an obstacle,
//! until the operator accepts that it is left out.

use std::collections::BTreeMap;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};

use quorate_core::gateway::access::{AccessRule, Action, Address, TlsNeed};

use super::facts::{Facts, HbaLine};
use super::report::{Kind, Report, some};

/// The rules for the lines that have an equivalent.
pub(super) fn rules(facts: &Facts, report: &mut Report) -> Vec<AccessRule> {
    let (mut rules, mut needs_tls) = (Vec::new(), false);
    let lines = facts.hba.iter().filter(|line| line.kind.as_deref() != Some("local"));
    for line in lines {
        let number = line.line.unwrap_or_default();
        let place = format!("line {number} of pg_hba.conf");
        if let Some(error) = &line.error {
            report.obstacle(format!(
                "{place} has an error, so the file is not in force: {error}. Correct it"
            ));
            continue;
        }
        let is_reject = line.method.as_deref() == Some("reject");
        match line.kind.as_deref() {
            // Rules cannot match unencrypted connections alone.
            Some("hostnossl") if is_reject => {
                needs_tls = true;
                report.add(
                    Kind::Differs,
                    format!(
                        "{place} rejects some clients without TLS, so all later lines require TLS"
                    ),
                );
                continue;
            }
            // No client of the gateway uses GSSAPI.
            Some("hostgssenc") if is_reject => continue,
            _ => {}
        }
        match rule(line, &facts.members) {
            Ok(mut rule) => {
                if needs_tls && !is_reject && rule.tls == TlsNeed::Any {
                    rule.tls = TlsNeed::Required;
                }
                rules.push(AccessRule { because: Some(place), ..rule });
            }
            Err(what) => report.loss(
                &format!("hba:{number}"),
                format!(
                    "{place} uses {what}, which the gateway lacks. Without the line, later lines decide \
                     about its clients. Change the line, and reload"
                ),
            ),
        }
    }
    report.add(Kind::Ok, format!("{} lines of pg_hba.conf become access rules", rules.len()));
    if !facts.members.is_empty() {
        let groups = some(facts.members.keys());
        report.add(
            Kind::Warning,
            format!("the rules for {groups} name today's members: add later members to the rules"),
        );
    }
    if rules.is_empty() {
        // Without any rule, the gateway lets every role in that has a password.
        let [database, role, address] = ["*"; 3].map(|all| vec![all.to_owned()]);
        let because = Some("pg_hba.conf let nobody in over the network".to_owned());
        rules.push(AccessRule {
            database,
            role,
            address,
            tls: TlsNeed::Any,
            action: Action::Reject,
            because,
        });
    }
    rules
}

/// The error names what has no equivalent.
fn rule(line: &HbaLine, members: &BTreeMap<String, Vec<String>>) -> Result<AccessRule, String> {
    let method = line.method.as_deref().unwrap_or_default();
    let action = match method {
        "scram-sha-256" | "md5" | "password" => Action::Password,
        "cert" => Action::Certificate,
        "trust" => Action::Trust,
        "reject" => Action::Reject,
        other => return Err(format!("the method {other}")),
    };
    let mut tls = match line.kind.as_deref().unwrap_or_default() {
        "host" | "hostnossl" | "hostnogssenc" => TlsNeed::Any,
        "hostssl" => TlsNeed::Required,
        other => return Err(format!("the connection type {other}")),
    };
    for option in &line.options {
        match (option.as_str(), action) {
            ("clientcert=verify-full", Action::Certificate | Action::Reject)
            | ("clientname=CN", _) => {}
            ("clientcert=verify-full", _) => tls = TlsNeed::Certificate,
            _ => return Err(format!("the option {option}")),
        }
    }
    let address = address(line, action)?;
    let is_local = Address::parse(&address)?.is_loopback();
    if action == Action::Trust && !is_local && tls != TlsNeed::Certificate {
        return Err("trust for other hosts".to_owned());
    }
    let mut role = Vec::new();
    for name in line.roles.iter().flatten() {
        match members.get(name) {
            Some(members) => {
                role.extend(members.iter().map(|m| exact(m)).collect::<Result<Vec<_>, _>>()?)
            }
            None => role.push(pattern(name, &[])?),
        }
    }
    let database = line
        .databases
        .iter()
        .flatten()
        .map(|name| pattern(name, &["sameuser", "samerole", "samegroup"]));
    let database = database.collect::<Result<_, _>>()?;
    Ok(AccessRule { database, role, address: vec![address], tls, action, because: None })
}

fn pattern(name: &str, keywords: &[&str]) -> Result<String, String> {
    match name {
        "all" => Ok("*".to_owned()),
        _ if keywords.contains(&name) => Err(name.to_owned()),
        _ if name.starts_with('/') => Err("a regular expression".to_owned()),
        _ => exact(name),
    }
}

/// In a rule, `*` would match other names too.
fn exact(name: &str) -> Result<String, String> {
    if name.contains('*') { Err("a name with *".to_owned()) } else { Ok(name.to_owned()) }
}

fn address(line: &HbaLine, action: Action) -> Result<String, String> {
    let text = line.address.as_deref().unwrap_or_default();
    let (base, ones, leading): (IpAddr, _, _) = match (text.parse(), line.mask) {
        (Ok(IpAddr::V4(base)), Some(IpAddr::V4(mask))) => {
            let mask = mask.to_bits();
            (
                Ipv4Addr::from_bits(base.to_bits() & mask).into(),
                mask.count_ones(),
                mask.leading_ones(),
            )
        }
        (Ok(IpAddr::V6(base)), Some(IpAddr::V6(mask))) => {
            let mask = mask.to_bits();
            (
                Ipv6Addr::from_bits(base.to_bits() & mask).into(),
                mask.count_ones(),
                mask.leading_ones(),
            )
        }
        _ if text == "all" => return Ok("*".to_owned()),
        _ if text == "localhost" && action != Action::Reject => return Ok("local".to_owned()),
        _ => return Err(format!("the address {text}")),
    };
    if ones == leading { Ok(format!("{base}/{ones}")) } else { Err("a mask with gaps".to_owned()) }
}

#[cfg(test)]
mod tests {
    use expect_test::expect;
    use quorate_core::gateway::Gateway;
    use quorate_core::gateway::access::AccessRules;

    use super::*;

    /// Lines as `pg_hba_file_rules` shows them: type, databases, roles, address, mask, method, options.
    fn carried(lines: &str, accepted: &[String]) -> String {
        let hba = lines.trim().lines().zip(1..).map(|(text, number)| {
            let words: Vec<String> = text.split_whitespace().map(str::to_owned).collect();
            let names = |at: usize| Some(words[at].split(',').map(str::to_owned).collect());
            HbaLine {
                line: Some(number),
                kind: Some(words[0].clone()),
                databases: names(1),
                roles: names(2),
                address: Some(words[3].clone()),
                mask: words[4].parse().ok(),
                method: Some(words[5].clone()),
                options: words[6..].into(),
                error: None,
            }
        });
        let members = [("+staff".to_owned(), vec!["staff".to_owned(), "ann".to_owned()])];
        let members = members.into_iter().filter(|_| lines.contains('+')).collect();
        let mut report = Report::new(accepted);
        let access = rules(&Facts { hba: hba.collect(), members, ..Facts::default() }, &mut report);
        AccessRules::new(&Gateway { access: access.clone(), ..Gateway::default() }).unwrap();
        let text = |r: &AccessRule| {
            let [database, role, address] =
                [&r.database, &r.role, &r.address].map(|all| all.join(","));
            format!("{database} {role} {address} {:?} {:?}\n", r.tls, r.action)
        };
        access.iter().map(text).collect::<String>() + &report.to_string()
    }

    #[test]
    fn ordinary_lines_become_rules_in_their_order() {
        let lines = "
            local all postgres - - peer
            host all all 127.0.0.1 255.255.255.255 trust
            host all mallory all - reject
            host replication repl 10.0.0.7 255.255.255.0 md5
            hostssl shop,crm +staff fd00::1 ffff:ffff:: scram-sha-256 clientcert=verify-full
            hostssl all robot all - cert clientcert=verify-full
            hostnossl all all all - reject
            host all all 0.0.0.0 0.0.0.0 scram-sha-256";
        expect![[r#"
            * * 127.0.0.1/32 Any Trust
            * mallory * Any Reject
            replication repl 10.0.0.0/24 Any Password
            shop,crm staff,ann fd00::/32 Certificate Password
            * robot * Required Certificate
            * * 0.0.0.0/0 Required Password
            ok        6 lines of pg_hba.conf become access rules
            differs   line 7 of pg_hba.conf rejects some clients without TLS, so all later lines require TLS
            warning   the rules for +staff name today's members: add later members to the rules
        "#]].assert_eq(&carried(lines, &[]));
    }

    #[test]
    fn each_line_without_an_equivalent_is_named_and_nobody_gets_in_by_it() {
        let lines = "
            host all all 10.0.0.0 255.0.0.0 ldap
            host all all 10.0.0.0 255.0.0.0 trust
            host sameuser all all - md5
            host all /^app all - md5
            host all all .example.org - md5
            host all a* all - md5
            host all all 10.0.0.0 255.0.255.0 md5
            hostssl all all all - cert map=people clientcert=verify-full
            hostssl all all all - md5 clientcert=verify-ca";
        expect![[r#"
            * * * Any Reject
            ok        0 lines of pg_hba.conf become access rules
            accepted  line 1 of pg_hba.conf uses the method ldap, which the gateway lacks. Without the line, later lines decide about its clients. Change the line, and reload
            OBSTACLE  line 2 of pg_hba.conf uses trust for other hosts, which the gateway lacks. Without the line, later lines decide about its clients. Change the line, and reload. Or add --accept hba:2
            OBSTACLE  line 3 of pg_hba.conf uses sameuser, which the gateway lacks. Without the line, later lines decide about its clients. Change the line, and reload. Or add --accept hba:3
            OBSTACLE  line 4 of pg_hba.conf uses a regular expression, which the gateway lacks. Without the line, later lines decide about its clients. Change the line, and reload. Or add --accept hba:4
            OBSTACLE  line 5 of pg_hba.conf uses the address .example.org, which the gateway lacks. Without the line, later lines decide about its clients. Change the line, and reload. Or add --accept hba:5
            OBSTACLE  line 6 of pg_hba.conf uses a name with *, which the gateway lacks. Without the line, later lines decide about its clients. Change the line, and reload. Or add --accept hba:6
            OBSTACLE  line 7 of pg_hba.conf uses a mask with gaps, which the gateway lacks. Without the line, later lines decide about its clients. Change the line, and reload. Or add --accept hba:7
            OBSTACLE  line 8 of pg_hba.conf uses the option map=people, which the gateway lacks. Without the line, later lines decide about its clients. Change the line, and reload. Or add --accept hba:8
            OBSTACLE  line 9 of pg_hba.conf uses the option clientcert=verify-ca, which the gateway lacks. Without the line, later lines decide about its clients. Change the line, and reload. Or add --accept hba:9
        "#]].assert_eq(&carried(lines, &["hba:1".to_owned()]));
    }
}
