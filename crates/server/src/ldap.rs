//! Verifies passwords with the LDAP directories of the cluster document.
//!
//! Each login has a connection of its own, and no answer is cached, so a changed password or a locked
//! account counts at once.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::{Duration, Instant};

use anyhow::{Context, Result, anyhow, bail, ensure};
use ldap3::{Ldap, LdapConnAsync, LdapConnSettings, SearchEntry, SearchOptions};
use quorate_core::NodeId;
use quorate_core::finding::Finding;
use quorate_core::gateway::ldap::{Directory, Scope, USERNAME};
use quorate_core::limits::LDAP_TIMEOUT_MS_MAX;
use quorate_gateway::Bound;
use quorate_sql::tls::{Roots, Verify};
use rustls::ClientConfig;
use tokio::sync::{OnceCell, Semaphore};
use tokio::task::JoinSet;
use tokio::time::timeout;

use crate::tls::pem;

/// Connections from one node to one directory. Further logins wait for their turn.
const CONNECTIONS_MAX: usize = 32;
/// How long a failure stays a finding, unless a later login gets an answer.
const FAILURE_SHOWN: Duration = Duration::from_secs(600);

/// The result codes of a bind that are about the account, not the server (RFC 4511): constraint
/// violation, no such object, invalid DN, inappropriate authentication, invalid credentials,
/// insufficient rights, and unwilling to perform.
const ABOUT_ACCOUNT: [u32; 7] = [19, 32, 34, 48, 49, 50, 53];
const SIZE_LIMIT_EXCEEDED: u32 = 4;
/// Asks for entries without any attribute.
const NO_ATTRIBUTES: &str = "1.1";
/// A name for searches that only test the settings.
const NOBODY: &str = "quorate-check";

/// A node's clients of all directories, by name.
#[derive(Default)]
pub(crate) struct Directories(Mutex<BTreeMap<String, Arc<Client>>>);

impl Directories {
    /// The client for a directory's present settings.
    pub(crate) fn client(&self, name: &str, settings: &Directory) -> Arc<Client> {
        let mut all = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        all.retain(|known, client| known != name || client.settings == *settings);
        Arc::clone(all.entry(name.to_owned()).or_insert_with(|| Client::new(settings)))
    }

    /// The directories that have failed at their last login. Forgets those with other settings.
    pub(crate) fn findings(
        &self,
        me: NodeId,
        wanted: &BTreeMap<String, Directory>,
    ) -> Vec<Finding> {
        let mut all = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        all.retain(|name, client| wanted.get(name) == Some(&client.settings));
        let finding = |(name, client): (&String, &Arc<Client>)| {
            let failure = client.failure.lock().unwrap_or_else(PoisonError::into_inner).clone();
            let (why, _) = failure.filter(|(_, at)| at.elapsed() < FAILURE_SHOWN)?;
            let sentence =
                format!("logins on {me} fail, because it cannot use gateway.ldap.{name}: {why}");
            let remedy = "Check the directory's servers, the network, and those settings";
            Some(Finding::new("logins", "ldap-fails", sentence).about(me).remedy(remedy))
        };
        all.iter().filter_map(finding).collect()
    }
}

/// The client of one directory.
pub(crate) struct Client {
    settings: Directory,
    tls: OnceCell<Arc<ClientConfig>>,
    connections: Semaphore,
    /// The server to ask first, so that a dead one does not delay every login.
    first: AtomicUsize,
    failure: Mutex<Option<(String, Instant)>>,
}

impl Client {
    pub(crate) fn new(settings: &Directory) -> Arc<Self> {
        Arc::new(Self {
            settings: settings.clone(),
            tls: OnceCell::new(),
            connections: Semaphore::new(CONNECTIONS_MAX),
            first: AtomicUsize::new(0),
            failure: Mutex::default(),
        })
    }

