//! Builds the cluster's status from the replicated state, the nodes' reports and the features.

use std::collections::BTreeMap;

use quorate_api::status::{ClusterStatus, Member};
use quorate_core::backup::ArchiveId;
use quorate_core::candidates::candidates;
use quorate_core::coordinator::ClusterView;
use quorate_core::findings::{Knowledge, claims, findings};
use quorate_core::forecast::forecast;
use quorate_core::status::WriterStatus;
use quorate_core::{NodeId, observed};
use quorate_link::clock;

use super::Agent;
use crate::features::{alerts, backup, regions};
use crate::node::wall_millis;

impl Agent {
    /// The cluster as this node sees it.
    pub fn status(&self) -> ClusterStatus {
        let parts = &self.node.parts;
        let state = parts.consensus.state();
        let raft = parts.consensus.status();
        let peers = parts.health.peers();
        let now = clock::now();
        let view =
            ClusterView { me: parts.me, now, state: &state, voters: &raft.voters, peers: &peers };
        let document = state.document();
        let writer = observed::writer(&view, raft.leader.is_some());
        // The last report of a lost writer about its standbys is outdated.
        let word = writer.and_then(|_| observed::writer_word(&view)).cloned();
        let word = word.map(|word| match self.node.reigning.borrow().as_ref().map(|r| r.term) {
            Some(term) if term == word.term => WriterStatus { lags: self.lags.now(term), ..word },
            Some(_) | None => word,
        });
        let nodes: BTreeMap<NodeId, Member> = state
            .nodes
            .iter()
            .map(|(name, node)| {
                let peer = peers.get(name).cloned().unwrap_or_default();
                let heard_ms = peer.heard.map(|at| now.since(at).as_millis() as u64);
                let spec = document.node(*name);
                let lag = word.as_ref().and_then(|w| w.lags.get(name)).copied();
                let lag = lag.or_else(|| self.following.node_lag(&state, peer.status.as_ref()?));
                let member = Member {
                    node: node.clone(),
                    role: spec.role,
                    contract: spec.contract(),
                    lag,
                    late_because: lag
                        .filter(|_| state.lead.leads())
                        .and_then(|lag| observed::late_because(&view, *name, &lag, word.as_ref())),
                    lately: self.lags.percentiles(*name).filter(|_| writer != Some(*name)),
                    heard_ms,
                    gone: peer.gone,
                    status: observed::word(&view, *name),
                };
                (*name, member)
            })
            .collect();
        let authority = state.authority.clone();
        let (at, because, breaches) =
            (wall_millis(), self.node.coordinator_reason(), parts.health.breaches());
        let (leader, view) = (raft.leader, &view);
        let knowledge = Knowledge { view, at, leader, because: &because, breaches: &breaches };
        let found = findings(knowledge);
        let claims = claims(knowledge, &found);
        let standing =
            |id| backup::standing(&state, word.as_ref(), id).filter(|_| state.lead.leads());
        let status = ClusterStatus {
            cluster_id: state.cluster_id.clone(),
            cluster_name: state.document().name.clone(),
            me: parts.me,
            at,
            term: authority.term,
            phase: authority.phase,
            writer,
            leader,
            voters: raft.voters.clone(),
            paused: state.paused,
            because,
            document_version: state.document_version(),
            candidates: candidates(view),
            failover_forecast_ms: forecast(view).map(|it| it.pause.as_millis() as u64),
            authority,
            warnings: Vec::new(),
            findings: Vec::new(),
            claims,
            breaches,
            alerts: alerts::told(&self.alerts, &state),
            backups: standing(ArchiveId::First),
            second_archive: standing(ArchiveId::Second),
            scrubs: state.scrubs.clone(),
            region: regions::summary(&document, word.as_ref()),
            follow: self.following.status(&state),
            nodes,
        };
        status.with_findings(found)
    }
}
