//! On the coordinator's writer: adds workers to Citus and drains them, as the roster says.

use std::sync::Arc;

use quorate_agent::node::while_writer::{Turn, WriterWork, while_writer};
use quorate_agent::node::{Node, Reigning};
use quorate_core::shards::{COORDINATOR, Stage};
use quorate_postgres::{PORT, group_sockets};
use quorate_sql::{Error, Session};
use tokio::time::sleep;

use crate::citus;
use crate::context::{Context, links};
use crate::limits::{LOOK_EVERY, PULSE_EVERY};

/// Runs until the process ends.
pub(crate) async fn run(context: Arc<Context>) {
    while_writer(Arc::clone(&context.node), Membership(context)).await;
}

struct Membership(Arc<Context>);

impl WriterWork for Membership {
    /// The groups that need work.
    type Plan = Vec<(String, Stage)>;

    fn plan(node: &Node, _: &Reigning, (): &()) -> Option<Self::Plan> {
        let state = node.parts.consensus.state();
        let shards =
            node.serves(&state).and(state.shards.as_ref()).filter(|it| it.is_coordinator())?;
        // No connection may lead to this node yet, if it is new or has moved.
        let open = shards.roster.groups.iter().filter(|(name, group)| match name.as_str() {
            COORDINATOR => group.links != links(&state),
            _ => group.stage != Stage::Active && !shards.is_held,
        });
        Some(open.map(|(name, group)| (name.clone(), group.stage)).collect())
            .filter(|all: &Vec<_>| !all.is_empty())
    }

    async fn work(&mut self, turn: Turn<Self::Plan>) {
        self.0.memory().stuck = None;
        let attempts = async {
            // A new group's socket opens meanwhile.
            sleep(PULSE_EVERY).await;
            for (name, stage) in turn.plan.iter().cycle() {
                if let Err(error) = Box::pin(settle(&self.0, name, *stage)).await {
                    self.0.memory().stuck = Some((name.clone(), error.to_string()));
                }
                sleep(LOOK_EVERY).await;
            }
        };
        tokio::select! {
            () = attempts => {}
            () = turn.over() => {}
        }
    }

    fn rest(&mut self, _: &Node) {
        self.0.memory().stuck = None;
    }
}

async fn settle(context: &Context, name: &str, stage: Stage) -> Result<(), Error> {
    let db = citus::open(context, &context.record()?.database).await?;
    let work = change_citus(&db, name, stage);
    // An attempt that lasts is past the cause of the former one.
    let forget = async {
        sleep(LOOK_EVERY * 8).await;
        context.memory().stuck = None;
        std::future::pending().await
    };
    tokio::select! {
        done = work => done?,
        () = forget => {}
    }
    let mut record = context.record()?;
    let Some(group) = record.roster.groups.get_mut(name).filter(|it| it.stage == stage) else {
        return Ok(());
    };
    let text = match stage {
        Stage::Active => {
            group.links = links(&context.state());
            "has other nodes"
        }
        Stage::Joining => {
            group.stage = Stage::Active;
            "takes shards"
        }
        Stage::Draining | Stage::DrainingBlocked => {
            record.roster.groups.remove(name);
            "has no more shards, and is removed"
        }
    };
    context.save(record, &format!("group {name} {text}")).await
}

async fn change_citus(db: &Session, name: &str, stage: Stage) -> Result<(), Error> {
    let call = async |function: &str, group: &str, rest: &str| {
        db.run(&format!("SELECT FROM {function}($1, {PORT}{rest})"), &[&group_sockets::host(group)])
            .await
            .map(drop)
    };
    let nodes = citus::nodes(db).await?;
    let mode = match stage {
        Stage::Joining => {
            call("citus_add_node", name, "").await?;
            call("citus_set_node_property", name, ", 'shouldhaveshards', true").await?;
            // Without workers, Citus puts shards on the coordinator. The next rebalance moves them.
            if nodes.keys().all(|it| it == COORDINATOR || it == name) {
                call("citus_set_node_property", COORDINATOR, ", 'shouldhaveshards', false").await?;
            }
            return Ok(());
        }
        Stage::Draining if nodes.contains_key(name) => "auto",
        Stage::DrainingBlocked if nodes.contains_key(name) => "block_writes",
        Stage::Active | Stage::Draining | Stage::DrainingBlocked => return Ok(()),
    };
    if nodes.keys().all(|it| it == COORDINATOR || it == name) {
        call("citus_set_node_property", COORDINATOR, ", 'shouldhaveshards', true").await?;
    }
    call("citus_drain_node", name, &format!(", '{mode}'")).await?;
    db.batch("CALL citus_cleanup_orphaned_resources()").await?;
    // This fails if the worker still has the only copy of a shard.
    call("citus_remove_node", name, "").await
}
