//! A new epoch: one survivor starts over after the majority was lost for good.

use super::{Applied, NodeKind, State, WallMillis};
use crate::authority::Phase;
use crate::limits::{FORCED_EPOCH_TERMS, FORCED_EPOCH_TIMELINES};
use crate::{Because, NodeId, Policy, Rule, Term, TimelineId};

impl State {
    pub(super) fn force_epoch(
        &mut self,
        at: WallMillis,
        survivor: NodeId,
        because: &Because,
    ) -> Applied {
        match self.nodes.get(&survivor) {
            None => return Err(format!("{survivor} is not in the cluster")),
            Some(node) if node.kind == NodeKind::Witness => {
                return Err(format!("{survivor} is a witness, and has no data to continue with"));
            }
            Some(_) => {}
        }
        self.nodes.retain(|name, _| *name == survivor);
        self.leaving.clear();
        self.drained.clear();
        // The other copies are gone, so no comparison holds any more.
        self.scrubs = crate::scrub::Scrubs::default();
        self.forget_table_copies(at);
        if let Some(upgrade) = &mut self.upgrade {
            upgrade.failure = Some("the cluster has started over from one node".to_owned());
        }
        let authority = &mut self.authority;
        let generation = authority.rule().map_or(1, |r| r.generation + 1);
        let cohort = [survivor].into();
        authority.rules = vec![Rule { generation, cohort, policy: Policy::Copies(1) }];
        authority.term = Term(authority.term.0 + FORCED_EPOCH_TERMS);
        authority.phase = Phase::Electing;
        let timeline = authority.timeline_max.0.saturating_add(FORCED_EPOCH_TIMELINES);
        authority.timeline_max = TimelineId(timeline);
        authority.switchover = None;
        authority.preferred = None;
        // The survivor's data counts, also if a restore in place had given it up.
        authority.replacement = None;
        authority.inherited = None;
        if !self.lead.leads() {
            authority.rules.clear();
        }
        self.note(at, "forced-epoch", because.clone());
        Ok(())
    }
}
