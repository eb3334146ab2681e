//! Probes for load balancers and orchestrators: 200 or 503, with the reason as one line of text.
//!
//! They read only memory, and reveal only the node's role. So they need no token, accept any `Host`
//! header, and answer without TLS even if the rest of the web port requires it.

use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::{Duration, Instant};

use axum::Router;
use axum::http::{StatusCode, Uri, header};
use axum::middleware::from_fn;
use axum::response::{IntoResponse, Response};
use axum::routing::get;
use quorate_agent::features::follow::Following;
use quorate_agent::{Agent, Node};
use quorate_core::drain::DrainStage;
use quorate_core::limits::CUT_OFF_AFTER;
use quorate_gateway::{Meter, World};
use quorate_link::clock;
use quorate_replication::Verdict;

use crate::web::connection;
use crate::world::Cluster;

/// Time after its start within which a node has noticed that it is cut off.
const CUT_OFF_KNOWN: Duration = CUT_OFF_AFTER.saturating_add(Duration::from_secs(1));

/// How long after a probe a load balancer is taken to watch this node.
const WATCHED_FOR: Duration = Duration::from_secs(60);

/// With this query, `/ready` answers 404 during a drain. HAProxy then keeps the open sessions.
const DRAINING_404: &str = "draining=404";
/// With this query, `/ready` passes until the last client has left, so that a virtual IP stays.
const DRAINING_200: &str = "draining=200";

/// The paths. The further ones of a probe are Patroni's.
const PATHS: [(Probe, &[&str]); 7] = [
    (Probe::Live, &["/live", "/liveness"]),
    (Probe::Ready, &["/ready", "/readiness"]),
    (Probe::Primary, &["/primary", "/master", "/leader", "/read-write"]),
    (Probe::Replica, &["/replica"]),
    (Probe::ReadOnly, &["/read-only"]),
    (Probe::Sync, &["/sync", "/synchronous"]),
    (Probe::ReadOnlySync, &["/read-only-sync"]),
];

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Probe {
    Live,
    Ready,
    Primary,
    Replica,
    /// `Primary` or `Replica`.
    ReadOnly,
    /// A standby in the cohort.
    Sync,
    /// `Primary` or `Sync`.
    ReadOnlySync,
}

/// What the probes judge.
#[derive(Debug, Clone, Default)]
struct Facts {
    /// The reason if the gateway cannot serve.
    closed: Option<String>,
    drain: DrainStage,
    /// Whether no writer has answered for longer than the gateway holds clients.
    holds_in_vain: bool,
    /// Whether this node is the writer, serves, and has a lease.
    writes: bool,
    standby: Option<Standby>,
}

/// A standby that streams and answers queries.
#[derive(Debug, Clone, Copy)]
struct Standby {
    /// Whether its node role lets any client read from it.
    serves_anybody: bool,
    in_cohort: bool,
    /// Bytes of the writer's WAL that it has not replayed. `None`: the writer has not reported.
    lag: Option<u64>,
}

/// The probes of a running node.
pub(crate) struct Probes {
    node: Arc<Node>,
    following: Arc<Following>,
    world: Arc<Cluster>,
    gateway: Meter,
    began: Instant,
    /// Whether a probe has seen a writer, so that an early failover does not look like a start.
    knew_writer: AtomicBool,
    /// The last probe by which a load balancer would notice a drain.
    watched: Mutex<Option<Instant>>,
}

impl Probes {
    pub(crate) fn new(agent: &Agent, world: Arc<Cluster>, gateway: Meter) -> Arc<Self> {
        let (knew_writer, watched) = Default::default();
        let (node, following) = (Arc::clone(&agent.node), Arc::clone(&agent.following));
        Arc::new(Self {
            node,
            following,
            world,
            gateway,
            began: Instant::now(),
            knew_writer,
            watched,
        })
    }

    pub(crate) fn routes(self: Arc<Self>) -> Router {
        routes(move |probe, uri| {
            if probe != Probe::Live && uri.query() != Some(DRAINING_200) {
                *self.watched.lock().unwrap_or_else(PoisonError::into_inner) = Some(Instant::now());
            }
            answer(probe, uri, &self.facts())
        })
    }

    /// Whether a load balancer may be sending clients here.
    pub(crate) fn is_watched(&self) -> bool {
        let watched = *self.watched.lock().unwrap_or_else(PoisonError::into_inner);
        watched.is_some_and(|at| at.elapsed() < WATCHED_FOR)
    }

