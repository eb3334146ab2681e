//! Keeps this node's certificate valid, and its trusted CAs those of the replicated state.
//!
//! Each node signs its own certificate, because the CA's key is part of that state.

use std::collections::BTreeSet;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context, Result, anyhow, ensure};
use quorate_agent::Agent;
use quorate_agent::shared::background::Task;
use quorate_api::link::{NodeTrust, TrustReport};
use quorate_core::NodeId;
use quorate_core::state::{CertificateAuthority, Pins, State};
use quorate_link::{Authority, Identity, clock};
use tokio::sync::watch;
use tokio::task::spawn_blocking;
use tokio::time::timeout;

use crate::config::Config;
use crate::tls::unix_millis;
use crate::web::client::ask_node;

/// Pause between two looks at the certificate, in memory.
const LOOK_EVERY: Duration = Duration::from_millis(500);
/// The same in an idle cluster. Each step of a rotation ends the idle time.
const IDLE_LOOK_EVERY: Duration = Duration::from_secs(2);
/// Longest wait for another node's report.
const REPORT_WAIT: Duration = Duration::from_secs(5);

pub(super) struct OwnTrust {
    pub agent: Arc<Agent>,
    dir: PathBuf,
    problem: watch::Sender<Option<String>>,
}

impl OwnTrust {
    pub(super) fn new(agent: &Arc<Agent>, config: &Config) -> Self {
        let dir = config.identity_dir();
        Self { agent: Arc::clone(agent), dir, problem: watch::Sender::default() }
    }

    pub(super) async fn run(self: Arc<Self>) {
        loop {
            let updated = Box::pin(self.update()).await.map_err(|error| format!("{error:#}"));
            self.agent.node.background.note(Task::Certificate, &updated);
            let problem = updated.err();
            if self.problem.send_replace(problem.clone()).is_none()
                && let Some(error) = problem
            {
                tracing::error!(%error, "cannot renew the node's certificate for other nodes");
            }
            Box::pin(self.confirm_streams()).await;
            self.agent.node.parts.health.idle.pause(LOOK_EVERY, IDLE_LOOK_EVERY).await;
        }
    }

    pub(super) fn report(&self) -> TrustReport {
        let links = &self.agent.node.parts.links;
        let state = self.agent.node.parts.consensus.state();
        TrustReport {
            fingerprints: fingerprints(links.pins()),
            problem: self.problem.borrow().clone(),
            streams: state.nodes.keys().map(|peer| (*peer, links.stream_ids(*peer))).collect(),
            unconfirmed: links.unconfirmed().into_keys().collect(),
        }
    }

    pub(super) async fn report_of(&self, name: NodeId) -> Result<TrustReport> {
        if name == self.agent.node.parts.me {
            return Ok(self.report());
        }
        let asked =
            timeout(REPORT_WAIT, Box::pin(ask_node::<NodeTrust>(&self.agent.node, name, &())));
        asked.await.ok().context("it is silent")??.map_err(|problem| anyhow!(problem.1))
    }

    async fn update(&self) -> Result<()> {
        let parts = &self.agent.node.parts;
        let own = parts.links.identity();
        self.agent.vitals.set_certificate(unix_millis(own.expires_at()));
        let state = parts.consensus.state();
        if state.cluster_id.is_empty() {
            return Ok(());
        }
        // A node that replays the log passes through former CAs, which it must not trust again.
        if !agrees(&own, &state)
            && let Ok(confirmed) = parts.consensus.read().await
            && !agrees(&own, &confirmed)
        {
            let is_signed = own.ca_pem == confirmed.ca.certificate;
            let next = if is_signed { own } else { self.issue(&confirmed, &confirmed.ca)? };
            self.install(next.also_trusting(second_certificate(&confirmed))?).await?;
            tracing::info!("this node follows the rotation of the CA");
        } else if own.should_renew(clock::wall()) {
            // This needs no majority, which an expired certificate could not reach.
            let mut known = [&state.ca].into_iter().chain(&state.ca_rotation.second);
            let ca = known.find(|ca| ca.certificate == own.ca_pem).context("its CA is unknown")?;
            self.install(self.issue(&state, ca)?.also_trusting(own.second_ca_pem())?).await?;
            tracing::info!("this node renewed its certificate");
        }
        Ok(())
    }

    fn issue(&self, state: &State, ca: &CertificateAuthority) -> Result<Identity> {
        let me = self.agent.node.parts.me;
        ensure!(state.nodes.contains_key(&me), "this node is no longer in the cluster");
        Ok(Identity::issued_by(&authority(ca)?, me)?)
    }

    /// The disk comes first: a stage ends on this node's report, and a restart must not undo it.
    async fn install(&self, identity: Identity) -> Result<()> {
        let dir = self.dir.clone();
        let saved = spawn_blocking(move || identity.save(&dir).map(|()| identity)).await??;
        Ok(self.agent.node.parts.links.set_identity(&saved)?)
    }

    /// After a rotation, ends the streams that no member confirms as its own.
    async fn confirm_streams(&self) {
        let parts = &self.agent.node.parts;
        let state = parts.consensus.state();
        if state.ca_rotation.is_unused() || parts.links.pins().second.is_some() {
            return;
        }
        for (peer, streams) in parts.links.unconfirmed() {
            let mut confirmed = BTreeSet::new();
            if peer != parts.me && state.nodes.contains_key(&peer) {
                let report = self.report_of(peer).await.ok();
                let Some(ids) = report.and_then(|mut it| it.streams.remove(&parts.me)) else {
                    continue;
                };
                confirmed = ids;
            }
            let ended = streams.keep_only(&confirmed);
            tracing::info!(%peer, ended, "checked the streams from before the rotation of the CA");
        }
    }
}

pub(super) fn authority(ca: &CertificateAuthority) -> Result<Authority> {
    Ok(Authority::from_pem(&ca.certificate, &ca.key)?)
}

/// The CAs that a state trusts.
pub(super) fn pins(state: &State) -> Result<Pins> {
    let fingerprint = |ca| authority(ca).map(|it| it.fingerprint());
    let second = state.ca_rotation.second.as_ref().map(fingerprint).transpose()?;
    Ok(Pins { signing: fingerprint(&state.ca)?, second })
}

pub(super) fn fingerprints(pins: Pins) -> Vec<String> {
    let hex = |bytes: [u8; 32]| bytes.map(|byte| format!("{byte:02x}")).concat();
    [pins.signing].into_iter().chain(pins.second).map(hex).collect()
}

fn agrees(identity: &Identity, state: &State) -> bool {
    identity.ca_pem == state.ca.certificate && identity.second_ca_pem() == second_certificate(state)
}

fn second_certificate(state: &State) -> Option<&str> {
    state.ca_rotation.second.as_ref().map(|ca| ca.certificate.as_str())
}
