//! Analyzes the tables on a new writer.
//!
//! Autovacuum works by counts of dead and changed rows, which are not in the WAL. On a new writer
//! they begin at zero, so a table that was due would wait for as many changes again. `ANALYZE`
//! estimates the dead rows anew.

use std::sync::Arc;
use std::time::{Duration, Instant};

use quorate_core::Term;
use tokio::time::sleep;

use crate::database::Database;
use crate::node::while_writer::{Turn, WriterWork, while_writer};
use crate::node::{Node, Reigning};

/// The pause before each pass. The first one leaves the disk to the clients that were held, and the
/// others wait for tables that were locked.
const PAUSES: [Duration; 4] = [
    Duration::from_secs(10),
    Duration::from_secs(60),
    Duration::from_secs(600),
    Duration::from_secs(3600),
];

/// Works whenever this node is the writer, until the process ends.
pub(crate) async fn run(node: Arc<Node>) {
    while_writer(node, Analyze::default()).await;
}

/// The work. Its progress outlasts a switchover that does not happen.
#[derive(Default)]
struct Analyze(Option<Progress>);

struct Progress {
    term: Term,
    began: Instant,
    /// Of the passes that are left.
    pauses: &'static [Duration],
}

impl WriterWork for Analyze {
    type Plan = ();

    fn plan(node: &Node, reign: &Reigning, (): &()) -> Option<()> {
        let has_predecessor = reign.term > Term(1);
        (has_predecessor && !node.awaits_calm()).then_some(())
    }

    async fn work(&mut self, turn: Turn<()>) {
        let Some(database) = &turn.node.parts.database else { return };
        self.0.take_if(|progress| progress.term != turn.term);
        let new = Progress { term: turn.term, began: Instant::now(), pauses: &PAUSES };
        tokio::select! {
            () = self.0.get_or_insert(new).run(database) => turn.over().await,
            () = turn.over() => {}
        }
    }

    fn rest(&mut self, _: &Node) {}
}

impl Progress {
    async fn run(&mut self, database: &Database) {
        while let Some((pause, later)) = self.pauses.split_first() {
            sleep(*pause).await;
            match Box::pin(database.admin.analyze(self.began)).await {
                Ok(pass) if pass.left == 0 => {
                    tracing::info!(tables = pass.tables, "analyzed the tables of the new writer");
                    self.pauses = &[];
                    return;
                }
                Ok(pass) => tracing::info!(
                    tables = pass.tables,
                    left = pass.left,
                    "analyzed some tables of the new writer"
                ),
                Err(error) => tracing::info!(%error, "cannot analyze the tables of the new writer"),
            }
            self.pauses = later;
            if later.is_empty() {
                tracing::warn!(
                    "some tables were not analyzed, and autovacuum may neglect them: run `vacuumdb \
                     --all --analyze-only`"
                );
            }
        }
    }
}
