//! On the writer's node: does the work of each copy of tables. [`quorate_core::copies`] has the rule.

use std::collections::BTreeSet;
use std::convert::Infallible;
use std::sync::Arc;

use quorate_core::Term;
use quorate_core::copies::{TableCopy, Task};
use quorate_sql::Error;
use tokio::task::JoinSet;
use tokio::time::sleep;

pub use self::context::Boards;
use self::context::Context;
use crate::limits::COPY_RETRY;
use quorate_agent::database::Database;
use quorate_agent::node::Node;
use quorate_agent::while_writer::{Turn, WriterWork, while_writer};
use quorate_agent::writer_term::Reigning;

mod boundary;
pub mod commands;
mod context;
mod fence;
mod finish;
mod limits;
mod obstacles;
mod rehearsal;
mod start;
mod switch;
mod upkeep;

/// Runs until the process ends.
pub async fn run(node: Arc<Node>, boards: Arc<Boards>) {
    let Some(database) = node.parts.database.clone() else { return };
    while_writer(node, Copies(database, boards)).await;
}

struct Copies(Arc<Database>, Arc<Boards>);

impl WriterWork for Copies {
    /// The names of the copies.
    type Plan = BTreeSet<String>;

    fn plan(node: &Node, _: &Reigning) -> Option<Self::Plan> {
        let state = node.parts.consensus.state();
        node.serves(&state).filter(|_| !state.copies.is_empty())?;
        Some(state.copies.keys().cloned().collect())
    }

    async fn work(&mut self, turn: Turn<Self::Plan>) {
        let mut tasks = JoinSet::new();
        self.1.retain(&turn.plan);
        for name in turn.plan.clone() {
            let (node, database, boards) =
                (Arc::clone(&turn.node), Arc::clone(&self.0), Arc::clone(&self.1));
            let term = turn.term;
            tasks
                .spawn(async move { Box::pin(keep(&node, &database, &boards, &name, term)).await });
        }
        tokio::select! {
            Some(Err(ended)) = tasks.join_next() => {
                if let Ok(panic) = ended.try_into_panic() {
                    std::panic::resume_unwind(panic);
                }
            }
            () = turn.over() => {}
        }
        tasks.shutdown().await;
    }

    fn rest(&mut self, _: &Node) {
        self.1.retain(&BTreeSet::new());
    }
}

/// Works on each revision of a copy's record, until the next one replaces it.
async fn keep(
    node: &Node,
    database: &Database,
    boards: &Boards,
    name: &str,
    term: Term,
) -> Infallible {
    let shown = boards.of(name);
    loop {
        node.state_is(|state| state.copies.contains_key(name)).await;
        let Some(copy) = node.parts.consensus.state().copies.get(name).cloned() else { continue };
        let context = Context {
            node,
            database,
            name,
            term,
            copy: &copy,
            shown: &shown,
            progress: &shown.progress,
        };
        shown.begin(copy.revision);
        tokio::select! {
            biased;
            () = node.state_is(|state| state.copies.get(name) != Some(&copy)) => {}
            never = persist(&context) => match never {},
        }
    }
}

/// A comparison or a switch that fails is given up. Other work is tried again.
async fn persist(context: &Context<'_>) -> Infallible {
    loop {
        let Err(error) = Box::pin(attempt(context)).await;
        let why = error.to_string();
        if let Some(Task::Verify { .. } | Task::Switch(_)) = context.copy.task {
            let next = TableCopy { task: None, refusal: Some(why.clone()), ..context.copy.clone() };
            return context.put(Some(next), format!("its task is given up: {why}")).await;
        }
        context.progress.problem(Some(why));
        let _tried_again = upkeep::pause(context).await;
        sleep(COPY_RETRY).await;
    }
}

async fn attempt(context: &Context<'_>) -> Result<Infallible, Error> {
    match context.copy.task {
        Some(Task::Start) => Box::pin(start::start(context)).await,
        Some(Task::Finish { without_the_other }) => {
            Box::pin(finish::finish(context, without_the_other)).await
        }
        Some(Task::Verify { repair }) => Box::pin(switch::verify(context, repair)).await,
        Some(Task::Switch(options)) => Box::pin(switch::switch(context, options)).await,
        None => Box::pin(upkeep::watch(context)).await,
    }
}
