//! Outgoing connections: `Links` has this node's identity and the addresses of its peers.

use std::collections::BTreeMap;
use std::io;
use std::net::IpAddr;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError, RwLock, Weak};
use std::time::Duration;

use quorate_core::NodeId;
use quorate_core::state::Pins;
use rustls::AlertDescription;
use tokio_rustls::TlsConnector;

use crate::disks::Pass;
use crate::error::Far;
use crate::greeting::Greeting;
use crate::open_streams::OpenStreams;
use crate::stream::tune;
use crate::trust::{self, Call, Tls};
use crate::{Disks, Error, Identity, Kind, LinkStream, Outage, Resolver, limits};

/// Where every peer is: `host:port` by node.
pub(crate) type Peers = Arc<BTreeMap<NodeId, String>>;

/// Notified when the set of peers changes.
pub(crate) trait PeersChanged: Send + Sync {
    fn peers_changed(&self);
}

/// This node's end of all links. Clones share everything.
#[derive(Clone)]
pub struct Links {
    shared: Arc<Shared>,
}

struct Shared {
    tls: RwLock<Arc<Tls>>,
    peers: RwLock<Peers>,
    /// Locked while `peers` changes.
    addresses: Mutex<Addresses>,
    watchers: Mutex<Vec<Weak<dyn PeersChanged>>>,
    outage: Outage,
    disks: Disks,
    open_streams: OpenStreams,
    /// See [`Links::set_slowness`].
    dial_limit: Mutex<Duration>,
}

/// The addresses that the cluster has recorded, and those that an operator has corrected here.
#[derive(Default)]
struct Addresses {
    recorded: BTreeMap<NodeId, String>,
    redirected: BTreeMap<NodeId, String>,
}

impl Links {
    /// Links of the node that `identity` names, with no peers yet.
    pub fn new(identity: &Identity) -> Result<Self, Error> {
        Ok(Self {
            shared: Arc::new(Shared {
                tls: RwLock::new(Arc::new(Tls::new(identity)?)),
                peers: RwLock::default(),
                addresses: Mutex::default(),
                watchers: Mutex::default(),
                outage: Outage::default(),
                disks: Disks::default(),
                open_streams: OpenStreams::default(),
                dial_limit: Mutex::new(limits::DIAL_TIMEOUT),
            }),
        })
    }

    /// This node.
    pub fn node(&self) -> NodeId {
        self.tls().node
    }

    /// The cluster that this node's certificate names.
    pub fn cluster_id(&self) -> String {
        self.tls().cluster_id.clone()
    }

    /// Uses a renewed identity from now on, for calls and for listeners. Open streams stay.
    pub fn set_identity(&self, identity: &Identity) -> Result<(), Error> {
        let new = Tls::new(identity)?;
        let old = self.tls();
        if (new.node, &new.cluster_id) != (old.node, &old.cluster_id) {
            return Err(Error::Certificate(format!(
                "a renewed identity must belong to {} in cluster {}",
                old.node, old.cluster_id
            )));
        }
        *self.shared.tls.write().unwrap_or_else(PoisonError::into_inner) = Arc::new(new);
        Ok(())
    }

    /// Sets the address of every peer (`host:port`). This node may be among them. Open streams
    /// stay.
    pub fn set_peers(&self, peers: BTreeMap<NodeId, String>) {
        // A node that has just joined knows no members yet.
        self.disks().retain(|node| peers.is_empty() || peers.contains_key(&node));
        self.change_addresses(|Addresses { recorded, redirected }| {
            redirected.retain(|node, _| peers.get(node) == recorded.get(node));
            *recorded = peers;
        });
    }

    /// Uses this address for a node, until [`Self::set_peers`] changes that node's address.
    pub fn redirect(&self, node: NodeId, address: String) {
        self.change_addresses(|addresses| drop(addresses.redirected.insert(node, address)));
    }

    /// The addresses from [`Self::redirect`] that still hold.
    pub fn redirects(&self) -> BTreeMap<NodeId, String> {
        self.shared.addresses.lock().unwrap_or_else(PoisonError::into_inner).redirected.clone()
    }

