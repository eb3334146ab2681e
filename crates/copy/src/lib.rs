//! `quorate copy`: on the writer's node, does the work of each copy of tables.
//!
//! | other parts | have |
//! |---|---|
//! | [`quorate_core::copies`] | the record, and the rule that only one side takes writes |
//! | `quorate_subscription` | publications, slots, and the comparisons |
//! | `quorate_agent::features::slots` | the copy's slot on standbys, because the document adopts it |
//! | `quorate_agent::features::subscriptions` | an exception for a copy's own subscription |
//!
//! # Where to start reading
//!
//! Paths with `src/` are below `crates/`, and the others are in this crate.
//!
//! - Copies of tables: `core/src/copies.rs` → `lib.rs` → `switch.rs` → `rules.rs`

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use quorate_agent::database::Database;
use quorate_agent::node::Node;
use quorate_agent::node::records::{Job, RecordWork, keep_running};
use quorate_core::Term;
use quorate_core::copies::{TableCopy, Task};
use quorate_sql::Error;

use self::context::{CONNECTING, Context};
pub use self::context::{CopyJobs, Memory};
use crate::limits::COPY_RETRY;

mod boundary;
mod column_versions;
pub mod commands;
mod context;
mod fence;
mod finish;
mod limits;
mod obstacles;
mod rehearsal;
mod rules;
mod start;
mod switch;
mod upkeep;

/// Runs until the process ends.
pub async fn run(node: Arc<Node>, jobs: Arc<CopyJobs>) {
    let Some(database) = node.parts.database.clone() else { return };
    keep_running(Arc::clone(&node), Copies { node, database }, jobs).await;
}

struct Copies {
    node: Arc<Node>,
    database: Arc<Database>,
}

impl RecordWork for Copies {
    type Key = String;
    type Plan = (Term, TableCopy);
    type Memory = Memory;
    const RETRY: Duration = COPY_RETRY;

    fn plans(&self) -> BTreeMap<String, Self::Plan> {
        let state = self.node.parts.consensus.state();
        let Some(term) = self.node.serves(&state) else { return BTreeMap::new() };
        state.copies.iter().map(|(name, copy)| (name.clone(), (term, copy.clone()))).collect()
    }

    async fn attempt(
        &self,
        name: &String,
        (term, copy): &Self::Plan,
        job: &Job<Memory>,
    ) -> Result<(), Error> {
        let Self { node, database } = self;
        let progress = &job.progress;
        if job.memory().revision != copy.revision {
            progress.step(CONNECTING);
            progress.problem(None);
            job.memory().revision = copy.revision;
        }
        let context = Context { node, database, name, term: *term, copy, job, progress };
        let Err(error) = Box::pin(do_task(&context)).await;
        if let Some(next) = rules::after_failure(copy, &error.to_string()) {
            context.put(Some(next), format!("its task is given up: {error}")).await
        }
        progress.problem(Some(error.to_string()));
        let _tried_again = upkeep::pause(&context).await;
        Err(error)
    }
}

async fn do_task(context: &Context<'_>) -> Result<!, Error> {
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
