//! Compares the verifier with psql, on certificates from OpenSSL.

use std::path::Path;
use std::sync::Arc;

use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, PrivateKeyDer};
use rustls::sign::{CertifiedKey, SingleCertAndKey};
use rustls::{ServerConfig, SupportedProtocolVersion};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream};
use tokio::process::Command;
use tokio_rustls::TlsAcceptor;

use crate::{Conninfo, Trust, log_in};

/// The server's certificate, `sslrootcert`, `sslmode`, `host`, and words of the outcome.
const CASES: &str = "
    usual         ca         verify-full DB.test       accepted
    usual         ca         verify-full 127.0.0.1     accepted
    usual         ca         verify-full 0::1          accepted
    usual         ca         verify-full a.wild.test   accepted
    usual         ca         verify-full a.b.wild.test is not for
    usual         ca         verify-full wild.test     is not for
    usual         ca         verify-full ab.part.test  is not for
    usual         ca         verify-full common.test   is not for
    usual         ca         verify-full 127.0.0.2     is not for
    usual         ca         verify-ca   other.test    accepted
    usual         ca         require     other.test    accepted
    usual         manual     require     db.test       not trusted
    usual         manual     verify-ca   db.test       not trusted
    usual         usual      verify-ca   db.test       not trusted
    usual         missing    verify-ca   db.test       cannot use sslrootcert
    v1            ca         verify-full db.test       accepted
    v1            ca         verify-full other.test    is not for
    address-cn    ca         verify-full 127.0.0.1     accepted
    address-san   ca         verify-full db.test       accepted
    manual        manual     verify-full db.test       accepted
    manual        manual     verify-full other.test    is not for
    manual        ca         verify-full db.test       self-signed
    self-leaf     self-leaf  verify-full db.test       accepted
    self-v1       self-v1    verify-full db.test       accepted
    middle        ca         verify-full db.test       accepted
    by-middle     ca         verify-full db.test       accepted
    expired       ca         verify-ca   db.test       expired on
    expired-ca    expired-ca verify-ca   db.test       expired on
    by-expired-ca expired-ca verify-ca   db.test       expired on
    by-forger     ca         verify-ca   db.test       has not made its signature
    forger        ca         verify-ca   db.test       not trusted
    thief         ca         verify-ca   db.test       lacks the private key
    by-usual      ca         verify-ca   db.test       is no CA
    by-v1         ca         verify-ca   db.test       is no CA
    by-deep       ca         verify-ca   db.test       is no CA
    by-no-signer  ca         verify-ca   db.test       is no CA
    by-self-leaf  self-leaf  verify-ca   db.test       is no CA
    by-self-bare  self-bare  verify-ca   db.test       is no CA
    client        ca         verify-ca   db.test       not meant for TLS servers
    signer        ca         verify-ca   db.test       not meant for TLS servers
    critical      ca         verify-ca   db.test       extension 1.2.3.4
    by-limited    ca         verify-full db.test       accepted
    beyond        ca         verify-ca   other.test    name constraints
    beyond-cn     ca         verify-full other.test    name constraints";

#[tokio::test]
async fn certificates_are_judged_as_by_libpq() {
    let dir = tempfile::tempdir().unwrap();
    let script = include_str!("certificates.sh");
    let made = Command::new("sh").args(["-c", script]).current_dir(&dir).output().await.unwrap();
    assert!(made.status.success(), "{}", String::from_utf8_lossy(&made.stderr));
    for case in CASES.trim().lines() {
        for version in rustls::ALL_VERSIONS {
            compare(dir.path(), case, version).await;
        }
    }
}

#[test]
fn the_systems_roots_need_the_hosts_name() {
    let read = |text| Conninfo::read(text).unwrap();
    assert_eq!(read("sslrootcert=system").get("sslmode"), "verify-full");
    assert!(read("sslrootcert=system").tls().is_ok());
    assert!(read("sslrootcert=system sslmode=verify-ca").tls().is_err());
}

async fn compare(dir: &Path, case: &str, version: &'static SupportedProtocolVersion) {
    let words: Vec<_> = case.split_whitespace().collect();
    let [shown, root, mode, host, outcome @ ..] = &words[..] else { panic!("{case}") };
    let outcome = outcome.join(" ");
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = listener.local_addr().unwrap();
    let server = tokio::spawn(serve(listener, acceptor(&dir.join(shown), version)));
    let text = format!(
        "host={host} hostaddr=127.0.0.1 port={} user=a dbname=a sslmode={mode} sslrootcert={}.crt",
        address.port(),
        dir.join(root).display()
    );
    let psql = Command::new("psql").args(["-X", &text]).env("PGGSSENCMODE", "disable").output();
    let of_psql = String::from_utf8(psql.await.unwrap().stderr).unwrap();
    assert_eq!(of_psql.contains("accepted"), outcome == "accepted", "{case}: {of_psql}");

    let to = Conninfo::parse(&text).unwrap();
    let of_session = async { to.server()?.open().await }.await.err().unwrap().to_string();
    let tcp = TcpStream::connect(address).await.unwrap();
    let login = Box::pin(log_in(tcp, &to, host, Trust::Libpq, &[])).await;
    for said in [of_session, login.err().unwrap().to_string()] {
        assert!(said.contains(&outcome) && !said.contains("other error"), "{case}: {said}");
    }
    server.abort();
}

fn acceptor(name: &Path, version: &'static SupportedProtocolVersion) -> TlsAcceptor {
    #[expect(deprecated, reason = "ring has no post-quantum key exchange: see SECURITY.md")]
    let provider = Arc::new(rustls::crypto::ring::default_provider());
    let chain = CertificateDer::pem_file_iter(name.with_extension("chain")).unwrap();
    let key = PrivateKeyDer::from_pem_file(name.with_extension("key")).unwrap();
    let key = provider.key_provider.load_private_key(key).unwrap();
    let shown = SingleCertAndKey::from(CertifiedKey::new(chain.flatten().collect(), key));
    let config = ServerConfig::builder_with_provider(provider).with_protocol_versions(&[version]);
    Arc::new(config.unwrap().with_no_client_auth().with_cert_resolver(Arc::new(shown))).into()
}

/// Answers each startup packet that comes over TLS with the error "accepted".
async fn serve(listener: TcpListener, acceptor: TlsAcceptor) {
    while let Ok((mut tcp, _)) = listener.accept().await {
        let answer = async {
            tcp.set_nodelay(true)?;
            tcp.read_u64().await?;
            tcp.write_all(b"S").await?;
            let mut tls = acceptor.accept(tcp).await?;
            tls.read_u32().await?;
            tls.write_all(b"E\0\0\0\x1dSFATAL\0C28000\0Maccepted\0\0").await?;
            tls.shutdown().await
        };
        let _rejected = answer.await;
    }
}
