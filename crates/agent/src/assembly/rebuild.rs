//! The checks before `quorate rebuild` stops a standby.

use quorate_core::because::list;
use quorate_core::copy_space::refuses_rebuild;
use quorate_core::status::Doing;
use tokio::time::timeout;

use super::Agent;
use crate::hooks::JobHooks;
use crate::run::copy_space::shortage;
use crate::run::damaged_source::known_on_writer;
use crate::shared::limits::REBUILD_MEASURE_WAIT;

impl Agent {
    /// Why a new copy would have to wait for an operator. In doubt, the copy itself finds out.
    pub async fn refuses_rebuild(&self, accepts_damage: bool) -> Option<String> {
        let (node, state) = (&self.node, self.node.parts.consensus.state());
        let database = node.parts.database.as_ref()?;
        let damaged = known_on_writer(node);
        if !damaged.is_empty() && !accepts_damage {
            return Some(format!(
                "the writer has damage in {}. Run `quorate repair` or `quorate switchover` first. If \
                 no node has a good copy, add --accept-damage",
                list(&damaged)
            ));
        }
        // Such a node has no running server to lose, and its job uses the relay.
        if matches!(node.own_status()?.doing, Doing::Cloning | Doing::Rewinding) {
            return None;
        }
        let source = (state.authority.writer.unwrap_or(node.parts.me), state.authority.term);
        // The target stays, because a delayed standby needs the same one.
        database.relays.copy.set_target(Some(self.copy_target(source)));
        let space = timeout(REBUILD_MEASURE_WAIT, shortage(node, database, 0)).await.ok()??;
        node.with_view(|view| refuses_rebuild(view, &space))
    }
}
