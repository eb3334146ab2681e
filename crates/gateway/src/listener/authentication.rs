//! Authenticates clients with PostgreSQL's own password verifiers, as the access rules require.

use std::rc::Rc;
use std::sync::Arc;

use quorate_core::gateway::access::{Asking, TlsFacts, Verdict};
use quorate_wire::auth::{self, Refusal};
use quorate_wire::backend::Report;
use quorate_wire::frame;
use quorate_wire::scram::{Exchange, NONCE};
use quorate_wire::verifier::{ITERATIONS, Verifier};

use crate::listener::gateway::Shared;
use crate::listener::startup::{Hello, Refused};
use crate::listener::worker::Worker;
use crate::replication::wal_client;
use crate::world::{Found, Role};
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
    if hello.of_group {
        let found = worker.role(user).await.map_err(unknown)?;
        return exists(user, &found).map(|()| found);
    }
    let asking = Asking {
        database,
        physical,
        role: user,
        address: hello.address.ip(),
        tls: hello.encrypted.then_some(TlsFacts { client_cn: hello.client_cn.as_deref() }),
    };
    let judged = || {
        let decision = worker.rules().decide(&asking);
        match decision.verdict {
            Verdict::Reject(no) => {
                let report = Report::fatal(no.code, no.message).hint(no.hint);
                Err(Refused::from(report.log(decision.because)))
            }
            verdict => Ok(verdict),
        }
    };
    judged()?;
    let found = worker.role(user).await.map_err(unknown)?;
    // A node that has just started learns the rules no earlier than where to look up roles.
    if judged()? != Verdict::Password {
        exists(user, &found)?;
        return Ok(found);
    }
    match verifier(shared, user, found.role.as_ref()) {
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
    may_log_in(user, found.role.as_ref())?;
    Ok(found)
}

/// Checks with the writer that a role is unchanged, if a standby verified the login.
///
/// Clients that may write wait for the writer. For read-only clients, the standby's answer
/// suffices, as it does for logins to a standby itself.
pub(crate) async fn confirm(
    worker: &Rc<Worker>,
    user: &str,
    found: &Found,
    may_write: bool,
) -> Result<(), Refused> {
    if found.sure {
        return Ok(());
    }
    let since = worker.now();
    let mut tries = 0;
    let again = loop {
        if may_write {
            wal_client::writer(worker, since).await?;
        }
        let again = worker.role_again(user).await.map_err(unknown)?;
        if again.sure || !may_write {
            break again;
        }
        if worker.now() >= since + worker.view().wanted.hold_ms {
            return Err(unknown("The writer does not answer.".to_owned()));
        }
        tries += 1;
        worker.changed(worker.pause(tries)).await;
    };
    if again.role == found.role {
        return Ok(());
    }
    let report = Report::fatal("28000", format!("role \"{user}\" has changed"));
    Err(report.hint("Log in again: a standby with replication lag verified this login.").into())
}

fn unknown(because: String) -> Refused {
    Report::fatal("57P03", "cannot authenticate: no server can verify passwords now")
        .detail(because)
        .hint("Try again in a moment.")
        .into()
}

/// Checks the role of a client that needs no password.
fn exists(user: &str, found: &Found) -> Result<(), Refused> {
    if found.role.is_none() {
        return Err(Report::fatal("28000", format!("role \"{user}\" does not exist")).into());
    }
    may_log_in(user, found.role.as_ref())
}

fn may_log_in(user: &str, role: Option<&Role>) -> Result<(), Refused> {
    match role {
        Some(role) if role.may_log_in => Ok(()),
        _ => {
            let message = format!("role \"{user}\" is not permitted to log in");
            Err(Report::fatal("28000", message).into())
        }
    }
}

/// The role's password verifier. Without a valid one, a decoy that no password matches, so that a
/// rejected client does not learn the reason.
fn verifier(shared: &Shared, user: &str, role: Option<&Role>) -> Verifier {
    let stored = role.filter(|role| !role.expired).and_then(|role| role.password.as_deref());
    stored
        .and_then(|stored| Verifier::parse(stored).ok())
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
