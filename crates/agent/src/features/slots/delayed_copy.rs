//! Connects a delayed copy to the writer, so that `quorate delayed roll-forward` can fetch WAL that
//! the copy lacks.

use quorate_core::node::Server;
use quorate_core::role::Role;
use quorate_core::{NodeId, Term};
use quorate_postgres::Status;

use super::Slots;
use crate::database::Database;
use crate::features::follow::writer_target;

/// Where the socket `copy` leads while a delayed copy runs.
#[derive(Debug, Default)]
pub(crate) struct Way {
    /// The writer, its term, and the local server's process. Cloning and rewinding change the
    /// socket's target, too, but only between two of these processes.
    led: Option<(NodeId, Term, i32)>,
}

impl Way {
    /// Connects the socket to the writer if this node is a delayed copy. Such a copy may lack the
    /// latest WAL, as PostgreSQL asks for more only after it has replayed all that it has.
    pub(crate) fn lead(&mut self, slots: &Slots, database: &Database) {
        let pid = match *database.server.status().borrow() {
            Status::Running { pid } if database.probes.fact() == Server::Standby => pid,
            Status::Running { .. } | Status::NotRunning { .. } => return,
        };
        let (state, me) = (slots.node.parts.consensus.state(), slots.node.parts.me);
        let delayed = state.document().node(me).role == Role::Delayed;
        let writer = state.authority.writer.filter(|writer| delayed && *writer != me);
        let wanted = writer.map(|writer| (writer, state.authority.term, pid));
        if std::mem::replace(&mut self.led, wanted) == wanted {
            return;
        }
        match wanted {
            Some((writer, term, _)) => {
                let target = writer_target(&slots.following, (writer, term));
                database.relays.copy.set_target(Some(target));
            }
            None => database.relays.copy.set_target(None),
        }
    }
}