    /// Asks one server after another, until one decides.
    pub(crate) async fn bind(&self, role: &str, password: &str) -> Bound {
        let mut failures = Vec::new();
        let limit = Duration::from_millis(LDAP_TIMEOUT_MS_MAX);
        let decided = timeout(limit, self.ask_each(role, password, &mut failures)).await;
        let is_late = decided.is_err();
        let mut failure = self.failure.lock().unwrap_or_else(PoisonError::into_inner);
        if let Ok(Some(bound)) = decided {
            *failure = None;
            return bound;
        }
        failures.extend(is_late.then(|| format!("no answer within {LDAP_TIMEOUT_MS_MAX} ms")));
        *failure = Some((failures.join("; "), Instant::now()));
        Bound::Unavailable(failures.join("; "))
    }

    async fn ask_each(
        &self,
        role: &str,
        password: &str,
        failures: &mut Vec<String>,
    ) -> Option<Bound> {
        let _turn = self.connections.acquire().await;
        let (servers, first) = (&self.settings.servers, self.first.load(Ordering::Relaxed));
        for at in (first..servers.len()).chain(0..first) {
            // Also if this login runs out of time, the next one begins here.
            self.first.store(at, Ordering::Relaxed);
            match self.on(&servers[at], async |ldap| self.verify(ldap, role, password).await).await
            {
                Ok(bound) => return Some(bound),
                Err(why) => failures.push(why),
            }
        }
        None
    }

    /// Tries all that needs no person's password. Returns the failure of each server that has one.
    pub(crate) async fn check(self: Arc<Self>) -> Vec<String> {
        let mut checks = JoinSet::new();
        for server in self.settings.servers.clone() {
            let this = Arc::clone(&self);
            checks.spawn(async move {
                let work = async |ldap: &mut Ldap| match &this.settings.base_dn {
                    Some(base) => this.search(ldap, base, NOBODY).await.map(drop),
                    None => Ok(ldap.simple_bind("", "").await.map(drop)?),
                };
                this.on(&server, work).await.err()
            });
        }
        let mut failures = Vec::new();
        while let Some(ended) = checks.join_next().await {
            failures
                .extend(ended.unwrap_or_else(|_| Some("a server's answer is unreadable".into())));
        }
        failures.sort();
        failures
    }

    /// Runs `work` on a new connection. The error names the server.
    async fn on<T>(
        &self,
        server: &str,
        work: impl AsyncFnOnce(&mut Ldap) -> Result<T>,
    ) -> Result<T, String> {
        let whole = async {
            let mut options = LdapConnSettings::new().set_starttls(self.settings.start_tls);
            if self.settings.start_tls || server.starts_with("ldaps:") {
                options = options.set_config(Arc::clone(self.tls().await?));
            }
            let (connection, mut ldap) = LdapConnAsync::with_settings(options, server).await?;
            // Dropping the set closes the connection, also after a timeout.
            let mut driver = JoinSet::new();
            driver.spawn(connection.drive());
            let result = work(&mut ldap).await;
            let _ = ldap.unbind().await;
            result
        };
        let limit = self.settings.timeout_ms;
        let result = timeout(Duration::from_millis(limit), Box::pin(whole)).await;
        let result = result.unwrap_or_else(|_| Err(anyhow!("no answer within {limit} ms")));
        result.map_err(|error| format!("{server}: {}", explained(&error)))
    }

    async fn verify(&self, ldap: &mut Ldap, role: &str, password: &str) -> Result<Bound> {
        // With an empty name or password, a bind is anonymous, and succeeds.
        ensure!(!password.is_empty(), "the password is empty");
        let name = match &self.settings.base_dn {
            None => bind_name(&self.settings, role),
            Some(base) => match &self.search(ldap, base, role).await?[..] {
                [one] if !one.is_empty() => one.clone(),
                [] => return Ok(Bound::Rejected("the search finds no entry".to_owned())),
                _ => return Ok(Bound::Rejected("the search finds several entries".to_owned())),
            },
        };
        match ldap.simple_bind(&name, password).await? {
            result if result.rc == 0 => Ok(Bound::Accepted),
            result if ABOUT_ACCOUNT.contains(&result.rc) => {
                Ok(Bound::Rejected(format!("the bind as {name:?} fails: {result}")))
            }
            result => bail!("a bind fails: {result}"),
        }
    }

