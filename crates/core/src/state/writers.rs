//! Changes of the writer and of the commit rule.

use std::collections::BTreeSet;

use super::{About, Applied, Change, State, WallMillis};
use crate::authority::Phase;
use crate::because::Because;
use crate::combinations::{Operation, check_replicated};
use crate::{NodeId, Rule};

impl State {
    /// Rejects a commit rule with nodes that hold no data, or that have been removed meanwhile.
    pub(super) fn check_rule(&self, rule: &Rule) -> Applied {
        let data: BTreeSet<NodeId> = self.data_nodes().collect();
        match rule.cohort.difference(&data).next() {
            Some(stranger) => Err(format!("{stranger} is not a data node of the cluster")),
            None => Ok(()),
        }
    }

    /// Checks that a node may become the writer with a database that it has restored.
    ///
    /// # Errors
    /// Why not, and what to do.
    pub fn may_replace(&self, node: NodeId) -> Result<(), String> {
        self.check_leads()?;
        check_replicated(self, Operation::RestoreInPlace, None, false)?;
        let is_member = self.data_nodes().any(|n| n == node) && !self.leaving.contains(&node);
        match is_member && self.document().node(node).may_write() {
            true => Ok(()),
            false => Err(format!(
                "{node} may not become the writer: run the command on a node with node role ha"
            )),
        }
    }

    pub(super) fn change_authority(&mut self, at: WallMillis, change: &Change) -> Applied {
        self.check_leads()?;
        if let Change::OpenRule { rule, .. } = change {
            self.check_rule(rule)?;
        }
        if let Change::Replace { node, .. } = change {
            self.may_replace(*node)?;
            self.hold_shards();
        }
        let max_loss = self.document().max_lag_on_failover;
        let authority = &mut self.authority;
        let (kind, because) = match change {
            Change::BeginElection { expect_term, last_seen, planned, because } => {
                authority.begin_election(*expect_term, *last_seen, *planned)?;
                let kind = if *planned { "hand-over" } else { "election" };
                (kind, because.clone())
            }
            Change::Grant { term, node, reports, because } => {
                authority.grant(*term, *node, reports, max_loss)?;
                ("granted", because.clone())
            }
            Change::Replace { node, timeline, lost_bytes, because } => {
                authority.replace(*node, *timeline, *lost_bytes)?;
                ("replaced", because.clone())
            }
            Change::AllowLoss { term, bytes } => {
                if authority.term != *term || authority.phase != Phase::Electing {
                    return Err(format!("no election is under way in term {term}"));
                }
                authority.allow_loss = Some(*bytes);
                let text = match *bytes {
                    u64::MAX => "an operator accepts any loss of WAL".to_owned(),
                    bytes => format!("an operator accepts the loss of up to {bytes} bytes of WAL"),
                };
                ("loss-allowed", Because::new("op-loss", text))
            }
            Change::Opened { term, fork, next_xid, because } => {
                authority.opened(*term, *fork, *next_xid)?;
                ("opened", because.clone())
            }
            Change::OpenRule { term, rule, because } => {
                authority.open_rule(*term, rule)?;
                ("rule-change", because.clone())
            }
            Change::CloseRule { term, generation } => {
                return authority.close_rule(*term, *generation);
            }
            Change::PlanSwitchover { term, target } => {
                self.plan_switchover(*term, *target)?;
                let to = target.map_or("the best standby".to_owned(), |t| t.to_string());
                ("switchover", Because::new("op-switchover", format!("switching over to {to}")))
            }
            Change::DropSwitchover { term, because } => {
                if authority.term != *term || authority.switchover.take().is_none() {
                    return Err("no switchover is planned".to_owned());
                }
                self.baseline.allowed = None;
                ("switchover-dropped", because.clone())
            }
            other => return Err(format!("not a change of writer or commit rule: {other:?}")),
        };
        self.note(at, kind, because);
        let reign = self.authority.reigns.last();
        let about = reign.filter(|_| matches!(kind, "granted" | "opened")).map(|reign| About {
            node: reign.node,
            lsn: reign.fork.unwrap_or(reign.elected_at.lsn),
            lost_bytes: reign.lost_bytes,
        });
        if let Some(event) = self.events.back_mut() {
            event.about = about;
        }
        Ok(())
    }
}
