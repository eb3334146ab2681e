//! The sockets at which Citus reaches the other groups of its database.
//!
//! Citus stores one address for each group, for all hosts. Every process of a server works in its
//! data directory, so a path that begins there is right on every node, and never has to change.

use std::os::unix::net::UnixListener;

use crate::base::files::{private_dir, remove};
use crate::base::{Error, ServerOptions, procfs};

/// The directory beside the data directory.
const HOME: &str = "quorate-shards";

/// A group's `nodename` in `pg_dist_node`.
pub fn host(group: &str) -> String {
    format!("/proc/self/cwd/../{HOME}/{group}")
}

/// Opens a group's socket, which only PostgreSQL's user can reach.
///
/// # Errors
/// [`Error::Io`], also while the node has no data directory.
pub fn listen(server: &ServerOptions, group: &str) -> Result<UnixListener, Error> {
    let data = server.data_dir.canonicalize().map_err(Error::io("find", &server.data_dir))?;
    let (home, owner) = (data.with_file_name(HOME), server.run_as.as_ref());
    // Paths through an open directory are short, and follow no link that PostgreSQL's user has made.
    let parent = private_dir(&home, owner)?;
    let dir = private_dir(&parent.join(group), owner)?;
    let path = crate::base::options::socket_in(&dir.join(""));
    remove(&path)?;
    let listener = UnixListener::bind(&path).and_then(|listener| {
        std::os::unix::fs::lchown(&path, owner.map(|user| user.uid), owner.map(|user| user.gid))?;
        listener.set_nonblocking(true).map(|()| listener)
    });
    listener.map_err(Error::io("listen in", &home))
}

/// Whether a process belongs to this postmaster. A restored server beside it finds the same sockets.
pub fn is_child(pid: i32, postmaster: i32) -> bool {
    procfs::process(pid).is_some_and(|process| process.parent == postmaster)
}