    fn facts(&self) -> Facts {
        let (parts, view) = (&self.node.parts, World::view(&*self.world));
        let state = parts.consensus.state();
        let authority = &state.authority;
        self.knew_writer.fetch_or(view.writer.is_some(), Ordering::SeqCst);
        let closed = if let Some(why) = &view.cut_off {
            Some(why.to_string())
        } else if self.gateway.has_silent_thread() {
            Some("a thread of this node's gateway does not answer".to_owned())
        } else if !state.nodes.contains_key(&parts.me) {
            Some("this node has not received the cluster's state yet, or was removed".to_owned())
        } else if view.follows.is_some() {
            (view.replicas.is_empty() && view.draining.is_none())
                .then(|| "this cluster does not lead, and serves no reads".to_owned())
        } else if !self.knew_writer.load(Ordering::SeqCst) && self.began.elapsed() < CUT_OFF_KNOWN {
            Some("this node has just started, and knows no writer yet".to_owned())
        } else {
            None
        };
        let writes = view.writer.is_some_and(|writer| {
            writer.here && parts.gate.check(writer.term, clock::now()) == Verdict::Pass
        });
        let standby = view.replicas.iter().find(|replica| replica.here).map(|replica| {
            let end = authority.writer.and_then(|writer| parts.health.log_end(writer));
            let end = end.filter(|(term, ..)| *term == authority.term);
            Standby {
                serves_anybody: replica.role.serves_anybody(),
                in_cohort: state.lead.leads()
                    && authority.rules.iter().all(|rule| rule.cohort.contains(&parts.me)),
                lag: end
                    .map(|(_, end, _)| end)
                    .or_else(|| self.following.leader_end(&state))
                    .map(|end| end.bytes_since(replica.replayed)),
            }
        });
        let drain = self.node.draining.status().stage;
        Facts { closed, drain, holds_in_vain: self.world.holds_in_vain(), writes, standby }
    }
}

/// The web port of a node that waits for its peers.
pub(crate) fn while_waiting() -> Router {
    // A connection that stayed open would never reach the running node.
    let reply = |probe, uri: &Uri| {
        let closed = Some("this node waits for its peers: its log has the reason".to_owned());
        let answer = answer(probe, uri, &Facts { closed, ..Facts::default() });
        ([(header::CONNECTION, "close")], answer).into_response()
    };
    routes(reply).fallback(async move |uri: Uri| reply(Probe::Ready, &uri))
}

fn routes(reply: impl Fn(Probe, &Uri) -> Response + Clone + Send + Sync + 'static) -> Router {
    let mut router = Router::new();
    for (probe, paths) in PATHS {
        let reply = reply.clone();
        let handler = move |uri: Uri| std::future::ready(reply(probe, &uri));
        for path in paths {
            router = router.route(path, get(handler.clone()).options(handler.clone()));
        }
    }
    router.route_layer(from_fn(connection::answer))
}

fn answer(probe: Probe, uri: &Uri, facts: &Facts) -> Response {
    let takes_lag = matches!(probe, Probe::Replica | Probe::ReadOnly);
    let query = uri.query().filter(|query| takes_lag && !query.is_empty());
    let (status, text) = match query.map(lag_max) {
        Some(None) => (StatusCode::BAD_REQUEST, "use only ?lag=SIZE, such as 1048576 or 16MB"),
        lag_max => match judge(probe, facts, lag_max.flatten()) {
            Ok(text) => (StatusCode::OK, text),
            Err(text) => (failure(probe, uri, facts), text),
        },
    };
    (status, [(header::CACHE_CONTROL, "no-store")], format!("{text}\n")).into_response()
}

/// The status of a probe that fails.
fn failure(probe: Probe, uri: &Uri, facts: &Facts) -> StatusCode {
    let has_clients = matches!(facts.drain, DrainStage::Announced | DrainStage::Closing);
    let only_drains =
        probe == Probe::Ready && has_clients && facts.closed.is_none() && !facts.holds_in_vain;
    match uri.query().filter(|_| only_drains) {
        Some(DRAINING_404) => StatusCode::NOT_FOUND,
        Some(DRAINING_200) => StatusCode::OK,
        _ => StatusCode::SERVICE_UNAVAILABLE,
    }
}

