//! Turns `pg_hba.conf` and `pg_ident.conf` into access rules, maps and directories. Pure.
//!
//! The gateway then gives each client the same verdict as PostgreSQL did. A line without an
//! equivalent is an obstacle, until the operator accepts that it is left out.

mod directory;
mod expressions;
mod line;
mod tokens;

use std::path::Path;

use quorate_core::gateway::Gateway;
use quorate_core::gateway::access::{AccessRule, Action, FIRST_GROUP, Mapping, regex};
use quorate_core::gateway::ldap::Directory;

pub(super) use self::tokens::Read;
use self::tokens::Token;
use super::facts::{Facts, HbaLine, LoginRole, Source};
use super::report::{Kind, Report, some};

/// A line that lets somebody in.
struct Way<'a> {
    line: &'a HbaLine,
    roles: Vec<Token>,
    is_kept: bool,
}

/// Fills the section's rules, maps and directories. `has_socket`: whether the gateway gets one.
pub(super) fn translate(
    gateway: &mut Gateway,
    (facts, read): (&Facts, Read<'_>),
    has_socket: bool,
    report: &mut Report,
) {
    let (mut ways, mut kept) = (Vec::new(), 0);
    for line in facts.hba.iter().filter(|line| can_match(line, facts)) {
        let place = Place::of(&line.source, facts.setting("hba_file"), "hba");
        let Some(fields) = place.fields(&line.source, read, report) else { continue };
        if !agrees(line, &fields) {
            report.obstacle(format!("{place} has changed during the check. Run it again"));
            continue;
        }
        let rules = carry(gateway, line, &fields, facts);
        match &rules {
            Ok(rules) => {
                let because = Some(place.to_string());
                let each =
                    rules.iter().map(|it| AccessRule { because: because.clone(), ..it.clone() });
                gateway.access.extend(each);
                check_kept(line, &place, (facts, has_socket), report);
                kept += 1;
            }
            Err(what) => report.loss(
                &place.word,
                format!(
                    "{place} uses {what}, which the gateway lacks. Without the line, later lines \
                     decide about its clients. Change the line, and reload"
                ),
            ),
        }
        if line.method() != "reject" {
            let is_kept = rules.is_ok() && (has_socket || line.kind() != "local");
            ways.push(Way { line, roles: fields[2].clone(), is_kept });
        }
    }
    report.add(Kind::Ok, format!("{kept} lines of pg_hba.conf become access rules"));
    fill_maps(gateway, (facts, read), report);
    name_locked_out(facts, &ways, report);
    if gateway.access.is_empty() {
        // Without any rule, the gateway lets every role in that has a password.
        let because = Some("no line of pg_hba.conf lets anybody in".to_owned());
        gateway.access.push(AccessRule { because, ..AccessRule::for_all(Action::Reject) });
    }
}

/// Whether a line matters for any client that the gateway can have.
fn can_match(line: &HbaLine, facts: &Facts) -> bool {
    match line.kind() {
        "hostssl" => facts.has_tls(),
        "hostgssenc" => line.method() != "reject",
        _ => true,
    }
}

/// Whether PostgreSQL has read the same words.
fn agrees(line: &HbaLine, fields: &[Vec<Token>]) -> bool {
    let are_same = |words: &[Token], names: &Option<Vec<String>>| {
        words.iter().map(|word| &word.text).eq(names.iter().flatten())
    };
    matches!(fields, [_, databases, roles, _, ..]
        if are_same(databases, &line.databases) && are_same(roles, &line.roles))
}

/// The line's rules. Adds the directory and the empty map that they name. The error names what has no
/// equivalent.
fn carry(
    gateway: &mut Gateway,
    line: &HbaLine,
    fields: &[Vec<Token>],
    facts: &Facts,
) -> Result<Vec<AccessRule>, String> {
    let mut alone = Gateway { access: line::rules(line, fields, facts)?, ..Gateway::default() };
    if line.method() == "ldap" {
        let written: Vec<&str> = fields[3..].iter().flatten().map(|it| it.text.as_str()).collect();
        let directory = directory::of_line(line, &written)?;
        let name = name_for(gateway, &directory);
        alone.access.iter_mut().for_each(|rule| rule.ldap = Some(name.clone()));
        alone.ldap.insert(name, directory);
    }
    alone.maps.extend(alone.access.iter().filter_map(|rule| Some((rule.map.clone()?, Vec::new()))));
    if let Some(problem) = alone.validate().first() {
        let field = problem.field.rsplit('.').next().unwrap_or_default();
        return Err(format!("a kind of {field} ({})", problem.problem));
    }
    gateway.ldap.extend(alone.ldap);
    gateway.maps.extend(alone.maps);
    Ok(alone.access)
}

fn name_for(gateway: &Gateway, directory: &Directory) -> String {
    let known = gateway.ldap.iter().find(|(_, known)| *known == directory);
    known.map_or_else(|| format!("directory{}", gateway.ldap.len() + 1), |(name, _)| name.clone())
}

/// Reports what differs although the line carries over.
fn check_kept(
    line: &HbaLine,
    place: &Place,
    (facts, has_socket): (&Facts, bool),
    report: &mut Report,
) {
    match (line.method(), line.kind()) {
        ("ldap", "host" | "hostnossl" | "hostnogssenc") => {
            let remedy = match facts.has_tls() {
                true => "Make it hostssl, and reload",
                false => "Most clients will use the gateway's TLS by themselves: check yours",
            };
            let text = format!(
                "{place} takes LDAP passwords without TLS, and the gateway rejects such logins. {remedy}"
            );
            report.loss(&place.word, text);
        }
        ("password", _) => report.add(
            Kind::Differs,
            format!("{place} takes passwords in clear. The gateway uses SCRAM or MD5, like the method md5"),
        ),
        ("trust", "local") if has_socket => report.add(
            Kind::Warning,
            format!(
                "{place} trusts every user who can reach the socket, also on hosts that join: check \
                 their listen.socket and listen.socket_mode"
            ),
        ),
        _ => {}
    }
}

/// Adds the entries of the maps that rules name. Other maps have no effect.
fn fill_maps(gateway: &mut Gateway, (facts, read): (&Facts, Read<'_>), report: &mut Report) {
    if gateway.maps.is_empty() {
        return;
    }
    for source in &facts.ident {
        let place = Place::of(source, facts.setting("ident_file"), "ident");
        let Some(fields) = place.fields(source, read, report) else { continue };
        let words: Vec<&Token> = fields.iter().filter_map(|field| field.first()).collect();
        let [map, name, role, ..] = words[..] else {
            report.obstacle(format!("{place} has changed during the check. Run it again"));
            continue;
        };
        let Some(entries) = gateway.maps.get_mut(&map.text) else { continue };
        match mapping(name, role, facts) {
            Ok(entry) => entries.push(entry),
            Err(what) => report.loss(
                &place.word,
                format!(
                    "{place} uses {what}, which the gateway lacks. Without the line, its users lose \
                     their roles. Change the line, and reload"
                ),
            ),
        }
    }
    let names = some(gateway.maps.keys());
    report.add(
        Kind::Ok,
        format!("these maps of pg_ident.conf go into the cluster document: {names}"),
    );
}

fn mapping(name: &Token, role: &Token, facts: &Facts) -> Result<Mapping, String> {
    let mut entry = Mapping::default();
    match (role.text.strip_prefix('/'), role.group()) {
        _ if !facts.has_patterns() => entry.role = Some(role.text.clone()),
        _ if role.is_keyword("all") => entry.role_regex = Some(".*".to_owned()),
        (Some(regex), _) => entry.role_regex = Some(expressions::carried(regex, false)?),
        (None, Some(group)) => entry.member_of = Some(group.to_owned()),
        (None, None) => entry.role = Some(role.text.clone()),
    }
    let references = entry.role.as_ref().map_or(0, |role| role.matches(FIRST_GROUP).count());
    match name.text.strip_prefix('/') {
        Some(_) if references > 1 => return Err(format!("{FIRST_GROUP} twice")),
        Some(regex) => entry.name_regex = Some(expressions::carried(regex, references == 1)?),
        None => entry.name = Some(name.text.clone()),
    }
    Ok(entry)
}

fn name_locked_out(facts: &Facts, ways: &[Way<'_>], report: &mut Report) {
    if ways.iter().all(|way| way.is_kept) {
        return;
    }
    let is_locked_out = |role: &&LoginRole| {
        let mut own = ways.iter().filter(|way| way.is_open_to(role, facts)).peekable();
        own.peek().is_some() && own.all(|way| !way.is_kept)
    };
    let names: Vec<_> = facts.roles.iter().filter(is_locked_out).map(|role| &role.name).collect();
    if !names.is_empty() {
        let text = format!(
            "these roles lose their only way in, because no socket or line is left for them, or they \
             lack a password: {}",
            quorate_core::because::list(names)
        );
        report.add(Kind::Warning, text);
    }
}

impl Way<'_> {
    /// Whether the role could log in by it, from some address to some database.
    fn is_open_to(&self, role: &LoginRole, facts: &Facts) -> bool {
        let names_role = |word: &Token| match word.text.strip_prefix('/') {
            Some(text) if facts.has_patterns() => {
                regex(text).is_ok_and(|it| it.is_match(&role.name))
            }
            _ if word.group().is_some() => {
                facts.members.get(&word.text).is_some_and(|all| all.contains(&role.name))
            }
            _ => word.is_keyword("all") || word.text == role.name,
        };
        let has_proof = match self.line.method() {
            "scram-sha-256" => role.has_scram,
            "md5" | "password" => role.has_password,
            _ => true,
        };
        has_proof && self.roles.iter().any(names_role)
    }
}

/// A line, as the report names it.
struct Place {
    file: std::path::PathBuf,
    /// The file's name, from the main file's directory.
    name: String,
    number: u32,
    /// The word for `--accept`.
    word: String,
}

impl Place {
    fn of(source: &Source, main: &str, kind: &str) -> Self {
        let (file, main) = (Path::new(source.file.as_deref().unwrap_or(main)), Path::new(main));
        let name = main.parent().and_then(|dir| file.strip_prefix(dir).ok()).unwrap_or(file);
        let (name, number) = (name.display().to_string(), source.line.unwrap_or_default());
        let word = match file == main {
            true => format!("{kind}:{number}"),
            false => format!("{kind}:{name}:{number}"),
        };
        Self { file: file.to_owned(), name, number, word }
    }

    /// The line's words. `None` after an obstacle.
    fn fields(
        &self,
        source: &Source,
        read: Read<'_>,
        report: &mut Report,
    ) -> Option<Vec<Vec<Token>>> {
        let fields = match &source.error {
            Some(error) => Err(format!("has an error, so the file is not in force: {error}")),
            None => tokens::fields(&self.file, self.number, read)
                .map_err(|why| format!("is unreadable: {why}")),
        };
        fields.map_err(|why| report.obstacle(format!("{self} {why}. Correct it"))).ok()
    }
}

impl std::fmt::Display for Place {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "line {} of {}", self.number, self.name)
    }
}

#[cfg(test)]
mod tests;
