//! The certificate for applications and browsers: from files, or issued by the cluster's CA.

use std::path::Path;
use std::sync::Arc;
use std::time::{Duration, SystemTime};

use anyhow::{Context, Result};
use quorate_agent::Node;
use quorate_gateway::{Tls, TlsSource};
use quorate_link::Authority;
use quorate_wire::binding::Binding;
use rustls::ServerConfig;
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, PrivateKeyDer};
use rustls::server::WebPkiClientVerifier;

use crate::config::{Config, TlsFile};
use crate::link_port::CERTIFICATE_VALIDITY;

/// Pause between two reads of the certificate's files.
const FILES_EVERY: Duration = Duration::from_secs(60);
/// Pause between two certificates from the cluster's CA.
const ISSUE_EVERY: Duration = Duration::from_secs(24 * 3600);
/// Pause before another attempt while this node does not have the cluster's CA yet.
const AUTHORITY_WAIT: Duration = Duration::from_millis(200);

/// Sets the certificate of both ports and keeps it current. Unusable files are an error at the
/// start; later, the last good certificate stays in use.
///
/// # Errors
/// When the files of the configuration cannot be used.
pub fn set_certificates(
    config: &Config,
    node: &Arc<Node>,
    gateway: &Arc<TlsSource>,
    web: &Arc<TlsSource>,
) -> Result<()> {
    let (gateway, web) = (Arc::clone(gateway), Arc::clone(web));
    let this_node = Arc::clone(node);
    let set = move |shown: Shown| {
        this_node.vitals.set_front_certificate(shown.until);
        gateway.set(Some(shown.gateway));
        web.set(Some(shown.web));
    };
    if let Some(files) = config.file.tls.clone() {
        set(from_files(&files)?);
        quorate_tasks::spawn("certificates", async move {
            loop {
                tokio::time::sleep(FILES_EVERY).await;
                match from_files(&files) {
                    Ok(shown) => set(shown),
                    Err(error) => {
                        tracing::warn!("keeping the old certificate for applications: {error:#}");
                    }
                }
            }
        });
        return Ok(());
    }
    let hosts = hosts(config);
    let node = Arc::clone(node);
    quorate_tasks::spawn("certificates", async move {
        loop {
            let state = node.parts.consensus.state();
            if state.ca.key.is_empty() {
                tokio::time::sleep(AUTHORITY_WAIT).await;
                continue;
            }
            match issue_certificate(&state.ca.certificate, &state.ca.key, &hosts) {
                Ok(shown) => set(shown),
                Err(error) => {
                    tracing::warn!("cannot issue a certificate for applications: {error:#}");
                }
            }
            tokio::time::sleep(ISSUE_EVERY).await;
        }
    });
    Ok(())
}

/// A time in milliseconds since 1970.
pub fn unix_millis(at: SystemTime) -> u64 {
    at.duration_since(SystemTime::UNIX_EPOCH).unwrap_or_default().as_millis() as u64
}

/// One certificate, prepared for the gateway's port and the web port.
pub struct Shown {
    gateway: Tls,
    /// For the web port.
    pub web: Tls,
    /// When it expires, in milliseconds since 1970.
    until: Option<u64>,
}

/// The names and addresses by which applications and browsers reach this host.
fn hosts(config: &Config) -> Vec<String> {
    let advertised = config.file.advertise.trim_matches(['[', ']']).to_owned();
    let mut hosts = vec![advertised, "localhost".to_owned(), "127.0.0.1".to_owned()];
    for listens in [config.file.listen.gateway.ip(), config.file.listen.web.ip()] {
        if !listens.is_unspecified() {
            hosts.push(listens.to_string());
        }
    }
    hosts.push("::1".to_owned());
    hosts.dedup();
    hosts
}

pub fn issue_certificate(certificate: &str, key: &str, hosts: &[String]) -> Result<Shown> {
    let authority = Authority::from_pem(certificate, key)?;
    let (chain, key) = authority.issue_front(hosts, CERTIFICATE_VALIDITY)?;
    load_certificate(chain.as_bytes(), key.as_bytes(), None)
}

/// Checks that a gateway could use these files.
pub(crate) fn check_files(files: &TlsFile) -> Result<()> {
    from_files(files).map(drop)
}

fn from_files(files: &TlsFile) -> Result<Shown> {
    let read = |path: &Path| {
        std::fs::read(path).with_context(|| format!("cannot read {}", path.display()))
    };
    let client_ca = files.client_ca.as_deref().map(read).transpose()?;
    let (chain, key) = (read(&files.certificate)?, read(&files.key)?);
    load_certificate(&chain, &key, client_ca.as_deref())
        .with_context(|| format!("cannot use {}", files.certificate.display()))
}

fn load_certificate(chain: &[u8], key: &[u8], client_ca: Option<&[u8]>) -> Result<Shown> {
    let chain: Vec<_> = CertificateDer::pem_slice_iter(chain).collect::<Result<_, _>>()?;
    let leaf = chain.first().context("the file holds no certificate")?.clone();
    let key = PrivateKeyDer::from_pem_slice(key)?;
    let binding = Binding::of_certificate(&leaf);
    let shown = |client_ca, protocol: &[u8]| -> Result<Tls> {
        let mut config = server_config(chain.clone(), key.clone_key(), client_ca)?;
        config.alpn_protocols = vec![protocol.to_vec()];
        Ok(Tls::new(config, binding.clone()))
    };
    // The web port requests no client certificate: the admin token controls changes there.
    let (gateway, web) = (shown(client_ca, b"postgresql")?, shown(None, b"http/1.1")?);
    Ok(Shown { gateway, web, until: quorate_link::expires_at(&leaf).map(unix_millis) })
}

fn server_config(
    chain: Vec<CertificateDer<'static>>,
    key: PrivateKeyDer<'static>,
    client_ca: Option<&[u8]>,
) -> Result<ServerConfig> {
    let provider = Arc::new(rustls::crypto::ring::default_provider());
    let builder = ServerConfig::builder_with_provider(Arc::clone(&provider))
        .with_safe_default_protocol_versions()?;
    let builder = match client_ca {
        None => builder.with_no_client_auth(),
        Some(pem) => {
            let mut roots = rustls::RootCertStore::empty();
            for authority in CertificateDer::pem_slice_iter(pem) {
                roots.add(authority?)?;
            }
            // Clients without a certificate can still log in with a password.
            let verifier = WebPkiClientVerifier::builder_with_provider(Arc::new(roots), provider);
            builder.with_client_cert_verifier(verifier.allow_unauthenticated().build()?)
        }
    };
    Ok(builder.with_single_cert(chain, key)?)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_expiry_of_a_certificate_is_known() {
        let authority = Authority::create("0123456789abcdef").unwrap();
        let hosts = ["localhost".to_owned()];
        let shown = issue_certificate(authority.cert_pem(), authority.key_pem(), &hosts).unwrap();
        let expected = unix_millis(SystemTime::now() + CERTIFICATE_VALIDITY);
        let hour = 60 * 60 * 1000;
        assert!(shown.until.unwrap().abs_diff(expected) < hour, "{:?}", shown.until);
    }
}