/// Passes or fails a probe, with the reason.
fn judge(probe: Probe, facts: &Facts, lag_max: Option<u64>) -> Result<&str, &str> {
    let open = facts.closed.as_deref().map_or(Ok(()), Err);
    let ready = open.and(match facts.drain {
        DrainStage::Serving => Ok(()),
        DrainStage::Announced | DrainStage::Closing | DrainStage::Drained => {
            Err("this node stops, or is drained")
        }
    });
    let standby = ready.and(facts.standby.ok_or("this node is no streaming standby"));
    match probe {
        Probe::Live => Ok("live"),
        Probe::Ready if facts.holds_in_vain => {
            ready.and(Err("no writer has answered for longer than clients are held"))
        }
        Probe::Ready => ready.map(|()| "ready"),
        Probe::Primary | Probe::ReadOnly | Probe::ReadOnlySync if facts.writes => {
            open.map(|()| "primary")
        }
        Probe::Primary => open.and(Err("this node is not the serving writer")),
        Probe::Replica | Probe::ReadOnly => match standby? {
            Standby { serves_anybody: false, .. } => Err("this node's role takes no common reads"),
            Standby { lag, .. } if lag_max.is_some_and(|max| lag.is_none_or(|lag| lag > max)) => {
                Err("this standby's replication lag is too large")
            }
            Standby { .. } => Ok("replica"),
        },
        Probe::Sync | Probe::ReadOnlySync => match standby?.in_cohort {
            true => Ok("replica in the cohort"),
            false => Err("this standby is not in the cohort"),
        },
    }
}

/// The bytes in `lag=16MB`, with PostgreSQL's units. `None` for any other query: ignoring a
/// misspelt limit, or one of Patroni's tags, would send reads to the wrong nodes.
fn lag_max(query: &str) -> Option<u64> {
    let size = query.strip_prefix("lag=")?;
    let number = size.trim_end_matches(char::is_alphabetic);
    let units = ["B", "kB", "MB", "GB", "TB"];
    let power = match &size[number.len()..] {
        "" => 0,
        unit => units.iter().position(|known| known.eq_ignore_ascii_case(unit))?,
    };
    number.parse::<u64>().ok()?.checked_mul(1 << (10 * power))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn probes_that_pass() {
        let standby = Standby { serves_anybody: true, in_cohort: true, lag: Some(100) };
        let of = |standby| Facts { standby: Some(standby), ..Facts::default() };
        let writer = Facts { writes: true, ..Facts::default() };
        let closed = Some("cut off".to_owned());
        for (facts, expected) in [
            (Facts::default(), "Live Ready"),
            (writer.clone(), "Live Ready Primary ReadOnly ReadOnlySync"),
            (
                Facts { drain: DrainStage::Announced, ..writer.clone() },
                "Live Primary ReadOnly ReadOnlySync",
            ),
            (Facts { closed: closed.clone(), ..writer }, "Live"),
            (of(standby), "Live Ready Replica ReadOnly Sync ReadOnlySync"),
            (of(Standby { lag: Some(101), ..standby }), "Live Ready Sync ReadOnlySync"),
            (of(Standby { lag: None, in_cohort: false, ..standby }), "Live Ready"),
            (of(Standby { serves_anybody: false, in_cohort: false, ..standby }), "Live Ready"),
            (Facts { drain: DrainStage::Announced, ..of(standby) }, "Live"),
            (Facts { holds_in_vain: true, ..Facts::default() }, "Live"),
            (Facts { closed, ..of(standby) }, "Live"),
        ] {
            let passed = PATHS.iter().filter(|(probe, _)| judge(*probe, &facts, Some(100)).is_ok());
            let passed: Vec<_> = passed.map(|(probe, _)| format!("{probe:?}")).collect();
            assert_eq!(passed.join(" "), expected, "{facts:?}");
        }
    }

    #[test]
    fn a_balancer_chooses_the_status_while_clients_leave() {
        let statuses = |drain, closed: Option<&str>| {
            let facts = Facts { drain, closed: closed.map(Into::into), ..Facts::default() };
            ["/ready", "/ready?draining=404", "/ready?draining=200"]
                .map(|uri| answer(Probe::Ready, &Uri::from_static(uri), &facts).status().as_u16())
        };
        assert_eq!(statuses(DrainStage::Serving, None), [200; 3]);
        assert_eq!(statuses(DrainStage::Closing, None), [503, 404, 200]);
        assert_eq!(statuses(DrainStage::Closing, Some("cut off")), [503; 3]);
        assert_eq!(statuses(DrainStage::Drained, None), [503; 3]);
    }

    #[test]
    fn a_limit_on_lag_has_a_unit_or_none() {
        assert_eq!(["lag=7", "lag=1kB", "lag=2MB"].map(lag_max), [7, 1024, 2 << 20].map(Some));
        for wrong in ["lag=", "lag=-1", "lag=1s", "lag=1&tag_a=b", "tag_a=b", "lag=99999999999TB"] {
            assert_eq!(lag_max(wrong), None, "{wrong}");
        }
    }
}
