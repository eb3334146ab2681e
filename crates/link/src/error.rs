//! Errors between nodes. Each names the node, and has a hint what to do.

use std::io;
use std::path::PathBuf;

use quorate_core::NodeId;

/// The other end of a connection, as far as known: `n2 at 10.0.0.2:6433`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Far {
    /// The node that was expected or found there.
    pub node: Option<NodeId>,
    /// Its address, `host:port`.
    pub address: String,
}

impl Far {
    pub(crate) fn new(node: Option<NodeId>, address: &str) -> Box<Self> {
        Box::new(Self { node, address: address.to_owned() })
    }
}

impl std::fmt::Display for Far {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self.node {
            Some(node) => write!(f, "{node} at {}", self.address),
            None => write!(f, "the host at {}", self.address),
        }
    }
}

/// Why a certificate is rejected.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum Distrust {
    /// It names another cluster.
    #[error("belongs to another cluster ({theirs}, not {ours})")]
    OtherCluster {
        /// The cluster id that it names.
        theirs: String,
        /// Our cluster id.
        ours: String,
    },
    /// It names this cluster, but this cluster's authority did not sign it.
    #[error("has a certificate for this cluster that the cluster's CA did not sign")]
    OtherAuthority,
    /// It is valid, but for another node than the one that was called.
    #[error("is {found}, not {wanted}")]
    OtherNode {
        /// The node that answered.
        found: NodeId,
        /// The node that was called.
        wanted: NodeId,
    },
    /// Its last day has passed, or our clock is wrong.
    #[error("has a certificate that has expired")]
    Expired,
    /// Its first day has not come, or our clock is wrong.
    #[error("has a certificate that is not valid yet")]
    NotYetValid,
    /// There is none.
    #[error("presented no certificate")]
    Missing,
    /// The cluster's authority is not the one that the join token names.
    #[error("belongs to a cluster that the join token does not name")]
    OtherFingerprint,
    /// Not a certificate of ours at all, or a broken one.
    #[error("has an unusable certificate: {0}")]
    Unusable(String),
}

/// When a caller may retry after an error.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Retry {
    /// At once.
    Now,
    /// After a pause.
    Backoff,
    /// Once a person has changed something.
    Operator,
    /// Never: the request itself is wrong.
    Never,
}

