//! Host names of other nodes and clusters, with their last good addresses.
//!
//! The system's resolver may fail or block for seconds, so it runs on short-lived threads, one for
//! each name. Only a name that has never resolved makes a connection wait for it.

use std::collections::BTreeMap;
use std::io::{self, ErrorKind};
use std::net::{SocketAddr, ToSocketAddrs};
use std::sync::{Arc, LazyLock, Mutex, MutexGuard, PoisonError};
use std::thread;
use std::time::Duration;

use quorate_core::Moment;
use tokio::net::TcpStream;
use tokio::sync::watch;
use tokio::task::JoinSet;
use tokio::time::{sleep, timeout};

use crate::clock;

/// Least time between two lookups of a name. A host that has moved is found within about this.
const LOOKUP_PAUSE: Duration = Duration::from_millis(500);
/// Time between two lookups of a name that [`Resolver::keep`] keeps current.
const REFRESH_EVERY: Duration = Duration::from_secs(5);
/// Longest wait for a lookup. glibc gives a silent name server 5 s, and asks up to three.
const LOOKUP_WAIT: Duration = Duration::from_secs(15);
/// A lookup that takes longer is a trouble.
const LOOKUP_SLOW: Duration = Duration::from_secs(2);
/// A trouble is reported once it has lasted this long, which one lost packet does not cause.
const TROUBLE_LASTS: Duration = Duration::from_secs(7);
/// A name's trouble is reported for this long after the last connection to it.
const USE_LASTS: Duration = Duration::from_secs(60);
/// Head start of one address before the next one is tried, too (RFC 8305).
const ATTEMPT_DELAY: Duration = Duration::from_millis(250);
/// Most names. One more replaces the one that was looked up longest ago.
const NAMES_MAX: usize = 1024;
/// Most addresses of one name.
const ADDRESSES_MAX: usize = 16;

/// The addresses of each host, with port 0.
pub type AddressBook = BTreeMap<String, Vec<SocketAddr>>;

type Lookup = dyn Fn(&str) -> io::Result<Vec<SocketAddr>> + Send + Sync;

/// Resolves `host:port`. Clones share everything.
#[derive(Clone)]
pub struct Resolver {
    lookup: Arc<Lookup>,
    names: Arc<Mutex<BTreeMap<String, Name>>>,
    answered: watch::Sender<()>,
}

#[derive(Default)]
struct Name {
    addresses: Vec<SocketAddr>,
    /// When the last lookup began.
    asked_at: Option<Moment>,
    is_pending: bool,
    used_at: Option<Moment>,
    /// Since when all lookups have failed or were slow, and how the last one went.
    trouble: Option<(Moment, String)>,
}

