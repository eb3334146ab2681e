//! TLS towards applications and browsers: this node's certificate, and the CAs of clients.
//!
//! ```text
//! [tls] of quorate.toml ─┬─▶ own certificate ─────────────▶ web port, gateway
//! the cluster's CA ──────┘
//! [tls] of quorate.toml ─┬─▶ clients' CAs and revocations ─▶ gateway
//! the cluster document ──┘
//! ```

mod clients;
mod own;
pub(crate) mod pem;
mod revocation;

use std::sync::Arc;
use std::time::{Duration, Instant, SystemTime};

use anyhow::{Context, Result};
use quorate_agent::features::vitals::Host;
use quorate_agent::{Agent, Node};
use quorate_core::finding::Finding;
use quorate_core::gateway::{Gateway, TlsVersion};
use quorate_core::state::State;
use quorate_core::status::TlsFiles;
use quorate_gateway::{Tls, TlsSource};
use rustls::ServerConfig;
use rustls::version::TLS13;
use tokio::sync::watch;

pub(crate) use self::clients::ClientTrust;
use self::own::OwnCertificate;
use crate::config::{Config, TlsFile};

/// Pause between two reads of the files.
const FILES_EVERY: Duration = Duration::from_secs(60);
/// Pause between two certificates from the cluster's CA.
const ISSUE_EVERY: Duration = Duration::from_secs(24 * 3600);

/// Sets the certificates of both ports and keeps them current. Unusable files are an error at the
/// start; later, their last good content stays in use. Returns the problems, as they change.
///
/// # Errors
/// When the files of the configuration cannot be used.
pub fn set_certificates(
    config: &Config,
    agent: &Agent,
    gateway: &Arc<TlsSource>,
    web: &Arc<TlsSource>,
) -> Result<watch::Receiver<Vec<Finding>>> {
    let mut states = agent.node.parts.consensus.watch();
    let mut keeper = Keeper {
        files: Files::read(&config.file.tls.clone().unwrap_or_default())?,
        issued: None,
        config: config.clone(),
        node: Arc::clone(&agent.node),
        vitals: Arc::clone(&agent.vitals),
        gateway: Arc::clone(gateway),
        web: Arc::clone(web),
    };
    let state = Arc::clone(&states.borrow_and_update());
    let (findings, shown) = watch::channel(keeper.update(&state));
    let version_of = |state: &State| (state.document_version(), state.ca.certificate.clone());
    let mut version = version_of(&state);
    quorate_tasks::spawn("certificates", async move {
        loop {
            let changed = states.wait_for(|state| version_of(state) != version);
            if matches!(tokio::time::timeout(FILES_EVERY, changed).await, Ok(Err(_))) {
                return std::future::pending().await;
            }
            let state = Arc::clone(&states.borrow_and_update());
            version = version_of(&state);
            let unread = keeper.read_files().await.err().map(|error| keeper.unusable(&error));
            findings.send_replace(unread.into_iter().chain(keeper.update(&state)).collect());
        }
    });
    Ok(shown)
}

/// A time in milliseconds since 1970.
pub fn unix_millis(at: SystemTime) -> u64 {
    at.duration_since(SystemTime::UNIX_EPOCH).unwrap_or_default().as_millis() as u64
}

/// TLS for a web port, with a new certificate of the cluster's CA.
///
/// # Errors
/// If the CA's certificate or key is damaged.
pub fn issue_for_web(certificate: &str, key: &str, hosts: &[String]) -> Result<Tls> {
    for_web(&OwnCertificate::issue(certificate, key, hosts)?)
}

/// Checks that a gateway could use these files.
pub(crate) fn check_files(files: &TlsFile) -> Result<()> {
    Files::read(files).map(drop)
}

/// The content of a node's own files.
struct Files {
    own: Option<OwnCertificate>,
    clients: ClientTrust,
}

impl Files {
    fn read(files: &TlsFile) -> Result<Self> {
        let own = match (&files.certificate, &files.key) {
            (Some(certificate), Some(key)) => Some(OwnCertificate::read(certificate, key)?),
            (None, None) => None,
            _ => anyhow::bail!("set both tls.certificate and tls.key, or neither"),
        };
        Ok(Self { own, clients: ClientTrust::read(files)? })
    }
}

/// A certificate of the cluster's CA, with its names, the CA's certificate and the time of its issue.
type Issued = (OwnCertificate, Vec<String>, String, Instant);

struct Keeper {
    files: Files,
    issued: Option<Issued>,
    config: Config,
    node: Arc<Node>,
    vitals: Arc<Host>,
    gateway: Arc<TlsSource>,
    web: Arc<TlsSource>,
}

