//! The PROXY protocol, with which a load balancer names its client before the client's first byte.
//!
//! A connection from a named proxy must begin with the header, and no other may. If the header were
//! optional, a client could write its own through a proxy that sends none.

use std::net::SocketAddr;
use std::sync::Arc;

use proxy_header::{Error, ParseConfig, ProxyHeader};
use quorate_core::gateway::access::Address;
use quorate_wire::backend::Report;
use tokio::io::AsyncReadExt;
use tokio::net::TcpStream;
use tokio::time::timeout;

use crate::limits;

/// The addresses of the proxies that send the header.
#[derive(Debug, Clone, Default)]
pub struct Proxies(Arc<[Address]>);

impl Proxies {
    /// Reads addresses and networks, as in access rules.
    ///
    /// # Errors
    /// If one is no address, or matches all hosts.
    pub fn parse(texts: &[String]) -> Result<Self, String> {
        let parse = |text: &String| match Address::parse(text)? {
            Address::Everywhere | Address::Net { prefix: 0, .. } => Err(format!(
                "{text:?} would let every client choose its address: name only the proxies"
            )),
            address => Ok(address),
        };
        texts.iter().map(parse).collect::<Result<_, _>>().map(Self)
    }

    pub(crate) fn contains(&self, peer: SocketAddr) -> bool {
        self.0.iter().any(|proxy| proxy.contains(peer.ip()))
    }
}

/// Why a proxy's connection names no client.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum Unnamed {
    /// It ended or stayed silent, as a check of the port does.
    Gone,
    /// It began with something else.
    NoHeader,
}

/// Reads the header and not a byte more. Returns the client's address.
pub(crate) async fn read_client(
    tcp: &mut TcpStream,
    proxy: SocketAddr,
) -> Result<SocketAddr, Unnamed> {
    let read = async {
        let (mut bytes, mut taken) = (vec![0; limits::PROXY_HEADER_MAX], 0);
        while taken < bytes.len() {
            let more = tcp.peek(&mut bytes[taken..]).await.ok().filter(|more| *more > 0);
            let seen = taken + more.ok_or(Unnamed::Gone)?;
            let found = parse(&bytes[..seen], proxy)?;
            // Until the header is complete, all bytes belong to it.
            let end = found.map_or(seen, |(_, length)| length);
            let rest = bytes.get_mut(taken..end).ok_or(Unnamed::NoHeader)?;
            tcp.read_exact(rest).await.map_err(|_| Unnamed::Gone)?;
            if let Some((client, _)) = found {
                return Ok(client);
            }
            taken = end;
        }
        Err(Unnamed::NoHeader)
    };
    timeout(limits::PROXY_HEADER_WAIT, read).await.unwrap_or(Err(Unnamed::Gone))
}

/// The client and the header's length. `None` while the header is incomplete.
fn parse(bytes: &[u8], proxy: SocketAddr) -> Result<Option<(SocketAddr, usize)>, Unnamed> {
    let config = ParseConfig { include_tlvs: false, allow_v1: true, allow_v2: true };
    let (header, length) = match ProxyHeader::parse(bytes, config) {
        Ok(found) => found,
        Err(Error::BufferTooShort) => return Ok(None),
        Err(_) => return Err(Unnamed::NoHeader),
    };
    // A client on the proxy's own host is not local to this one, and must not get its `trust`.
    let is_loopback = |address: &SocketAddr| address.ip().to_canonical().is_loopback();
    let client = header.proxied_address().map(|addresses| addresses.source);
    let client = client.filter(|client| !is_loopback(client) || is_loopback(&proxy));
    Ok(Some((client.unwrap_or(proxy), length)))
}

/// The error for a client whose proxy sends no header.
pub(crate) fn no_header(proxy: SocketAddr) -> Report {
    let text = format!("connections from {} must begin with a PROXY header", proxy.ip());
    Report::fatal("08P01", text).hint(
        "Let the proxy send the header (HAProxy: send-proxy-v2), or remove its address from \
         listen.proxies in quorate.toml.",
    )
}

