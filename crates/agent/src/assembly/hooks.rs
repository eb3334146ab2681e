//! Passes the calls of the loop and the term to the features. [`crate::hooks`] has their time limits.

use std::collections::BTreeMap;
use std::sync::Arc;

use quorate_core::region::RegionSummary;
use quorate_core::state::{Partner, Source, State};
use quorate_core::status::{Lag, NodeStatus, WriterStatus};
use quorate_core::{Lsn, NodeId, Term};
use quorate_postgres::Settings;
use quorate_postgres::transfer::Step;
use quorate_replication::{BoxFuture, Quorum, Target};
use tokio::task::JoinHandle;

use super::Agent;
use crate::database::Database;
use crate::features::backup::{self, seed};
use crate::features::follow::{self, FromSource, give};
use crate::features::pacing::Pacing;
use crate::features::slots::anchor;
use crate::features::slots::anchor::winner::Winner;
use crate::features::warm;
use crate::hooks::{
    CopyFailure, FeatureFacts, JobHooks, LoopHooks, Pacer, ProgressLines, Promotion, TermHooks,
};
use crate::wal::feed::Follow;

impl LoopHooks for Agent {
    fn facts(&self, state: &State) -> FeatureFacts {
        FeatureFacts {
            source_serves: self.following.source_serves(state),
            may_serve: self.following.may_serve(state),
            wants_restart: self.slots.anchor.wants_restart(state.authority.term),
        }
    }

    fn complete_status(&self, status: &mut NodeStatus, state: &State) {
        status.disk = self.slots.disk();
        status.carries = self.slots.anchor.reported();
        status.ready_slots = self.slots.anchor.ready_slots();
        status.anchor_restart_ms = self.slots.anchor.restart_ms();
        status.copying = self.backups.copying();
        status.backups = backup::facts(&self.backups, state);
        status.vitals = self.vitals.now();
        if let (Some(source), Some(database)) = (state.lead.source(), &self.node.parts.database) {
            self.following.correct(status, source, database.probes.streams());
        }
    }

    fn complete_writer_status(&self, status: &mut WriterStatus, released: Quorum) {
        status.lags = self.lags.judged(status.term);
        status.slots = self.slots.summary(status.term);
        status.writes_stopped = self.slots.writes_stopped();
        self.backups.complete(status, released);
        status.region = self.regions.report().map(RegionSummary::of).map(Box::new);
    }

    fn feed_target(&self, local: Follow, is_source: bool) -> Arc<dyn Target> {
        self.following.forget_feed();
        match is_source {
            true => Arc::new(FromSource { following: Arc::clone(&self.following), local }),
            false => Arc::new(local),
        }
    }

    fn before_new_data(&self) {
        self.slots.anchor.forget();
    }
}

impl JobHooks for Agent {
    fn before_start<'a>(&'a self, database: &'a Database) -> BoxFuture<'a, ()> {
        Box::pin(anchor::before_start(&self.slots, database))
    }

    fn promotion(&self, database: &Arc<Database>, state: &State) -> Box<dyn Promotion> {
        Box::new(Winner::new(&self.slots, database, state))
    }

    fn copy_target(&self, writer: (NodeId, Term)) -> Arc<dyn Target> {
        follow::writer_target(&self.following, writer)
    }

    fn copy_from_archive<'a>(
        &'a self,
        database: &'a Database,
        report: ProgressLines,
    ) -> BoxFuture<'a, bool> {
        Box::pin(seed::from_archive(&self.backups, database, report))
    }

    fn copied_without_archive(&self) {
        seed::allow_again(&self.backups);
    }

    fn copy_from_source<'a>(
        &'a self,
        database: &'a Database,
        from: (&'a Source, &'a Settings),
        progress: Box<dyn FnMut(Step) + Send>,
    ) -> BoxFuture<'a, Result<(), CopyFailure>> {
        Box::pin(follow::clone(&self.following, database, from, progress))
    }
}

impl TermHooks for Agent {
    fn start_pacing(&self, term: Term) -> (Arc<dyn Pacer>, JoinHandle<()>) {
        Pacing::start(&self.node, &self.lags, term)
    }

    fn lags(&self, term: Term) -> BTreeMap<NodeId, Lag> {
        self.lags.now(term)
    }

    fn warm_successor(&self, target: Option<NodeId>) -> BoxFuture<'_, ()> {
        Box::pin(warm::before_switchover(&self.buffers, target))
    }

    fn save_slots(&self) -> BoxFuture<'_, ()> {
        Box::pin(anchor::before_switchover(&self.slots))
    }

    fn handover_obstacles<'a>(&'a self, to: &'a Partner) -> BoxFuture<'a, Vec<String>> {
        Box::pin(give::obstacles(&self.following, to))
    }

    fn hand_over_wal<'a>(
        &'a self,
        to: &'a Partner,
        last_commit: BoxFuture<'a, Result<(), String>>,
    ) -> BoxFuture<'a, Result<Lsn, String>> {
        Box::pin(give::last_wal(&self.following, to, last_commit))
    }
}
