//! Carries over a server's TLS: its certificate, its clients' CAs, and its LDAP servers' CAs.

use std::path::{Path, PathBuf};

use anyhow::Result;
use quorate_core::gateway::{Gateway, TlsVersion};
use quorate_core::limits::PEM_BYTES_MAX;
use quorate_postgres::ServerOptions;

use super::facts::Facts;
use super::report::{Kind, Report};
use crate::config::{Config, Paths, TlsFile};
use crate::ldap;
use crate::tls::{ClientTrust, check_files, pem};

/// The settings of libldap, which PostgreSQL uses, on Debian and on Red Hat.
const LDAP_SETTINGS: [&str; 2] = ["/etc/ldap/ldap.conf", "/etc/openldap/ldap.conf"];
/// The system's CAs there, which every node trusts anyway.
const SYSTEM_CAS: [&str; 2] = ["/etc/ssl/certs/ca-certificates.crt", "/etc/pki/tls/"];

/// Copies of TLS files in the data directory, which a rewind would replace.
pub(super) type Copies = Vec<(PathBuf, Vec<u8>)>;

/// The node's `[tls]`: the server's certificate, so that clients which verify it go on trusting it, and
/// the files about clients that `gateway` lacks or that somebody renews.
pub(super) fn of_node(
    (facts, options): (&Facts, &ServerOptions),
    (config, gateway): (&Config, &Gateway),
    copies: &mut Copies,
    report: &mut Report,
) -> Option<TlsFile> {
    if !facts.has_tls() {
        return None;
    }
    let mut keep = |path: &mut PathBuf, name: &str| -> Result<()> {
        if path.starts_with(&options.data_dir) {
            let (content, _) = quorate_postgres::read_owned(options, path)?;
            *path = config.take_over_dir().join(name);
            copies.push((path.clone(), content));
        }
        Ok(())
    };
    let [certificate, key] = ["ssl_cert_file", "ssl_key_file"].map(|it| file(facts, options, it));
    let mut own = TlsFile { certificate, key, ..TlsFile::default() };
    let kept = check_files(&own).and_then(|()| {
        own.certificate.iter_mut().try_for_each(|path| keep(path, "server.crt"))?;
        own.key.iter_mut().try_for_each(|path| keep(path, "server.key"))
    });
    match (kept, &own.certificate) {
        (Err(error), _) => {
            let text = format!(
                "{error:#}. The gateway would show a certificate of the cluster's own CA, which \
                 clients that verify do not trust yet"
            );
            report.loss("certificate", text);
            own = TlsFile::default();
        }
        (Ok(()), path) => {
            let text = format!(
                "the gateway shows the server's certificate: renew it in {}. A new node shows one of \
                 the cluster's CA, until its [tls] names another",
                path.clone().unwrap_or_default().display()
            );
            report.add(Kind::Ok, text);
        }
    }
    let (_, mut clients) = of_clients(facts, options, report);
    if gateway.client_ca.is_some() {
        clients.client_ca = None;
        clients.client_crl.0.retain(|path| !path.starts_with(&options.data_dir));
    }
    let kept = clients.client_ca.iter_mut().try_for_each(|path| keep(path, "client-ca.crt"));
    let mut lists = clients.client_crl.0.iter_mut();
    if let Err(error) = kept.and(lists.try_for_each(|path| keep(path, "client.crl"))) {
        report.obstacle(format!("{error:#}. Move it out of the data directory, and reload"));
    }
    let all = TlsFile { certificate: own.certificate, key: own.key, ..clients };
    Some(all).filter(|all| *all != TlsFile::default())
}