    /// The names of up to two entries for a role.
    async fn search(&self, ldap: &mut Ldap, base: &str, role: &str) -> Result<Vec<String>> {
        let settings = &self.settings;
        if let Some((name, password)) =
            settings.bind_dn.as_ref().zip(settings.bind_password.as_ref())
        {
            let result = ldap.simple_bind(name, &password.0).await?;
            ensure!(result.rc == 0, "it rejects bind_dn and bind_password: {result}");
        }
        let scope = match settings.scope.unwrap_or(Scope::Sub) {
            Scope::Base => ldap3::Scope::Base,
            Scope::One => ldap3::Scope::OneLevel,
            Scope::Sub => ldap3::Scope::Subtree,
        };
        let ldap = ldap.with_search_options(SearchOptions::new().sizelimit(2));
        let found = ldap.search(base, scope, &filter(settings, role), [NO_ATTRIBUTES]).await?;
        let (entries, result) = (found.0, found.1);
        let is_whole = result.rc == 0 || result.rc == SIZE_LIMIT_EXCEEDED && entries.len() > 1;
        ensure!(is_whole, "the search in base_dn fails: {result}");
        Ok(entries.into_iter().map(|entry| SearchEntry::construct(entry).dn).collect())
    }

    async fn tls(&self) -> Result<&Arc<ClientConfig>> {
        let build = async || {
            let settings = self.settings.clone();
            let roots = tokio::task::spawn_blocking(move || roots(&settings)).await??;
            Ok(Arc::new(roots.client_config(Verify::Full)?))
        };
        self.tls.get_or_try_init(build).await
    }
}

/// Checks the settings that only the libraries can judge.
pub(crate) fn check_settings(settings: &Directory) -> Result<()> {
    let is_filter = ldap3::parse_filter(filter(settings, NOBODY)).is_ok();
    ensure!(is_filter, "search_filter is no filter by RFC 4515, such as (uid={USERNAME})");
    settings
        .ca
        .iter()
        .try_for_each(|it| pem::certificates(it.as_bytes()).map(drop))
        .context("cannot use ca")
}

fn roots(settings: &Directory) -> Result<Roots> {
    const SETTING: &str = "the directory's setting ca";
    match &settings.ca {
        Some(text) => Roots::from_pem(text.as_bytes(), SETTING).context("cannot use ca"),
        None => Ok(Roots::system(SETTING)),
    }
}

/// A role's name is one value, whatever characters it has.
fn filter(settings: &Directory, role: &str) -> String {
    settings.filter().replace(USERNAME, &ldap3::ldap_escape(role))
}

/// The same in a DN. Active Directory's `DOMAIN\name` and `name@domain` have no escapes.
fn bind_name(settings: &Directory, role: &str) -> String {
    let [prefix, suffix] =
        [&settings.prefix, &settings.suffix].map(|it| it.as_deref().unwrap_or(""));
    let is_dn = prefix.contains('=');
    format!("{prefix}{}{suffix}", if is_dn { ldap3::dn_escape(role) } else { role.into() })
}

/// The library's errors already include their causes.
fn explained(error: &anyhow::Error) -> String {
    let text =
        if error.is::<ldap3::LdapError>() { error.to_string() } else { format!("{error:#}") };
    quorate_sql::tls::explained(text)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_name_stays_one_value() {
        let around = |prefix: &str, suffix: &str| Directory {
            prefix: Some(prefix.to_owned()),
            suffix: Some(suffix.to_owned()),
            ..Directory::default()
        };
        assert_eq!(bind_name(&around("uid=", ",dc=a"), "x,ou=y"), r"uid=x\2cou\3dy,dc=a");
        assert_eq!(bind_name(&around("CORP\\", ""), "a+b"), r"CORP\a+b");
        assert_eq!(filter(&Directory::default(), "*)(uid=a"), r"(uid=\2a\29\28uid=a)");
    }
}
