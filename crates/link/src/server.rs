//! Incoming connections: finish the handshake, check the certificate, send a greeting, pass the
//! stream on.
//!
//! Each handshake is a task with a time limit. One too many cancels the oldest, as handshakes of
//! nodes take only milliseconds. Slow or hostile callers therefore delay nobody.

use std::io::ErrorKind;
use std::net::SocketAddr;
use std::sync::Arc;

use quorate_core::NodeId;
use rustls::AlertDescription;
use rustls::server::Acceptor;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream};
use tokio::time::timeout;
use tokio_rustls::LazyConfigAcceptor;
use tokio_rustls::server::TlsStream;

use crate::disks::{Objection, Pass};
use crate::greeting::Greeting;
use crate::handshakes::Handshakes;
use crate::links::tls_error;
use crate::stream::tune;
use crate::{Error, Kind, LinkStream, Links, limits, mark_bytes};

/// A stream that a node of this cluster has opened to us.
#[derive(Debug)]
pub struct Incoming {
    /// The node, by its certificate.
    pub peer: NodeId,
    /// The kind of stream; never `Join`.
    pub kind: Kind,
    /// The stream, past its greeting.
    pub stream: LinkStream,
}

/// A rejected connection.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Refusal {
    /// Where it came from.
    pub from: SocketAddr,
    /// Which side rejected it, if any.
    pub cause: Cause,
    /// Why, in a sentence.
    pub because: String,
}

/// Which side rejected a connection.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Cause {
    /// This node rejected the caller's certificate or disk, and sent it the reason.
    Distrusted,
    /// The caller rejected this node's certificate.
    Distrusting,
    /// There was no handshake: a port scan, another protocol, another version, a cut network. Or
    /// the caller has moved and must wait a moment, or its handshake came late.
    Noise,
}

/// The result of an incoming connection.
#[derive(Debug)]
pub enum Arrival {
    /// A stream from a node of this cluster.
    Node(Incoming),
    /// A stream from a host that wants to join. Nothing is known about it.
    Joining(LinkStream),
    /// A connection that was rejected and is closed. For the log file and the event history.
    Refused(Refusal),
}

/// An open link port.
#[derive(Debug)]
pub struct Listener {
    links: Links,
    tcp: TcpListener,
}

impl Links {
    /// Opens the link port, `host:port`; port 0 takes a free one.
    pub async fn listen(&self, address: &str) -> Result<Listener, Error> {
        match TcpListener::bind(address).await {
            Ok(tcp) => Ok(Listener { links: self.clone(), tcp }),
            Err(source) => Err(Error::Listen { address: address.to_owned(), source }),
        }
    }
}

impl Listener {
    /// The address that was opened.
    pub fn local_addr(&self) -> Result<SocketAddr, Error> {
        self.tcp.local_addr().map_err(Error::System)
    }

    /// Accepts for ever and gives each arrival to `handler`, which must return soon (send it to a
    /// channel, spawn a task). Dropping the future closes the port and ends handshakes, not
    /// streams.
    pub async fn serve(self, handler: impl Fn(Arrival) + Send + Sync + 'static) {
        let handler = Arc::new(handler);
        let mut handshakes = Handshakes::new(limits::HANDSHAKES_MAX);
        loop {
            let (tcp, from) = match self.tcp.accept().await {
                Ok(accepted) => accepted,
                Err(err) => {
                    // A connection that the caller has already aborted is no problem here.
                    if err.kind() != ErrorKind::ConnectionAborted {
                        tracing::warn!(error = %err, "cannot accept connections from other nodes");
                    }
                    tokio::time::sleep(limits::ACCEPT_RETRY).await;
                    continue;
                }
            };
            let (links, handler) = (self.links.clone(), Arc::clone(&handler));
            handshakes.begin(async move {
                handler(Box::pin(receive(&links, tcp, from)).await);
            });
        }
    }
}

async fn receive(links: &Links, tcp: TcpStream, from: SocketAddr) -> Arrival {
    let noise = |because: String| Refusal { from, cause: Cause::Noise, because };
    let result = timeout(limits::HANDSHAKE_TIMEOUT, handshake(links, tcp, from)).await;
    match result {
        Ok(Ok(arrival)) => arrival,
        Ok(Err(refusal)) => Arrival::Refused(refusal),
        Err(_) => Arrival::Refused(noise(format!("{from} did not finish its handshake in time"))),
    }
}