/// A failure of the link.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// This node's address is not known.
    #[error("this node has no address for {0}")]
    UnknownPeer(NodeId),
    /// No TCP connection to it.
    #[error("cannot connect to {far}")]
    Unreachable {
        /// The other end.
        far: Box<Far>,
        /// Why.
        source: io::Error,
    },
    /// It did not answer in time.
    #[error("{far} did not answer within {limit_ms} ms")]
    TimedOut {
        /// The other end.
        far: Box<Far>,
        /// The limit, in milliseconds.
        limit_ms: u128,
    },
    /// This node rejects its certificate.
    #[error("{far} {why}")]
    Distrusted {
        /// The other end.
        far: Box<Far>,
        /// Why not.
        why: Distrust,
    },
    /// It rejected this node, for the reason that it sent.
    #[error("{far} rejected the connection: {reason}")]
    Refused {
        /// The other end.
        far: Box<Far>,
        /// The reason that it sent.
        reason: String,
    },
    /// One of the two processes may not speak for its node, because another one does (rule R18).
    #[error("{0}")]
    SecondProcess(String),
    /// The connection failed between connecting and being accepted.
    #[error("the handshake with {far} failed")]
    Handshake {
        /// The other end.
        far: Box<Far>,
        /// Why.
        source: io::Error,
    },
    /// Our port cannot be opened.
    #[error("cannot listen on {address}")]
    Listen {
        /// Where.
        address: String,
        /// Why.
        source: io::Error,
    },
    /// This node has no identity.
    #[error("this node has no identity yet: {0} does not exist")]
    NoIdentity(PathBuf),
    /// Its identity cannot be used.
    #[error("the identity in {path} is damaged: {reason}")]
    DamagedIdentity {
        /// The file.
        path: PathBuf,
        /// A description of the damage.
        reason: String,
    },
    /// The identity file cannot be read or written.
    #[error("cannot {doing} {path}")]
    File {
        /// `read` or `write`.
        doing: &'static str,
        /// The file.
        path: PathBuf,
        /// Why.
        source: io::Error,
    },
    /// A certificate, key or request cannot be made or used.
    #[error("{0}")]
    Certificate(String),
    /// A join token was mistyped or cut.
    #[error("the text is not a join token: {0}")]
    BadToken(String),
    /// A message is longer than its reader allows.
    #[error("a message of {bytes} bytes exceeds the limit of {max} bytes")]
    TooLong {
        /// Its length.
        bytes: u64,
        /// The limit.
        max: usize,
    },
    /// A message is not valid JSON, or has other fields.
    #[error("cannot decode a message")]
    BadMessage(#[source] serde_json::Error),
    /// The other side ended the stream between two messages.
    #[error("the other side ended the stream")]
    Ended,
    /// A stream broke.
    #[error("the stream broke")]
    Stream(#[source] io::Error),
    /// There is no thread or file descriptor left.
    #[error("the operating system could not allocate a resource")]
    System(#[source] io::Error),
}

impl Error {
    /// When the caller may retry.
    pub fn retry(&self) -> Retry {
        match self {
            Error::UnknownPeer(_)
            | Error::Unreachable { .. }
            | Error::TimedOut { .. }
            | Error::Handshake { .. }
            | Error::SecondProcess(_)
            | Error::Ended
            | Error::Stream(_)
            | Error::System(_) => Retry::Backoff,
            Error::Distrusted { .. }
            | Error::Refused { .. }
            | Error::Listen { .. }
            | Error::NoIdentity(_)
            | Error::DamagedIdentity { .. }
            | Error::File { .. } => Retry::Operator,
            Error::Certificate(_)
            | Error::BadToken(_)
            | Error::TooLong { .. }
            | Error::BadMessage(_) => Retry::Never,
        }
    }

    /// Advice for the operator.
    pub fn hint(&self) -> &'static str {
        match self {
            Error::UnknownPeer(_) => "check that the node has joined and the name is right",
            Error::Unreachable { source, .. } if source.kind() == io::ErrorKind::NotFound => {
                "check the host's name, and this host's name servers"
            }
            Error::Unreachable { .. } => {
                "check that Quorate runs on the other node and that the link port is open"
            }
            Error::TimedOut { .. } => "check the network between the two hosts",
            Error::Distrusted { why, .. } => why.hint(),
            Error::Refused { .. } => "check the certificates and addresses of both nodes",
            Error::Handshake { .. } => {
                "check that the address is a node's link port (6433 by default), not its gateway \
                 or web port"
            }
            Error::SecondProcess(_) => "if this lasts, follow `quorate alerts runbook node-copied`",
            Error::Listen { .. } => "check listen.link in quorate.toml and free the link port",
            Error::NoIdentity(_) => "run `quorate join`, or `quorate init` for a new cluster",
            Error::DamagedIdentity { .. } => "restore the file, or rejoin the node",
            Error::File { .. } => "check the owner and permissions of the directory, and its disk",
            Error::Certificate(_) => "ask for a new certificate; report a bug if the error recurs",
            Error::BadToken(_) => "copy the whole join token again, or create a new one",
            Error::TooLong { .. } | Error::BadMessage(_) => {
                "check that both nodes run the same version of Quorate"
            }
            Error::Ended | Error::Stream(_) => "wait: Quorate connects again by itself",
            Error::System(_) => "raise the limits on open files and threads",
        }
    }
}

impl Distrust {
    fn hint(&self) -> &'static str {
        match self {
            Distrust::OtherAuthority => {
                "a node's directory from before a rotation of the CA is useless: rejoin that node"
            }
            Distrust::OtherCluster { .. } => {
                "check the address: two clusters must not share addresses"
            }
            Distrust::OtherNode { .. } => "correct the node's address in the cluster document",
            Distrust::Expired | Distrust::NotYetValid => {
                "check the clocks of both hosts; rejoin the node if the clocks are right"
            }
            Distrust::OtherFingerprint => {
                "check the address, and check that the join token is from the cluster at that \
                 address and newer than its CA; then try again"
            }
            Distrust::Missing | Distrust::Unusable(_) => {
                "check that the address is the link port of a node of this cluster"
            }
        }
    }
}
