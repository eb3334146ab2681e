//! Which roles may log in through the gateway at all, and the settings that clients ask for at
//! login.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::rc::Rc;

use quorate_wire::Startup;
use quorate_wire::backend::Report;

use crate::error::fatal;
use crate::limits;
use crate::listener::refusal::Refused;
use crate::pool::account::Account;
use crate::pool::demand::{Demand, Fit};
use crate::pool::logins::{How, Known, check_floor};
use crate::pool::server::{NotApplied, Server};
use crate::protocol::commit_floor;
use crate::protocol::settings::TEMP_BUFFERS;
use crate::protocol::settings::{Parameter, Settings};
use crate::relay::directives;
use crate::routing::read_only;
use crate::worker::thread::Worker;
use crate::worker::{application_name, connect_privilege, server_connection};

/// The parameter with which a client chooses a gateway. It is no setting of its session.
pub(super) const GATEWAY: &[u8] = b"quorate.gateway";

/// Values by name.
type Parameters = BTreeMap<Box<[u8]>, Box<[u8]>>;

/// Checks a client's login settings on a server, which also reports the parameters that the client
/// must know. The result is remembered. `host` is appended to its `application_name`.
pub(crate) async fn known(
    worker: &Rc<Worker>,
    account: &Rc<Account>,
    startup: &Startup,
    reads_only: bool,
    host: Option<SocketAddr>,
) -> Result<Rc<Known>, Refused> {
    if &*account.database == limits::CONSOLE_DATABASE {
        return Ok(Rc::new(crate::console::known()));
    }
    let mut parameters = parameters(startup)?;
    if let Some(address) = host {
        application_name::at_login(&mut parameters, address);
    }
    // A read-only session is always reported as read-only.
    parameters.retain(|(name, _)| !reads_only || !name.ends_with(b"transaction_read_only"));
    let floor = account.spec().floor;
    for (name, value) in &mut parameters {
        if **name == *commit_floor::NAME && commit_floor::is_below(value, floor) {
            *value = floor.as_str().as_bytes().into();
        }
    }
    check_floor(account, &parameters)?;
    let wrong = |(name, value): &Parameter| directives::wrong_value(name, value, worker);
    if let Some(wrong) = parameters.iter().find_map(wrong) {
        return Err(fatal(wrong).into());
    }
    let how = (reads_only, parameters);
    let startup = match account.login(&how) {
        Some(known) => Rc::clone(&known.startup),
        None => settings_of(&how.1).for_startup(),
    };
    connect_privilege::look(worker, account, Some(startup)).await?;
    let known = match account.login(&how) {
        Some(known) => known,
        None => {
            let known = Rc::new(ask_server(worker, account, &how).await?);
            account.remember_login(how, Rc::clone(&known));
            known
        }
    };
    account.last_startup.replace(Rc::clone(&known.startup));
    Ok(known)
}

fn settings_of(parameters: &[Parameter]) -> Rc<Settings> {
    let pairs = parameters.iter().map(|(name, value)| (&name[..], Some(&value[..])));
    Rc::new(Settings::default()).with(pairs)
}

async fn ask_server(
    worker: &Rc<Worker>,
    account: &Rc<Account>,
    (reads_only, parameters): &How,
) -> Result<Known, Refused> {
    let settings = settings_of(parameters);
    if settings.get(TEMP_BUFFERS).is_some() {
        for pool in account.pools() {
            pool.retire(|server| !server.has_temp_buffers);
        }
    }
    let startup = settings.for_startup();
    let demand = Demand { startup, settings, fit: Fit::Borrowed };
    let server = made(worker, account, demand.clone(), *reads_only).await?;
    let mut known = Known {
        settings: demand.settings,
        startup: demand.startup,
        reported: server.reported.clone(),
        warnings: server.warnings.clone(),
    };
    if *reads_only {
        read_only::reported(&mut known);
    }
    account.put(server);
    Ok(known)
}

/// A server connection with the settings of a login.
async fn made(
    worker: &Rc<Worker>,
    account: &Rc<Account>,
    mut demand: Demand,
    reads_only: bool,
) -> Result<Box<Server>, Refused> {
    loop {
        let found = match reads_only {
            true => server_connection::any(worker, account, &demand).await,
            false => server_connection::writer(worker, account, &demand).await,
        };
        let mut server = found.map_err(|report| fatal(*report))?;
        let target = server.origin.target(&demand.settings, &demand.settings);
        match server.apply(target).await {
            Ok(()) => return Ok(server),
            // Only a startup packet can have some settings, and PostgreSQL's error for it is the true one.
            Err(NotApplied::Rejected(_)) if server.pooled => demand.fit = Fit::New,
            Err(NotApplied::Rejected(why)) => {
                return Err(server_connection::rejected_parameter("22023", why).into());
            }
            // The idle connection had died. The loop ends, since a pool has only so many.
            Err(NotApplied::Gone(_)) if server.pooled => {}
            Err(NotApplied::Gone(gone)) => {
                let message =
                    format!("the gateway lost the server during login: {}", gone.sentence());
                return Err(Report::fatal("57P03", message).hint("Try again in a moment.").into());
            }
        }
    }
}

/// The settings in a startup packet, in the order of their names; the last value of each counts.
pub(crate) fn parameters(startup: &Startup) -> Result<Vec<Parameter>, Report> {
    let mut parameters = all_parameters(startup)?;
    parameters.remove(GATEWAY);
    Ok(parameters.into_iter().collect())
}