async fn handshake(links: &Links, tcp: TcpStream, from: SocketAddr) -> Result<Arrival, Refusal> {
    let noise = |err: std::io::Error| Refusal {
        from,
        cause: Cause::Noise,
        because: format!("the handshake with {from} failed: {err}"),
    };
    tune(&tcp).map_err(noise)?;
    let (tls, outage, disks) = (links.tls(), links.outage(), links.disks());
    let hello = LazyConfigAcceptor::new(Acceptor::default(), tcp).await;
    let hello = hello.map_err(|err| unfinished(from, err))?;
    let shown = hello.client_hello().alpn().and_then(|mut all| all.find_map(mark_bytes::from_alpn));
    let accepted = hello.into_stream(Arc::clone(&tls.server)).await;
    let mut stream = accepted.map_err(|err| unfinished(from, err))?;
    let connection = stream.get_ref().1;
    // A caller without ALPN passes TLS, but is no node.
    let Some(kind) = connection.alpn_protocol().and_then(Kind::from_alpn) else {
        let because = format!("{from} did not specify a stream type");
        return Err(Refusal { from, cause: Cause::Noise, because });
    };
    // Only the handshake shows the kind of the stream.
    outage.passes(kind).await;
    let judged = match kind {
        Kind::Join => Ok(None),
        _ => tls.judge(connection.peer_certificates()).map(Some),
    };
    let (peer, pass) = match judged {
        Ok(None) => (None, Pass::default()),
        Ok(Some(peer)) => match disks.meet(peer, shown.as_ref(), from.ip()) {
            Ok(mut pass) => {
                pass.stream = Some(links.open_streams().add(peer, connection, tls.pins));
                (Some(peer), pass)
            }
            Err(objection) => {
                let because = format!("{peer} at {} {objection}", from.ip().to_canonical());
                let (greeting, cause) = match (objection, disks.own()) {
                    (Objection::Behind(seen), Some(server)) => {
                        (Greeting::Behind { server, seen }, Cause::Distrusted)
                    }
                    (Objection::Late(seen), Some(server)) => {
                        (Greeting::Behind { server, seen }, Cause::Noise)
                    }
                    _ => (Greeting::Wait(because.clone()), Cause::Noise),
                };
                refuse(stream, &greeting).await;
                return Err(Refusal { from, cause, because });
            }
        },
        Err(why) => {
            let who = claimed(&stream, from);
            refuse(stream, &Greeting::Refused(format!("{who} {why}"))).await;
            let because = format!("{who} asked for a {kind} stream but {why}");
            return Err(Refusal { from, cause: Cause::Distrusted, because });
        }
    };
    let own = disks.own().filter(|_| peer.is_some());
    greet(&mut stream, &Greeting::Accepted(own)).await.map_err(noise)?;
    let stream = LinkStream::new(stream, peer, kind, outage.clone(), pass);
    Ok(match peer {
        Some(peer) => Arrival::Node(Incoming { peer, kind, stream }),
        None => Arrival::Joining(stream),
    })
}

async fn greet(stream: &mut TlsStream<TcpStream>, greeting: &Greeting) -> std::io::Result<()> {
    stream.write_all(&greeting.encode()).await?;
    stream.flush().await
}

/// Sends the reason and closes, then waits for the caller to close, too: a socket that is closed
/// with unread bytes is reset, which could lose the reason.
async fn refuse(mut stream: TlsStream<TcpStream>, reason: &Greeting) {
    if greet(&mut stream, reason).await.is_err() {
        return;
    }
    let _ = stream.shutdown().await;
    let drain = async {
        let mut scrap = [0; 1024];
        while matches!(stream.read(&mut scrap).await, Ok(n) if n > 0) {}
    };
    let _ = timeout(limits::REFUSAL_LINGER, drain).await;
}

/// The name in the caller's certificate, which is not verified.
fn claimed(stream: &TlsStream<TcpStream>, from: SocketAddr) -> String {
    let leaf = stream.get_ref().1.peer_certificates().and_then(|chain| chain.first());
    match leaf.and_then(crate::trust::name) {
        Some((node, _)) => format!("{node} at {from}"),
        None => format!("the host at {from}"),
    }
}

/// Why a caller gave up, from the alert that it sent.
fn unfinished(from: SocketAddr, err: std::io::Error) -> Refusal {
    use AlertDescription as A;
    let alert = match tls_error(&err) {
        Some(rustls::Error::AlertReceived(alert)) => Some(*alert),
        _ => None,
    };
    let (cause, why) = match alert {
        Some(A::UnknownCA | A::DecryptError) => (
            Cause::Distrusting,
            "does not know this cluster: that host's certificate or join token is from another \
             cluster, or from before a rotation of the CA"
                .into(),
        ),
        Some(A::BadCertificate) => {
            (Cause::Distrusting, "expected a different node at this node's address".into())
        }
        Some(A::CertificateExpired) => {
            (Cause::Distrusting, "reports that this node's certificate is not valid today".into())
        }
        Some(A::CertificateUnknown | A::UnsupportedCertificate | A::AccessDenied) => {
            (Cause::Distrusting, "rejects this node's certificate".into())
        }
        _ => (Cause::Noise, format!("did not finish a handshake: {err}")),
    };
    Refusal { from, cause, because: format!("the host at {from} {why}") }
}