#[cfg(test)]
mod tests {
    use tokio::io::AsyncWriteExt;
    use tokio::net::TcpListener;

    use super::*;

    const PROXY: &str = "10.0.0.9:5000";
    const V2: &[u8] =
        b"\r\n\r\n\0\r\nQUIT\n\x21\x11\0\x0c\xc0\0\x02\x07\x0a\0\0\x01\x04\xd2\x19\x20";

    /// Sends the bytes in pieces. Returns the client, and what is left for the login.
    async fn received(bytes: &[u8], piece: usize) -> (Result<String, Unnamed>, Vec<u8>) {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let mut sender = TcpStream::connect(listener.local_addr().unwrap()).await.unwrap();
        let mut tcp = listener.accept().await.unwrap().0;
        let send = async move {
            sender.set_nodelay(true).unwrap();
            for piece in bytes.chunks(piece) {
                sender.write_all(piece).await.unwrap();
                tokio::time::sleep(std::time::Duration::from_millis(1)).await;
            }
        };
        let ((), client) = tokio::join!(send, read_client(&mut tcp, PROXY.parse().unwrap()));
        let mut rest = Vec::new();
        tcp.read_to_end(&mut rest).await.unwrap();
        (client.map(|client| client.to_string()), rest)
    }

    #[tokio::test]
    async fn both_versions_name_the_client_in_pieces_of_any_size() {
        let headers: [(&[u8], &str); 7] = [
            (V2, "192.0.2.7:1234"),
            (b"PROXY TCP4 192.0.2.7 10.0.0.1 1234 6432\r\n", "192.0.2.7:1234"),
            (b"PROXY TCP6 fd00::7 fd00::1 1234 6432\r\n", "[fd00::7]:1234"),
            (b"PROXY UNKNOWN\r\n", PROXY),
            (b"\r\n\r\n\0\r\nQUIT\n\x20\0\0\0", PROXY),
            (b"PROXY TCP4 127.0.0.1 127.0.0.1 1234 6432\r\n", PROXY),
            (b"PROXY TCP6 ::ffff:7f00:1 ::1 1234 6432\r\n", PROXY),
        ];
        for (header, client) in headers {
            for piece in [1, 5, 1000] {
                let found = received(&[header, b"login"].concat(), piece).await;
                assert_eq!(found, (Ok(client.to_owned()), b"login".to_vec()), "{header:?}");
            }
        }
    }

    #[tokio::test]
    async fn anything_else_names_no_client() {
        let request_for_tls = b"\0\0\0\x08\x04\xd2\x16\x2f";
        let found = received(request_for_tls, 8).await;
        assert_eq!(found, (Err(Unnamed::NoHeader), request_for_tls.to_vec()));
        assert_eq!(received(&V2[..20], 7).await.0, Err(Unnamed::Gone));
        let too_long = [&V2[..14], b"\xff\xff", &[0; limits::PROXY_HEADER_MAX]].concat();
        assert_eq!(received(&too_long, 2000).await.0, Err(Unnamed::NoHeader));
    }

    #[test]
    fn no_damaged_header_makes_the_parser_panic() {
        for header in [V2, b"PROXY TCP4 192.0.2.7 10.0.0.1 1234 6432\r\n"] {
            for (at, byte) in (0..header.len()).flat_map(|at| (0..=255).map(move |b| (at, b))) {
                let mut damaged = header.to_vec();
                damaged[at] = byte;
                for end in at..=damaged.len() {
                    let found = parse(&damaged[..end], PROXY.parse().unwrap());
                    assert!(found.ok().flatten().is_none_or(|(_, length)| length <= end));
                }
            }
        }
    }

    #[test]
    fn only_named_hosts_are_proxies() {
        let proxies = |text: &str| Proxies::parse(&[text.to_owned()]);
        let named = proxies("10.0.0.8/31").unwrap();
        assert!(named.contains(PROXY.parse().unwrap()));
        assert!(!named.contains("10.0.0.10:5000".parse().unwrap()));
        assert!(["*", "0.0.0.0/0", "::/0", "lb.example"].iter().all(|all| proxies(all).is_err()));
    }
}
