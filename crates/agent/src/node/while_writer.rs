//! Runs work only on the writer's node, and begins it anew in each term.

use std::sync::Arc;

use quorate_core::Term;
use tokio::sync::watch::{self, Receiver};

use crate::node::{Node, Reigning};
use crate::shared::limits::WRITER_WORK_PAUSE;

/// Work that only the writer's node does, such as archiving WAL.
///
/// `I` is a value of the work's own on which its plan depends; see [`while_writer_with`].
pub trait WriterWork<I = ()>: Send + 'static {
    /// What the work depends on besides the term. Another plan ends the turn, and begins a new one.
    type Plan: PartialEq + Send + Sync + 'static;

    /// The plan of this writer. `None`: there is nothing to do. It may depend only on the replicated
    /// state, the gate, the drain status and `input`, whose changes are watched.
    fn plan(node: &Node, reign: &Reigning, input: &I) -> Option<Self::Plan>;

    /// Works until [`Turn::over`]. Nothing cancels this future, so the work chooses where it stops.
    /// If it returns early, it begins again after a pause.
    fn work(&mut self, turn: Turn<Self::Plan, I>) -> impl Future<Output = ()> + Send;

    /// Forgets what the last turn left, because no other follows now.
    fn rest(&mut self, node: &Node);
}

/// The time in which this node is the writer of one term, with one plan.
pub struct Turn<P, I = ()> {
    /// This node.
    pub node: Arc<Node>,
    /// The term.
    pub term: Term,
    /// The plan.
    pub plan: P,
    input: Receiver<I>,
    plan_now: PlanNow<P, I>,
}

type PlanNow<P, I> = fn(&Node, &Receiver<I>) -> Option<(Term, P)>;

impl<P: PartialEq, I> Turn<P, I> {
    /// Whether term and plan are still the present ones.
    pub fn lasts(&self) -> bool {
        (self.plan_now)(&self.node, &self.input)
            .is_some_and(|(term, plan)| term == self.term && plan == self.plan)
    }

    /// Returns when the turn has ended.
    pub async fn over(&self) {
        until(&self.node, &self.input, || !self.lasts()).await;
    }
}

/// Gives the work one turn after the other, until the process ends.
pub async fn while_writer<W: WriterWork>(node: Arc<Node>, work: W) {
    let (_constant, input) = watch::channel(());
    while_writer_with(node, input, work).await;
}

/// The same for work whose plan also depends on `input`.
pub async fn while_writer_with<I: Clone, W: WriterWork<I>>(
    node: Arc<Node>,
    input: Receiver<I>,
    mut work: W,
) {
    loop {
        match plan_now::<I, W>(&node, &input) {
            Some((term, plan)) => {
                let (node, input) = (Arc::clone(&node), input.clone());
                work.work(Turn { node, term, plan, input, plan_now: plan_now::<I, W> }).await;
            }
            None => {
                let has_plan = || {
                    work.rest(&node);
                    plan_now::<I, W>(&node, &input).is_some()
                };
                until(&node, &input, has_plan).await;
            }
        }
        quorate_tasks::tick(WRITER_WORK_PAUSE).await;
    }
}

/// Waits for a condition on the inputs of plans.
async fn until<I>(node: &Node, input: &Receiver<I>, mut condition: impl FnMut() -> bool) {
    let mut state = node.parts.consensus.watch();
    let mut reigning = node.reigning.subscribe();
    let mut gate = node.parts.gate.changes();
    let mut draining = node.draining.changes();
    let mut input = input.clone();
    input.mark_unchanged();
    while !condition() {
        tokio::select! {
            Ok(()) = state.changed() => {}
            // The node holds these senders.
            _ = reigning.changed() => {}
            _ = gate.changed() => {}
            _ = draining.changed() => {}
            Ok(()) = input.changed() => {}
        }
    }
}

fn plan_now<I: Clone, W: WriterWork<I>>(
    node: &Node,
    input: &Receiver<I>,
) -> Option<(Term, W::Plan)> {
    let term = node.parts.consensus.state().authority.term;
    let reign = node.reigning.borrow().clone().filter(|reign| reign.term == term)?;
    let input = input.borrow().clone();
    Some((term, W::plan(node, &reign, &input)?))
}
