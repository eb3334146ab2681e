//! Keeps a statement that crashes its server from crashing the others.
//!
//! The server's node reports which process has died, and that process's request is never repeated.
//! But the culprit may be a parallel worker, or have taken the host along. So any other request is
//! repeated after one lost server at most.

use std::time::Duration;

use quorate_wire::backend::Report;
use tokio::time::timeout;

use crate::limits;
use crate::pool::server::Server;
use crate::worker::thread::Worker;
use crate::world::Crash;

/// The wait for a node that has not closed the connection itself. Its host is probably gone, and the
/// wait should end before the election does.
const SILENT_NODE_WAIT: Duration = Duration::from_millis(200);

/// The reason that the client of the crashed process gets.
pub(crate) const REASON: &str = "the server process crashed while it ran this statement";

/// Asks a server's node why a connection has ended. `is_cut`: this gateway has ended it.
pub(crate) async fn find(worker: &Worker, server: &Server, is_cut: bool) -> Crash {
    let (world, pid) = (&*worker.world, server.key.pid);
    let report = if server.here {
        timeout(limits::CRASH_REPORT_WAIT, world.crash_here(pid)).await
    } else if worker.view().silent.contains(&server.node) {
        return Crash::OfServer;
    } else {
        let wait = if is_cut { SILENT_NODE_WAIT } else { limits::CRASH_REPORT_WAIT };
        timeout(wait, worker.other_gateways.crash(world, server.node, pid)).await
    };
    report.unwrap_or(Crash::OfServer)
}

/// Whether a request may run again. `lost` is the server that it has lost before, and is updated.
pub(crate) fn may_repeat<S: PartialEq + Copy>(
    crash: Crash,
    server: S,
    lost: &mut Option<S>,
) -> bool {
    match crash {
        Crash::None => true,
        Crash::OfProcess => false,
        Crash::OfServer => *lost.get_or_insert(server) == server,
    }
}

/// The error for work that was rolled back for [`REASON`]. `40001` would invite a retry.
pub(crate) fn error() -> Report {
    Report::error("57P02", REASON).detail("The transaction was rolled back.").hint(
        "Do not retry: the statement may crash the next server, too. Look for the cause, such as a \
         lack of memory, in PostgreSQL's log.",
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_request_outlives_one_server_unless_it_crashed_it() {
        let mut lost = None;
        assert!(!may_repeat(Crash::OfProcess, "n1", &mut lost));
        assert!(may_repeat(Crash::OfServer, "n1", &mut lost));
        assert!(may_repeat(Crash::OfServer, "n1", &mut lost), "another dead connection");
        assert!(may_repeat(Crash::None, "n2", &mut lost));
        assert!(!may_repeat(Crash::OfServer, "n3", &mut lost));
    }
}