    fn change_addresses(&self, change: impl FnOnce(&mut Addresses)) {
        let mut addresses = self.shared.addresses.lock().unwrap_or_else(PoisonError::into_inner);
        change(&mut addresses);
        let mut peers = addresses.recorded.clone();
        peers.extend(addresses.redirected.clone());
        *self.shared.peers.write().unwrap_or_else(PoisonError::into_inner) = Arc::new(peers);
        drop(addresses);
        // Copied, as a watcher may call this object again.
        let watchers = {
            let mut watchers = self.watchers();
            watchers.retain(|w| w.strong_count() > 0);
            watchers.clone()
        };
        for watcher in watchers.iter().filter_map(Weak::upgrade) {
            watcher.peers_changed();
        }
    }

    /// Gives dials the time for this round trip, and for a lack of processor time.
    pub fn set_slowness(&self, round_trip: Duration, lateness: Duration) {
        let limit = limits::DIAL_TIMEOUT + round_trip * limits::DIAL_ROUND_TRIPS + lateness;
        *self.shared.dial_limit.lock().unwrap_or_else(PoisonError::into_inner) = limit;
    }

    /// Opens a stream to a peer, which must prove that it is exactly this node of this cluster.
    pub async fn dial(&self, peer: NodeId, kind: Kind) -> Result<LinkStream, Error> {
        let address = self.peers().get(&peer).cloned().ok_or(Error::UnknownPeer(peer))?;
        let tls = self.tls();
        let call = tls.call(peer, kind, self.disks().own().as_ref())?;
        let far = Far::new(Some(peer), &address);
        let limit = *self.shared.dial_limit.lock().unwrap_or_else(PoisonError::into_inner);
        let mut stream =
            Box::pin(connect(call, far, kind, self.outage(), self.disks(), limit)).await?;
        stream.register(self.open_streams(), tls.pins);
        Ok(stream)
    }

    /// Keeps the addresses of the peers' host names current. Call it regularly.
    pub fn keep_names(&self) {
        let (peers, me) = (self.peers(), self.node());
        for (_, address) in peers.iter().filter(|(node, _)| **node != me) {
            Resolver::system().keep(address);
        }
    }

    /// The identity in use.
    pub fn identity(&self) -> Identity {
        self.tls().identity.clone()
    }

    /// The CAs that this node trusts. The signing one has issued its certificate.
    pub fn pins(&self) -> Pins {
        self.tls().pins
    }

    /// The switch that rehearses an outage of this node's links.
    pub fn outage(&self) -> &Outage {
        &self.shared.outage
    }

    /// The marks of this node's disk and of its peers' disks.
    pub fn disks(&self) -> &Disks {
        &self.shared.disks
    }

    pub(crate) fn open_streams(&self) -> &OpenStreams {
        &self.shared.open_streams
    }

    pub(crate) fn tls(&self) -> Arc<Tls> {
        Arc::clone(&self.shared.tls.read().unwrap_or_else(PoisonError::into_inner))
    }

    pub(crate) fn peers(&self) -> Peers {
        Arc::clone(&self.shared.peers.read().unwrap_or_else(PoisonError::into_inner))
    }

    pub(crate) fn watch_peers(&self, watcher: Weak<dyn PeersChanged>) {
        self.watchers().push(watcher);
    }

    fn watchers(&self) -> MutexGuard<'_, Vec<Weak<dyn PeersChanged>>> {
        self.shared.watchers.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl std::fmt::Debug for Links {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Links").field("node", &self.node()).finish_non_exhaustive()
    }
}

/// Opens a stream of kind `Join` without an identity. The node there must show an authority with
/// one of these fingerprints, and a certificate that it signed; its name is the stream's peer.
pub async fn dial_join(address: &str, pins: impl Into<Pins>) -> Result<LinkStream, Error> {
    let call = Call::join(pins.into())?;
    let (outage, disks) = (Outage::default(), Disks::default());
    Box::pin(connect(
        call,
        Far::new(None, address),
        Kind::Join,
        &outage,
        &disks,
        limits::DIAL_TIMEOUT,
    ))
    .await
}

