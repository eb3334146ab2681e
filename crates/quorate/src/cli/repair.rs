//! `quorate repair`: replaces damaged pages from good copies, one node at a time.

use std::collections::BTreeSet;
use std::fmt::Write;

use anyhow::Result;
use quorate_api::cluster::SwitchoverRequest;
use quorate_api::scrub::{
    PlanRepair, PlannedPage, RepairNode, RepairPlan, RepairRequest, RepairStep, Repaired,
};
use quorate_api::status::ClusterStatus;
use quorate_core::scrub::pages;
use quorate_core::{NodeId, visible};
use serde_json::json;

use super::api_client::{self, Failure};
use super::operate::{confirm, fetch_status, hand_over, wait_following};
use super::waiting::Wait;
use super::{Global, unlogged};

/// Seconds without progress after which a switchover or a standby's return has failed.
const STEP_WAIT: u64 = 60;
/// Pages that the plan names. `--json` has all.
const SHOWN_MAX: usize = 20;
/// Steps beyond the first plan's, for pages that were changing.
const MORE_STEPS_MAX: usize = 2;

/// `quorate repair`.
pub(crate) async fn repair(global: &Global, dry_run: bool, yes: bool) -> Result<()> {
    let mut plan = api_client::call::<PlanRepair>(global, ()).await?;
    let first = plan.clone();
    let mut repairs = Vec::new();
    if !plan.steps.is_empty() {
        tell(global, &picture(&plan));
    }
    if !dry_run && !plan.steps.is_empty() {
        if plan.steps.iter().any(|step| matches!(step, RepairStep::Switchover { .. })) {
            unlogged::warn(global, "the switchover").await;
        }
        confirm("Repair these pages?", yes)?;
        for _ in 0..first.steps.len() + MORE_STEPS_MAX {
            let Some(step) = plan.steps.first().copied() else { break };
            repairs.extend(Box::pin(take(global, step)).await?);
            plan = api_client::call::<PlanRepair>(global, ()).await?;
        }
    }
    if global.json {
        let repairs: Vec<_> =
            repairs.iter().map(|(node, it)| json!({ "node": node, "result": it })).collect();
        println!("{:#}", json!({ "plan": first, "repairs": repairs, "left": plan }));
    }
    if plan.pages.is_empty() && plan.obstacles.is_empty() {
        tell(global, "no node knows of a damaged page. `quorate scrub` looks for more");
        return Ok(());
    }
    if !dry_run || plan.steps.is_empty() {
        tell(global, &picture(&RepairPlan { steps: Vec::new(), ..plan.clone() }));
    }
    tell(global, &advice(&plan, &fetch_status(global).await?));
    Err(Failure::Refused("damaged pages are left".to_owned()).into())
}

fn tell(global: &Global, text: &str) {
    let text = visible::lines(text.trim_end());
    match (text.is_empty(), global.json) {
        (true, _) => {}
        (false, true) => eprintln!("{text}"),
        (false, false) => println!("{text}"),
    }
}

async fn take(global: &Global, step: RepairStep) -> Result<Option<(NodeId, Repaired)>> {
    match step {
        RepairStep::Replace { node } => {
            eprintln!("repairing {node}");
            let done = api_client::call::<RepairNode>(global, RepairRequest { node }).await?;
            tell(global, &repaired(node, &done));
            wait_following(global, node, STEP_WAIT).await?;
            Ok(Some((node, done)))
        }
        RepairStep::Switchover { node } => {
            let former = fetch_status(global).await?.writer;
            let request = SwitchoverRequest { to: Some(node), allow_unfit: false };
            let step = Global { is_step: true, ..global.clone() };
            hand_over(&step, request, Wait::WithoutProgress(STEP_WAIT)).await?;
            if let Some(former) = former {
                wait_following(global, former, STEP_WAIT).await?;
            }
            Ok(None)
        }
    }
}

fn repaired(node: NodeId, done: &Repaired) -> String {
    let mut text = format!("{node} replaced {}", pages(done.replaced.len() as u64));
    if !done.replaced.is_empty() {
        let Repaired { away_ms, saved_in, .. } = done;
        let _ = write!(
            text,
            " in a restart of {away_ms} ms. The damaged bytes are in {saved_in} there"
        );
    }
    if done.changed > 0 {
        let _ = write!(text, ". It left {} alone that had changed meanwhile", pages(done.changed));
    }
    text
}

fn picture(plan: &RepairPlan) -> String {
    let mut text = String::new();
    for PlannedPage { node, damaged, source } in plan.pages.iter().take(SHOWN_MAX) {
        let source = match source {
            Some(source) => format!("{source} has a good copy"),
            None if plan.obstacles.contains_key(node) => "it cannot be repaired now".to_owned(),
            None => "no node has a good copy".to_owned(),
        };
        let _ = writeln!(text, "{node} has {} in {damaged}: {source}", damaged.flaw.words());
    }
    if let more @ 1.. = plan.pages.len().saturating_sub(SHOWN_MAX) {
        let _ = writeln!(text, "and {more} more");
    }
    for (node, why) in &plan.obstacles {
        let _ = writeln!(text, "{node}: {why}");
    }
    for (node, why) in &plan.worn_disks {
        let _ = writeln!(text, "warning: {node} needs a new disk, because {why}");
    }
    for (step, number) in plan.steps.iter().zip(1..) {
        let _ = match step {
            RepairStep::Replace { node } => {
                writeln!(
                    text,
                    "{number}. Restart PostgreSQL on {node}, and replace its pages meanwhile."
                )
            }
            RepairStep::Switchover { node } => writeln!(text, "{number}. Switch over to {node}."),
        };
    }
    text
}

/// What may help with the pages of which no node has a good copy.
fn advice(plan: &RepairPlan, status: &ClusterStatus) -> String {
    let lost = plan.pages.iter().filter(|it| it.source.is_none());
    let lost = lost.filter(|it| !plan.obstacles.contains_key(&it.node));
    let relations: BTreeSet<_> = lost.map(|it| it.damaged.relation.as_deref()).collect();
    let mut text = String::new();
    for relation in relations.into_iter().take(SHOWN_MAX) {
        let index = relation.and_then(|it| it.strip_prefix("index ")?.rsplit_once(" in database "));
        let what = relation.unwrap_or("that relation");
        let _ = match (index, &status.backups) {
            (Some((index, database)), _) => {
                writeln!(text, "In database {database}, run: REINDEX INDEX CONCURRENTLY {index};")
            }
            (None, Some(backups)) => writeln!(
                text,
                "A backup may have the rows of {what}, because backups verify checksums: {}. \
                 `quorate restore` starts a server with them",
                backups.reach()
            ),
            (None, None) => writeln!(
                text,
                "The cluster has no archive, so only a backup of your own can have the rows of {what}. \
                 See `quorate alerts runbook page-damaged`"
            ),
        };
    }
    text
}
