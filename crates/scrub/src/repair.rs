//! The writer's side of a repair: gathers the evidence for [`crate::plan`], and has a standby replace
//! its pages.

use std::collections::{BTreeMap, BTreeSet};

use quorate_api::scrub::{
    DamageRequest, EditDamage, PlannedPage, RepairPlan, RepairStep, Repaired, ReplacePages,
    ReplaceRequest, Replacement,
};
use quorate_core::candidates::candidates;
use quorate_core::coordinator::ClusterView;
use quorate_core::damage::{BadPage, DamagedPage, Flaw};
use quorate_core::scrub::{NAMED_MAX, PageState, ScrubChange};
use quorate_core::state::Change;
use quorate_core::{Lsn, NodeId, Term, damage, observed};

use crate::compare::look_of;
use crate::confirm::Owner;
use crate::members::Members;
use crate::plan::{Cluster, Evidence, Remedy, plan, remedy};
use crate::{Error, Peers, Scrubber};

/// Who wants a repair.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Asker {
    /// An operator.
    Operator,
    /// The cluster itself, which leaves a node alone that needs a new disk.
    Cluster,
    /// A drill, whose damage says nothing about the disk.
    Drill,
}

/// The damaged pages of all nodes, judged after one checkpoint.
#[derive(Default)]
struct Survey {
    pages: Vec<PlannedPage>,
    obstacles: BTreeMap<NodeId, String>,
    replacements: BTreeMap<NodeId, Vec<Replacement>>,
    healed: BTreeMap<NodeId, Vec<BadPage>>,
    /// The writer's outdated pages that have changed.
    spread: Vec<String>,
    redo: Lsn,
    lacks_checksums: bool,
}

impl<P: Peers> Scrubber<P> {
    /// On the writer's node: what a repair would do. Removes healed pages from the nodes' lists.
    ///
    /// # Errors
    /// If this node is not the writer, or its PostgreSQL fails.
    pub async fn plan_repair(&self, term: Term, asker: Asker) -> Result<RepairPlan, Error> {
        let _turn = self.turn.lock().await;
        let mut survey = Box::pin(survey(&mut Members::new(self, term))).await?;
        Ok(self.order(&mut survey, asker))
    }

    /// On the writer's node: replaces those of a standby's damaged pages that have a good copy.
    ///
    /// # Errors
    /// [`Error::Refused`] unless the plan has that step now.
    pub async fn repair(&self, term: Term, node: NodeId, asker: Asker) -> Result<Repaired, Error> {
        let _turn = self.turn.lock().await;
        let mut members = Members::new(self, term);
        let mut survey = Box::pin(survey(&mut members)).await?;
        let plan = self.order(&mut survey, asker);
        let Some(first) = plan.pages.iter().find(|page| page.node == node) else {
            return match plan.obstacles.get(&node) {
                Some(why) => Err(Error::Refused(format!("{node} is not repaired: {why}"))),
                None => Ok(Repaired::default()),
            };
        };
        if node == members.me() || !plan.steps.contains(&RepairStep::Replace { node }) {
            let other = if node == members.me() { "it is the writer" } else { "no copy is good" };
            let why = plan.obstacles.get(&node).map_or(other, String::as_str);
            return Err(Error::Refused(format!("{node} is not repaired: {why}")));
        }
        let pages = survey.replacements.remove(&node).unwrap_or_default();
        let replayed = members.flushed().await?;
        let request = ReplaceRequest { term, redo: survey.redo, replayed, pages };
        let repaired = self.ask::<ReplacePages>(node, &request).await;
        let repaired = repaired.map_err(|error| Error::OnNode(node, error.into()))?;
        if !repaired.replaced.is_empty() {
            let is_replaced = |it: &&PlannedPage| repaired.replaced.contains(&it.damaged.page);
            let first = plan.pages.iter().find(is_replaced).unwrap_or(first).damaged.to_string();
            let pages = repaired.replaced.len() as u64;
            self.record(ScrubChange::Repaired {
                node,
                pages,
                first,
                is_drill: asker == Asker::Drill,
            })
            .await;
        }
        Ok(repaired)
    }

    /// The work is done whether or not the cluster records it.
    async fn record(&self, change: ScrubChange) {
        if let Err(error) = self.node.commit(Change::Scrub { change }).await {
            tracing::warn!(error, "cannot record a repair's result");
        }
    }

    fn order(&self, survey: &mut Survey, asker: Asker) -> RepairPlan {
        self.node.with_view(|view| {
            let suitable = candidates(view).into_iter().filter(|it| it.suits_switchover());
            let cluster = Cluster {
                writer: view.me,
                successors: &suitable.map(|it| it.node).collect::<Vec<_>>(),
                spare: &view.state.data_nodes().filter(|node| can_spare(view, *node)).collect(),
                has_checksums: !survey.lacks_checksums,
                repairs: &view.state.scrubs.repairs,
                now: quorate_agent::node::wall_millis(),
                is_automatic: asker == Asker::Cluster,
            };
            let pages = std::mem::take(&mut survey.pages);
            plan(pages, std::mem::take(&mut survey.obstacles), &cluster)
        })
    }
}

