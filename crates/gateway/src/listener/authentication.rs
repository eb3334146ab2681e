//! Authenticates clients as the access rules require: by PostgreSQL's own password verifiers, an LDAP
//! directory, a certificate, or the system user.

use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use quorate_core::gateway::access::{AccessRules, Action, Asking, Origin, TlsFacts, Verdict};
use quorate_wire::auth::{self, Refusal};
use quorate_wire::backend::Report;
use quorate_wire::frame;
use quorate_wire::scram::{Exchange, NONCE};
use quorate_wire::verifier::{ITERATIONS, Verifier};

use crate::listener::refusal::Refused;
use crate::listener::startup::Hello;
use crate::net::buffered_socket::Io;
use crate::session::wal_client;
use crate::worker::connect_privilege;
use crate::worker::shared::Shared;
use crate::worker::thread::Worker;
use crate::world::{Bound, Found, Role};
use crate::{Error, limits};

impl From<Refusal> for Refused {
    fn from(refusal: Refusal) -> Self {
        refusal.report.log(refusal.because).into()
    }
}

/// Verifies a client's identity, as the access rules require.
pub(crate) async fn authenticate(
    worker: &Rc<Worker>,
    shared: &Arc<Shared>,
    hello: &mut Hello,
    user: &str,
    (database, physical): (&str, bool),
) -> Result<Found, Refused> {
    if hello.of_group || hello.of_owner {
        let found = within(limits::LOOKUP_WAIT, worker.role(user)).await?.map_err(unknown)?;
        return exists(user, &found).map(|()| found);
    }
    let system_user = within(limits::STARTUP_WAIT, system_user(worker, hello)).await?;
    let subject = hello.subject.as_ref();
    let tls = TlsFacts {
        client_cn: subject.and_then(|it| it.common_name.as_deref()),
        client_dn: subject.map(|it| it.distinguished_name.as_str()),
    };
    let origin = match hello.end.io {
        Io::Local(_) => Origin::Socket { user: system_user.as_deref() },
        Io::Tcp(_) | Io::Tls(_) | Io::Far(_) => Origin::Host(hello.address.ip()),
    };
    let tls = hello.encrypted.then_some(tls);
    let asking = Asking { database, physical, role: user, groups: &[], origin, tls };
    // Spares the lookup for a client that the rules reject anyway.
    if !worker.rules().uses_groups() {
        judge(&worker.rules(), &asking)?;
    }
    if !physical && database != limits::CONSOLE_DATABASE {
        connect_privilege::prepare(worker, database, user);
    }
    let found = within(limits::LOOKUP_WAIT, worker.role(user)).await?.map_err(unknown)?;
    // A node that has just started learns the rules no earlier than where to look up roles.
    if worker.lacks_groups(&found) {
        return Err(unknown("The access rules have just changed.".to_owned()));
    }
    let groups = found.role.as_ref().and_then(|role| role.groups.as_deref()).unwrap_or_default();
    let verdict = judge(&worker.rules(), &Asking { groups, ..asking })?;
    match verdict {
        Verdict::Password | Verdict::Scram => {
            let verifier =
                verifier(shared, user, found.role.as_ref(), verdict == Verdict::Password);
            within(limits::STARTUP_WAIT, check_password(shared, hello, user, verifier)).await??;
        }
        Verdict::Ldap(directory) => {
            within(limits::STARTUP_WAIT, check_directory(worker, hello, user, directory)).await??;
        }
        Verdict::Certificate | Verdict::Peer | Verdict::Trust => {}
        Verdict::Reject(_) => unreachable!("a rejection is an error"),
    }
    exists(user, &found).map(|()| found)
}

/// Limits one step of a login, so that a slow lookup does not use up the client's time.
async fn within<T>(wait: Duration, step: impl Future<Output = T>) -> Result<T, Refused> {
    let late = |_| Report::fatal("08006", "the login took too long").hint("Try again.").into();
    tokio::time::timeout(wait, step).await.map_err(late)
}

fn judge(rules: &AccessRules, asking: &Asking<'_>) -> Result<Verdict, Refused> {
    let decision = rules.decide(asking);
    match decision.verdict {
        Verdict::Reject(no) => {
            Err(Report::fatal(no.code, no.message).hint(no.hint).log(decision.because).into())
        }
        verdict => Ok(verdict),
    }
}

/// The name of the user who runs a client on a Unix socket, if a rule may ask for it.
async fn system_user(worker: &Worker, hello: &Hello) -> Option<String> {
    let Io::Local(socket) = &hello.end.io else { return None };
    let view = worker.view();
    // A node that has just started may not know the rules yet.
    let is_needed = view.cluster.is_empty()
        || view.wanted.access.iter().any(|rule| rule.action == Action::Peer);
    let uid = socket.peer_uid().ok().filter(|_| is_needed)?;
    worker.world.system_user(uid).await
}

