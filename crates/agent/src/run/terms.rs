//! This node's part in the terms: its promise, its report, and its time as the writer.

use std::sync::Arc;

use quorate_core::node::Promise;
use quorate_core::report::Report;
use quorate_core::status::{Surrender, SurrenderReason};
use quorate_core::{Lsn, Moment, Rule, Term, TimelineId};
use quorate_postgres::{Promoted, history as timeline_history};

use super::messages::Handles;
use super::stream::Stream;
use crate::node::Node;
use crate::term::reign::Reign;

/// A timeline's history: where each ancestor ended, oldest first.
type Forks = Vec<(TimelineId, Lsn)>;

/// What this node has promised, reported, won and given up.
pub(super) struct Terms {
    /// The promise file's content.
    pub promise: Promise,
    /// Whether the local state has everything that consensus agreed on before this process began.
    pub current: bool,
    /// Where the frozen WAL ends, as reported in the present term.
    pub report: Option<Report>,
    /// This node's work as the writer.
    pub reign: Option<Reign>,
    /// The term that this node gave up, and why.
    pub surrender: Option<Surrender>,
    /// When this node last gave up a term.
    pub stepped_down: Option<Moment>,
    /// The last promotion: its term, its result, and the history of the new timeline.
    promoted: Option<(Term, Promoted, Forks)>,
    /// The term that ended with a handover to the cluster that follows, and the end of its commits.
    handed_over: Option<(Term, Lsn)>,
}

impl Terms {
    pub(super) fn read(node: &Node) -> std::io::Result<Self> {
        // `quorate init` creates the first node's file. A node that has just joined has none, and
        // may begin without, as it is in no commit rule yet.
        let promise = node.parts.promise.read()?.unwrap_or(Promise::Lost);
        Ok(Self {
            promise,
            current: false,
            report: None,
            reign: None,
            surrender: None,
            stepped_down: None,
            promoted: None,
            handed_over: None,
        })
    }

    /// Makes a promise durable (R2).
    pub(super) async fn promise(&mut self, node: &Arc<Node>, stream: &mut Stream, term: Term) {
        #[cfg(feature = "sabotage")]
        if crate::shared::sabotage::is("promise") {
            self.promise = Promise::Kept(term);
            return;
        }
        stream.dial_ahead(node);
        let shared = Arc::clone(node);
        let written = tokio::task::spawn_blocking(move || shared.parts.promise.write(term)).await;
        match written {
            Ok(Ok(())) => {
                self.promise = Promise::Kept(term);
                self.report = None;
                tracing::info!(%term, "promised to reject all earlier terms");
            }
            Ok(Err(e)) => tracing::error!(error = %e, %term, "cannot write the promise file"),
            Err(e) => tracing::error!(error = %e, %term, "cannot write the promise file"),
        }
    }

    /// Remembers a promotion, for the term that it begins.
    pub(super) fn note_promotion(&mut self, node: &Node, term: Term, promoted: Promoted) {
        let forks = self.history(node, &promoted);
        self.promoted = Some((term, promoted, forks));
    }

    /// Begins the work as the writer, or gives the term up if no promotion belongs to it.
    pub(super) fn begin_reign(
        &mut self,
        Handles { node, hooks, .. }: &Handles,
        term: Term,
        rule: &Rule,
    ) {
        let facts = self.promoted.clone().filter(|(t, _, _)| *t == term);
        if let Some((_, promoted, forks)) = facts {
            self.reign = Reign::begin(node, Arc::clone(hooks) as _, term, rule, promoted, forks);
        } else {
            self.surrender(node, term, SurrenderReason::BadPromotion);
        }
    }

    /// Stops answering clients, confirming commits and sending WAL as the writer.
    pub(super) fn fence(&mut self, node: &Node) {
        node.parts.gate.close();
        node.parts.aggregator.fence();
        node.parts.health.ask(None);
        node.reigning.send_replace(None);
        if let Some(reign) = self.reign.take() {
            self.handed_over = reign.handed_over.map(|end| (reign.own.term, end));
            tracing::warn!("fenced: this node no longer answers clients as the writer");
        }
    }

    pub(super) fn surrender(&mut self, node: &Node, term: Term, reason: SurrenderReason) {
        self.fence(node);
        let end = self.handed_over.filter(|(of, _)| *of == term).map(|(_, end)| end);
        tracing::warn!(%term, reason = reason.words(), "this node resigned as the writer");
        self.surrender = Some(Surrender { term, reason, released: true, end });
        self.stepped_down = Some(quorate_link::clock::now());
    }

    /// Reports that this fenced node has released its lease, if its switch of versions has ended the term.
    pub(super) fn release_former_term(&mut self, node: &Node) {
        let state = node.parts.consensus.state();
        if let Some(own) = state.authority.reigns.last().filter(|reign| reign.node == node.parts.me)
        {
            self.surrender = Some(Surrender {
                term: own.term,
                reason: SurrenderReason::Switchover,
                released: true,
                end: None,
            });
        }
    }

    /// The new timeline's history: that of the WAL before the promotion, and the fork itself.
    fn history(&self, node: &Node, promoted: &Promoted) -> Vec<(TimelineId, Lsn)> {
        let Some(report) = &self.report else {
            // This process began after the report. PostgreSQL's history file has the same.
            let Some(database) = &node.parts.database else { return Vec::new() };
            return timeline_history(&database.options, promoted.tli)
                .inspect_err(|e| tracing::error!(error = %e, "cannot read the timeline's history"))
                .unwrap_or_default();
        };
        let owner = report.owner();
        let mut forks: Vec<_> =
            report.forks.iter().copied().take_while(|(t, _)| *t != owner).collect();
        forks.push((owner, promoted.fork_lsn));
        forks
    }
}
