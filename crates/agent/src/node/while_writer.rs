//! Runs work only on the writer's node, and begins it anew in each term.

use std::sync::Arc;

use quorate_core::Term;

use crate::node::Node;
use crate::shared::limits::WRITER_WORK_PAUSE;
use crate::term::reign::Reigning;

/// Work that only the writer's node does, such as archiving WAL.
pub trait WriterWork: Send + 'static {
    /// What the work depends on besides the term. Another plan ends the turn, and begins a new one.
    type Plan: PartialEq + Send + Sync + 'static;

    /// The plan of this writer. `None`: there is nothing to do. It may depend only on the replicated
    /// state, the gate, the drain status and a ban of the archive's folder, whose changes are watched.
    fn plan(node: &Node, reign: &Reigning) -> Option<Self::Plan>;

    /// Works until [`Turn::over`]. Nothing cancels this future, so the work chooses where it stops.
    /// If it returns early, it begins again after a pause.
    fn work(&mut self, turn: Turn<Self::Plan>) -> impl Future<Output = ()> + Send;

    /// Forgets what the last turn left, because no other follows now.
    fn rest(&mut self, node: &Node);
}

/// The time in which this node is the writer of one term, with one plan.
pub struct Turn<P> {
    /// This node.
    pub node: Arc<Node>,
    /// The term.
    pub term: Term,
    /// The plan.
    pub plan: P,
    plan_now: fn(&Node) -> Option<(Term, P)>,
}

impl<P: PartialEq> Turn<P> {
    /// Whether term and plan are still the present ones.
    pub fn lasts(&self) -> bool {
        (self.plan_now)(&self.node)
            .is_some_and(|(term, plan)| term == self.term && plan == self.plan)
    }

    /// Returns when the turn has ended.
    pub async fn over(&self) {
        until(&self.node, || !self.lasts()).await;
    }
}

/// Gives the work one turn after the other, until the process ends.
pub async fn while_writer<W: WriterWork>(node: Arc<Node>, mut work: W) {
    loop {
        match plan_now::<W>(&node) {
            Some((term, plan)) => {
                let node = Arc::clone(&node);
                work.work(Turn { node, term, plan, plan_now: plan_now::<W> }).await;
            }
            None => {
                let has_plan = || {
                    work.rest(&node);
                    plan_now::<W>(&node).is_some()
                };
                until(&node, has_plan).await;
            }
        }
        quorate_tasks::tick(WRITER_WORK_PAUSE).await;
    }
}

/// Waits for a condition on the inputs of plans.
async fn until(node: &Node, mut condition: impl FnMut() -> bool) {
    let mut state = node.parts.consensus.watch();
    let mut reigning = node.reigning.subscribe();
    let mut gate = node.parts.gate.changes();
    let mut draining = node.draining.changes();
    let mut ban = node.backups.left.subscribe();
    while !condition() {
        tokio::select! {
            Ok(()) = state.changed() => {}
            // The node holds these senders.
            _ = reigning.changed() => {}
            _ = gate.changed() => {}
            _ = draining.changed() => {}
            _ = ban.changed() => {}
        }
    }
}

fn plan_now<W: WriterWork>(node: &Node) -> Option<(Term, W::Plan)> {
    let term = node.parts.consensus.state().authority.term;
    let reign = node.reigning.borrow().clone().filter(|reign| reign.term == term)?;
    Some((term, W::plan(node, &reign)?))
}