/// Whether commits go on without a standby: under the present rule, or under one with fewer copies
/// that the cluster document allows.
fn can_spare(view: &ClusterView<'_>, node: NodeId) -> bool {
    let Some(writer) = observed::writer_word(view) else { return false };
    let (authority, document) = (&view.state.authority, view.state.document());
    let cohort = authority.cohort();
    let others = writer.standbys.keys().filter(|it| **it != node && cohort.contains(it));
    let holders: BTreeSet<NodeId> = others.copied().chain([view.me]).collect();
    let least = usize::from(document.least_copies(view.state.data_nodes().count()));
    authority.rules.iter().all(|rule| rule.is_commit_set(&holders))
        || holders.len() >= least && !document.sync_nodes.contains(&node)
}

async fn survey<P: Peers>(members: &mut Members<'_, P>) -> Result<Survey, Error> {
    let term = members.term;
    let edit = |remove| DamageRequest { term, add: Vec::new(), remove };
    let lists = members.ask::<EditDamage>(&members.all(), &edit(Vec::new())).await?;
    let mut listed: BTreeMap<BadPage, BTreeSet<NodeId>> = BTreeMap::new();
    for (node, known) in lists.iter().flat_map(|(node, all)| all.iter().map(move |it| (node, it))) {
        listed.entry(known.page.clone()).or_default().insert(*node);
    }
    let mut survey = Survey::default();
    if !listed.is_empty() {
        survey = Box::pin(judge_all(members, &lists, &listed)).await?;
    }
    for (node, healed) in std::mem::take(&mut survey.healed) {
        members.ask::<EditDamage>(&[node], &edit(healed)).await?;
    }
    if !survey.spread.is_empty() {
        let pages = survey.spread.iter().take(NAMED_MAX).cloned().collect();
        members.here.record(ScrubChange::Spread { pages }).await;
    }
    for (node, why) in &members.missed {
        if members.here.node.with_view(|view| damage::is_damaged(view, *node)) {
            survey.obstacles.insert(*node, why.clone());
        }
    }
    Ok(survey)
}

/// The damaged bytes are read before the checkpoint, so the good copies have every change that the
/// damage may have destroyed.
async fn judge_all<P: Peers>(
    members: &mut Members<'_, P>,
    lists: &BTreeMap<NodeId, Vec<DamagedPage>>,
    listed: &BTreeMap<BadPage, BTreeSet<NodeId>>,
) -> Result<Survey, Error> {
    let pages: Vec<BadPage> = listed.keys().cloned().collect();
    let owners = members.owners(pages.iter()).await?;
    let before = members.look(&members.all(), &pages).await?;
    let (redo, nodes) = members.checkpoint().await?;
    let after = members.look(&nodes, &pages).await?;
    let is_complete = members.missed.keys().all(|node| members.is_delayed(*node));
    let mut survey = Survey { redo, lacks_checksums: !after.has_checksums, ..Survey::default() };
    for (node, known) in lists.iter().flat_map(|(node, all)| all.iter().map(move |it| (*node, it)))
    {
        let Ok(index) = pages.binary_search(&known.page) else { continue };
        let (before, after) = (&before.copies[index], &after.copies[index]);
        let listed_on = &listed[&known.page];
        let evidence = Evidence { before, after, redo, is_complete, listed_on };
        let owner = &owners[&known.page.file];
        let relation = known.relation.clone().or_else(|| owner.name());
        let known = DamagedPage { relation, ..known.clone() };
        if *owner == Owner::Nothing && known.flaw != Flaw::Checksum {
            survey.healed.entry(node).or_default().push(known.page);
        } else if members.is_delayed(node) {
            let why = format!("a delayed standby needs older pages: run `quorate rebuild {node}`");
            survey.obstacles.insert(node, why);
            survey.pages.push(PlannedPage { node, damaged: known, source: None });
        } else {
            survey.add(node == members.me(), (node, known), &evidence);
        }
    }
    Ok(survey)
}

impl Survey {
    fn add(&mut self, is_writer: bool, (node, known): (NodeId, DamagedPage), seen: &Evidence<'_>) {
        let own = look_of(seen.after, node);
        let source = match remedy(node, known.flaw, seen) {
            Remedy::Healed => {
                // PostgreSQL rejects a wrong checksum, but builds on an outdated page.
                let was_accepted = matches!(known.flaw, Flaw::Outdated | Flaw::Missing);
                let is_used = own.is_some_and(|own| matches!(own.state, PageState::Intact(_)));
                self.spread
                    .extend((is_writer && was_accepted && is_used).then(|| known.to_string()));
                return self.healed.entry(node).or_default().push(known.page);
            }
            Remedy::From(source) => Some(source),
            Remedy::NoGoodCopy => None,
            Remedy::Later => {
                let why = "a page is changing, or another node is absent: try again later";
                self.obstacles.insert(node, why.to_owned());
                None
            }
        };
        if let (Some(source), Some(damaged)) = (source, own)
            && let Some(good) = look_of(seen.after, source)
        {
            let page = known.page.clone();
            let replacement = Replacement { page, damaged, source, good_hash: good.hash };
            self.replacements.entry(node).or_default().push(replacement);
        }
        self.pages.push(PlannedPage { node, damaged: known, source });
    }
}
