//! The proxies that each case compares.

use anyhow::Result;

use super::Case;
use crate::gateway::Options;
use crate::gateway::pgbouncer::SESSION_DATABASE;
use crate::gateway::rig::{Rig, Route, USER, Via};

/// A proxy, and the way in which clients log in there.
pub(super) struct Contender<'a> {
    pub(super) rig: &'a Rig,
    pub(super) route: Route,
    pub(super) database: &'static str,
    /// In the cases with tenants, all clients log in with the first tenant's `search_path`.
    pub(super) has_equal_logins: bool,
}

/// The first one is the program under test, which the others are compared with.
pub(super) fn of<'a>(
    case: Case,
    options: &Options,
    rig: &'a Rig,
    peer: Option<&'a Rig>,
) -> Result<Vec<Contender<'a>>> {
    let on = |rig, route| Contender { rig, route, database: USER, has_equal_logins: false };
    let gateway = |rig: &'a Rig, label| on(rig, Route::to(label, Via::Quorate, rig.gateway()));
    let pgbouncer = |label| on(rig, Route::to(label, Via::PgBouncer, rig.pgbouncer()));
    let mut all = match case {
        Case::Select | Case::Trigger | Case::Locks => {
            vec![gateway(rig, "Quorate"), pgbouncer("PgBouncer")]
        }
        // PgBouncer 1.18 rejects `search_path` as a startup parameter.
        Case::Tenants | Case::Blocks => vec![
            gateway(rig, "Quorate"),
            Contender { has_equal_logins: true, ..gateway(rig, "Quorate, equal parameters") },
        ],
        // The mode stays in effect, so this case runs last.
        Case::Direct => {
            let mode = "gateway.pool.mode=\"direct\"".to_owned();
            return Ok(vec![
                on(rig, rig.route_with(options, "Quorate, direct", mode)?),
                Contender { database: SESSION_DATABASE, ..pgbouncer("PgBouncer, session mode") },
            ]);
        }
    };
    all.extend(peer.map(|peer| gateway(peer, "peer")));
    Ok(all)
}