/// Fills the section's settings about TLS, so that every node has them.
pub(super) fn of_cluster(
    (facts, options): (&Facts, &ServerOptions),
    gateway: &mut Gateway,
    report: &mut Report,
) {
    if !facts.has_tls() {
        return;
    }
    match facts.setting("ssl_min_protocol_version") {
        "TLSv1.3" => gateway.tls_min_version = Some(TlsVersion::V1_3),
        "TLSv1.2" => {}
        _ => report.loss(
            "tls",
            "the server accepts TLS before 1.2, and the gateway does not. Raise ssl_min_protocol_version",
        ),
    }
    // `of_node` reports the obstacles.
    let (trust, _) = of_clients(facts, options, &mut Report::new(&[]));
    let [authorities, lists] = trust.texts();
    if [&authorities, &lists].into_iter().flatten().any(|text| text.len() > PEM_BYTES_MAX) {
        let text = "the clients' CAs or revocation lists are too large for the cluster document. Each \
                    node that joins needs them in tls.client_ca and tls.client_crl";
        return report.add(Kind::Warning, text);
    }
    if authorities.is_some() {
        report.add(Kind::Ok, "the CAs of clients' certificates go into gateway.client_ca");
    }
    if lists.is_some() {
        let text = "today's revocation lists go into the cluster document. Give it each new one: \
                    `quorate config set gateway.client_crl \"$(cat FILE)\"`";
        report.add(Kind::Warning, text);
    }
    (gateway.client_ca, gateway.client_crl) = (authorities, lists);
}

/// The usable files about clients, with their content.
fn of_clients(
    facts: &Facts,
    options: &ServerOptions,
    report: &mut Report,
) -> (ClientTrust, TlsFile) {
    let none = (ClientTrust::default(), TlsFile::default());
    let Some(client_ca) = file(facts, options, "ssl_ca_file") else { return none };
    let alone = TlsFile { client_ca: Some(client_ca), ..TlsFile::default() };
    let lists = ["ssl_crl_file", "ssl_crl_dir"].map(|name| file(facts, options, name));
    let whole =
        TlsFile { client_crl: Paths(lists.into_iter().flatten().collect()), ..alone.clone() };
    match (ClientTrust::read(&alone), ClientTrust::read(&whole)) {
        (Err(error), _) => {
            report.loss("certificate", format!("{error:#}. No client could log in by certificate"));
            none
        }
        (Ok(trust), Err(error)) => {
            let text =
                format!("{error:#}. The gateway would let owners of revoked certificates in");
            report.loss("revocation", text);
            (trust, alone)
        }
        (_, Ok(trust)) => (trust, whole),
    }
}

fn file(facts: &Facts, options: &ServerOptions, setting: &str) -> Option<PathBuf> {
    let name = facts.setting(setting);
    (!name.is_empty()).then(|| options.data_dir.join(name))
}

/// Gives the directories the CAs that libldap uses on this host, and tries their servers.
pub(super) async fn try_directories(gateway: &mut Gateway, report: &mut Report) {
    let ca = ldap_ca().filter(|_| !gateway.ldap.is_empty());
    for (name, directory) in &mut gateway.ldap {
        let has_tls =
            directory.start_tls || directory.servers.iter().any(|it| it.starts_with("ldaps"));
        directory.ca = ca.clone().filter(|_| has_tls);
        let failures = ldap::Client::new(directory).check().await;
        let text = format!("the gateway cannot use {}", failures.join("; "));
        match failures.len() {
            0 => report.add(Kind::Ok, format!("the servers of gateway.ldap.{name} answer")),
            some if some < directory.servers.len() => report.add(Kind::Warning, text),
            _ => report.loss(
                "ldap",
                format!(
                    "{text}. So LDAP logins would fail. LDAPTLS_CACERT can name a CA for this check"
                ),
            ),
        }
    }
}

fn ldap_ca() -> Option<String> {
    let in_settings = |settings: &str| {
        let text = std::fs::read_to_string(settings).ok()?;
        let mut lines = text.lines().filter_map(|line| line.trim().split_once(char::is_whitespace));
        let (_, path) = lines.rfind(|(name, _)| name.eq_ignore_ascii_case("TLS_CACERT"))?;
        Some(path.trim().to_owned())
    };
    let path = std::env::var("LDAPTLS_CACERT").ok();
    let path = path.or_else(|| LDAP_SETTINGS.into_iter().find_map(in_settings))?;
    if SYSTEM_CAS.iter().any(|system| path.starts_with(system)) {
        return None;
    }
    let all = pem::certificates(&pem::read(Path::new(&path)).ok()?).ok()?;
    Some(pem::write("CERTIFICATE", all.iter().map(|it| &it[..])))
        .filter(|it| it.len() <= PEM_BYTES_MAX)
}
