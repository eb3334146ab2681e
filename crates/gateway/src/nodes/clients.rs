//! What gateways ask each other about their clients.

use bytes::{BufMut, Bytes, BytesMut};
use quorate_core::NodeId;
use quorate_wire::frame::{put_cstr, take_cstr};
use ring::digest::{SHA256, digest};

use crate::world::Found;

/// What `pg_cancel_backend` and `pg_terminate_backend` do to a client.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Signal {
    /// Ends its statement.
    Cancel,
    /// Ends its session.
    Terminate,
}

/// A gateway's description of one of its clients.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Identity {
    /// The role of its login.
    pub(crate) user: Box<str>,
    /// `None` for the console and for physical replication.
    pub(crate) database: Option<Box<str>>,
    /// The server process that works for it now.
    pub(crate) process: Option<(NodeId, i32)>,
}

impl Identity {
    pub(crate) fn encode(&self) -> Bytes {
        let mut body = BytesMut::new();
        put_cstr(&mut body, self.user.as_bytes());
        put_cstr(&mut body, self.database.as_deref().unwrap_or_default().as_bytes());
        if let Some((node, pid)) = self.process {
            put_cstr(&mut body, node.as_str().as_bytes());
            body.put_i32(pid);
        }
        body.freeze()
    }

    pub(crate) fn parse(mut body: &[u8]) -> Option<Self> {
        let mut name = || str::from_utf8(take_cstr(&mut body, "a name").ok()?).ok().map(Box::from);
        let (user, database, node): (Box<str>, Box<str>, _) = (name()?, name()?, name());
        let node = node.and_then(|node: Box<str>| NodeId::new(&node).ok());
        let process = node.zip(body.first_chunk().copied().map(i32::from_be_bytes));
        Some(Self { user, database: Some(database).filter(|name| !name.is_empty()), process })
    }
}

/// Tells one password of a role from another: the beginning of its verifier's hash.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct PasswordId([u8; 8]);

impl PasswordId {
    pub(crate) fn of(found: &Found) -> Self {
        let verifier = found.role.as_ref().and_then(|role| role.password.as_deref());
        let hash = digest(&SHA256, verifier.unwrap_or_default().as_bytes());
        Self(hash.as_ref().first_chunk().copied().unwrap_or_default())
    }
}

/// The role, database and password with which some clients have logged in.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct Login {
    pub(crate) user: Box<str>,
    pub(crate) database: Box<str>,
    pub(crate) password: PasswordId,
}

impl Login {
    pub(crate) fn encode(&self) -> Bytes {
        let mut body = BytesMut::new();
        put_cstr(&mut body, self.user.as_bytes());
        put_cstr(&mut body, self.database.as_bytes());
        body.put_slice(&self.password.0);
        body.freeze()
    }

    /// Takes one from the front of `body`.
    pub(crate) fn take(body: &mut &[u8]) -> Option<Self> {
        let mut name = || str::from_utf8(take_cstr(body, "a name").ok()?).ok().map(Box::from);
        let user = name()?;
        let database = name()?;
        let (password, rest) = body.split_first_chunk()?;
        *body = rest;
        Some(Self { user, database, password: PasswordId(*password) })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_identity_arrives_as_it_was_sent() {
        let process = NodeId::new("n2").ok().zip(Some(4711));
        for (database, process) in [(Some("shop".into()), process), (None, None)] {
            let identity = Identity { user: "app".into(), database, process };
            assert_eq!(Identity::parse(&identity.encode()), Some(identity));
        }
        assert_eq!(Identity::parse(b""), None);
    }
}