async fn connect(
    call: Call,
    far: Box<Far>,
    kind: Kind,
    outage: &Outage,
    disks: &Disks,
    limit: Duration,
) -> Result<LinkStream, Error> {
    if let Err(source) = Resolver::system().resolve(&far.address).await {
        return Err(Error::Unreachable { far, source });
    }
    let opened = async {
        outage.passes(kind).await;
        open(&call, &far, kind, outage, disks).await
    };
    match tokio::time::timeout(limit, opened).await {
        Ok(result) => result,
        Err(_) => Err(Error::TimedOut { far, limit_ms: limit.as_millis() }),
    }
}

async fn open(
    call: &Call,
    far: &Far,
    kind: Kind,
    outage: &Outage,
    disks: &Disks,
) -> Result<LinkStream, Error> {
    let tcp = match Resolver::system().connect(&far.address).await {
        Ok(tcp) => tcp,
        Err(source) => return Err(Error::Unreachable { far: Box::new(far.clone()), source }),
    };
    tune(&tcp).map_err(Error::System)?;
    let at = tcp.peer_addr().map_err(|err| handshake_error(call, far, err))?.ip();
    let connector = TlsConnector::from(Arc::clone(&call.config));
    let mut tls = connector
        .connect(call.name.clone(), tcp)
        .await
        .map_err(|err| handshake_error(call, far, err))?;
    let greeting = Greeting::read(&mut tls).await.map_err(|err| handshake_error(call, far, err))?;
    let pass = greeted(greeting, far, at, disks)?;
    let shown = tls.get_ref().1.peer_certificates().and_then(|chain| chain.first());
    let peer = far.node.or_else(|| shown.and_then(trust::name).map(|(node, _)| node));
    Ok(LinkStream::new(tls, peer, kind, outage.clone(), pass))
}

/// Acts on the greeting of the server at `at`.
pub(crate) fn greeted(
    greeting: Greeting,
    far: &Far,
    at: IpAddr,
    disks: &Disks,
) -> Result<Pass, Error> {
    let meet = |mark| match far.node {
        Some(node) => disks.meet(node, mark, at).map_err(|no| format!("{far} {no}")),
        None => Ok(Pass::default()),
    };
    match &greeting {
        Greeting::Accepted(mark) => meet(mark.as_ref()).map_err(Error::SecondProcess),
        Greeting::Refused(reason) => {
            Err(Error::Refused { far: Box::new(far.clone()), reason: reason.clone() })
        }
        Greeting::Wait(reason) => Err(Error::SecondProcess(format!("{far} says: {reason}"))),
        Greeting::Behind { server, seen } => {
            // A server that is a copy itself proves nothing.
            meet(Some(server)).map_err(Error::SecondProcess)?;
            far.node.iter().for_each(|by| disks.weigh(*by, seen));
            let text = format!("{far} has seen this node with later data at {}", seen.at);
            Err(Error::SecondProcess(text))
        }
    }
}

/// Classifies a failed TLS handshake on the calling side.
pub(crate) fn handshake_error(call: &Call, far: &Far, source: io::Error) -> Error {
    let far = Box::new(far.clone());
    if let Some(why) = call.distrust() {
        return Error::Distrusted { far, why };
    }
    match tls_error(&source) {
        Some(rustls::Error::AlertReceived(AlertDescription::NoApplicationProtocol)) => {
            Error::Refused {
                far,
                reason:
                    "the port is not a link port (6433 by default), or that host runs an older \
                         version of Quorate"
                        .into(),
            }
        }
        _ => Error::Handshake { far, source },
    }
}

/// The TLS error inside an IO error.
pub(crate) fn tls_error(err: &io::Error) -> Option<&rustls::Error> {
    err.get_ref()?.downcast_ref()
}
