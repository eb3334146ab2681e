//! Serves replication clients from this node's server, such as `pg_receivewal` and logical subscribers.

pub(crate) mod wal_sender;
