//! The certificate that this node shows to applications and browsers.

use std::path::Path;
use std::sync::Arc;

use anyhow::{Context, Result, ensure};
use quorate_gateway::Tls;
use quorate_link::Authority;
use quorate_wire::binding::Binding;
use rustls::pki_types::CertificateDer;
use rustls::server::WantsServerCert;
use rustls::sign::{CertifiedKey, SigningKey, SingleCertAndKey};
use rustls::{ConfigBuilder, ServerConfig};

use super::{pem, provider, unix_millis};
use crate::link_port::CERTIFICATE_VALIDITY;

const OTHER_KIND: &str = "Quorate cannot use this kind of key. Issue a certificate for a key of RSA \
                          with 2048 to 4096 bits, P-256, P-384 or Ed25519";

/// A certificate with its chain and key.
#[derive(Clone)]
pub(super) struct OwnCertificate {
    certified: Arc<CertifiedKey>,
    binding: Option<Binding>,
    /// When it expires, in milliseconds since 1970.
    pub until: Option<u64>,
    /// The name of its CA. `None`: it is self-signed.
    pub issuer: Option<String>,
}

impl OwnCertificate {
    pub(super) fn read(certificate: &Path, key: &Path) -> Result<Self> {
        let unusable = |path: &Path| format!("cannot use {}", path.display());
        let chain = pem::certificates(&pem::read(certificate)?);
        let chain = chain.with_context(|| unusable(certificate))?;
        let key = signing_key(&pem::read(key)?).with_context(|| unusable(key))?;
        Self::new(chain, key).with_context(|| unusable(certificate))
    }

    /// A new certificate of the cluster's CA.
    pub(super) fn issue(certificate: &str, key: &str, hosts: &[String]) -> Result<Self> {
        let authority = Authority::from_pem(certificate, key)?;
        let (chain, key) = authority.issue_front(hosts, CERTIFICATE_VALIDITY)?;
        let own = Self::new(pem::certificates(chain.as_bytes())?, signing_key(key.as_bytes())?)?;
        Ok(Self { issuer: Some("the cluster's CA".to_owned()), ..own })
    }

    /// Compares the keys itself, because rustls cannot read a certificate of version 1.
    fn new(chain: Vec<CertificateDer<'static>>, key: Arc<dyn SigningKey>) -> Result<Self> {
        let der = chain.first().context("the file holds no certificate")?.clone();
        let leaf = pem::parse(&der)?;
        ensure!(
            key.public_key().is_none_or(|public| *public == *leaf.public_key().raw),
            "its first certificate does not belong to the key. Put the server's certificate first, \
             and the intermediate ones after it"
        );
        Ok(Self {
            binding: Binding::of_certificate(&der),
            until: quorate_link::expires_at(&der).map(unix_millis),
            issuer: (leaf.issuer() != leaf.subject()).then(|| leaf.issuer().to_string()),
            certified: Arc::new(CertifiedKey::new(chain, key)),
        })
    }

    /// Completes the settings of a port that speaks `protocol`.
    pub(super) fn tls(
        &self,
        builder: ConfigBuilder<ServerConfig, WantsServerCert>,
        protocol: &[u8],
    ) -> Tls {
        let resolver = SingleCertAndKey::from(Arc::clone(&self.certified));
        let mut config = builder.with_cert_resolver(Arc::new(resolver));
        config.alpn_protocols = vec![protocol.to_vec()];
        Tls::new(config, self.binding.clone())
    }
}

fn signing_key(text: &[u8]) -> Result<Arc<dyn SigningKey>> {
    provider().key_provider.load_private_key(pem::private_key(text)?).ok().context(OTHER_KIND)
}

#[cfg(test)]
mod tests {
    use std::time::SystemTime;

    use super::*;

    #[test]
    fn the_expiry_of_a_certificate_is_known() {
        let authority = Authority::create("0123456789abcdef").unwrap();
        let hosts = ["localhost".to_owned()];
        let own = OwnCertificate::issue(authority.cert_pem(), authority.key_pem(), &hosts).unwrap();
        let expected = unix_millis(SystemTime::now() + CERTIFICATE_VALIDITY);
        let hour = 60 * 60 * 1000;
        assert!(own.until.unwrap().abs_diff(expected) < hour, "{:?}", own.until);
    }
}