/// The same with [`GATEWAY`].
pub(super) fn all_parameters(startup: &Startup) -> Result<Parameters, Report> {
    let mut parameters = Parameters::new();
    if let Some(options) = startup.get("options") {
        for (name, value) in options_in(options)? {
            parameters.insert(name, value);
        }
    }
    for (name, value) in &startup.parameters {
        let special = matches!(&name[..], b"user" | b"database" | b"replication" | b"options");
        if !special && !name.starts_with(b"_pq_.") {
            parameters.insert(name.to_ascii_lowercase().into(), Box::from(&value[..]));
        }
    }
    Ok(parameters)
}

/// Settings in the form of command line options: `-c name=value`, `-cname=value`, `--name=value`,
/// separated by blanks; a backslash takes the next character as it is.
fn options_in(text: &[u8]) -> Result<Vec<Parameter>, Report> {
    let words = words(text);
    let mut found = Vec::new();
    let mut rest = words.iter();
    while let Some(word) = rest.next() {
        let pair = match &word[..] {
            b"-c" => rest.next().map(|w| &w[..]),
            _ => word.strip_prefix(b"-c").or_else(|| word.strip_prefix(b"--")),
        };
        let at = pair.and_then(|p| p.iter().position(|b| *b == b'=')).filter(|at| *at > 0);
        let (Some(pair), Some(at)) = (pair, at) else {
            let what = String::from_utf8_lossy(word).into_owned();
            return Err(Report::fatal("42601", format!("unknown connection option: {what}"))
                .hint("Write settings as -c name=value."));
        };
        let name: Vec<u8> = pair[..at]
            .iter()
            .map(|b| if *b == b'-' { b'_' } else { b.to_ascii_lowercase() })
            .collect();
        found.push((name.into(), pair[at + 1..].into()));
    }
    Ok(found)
}

fn words(text: &[u8]) -> Vec<Vec<u8>> {
    let mut words = Vec::new();
    let mut word: Option<Vec<u8>> = None;
    let mut bytes = text.iter();
    while let Some(&b) = bytes.next() {
        match b {
            b'\\' => word.get_or_insert_default().extend(bytes.next()),
            b if b.is_ascii_whitespace() => words.extend(word.take()),
            b => word.get_or_insert_default().push(b),
        }
    }
    words.extend(word);
    words
}

/// How the names of Quorate's own roles begin. The local server lets them log in without a
/// password, because only Quorate reaches its socket. An application must not get in under such a
/// name.
const RESERVED: &[u8] = b"quorate";

/// The error for a login under one of these names; `None` when PostgreSQL may decide.
pub(crate) fn refusal(startup: &Startup) -> Option<Report> {
    // PostgreSQL uses the last value. Here every value must pass.
    if startup.all("user").any(is_reserved) {
        return Some(
            Report::fatal("28000", "roles whose names begin with quorate cannot log in here")
                .hint("Log in as another role: the cluster reserves the prefix quorate."),
        );
    }
    None
}

/// Stricter than PostgreSQL, which takes a name literally: case, quotes and blanks do not make a
/// name that looks like ours pass.
fn is_reserved(user: &[u8]) -> bool {
    let skipped = user.iter().take_while(|b| b.is_ascii_whitespace() || matches!(b, b'"' | b'\''));
    let user = &user[skipped.count()..];
    user.get(..RESERVED.len()).is_some_and(|start| start.eq_ignore_ascii_case(RESERVED))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn code(parameters: &[(&str, &str)]) -> Option<&'static str> {
        refusal(&Startup::new(parameters)).map(|r| r.code)
    }

    #[test]
    fn options_are_settings() {
        let found = options_in(b"-c a.b=1 -cgeqo=off  --Work-Mem=4MB -c x=a\\ b\\\\").unwrap();
        let text = |b: &[u8]| String::from_utf8(b.to_vec()).unwrap();
        let found: Vec<_> = found.iter().map(|(n, v)| (text(n), text(v))).collect();
        let pair = |n: &str, v: &str| (n.to_owned(), v.to_owned());
        let expected =
            [pair("a.b", "1"), pair("geqo", "off"), pair("work_mem", "4MB"), pair("x", "a b\\")];
        assert_eq!(found, expected);
        for wrong in ["-c", "-c geqo", "-W 3", "geqo=off", "-c =1"] {
            assert!(options_in(wrong.as_bytes()).is_err(), "{wrong}");
        }
    }

    #[test]
    fn reserved_roles_cannot_log_in() {
        let long = format!("quorate{}", "x".repeat(100));
        for user in [
            "quorate",
            "quorate_probe",
            "QUORATE",
            "Quorate",
            "\"quorate\"",
            " quorate",
            "'quorate",
            &long,
        ] {
            assert_eq!(code(&[("user", user)]), Some("28000"), "{user}");
            assert_eq!(code(&[("user", user), ("user", "app")]), Some("28000"), "{user}");
            assert_eq!(code(&[("user", "app"), ("user", user)]), Some("28000"), "{user}");
        }
        for user in ["app", "postgres", "quorat", "my_quorate", ""] {
            assert_eq!(code(&[("user", user), ("database", "quorate")]), None, "{user}");
        }
    }
}