impl Resolver {
    /// The resolver of this process, which asks the operating system.
    pub fn system() -> &'static Self {
        static SYSTEM: LazyLock<Resolver> =
            LazyLock::new(|| Resolver::new(|host| (host, 0).to_socket_addrs().map(Vec::from_iter)));
        &SYSTEM
    }

    fn new(lookup: impl Fn(&str) -> io::Result<Vec<SocketAddr>> + Send + Sync + 'static) -> Self {
        Self { lookup: Arc::new(lookup), names: Arc::default(), answered: watch::Sender::default() }
    }

    /// Connects to the first address that answers, including those that a lookup finds meanwhile.
    /// The caller limits the time.
    pub async fn connect(&self, address: &str) -> io::Result<TcpStream> {
        if let Ok(numeric) = address.parse::<SocketAddr>() {
            return TcpStream::connect(numeric).await;
        }
        self.resolve(address).await?;
        let mut attempts = JoinSet::new();
        let mut tried = Vec::new();
        let mut failure = io::Error::from(ErrorKind::NotFound);
        loop {
            match self.addresses(address)?.into_iter().find(|at| !tried.contains(at)) {
                Some(next) => {
                    tried.push(next);
                    attempts.spawn(TcpStream::connect(next));
                }
                None if attempts.is_empty() => return Err(failure),
                None => {}
            }
            if let Ok(Some(ended)) = timeout(ATTEMPT_DELAY, attempts.join_next()).await {
                match ended? {
                    Ok(stream) => return Ok(stream),
                    Err(error) => failure = error,
                }
            }
        }
    }

    /// Waits for a lookup, unless an address is known.
    pub async fn resolve(&self, address: &str) -> io::Result<()> {
        match self.addresses(address) {
            Ok(_) => Ok(()),
            Err(_) => self.resolve_anew(address).await,
        }
    }

    /// Waits for a lookup, for a name that may have passed to a new host. The last good addresses
    /// still count if it fails.
    pub async fn resolve_anew(&self, address: &str) -> io::Result<()> {
        if let Some((host, _)) = named(address) {
            let mut answered = self.answered.subscribe();
            self.ask(&mut self.names(), host, LOOKUP_PAUSE);
            let is_pending = || self.names().get(host).is_some_and(|name| name.is_pending);
            tokio::select! {
                () = async { while is_pending() && answered.changed().await.is_ok() {} } => {}
                () = sleep(LOOKUP_WAIT) => {}
            }
        }
        self.addresses(address).map(drop)
    }

    /// The last good addresses: at least one. Begins a lookup, but never waits.
    pub(crate) fn addresses(&self, address: &str) -> io::Result<Vec<SocketAddr>> {
        let Some((host, port)) = named(address) else {
            let invalid = |_| io::Error::new(ErrorKind::InvalidInput, "it is not HOST:PORT");
            return Ok(vec![address.parse().map_err(invalid)?]);
        };
        let mut names = self.names();
        let name = self.ask(&mut names, host, LOOKUP_PAUSE);
        name.used_at = Some(clock::now());
        if name.addresses.is_empty() {
            let why = name.trouble.as_ref().map_or("no answer yet", |(_, why)| why);
            let text = format!("the resolver has no address for {host}: {why}");
            return Err(io::Error::new(ErrorKind::NotFound, text));
        }
        let mut addresses = name.addresses.clone();
        addresses.iter_mut().for_each(|at| at.set_port(port));
        Ok(addresses)
    }

    /// Keeps the name in `host:port` current, and reports its troubles. Call it regularly.
    pub fn keep(&self, address: &str) {
        if let Some((host, _)) = named(address) {
            self.ask(&mut self.names(), host, REFRESH_EVERY).used_at = Some(clock::now());
        }
    }

    /// Keeps a host's name current that this node may need later. Call it regularly.
    pub fn prefetch(&self, host: &str) {
        self.ask(&mut self.names(), host, REFRESH_EVERY);
    }

    /// The hosts that this process has needed, and found.
    pub fn used(&self) -> Vec<String> {
        let names = self.names();
        let used = names.iter().filter(|(_, it)| it.used_at.is_some() && !it.addresses.is_empty());
        used.map(|(host, _)| host.clone()).collect()
    }

    /// The hosts in use whose lookups keep failing or are slow, each with the reason.
    pub fn troubles(&self) -> BTreeMap<String, String> {
        let now = clock::now();
        let trouble = |(host, name): (&String, &Name)| {
            name.used_at.filter(|at| now.since(*at) < USE_LASTS && !name.addresses.is_empty())?;
            let pending = name.asked_at.filter(|_| name.is_pending);
            let (since, why) =
                name.trouble.clone().or(pending.map(|at| (at, "no answer".into())))?;
            (now.since(since) >= TROUBLE_LASTS).then(|| (host.clone(), why))
        };
        self.names().iter().filter_map(trouble).collect()
    }

    /// What the next process must remember.
    pub fn book(&self) -> AddressBook {
        let names = self.names();
        let found = names.iter().filter(|(_, name)| !name.addresses.is_empty());
        found.map(|(host, name)| (host.clone(), name.addresses.clone())).collect()
    }

    /// Takes the addresses of an earlier process. Call it before the first connection.
    pub fn remember(&self, book: AddressBook) {
        let mut names = self.names();
        for (host, addresses) in book.into_iter().take(NAMES_MAX) {
            names.entry(host).or_insert(Name { addresses, ..Name::default() });
        }
    }

    /// Begins a lookup, unless one runs or the last one is younger than `age`.
    fn ask<'a>(
        &self,
        names: &'a mut BTreeMap<String, Name>,
        host: &str,
        age: Duration,
    ) -> &'a mut Name {
        if names.len() >= NAMES_MAX
            && !names.contains_key(host)
            && let Some(oldest) = names.keys().min_by_key(|it| names[*it].asked_at).cloned()
        {
            names.remove(&oldest);
        }
        let name = names.entry(host.to_owned()).or_default();
        let now = clock::now();
        if !name.is_pending && name.asked_at.is_none_or(|at| now.since(at) >= age) {
            let (this, host) = (self.clone(), host.to_owned());
            let thread = thread::Builder::new().name("lookup".into());
            name.is_pending = thread.spawn(move || this.look_up(&host, now)).is_ok();
            name.asked_at = Some(now);
        }
        name
    }

    fn look_up(&self, host: &str, began: Moment) {
        let found = (self.lookup)(host);
        let took = clock::now().since(began);
        if let Some(name) = self.names().get_mut(host) {
            let trouble = match found {
                Ok(found) if found.is_empty() => Some("an empty answer".to_owned()),
                Ok(found) => {
                    // Name servers rotate their answers, which is no news for the disk.
                    let is_same = found.len() == name.addresses.len()
                        && found.iter().all(|at| name.addresses.contains(at));
                    if !is_same {
                        name.addresses = found.into_iter().take(ADDRESSES_MAX).collect();
                    }
                    (took >= LOOKUP_SLOW).then(|| format!("an answer takes {} s", took.as_secs()))
                }
                Err(error) => error.to_string().rsplit(": ").next().map(str::to_lowercase),
            };
            let since = name.trouble.take().map_or(began, |(since, _)| since);
            name.trouble = trouble.map(|why| (since, why));
            name.is_pending = false;
        }
        self.answered.send_replace(());
    }

    fn names(&self) -> MutexGuard<'_, BTreeMap<String, Name>> {
        self.names.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// The parts of `host:port`, unless the host is numeric.
