//! Sends a client with `quorate.gateway=writer` on to its next host, until it reaches the writer's
//! node.
//!
//! libpq tries its next host if SQLSTATE `57P03` comes before authentication has ended, and after no
//! other error (`PQconnectPoll`). It never returns to an earlier host. So a gateway sends a client on
//! only if the writer's gateway has just confirmed that it takes clients.

use quorate_wire::Startup;
use quorate_wire::backend::Report;

use crate::listener::login_settings::{self, GATEWAY};
use crate::pool::server::Part;
use crate::worker::connect;
use crate::worker::thread::Worker;

const NEXT_HOST: &str = "57P03";

/// Whether a client asks for the writer's gateway.
pub(super) fn is_wanted(startup: &Startup) -> Result<bool, Report> {
    // Other faults of the parameters are reported after authentication.
    let parameters = login_settings::all_parameters(startup).unwrap_or_default();
    match parameters.get(GATEWAY) {
        None => Ok(false),
        Some(value) if value.eq_ignore_ascii_case(b"any") => Ok(false),
        Some(value) if value.eq_ignore_ascii_case(b"writer") => Ok(true),
        Some(value) => {
            let value = String::from_utf8_lossy(value);
            let message = format!("invalid value for parameter \"quorate.gateway\": \"{value}\"");
            Err(Report::fatal("22023", message).hint("Use writer or any."))
        }
    }
}

/// The error for such a client, unless it should stay here.
pub(super) async fn refusal(worker: &Worker) -> Option<Report> {
    let writer = worker.view().writer.filter(|writer| !writer.here)?;
    if worker.view().silent.contains(&writer.node) {
        return None;
    }
    let takes_clients = tokio::select! {
        biased;
        () = connect::left(worker, writer.node, Part::Writer(writer.term)) => false,
        answer = worker.other_gateways.takes_clients(&*worker.world, writer.node) => answer,
    };
    takes_clients.then(|| {
        Report::fatal(NEXT_HOST, format!("the writer's gateway is on {}", writer.node))
            .hint("Name all nodes in the connection string, or remove quorate.gateway=writer.")
    })
}

/// The error of a full gateway. Such a client must go on, because other gateways take it now.
pub(super) fn when_full(startup: &Startup, report: Report) -> Report {
    match is_wanted(startup) {
        Ok(true) => Report { code: NEXT_HOST, ..report },
        Ok(false) | Err(_) => report,
    }
}