impl Keeper {
    async fn read_files(&mut self) -> Result<()> {
        let Some(files) = self.config.file.tls.clone() else { return Ok(()) };
        self.files = tokio::task::spawn_blocking(move || Files::read(&files)).await??;
        Ok(())
    }

    /// Gives both ports their present settings.
    fn update(&mut self, state: &State) -> Vec<Finding> {
        let (wanted, mut findings) = (state.document().gateway.clone(), Vec::new());
        let of_document = ClientTrust::of_document(&wanted);
        let of_document = of_document.inspect_err(|error| findings.push(self.unusable(error)));
        // Without the document's revocations, no certificate can be trusted.
        let of_document = of_document.ok().filter(|_| !state.cluster_id.is_empty());
        let added = of_document.as_ref().map(|it| self.files.clients.hash_beyond(it));
        let trust = of_document.map(|it| it.with(&self.files.clients)).unwrap_or_default();
        findings.extend(trust.expiry(self.node.parts.me, SystemTime::now()));
        let set = self.own(state, &wanted).and_then(|own| {
            let Some(own) = own else { return Ok(()) };
            self.gateway.set(Some(for_gateway(&own, &wanted, trust)?));
            self.web.set(Some(for_web(&own)?));
            let client_trust = added.unwrap_or_default();
            let files = TlsFiles { issuer: own.issuer, client_trust };
            self.vitals.set_front_certificate(own.until, files);
            Ok(())
        });
        findings.extend(set.err().map(|error| self.unusable(&error)));
        findings
    }

    /// `None` while this node has neither files nor the cluster's CA.
    fn own(&mut self, state: &State, wanted: &Gateway) -> Result<Option<OwnCertificate>> {
        if self.files.own.is_some() || state.ca.key.is_empty() {
            return Ok(self.files.own.clone());
        }
        let names = hosts(&self.config, wanted);
        let ca = state.ca.certificate.clone();
        let is_current =
            |(_, had, by, at): &Issued| *had == names && *by == ca && at.elapsed() < ISSUE_EVERY;
        if !self.issued.as_ref().is_some_and(is_current) {
            let new = OwnCertificate::issue(&state.ca.certificate, &state.ca.key, &names);
            self.issued = Some((new.context("cannot issue one")?, names, ca, Instant::now()));
        }
        Ok(self.issued.as_ref().map(|(own, ..)| own.clone()))
    }

    fn unusable(&self, error: &anyhow::Error) -> Finding {
        let me = self.node.parts.me;
        tracing::warn!("cannot update the certificate for applications or clients' CAs: {error:#}");
        Finding::new("logins", "tls-unusable", format!("{me} cannot update its TLS: {error:#}"))
            .about(me)
            .remedy("Correct that. The node tries again every minute")
    }
}

/// The names and addresses by which applications and browsers reach this host.
fn hosts(config: &Config, wanted: &Gateway) -> Vec<String> {
    let advertised = config.file.advertise.trim_matches(['[', ']']).to_owned();
    let mut hosts = vec![advertised, "localhost".to_owned(), "127.0.0.1".to_owned()];
    let listen = &config.file.listen;
    let listens = [listen.gateway, listen.web].into_iter().chain(listen.gateway_also.clone());
    hosts.extend(
        listens.map(|at| at.ip()).filter(|ip| !ip.is_unspecified()).map(|ip| ip.to_string()),
    );
    hosts.push("::1".to_owned());
    hosts.extend(wanted.certificate_names.iter().cloned());
    let mut seen = std::collections::BTreeSet::new();
    hosts.retain(|host| seen.insert(host.clone()));
    hosts
}

fn for_gateway(own: &OwnCertificate, wanted: &Gateway, trust: ClientTrust) -> Result<Tls> {
    let builder = ServerConfig::builder_with_provider(provider());
    let builder = match wanted.tls_min_version {
        Some(TlsVersion::V1_3) => builder.with_protocol_versions(&[&TLS13])?,
        Some(TlsVersion::V1_2) | None => builder.with_safe_default_protocol_versions()?,
    };
    Ok(own.tls(builder.with_client_cert_verifier(trust.verifier()?), b"postgresql"))
}

/// The web port requests no client certificate: the admin token controls changes there.
fn for_web(own: &OwnCertificate) -> Result<Tls> {
    let builder = ServerConfig::builder_with_provider(provider());
    Ok(own.tls(builder.with_safe_default_protocol_versions()?.with_no_client_auth(), b"http/1.1"))
}

#[expect(deprecated, reason = "ring has no post-quantum key exchange: see SECURITY.md")]
pub(crate) fn provider() -> Arc<rustls::crypto::CryptoProvider> {
    Arc::new(rustls::crypto::ring::default_provider())
}