fn named(address: &str) -> Option<(&str, u16)> {
    let (host, port) = address.rsplit_once(':')?;
    address.parse::<SocketAddr>().is_err().then_some((host, port.parse().ok()?))
}

#[cfg(test)]
mod tests {
    use std::sync::mpsc;

    use tokio::net::TcpListener;

    use super::*;

    const SOON: Duration = Duration::from_secs(10);

    type Answers = mpsc::Sender<io::Result<Vec<SocketAddr>>>;

    fn host(number: u8) -> Vec<SocketAddr> {
        vec![SocketAddr::from(([127, 0, 0, number], 0))]
    }

    /// A resolver whose lookups wait for the test's answers, and a port of 127.0.0.1 as `db:PORT`.
    async fn rig() -> (Resolver, Answers, TcpListener, String) {
        let (answers, next) = mpsc::channel();
        let next = Mutex::new(next);
        let lookup = move |_: &str| next.lock().unwrap().recv().unwrap_or(Ok(Vec::new()));
        let port = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = format!("db:{}", port.local_addr().unwrap().port());
        (Resolver::new(lookup), answers, port, address)
    }

    #[tokio::test]
    async fn a_known_name_connects_while_lookups_hang_or_fail() {
        let (resolver, answers, _port, address) = rig().await;
        resolver.remember([("db".to_owned(), [host(2), host(1)].concat())].into());
        timeout(SOON, resolver.connect(&address)).await.unwrap().unwrap();
        answers.send(Err(ErrorKind::NotFound.into())).unwrap();
        resolver.resolve_anew(&address).await.unwrap();
        timeout(SOON, resolver.connect(&address)).await.unwrap().unwrap();
    }

    #[tokio::test]
    async fn a_failed_connection_finds_a_host_that_has_moved() {
        let (resolver, answers, _port, address) = rig().await;
        resolver.remember([("db".to_owned(), host(2))].into());
        let refused = resolver.connect(&address).await.unwrap_err();
        assert_eq!(refused.kind(), ErrorKind::ConnectionRefused);
        let mut answered = resolver.answered.subscribe();
        answers.send(Ok(host(1))).unwrap();
        timeout(SOON, answered.changed()).await.unwrap().unwrap();
        resolver.connect(&address).await.unwrap();
        assert_eq!(resolver.book()["db"], host(1));
    }

    #[tokio::test]
    async fn an_unknown_name_fails_with_the_resolvers_reason() {
        let (resolver, answers, _port, address) = rig().await;
        answers.send(Err(io::Error::other("no such name"))).unwrap();
        let error = resolver.connect(&address).await.unwrap_err();
        assert_eq!(error.to_string(), "the resolver has no address for db: no such name");
        assert!(resolver.book().is_empty() && resolver.used().is_empty());
    }
}