/// Asks the client for its password in clear, and the directory whether that is right.
async fn check_directory(
    worker: &Worker,
    hello: &mut Hello,
    user: &str,
    directory: String,
) -> Result<(), Refused> {
    hello.end.out.extend_from_slice(&auth::clear_text_challenge());
    let body = answer(hello).await?;
    let bound = match String::from_utf8(auth::password(&body)?.to_vec()) {
        Ok(password) => worker.world.bind(directory, user.to_owned(), password).await,
        Err(_) => Bound::Rejected("the password is not UTF-8".to_owned()),
    };
    match bound {
        Bound::Accepted => Ok(()),
        Bound::Rejected(why) => {
            let message = format!("LDAP authentication failed for user \"{user}\"");
            Err(Report::fatal("28000", message).log(why).into())
        }
        Bound::Unavailable(why) => {
            let message = "cannot authenticate: the LDAP directory cannot verify passwords now";
            let hint = "Try again later. `quorate status` and the node's log file name the cause.";
            Err(Report::fatal("57P03", message).hint(hint).log(why).into())
        }
    }
}

/// Lets the client prove that it knows the password of a verifier.
async fn check_password(
    shared: &Shared,
    hello: &mut Hello,
    user: &str,
    verifier: Verifier,
) -> Result<(), Refused> {
    match verifier {
        Verifier::Scram(keys) => {
            let binding = hello.tls.as_ref().and_then(|tls| tls.binding().cloned());
            let exchange = Exchange::new(user, keys, binding);
            hello.end.out.extend_from_slice(&exchange.mechanisms());
            let first = answer(hello).await?;
            let mut nonce = [0; NONCE];
            shared.random(&mut nonce);
            let (challenged, message) = exchange.first(&first, &nonce)?;
            hello.end.out.extend_from_slice(&message);
            let last = answer(hello).await?;
            let message = challenged.last(&last)?;
            hello.end.out.extend_from_slice(&message);
        }
        Verifier::Md5(hash) => {
            let mut salt = [0; 4];
            shared.random(&mut salt);
            hello.end.out.extend_from_slice(&auth::md5_challenge(salt));
            let body = answer(hello).await?;
            auth::md5_check(user, &hash, salt, &body)?;
        }
    }
    Ok(())
}

/// Checks with the writer that a role is unchanged, if a standby verified the login, or if an
/// operator has ended sessions since it `began`.
///
/// Clients that may write wait for the writer. For read-only clients, the standby's answer
/// suffices, as it does for logins to a standby itself.
pub(crate) async fn confirm(
    worker: &Rc<Worker>,
    user: &str,
    found: &Found,
    began: u64,
    may_write: bool,
) -> Result<(), Refused> {
    if found.sure && began >= worker.roles_since.get() {
        return Ok(());
    }
    let since = worker.now();
    let mut tries = 0;
    let again = loop {
        if may_write {
            wal_client::writer(worker, since).await?;
        }
        let tried = worker.now();
        let again = worker.role_again(user).await.map_err(unknown)?;
        if again.sure || !may_write {
            break again;
        }
        if worker.now() >= since + worker.view().wanted.hold_ms && !worker.awaits_lock(since, tried)
        {
            return Err(unknown("The writer does not answer.".to_owned()));
        }
        tries += 1;
        worker.changed(worker.pause(tries)).await;
    };
    if again.role == found.role {
        return Ok(());
    }
    let report = Report::fatal("28000", format!("role \"{user}\" has changed"));
    let hint = if found.sure {
        "Log in again."
    } else {
        "Log in again: a standby with replication lag verified this login."
    };
    Err(report.hint(hint).into())
}

fn unknown(because: String) -> Refused {
    Report::fatal("57P03", "cannot authenticate: no server can verify passwords now")
        .detail(because)
        .hint("Try again in a moment.")
        .into()
}

/// Checks the role of a client that has proven its identity.
fn exists(user: &str, found: &Found) -> Result<(), Refused> {
    let fault = match &found.role {
        Some(role) if role.may_log_in => return Ok(()),
        Some(_) => "is not permitted to log in",
        None => "does not exist",
    };
    Err(Report::fatal("28000", format!("role \"{user}\" {fault}")).into())
}

/// The role's password verifier. Without a valid one, a decoy that no password matches, so that a
/// rejected client does not learn the reason.
fn verifier(shared: &Shared, user: &str, role: Option<&Role>, allows_md5: bool) -> Verifier {
    let stored = role.filter(|role| !role.expired).and_then(|role| role.password.as_deref());
    stored
        .and_then(|stored| Verifier::parse(stored).ok())
        .filter(|verifier| allows_md5 || matches!(verifier, Verifier::Scram(_)))
        .unwrap_or_else(|| Verifier::decoy(user, &shared.world.secret(), ITERATIONS))
}

/// The body of the client's next message, which must contain its password or SCRAM data.
async fn answer(hello: &mut Hello) -> Result<bytes::Bytes, Refused> {
    const DOING: &str = "waiting for a client's password";
    let broken = |error| Refused::Broken(Error::io(DOING)(error));
    hello.end.drain().await.map_err(broken)?;
    loop {
        let taken = frame::take(&mut hello.end.stash, limits::PASSWORD_MAX);
        match taken.map_err(|e| Refused::Broken(Error::wire(DOING)(e)))? {
            Some(message) if message.tag == auth::ANSWER => return Ok(message.body),
            Some(message) => {
                let what = format!("expected a password, got message type {}", message.tag);
                return Err(Report::fatal("08P01", what).into());
            }
            None if hello.end.fill().await.map_err(broken)? == 0 => {
                // psql disconnects to ask its user for the password.
                return Err(broken(std::io::ErrorKind::UnexpectedEof.into()));
            }
            None => {}
        }
    }
}
