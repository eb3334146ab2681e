//! The gateway of a cluster that does not lead.
//!
//! Its sessions are read-only, as on the read-only port, and are reported so at login. Drivers
//! choose their host by that report. A change of the lead therefore ends the sessions, and the
//! drivers choose again.

use quorate_wire::backend::Report;

use crate::world::View;

/// The error for a client that needs a writer.
pub(crate) fn no_writer(view: &View) -> Option<Report> {
    let report = Report::error("25006", "this cluster does not lead, so it has no writer");
    Some(report.detail("Nothing ran.").hint(view.follows.as_deref()?))
}

/// The error for a login while no node serves reads. libpq then tries its next host.
pub(crate) fn no_replica(view: &View) -> Option<Report> {
    let hint = view.follows.as_deref().filter(|_| view.replicas.is_empty())?;
    Some(Report::fatal("57P03", "this cluster does not lead, and serves no reads now").hint(hint))
}

/// The error for a replication connection. libpq then tries its next host.
pub(crate) fn no_replication(view: &View) -> Option<Report> {
    let message = "this cluster does not lead, and serves no replication connections";
    Some(Report::fatal("57P03", message).hint(view.follows.as_deref()?))
}

/// The error for a read that no node is recent enough for.
pub(crate) fn too_late() -> Report {
    Report::error("57P03", "this cluster may be too far behind its leader for this read")
        .detail("No node is known to be within gateway.max_lag_ms and the session's level.")
        .hint("Try again, or accept data of any age: SET quorate.consistency = eventual.")
}

/// The error that ends a session from before a change of the lead.
pub(crate) fn lead_changed(view: &View) -> Report {
    match view.follows.as_deref() {
        Some(hint) => Report::fatal("57P01", "this cluster no longer leads").hint(hint),
        None => Report::fatal("57P01", "this cluster leads now, and this session was read-only")
            .hint("Reconnect."),
    }
}
