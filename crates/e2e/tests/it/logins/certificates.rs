//! Clients' CAs in the cluster document, and certificates as people make them.

use anyhow::{Result, ensure};
use quorate_e2e::workload::sql_through;
use quorate_e2e::{Cluster, limits};

use super::pki::{CLIENTS, Pki};
use super::{outcome, psql, reconfigure, wait_finding};

/// Waits until a login through a node succeeds, or fails with these words.
fn expect(cluster: &Cluster, node: &str, options: &str, refusal: Option<&str>) -> Result<()> {
    let port = cluster.node(node)?.gateway().port();
    let login = format!(
        "hostaddr=127.0.0.1 port={port} dbname=postgres user=app sslmode=require {options}"
    );
    cluster.wait_until(limits::RECOVER, &format!("{login} gives {refusal:?}"), || {
        let (is_in, said) = outcome(&mut psql(&login, "SELECT 1").ok()?).ok()?;
        refusal.map_or(is_in, |words| !is_in && said.contains(words)).then_some(())
    })
}

#[test]
fn every_node_checks_certificates_by_the_document_and_reports_files_that_differ() -> Result<()> {
    let mut cluster = Cluster::of(2).without_fsync().start()?;
    let pki = Pki::create(&cluster)?;
    sql_through(cluster.login(), cluster.node("n1")?.gateway(), "CREATE ROLE app LOGIN")?;
    cluster
        .apply("n1", "[[gateway.access]]\naction = 'trust'\nclient_certificate = 'verify-ca'")?;
    let set = |cluster: &Cluster, name: &str, value: &str| {
        cluster.command_until_done("n1", &["config", "set", &format!("gateway.{name}"), value])
    };
    let (ann, with_key) = (pki.of_client("ann"), pki.text("ca.crt")? + &pki.text("ca.key")?);
    expect(&cluster, "n2", &ann, Some("certificate authentication failed"))?;
    cluster.refuses("n1", &["config", "set", "gateway.client_ca", &with_key], &["private key"])?;
    set(&cluster, "client_ca", &pki.text("ca.crt")?)?;
    expect(&cluster, "n2", &pki.of_client("revoked"), None)?;
    set(&cluster, "client_crl", &pki.text("old.crl")?)?;
    expect(&cluster, "n2", &ann, Some("alert"))?;
    wait_finding(&cluster, "revocation-list-expires", true)?;
    set(&cluster, "client_crl", &pki.text("all.crl")?)?;
    for (at, name) in CLIENTS.iter().enumerate() {
        expect(&cluster, "n2", &pki.of_client(name), (at >= 4).then_some("alert"))?;
    }
    wait_finding(&cluster, "revocation-list-expires", false)?;

    let of_cluster = cluster.dir().join("cluster.crt");
    let mut ca = std::process::Command::new(cluster.binary().path());
    std::fs::write(
        &of_cluster,
        outcome(ca.args(["ca", "--dir"]).arg(cluster.node("n1")?.dir()))?.1,
    )?;
    let balancer = format!(
        "{ann} host=db.example.com sslmode=verify-full sslrootcert={}",
        of_cluster.display()
    );
    expect(&cluster, "n2", &balancer, Some("does not match host name"))?;
    set(&cluster, "certificate_names", "['db.example.com']")?;
    expect(&cluster, "n2", &balancer, None)?;
    set(&cluster, "tls_min_version", "1.3")?;
    expect(
        &cluster,
        "n2",
        &format!("{ann} ssl_max_protocol_version=TLSv1.2"),
        Some("protocol version"),
    )?;

    // A server's certificate of version 1, with a key in the form of PKCS #1.
    let [certificate, key, strangers] =
        ["bob.crt", "bob.key", "strangers.crt"].map(|it| pki.at(it));
    let tls = format!(
        "\n[tls]\ncertificate = {certificate:?}\nkey = {key:?}\nclient_ca = {strangers:?}\n"
    );
    reconfigure(&mut cluster, "n2", |text| text + &tls)?;
    let verified = format!("{ann} host=bob sslmode=verify-full sslrootcert={}", pki.at("ca.crt"));
    expect(&cluster, "n2", &verified, None)?;
    // Quorate's own clients, such as other regions, must get past the handshake too.
    let (database, role) = ("postgres".to_owned(), "app".to_owned());
    let login = quorate_logical::Login { database, role, password: "none".to_owned() };
    let address = cluster.node("n2")?.gateway().to_string();
    let opened = quorate_logical::Connection::open(&address, &login);
    let refusal = tokio::runtime::Runtime::new()?.block_on(opened).err();
    ensure!(refusal.as_ref().is_some_and(quorate_logical::Error::is_answer), "{refusal:?}");
    ensure!(wait_finding(&cluster, "client-trust-differs", true)?.contains("on n2"));
    ensure!(wait_finding(&cluster, "certificate-issuers-differ", true)?.contains("CN=ca on n2"));
    set(&cluster, "client_ca", &(pki.text("ca.crt")? + &pki.text("strangers.crt")?))?;
    wait_finding(&cluster, "client-trust-differs", false)?;
    cluster.check_logs()?;

    cluster.stop_quorate("n2")?;
    let file = cluster.node("n2")?.dir().join("quorate.toml");
    let text = std::fs::read_to_string(&file)?;
    for (key, words) in [("locked.key", "has a passphrase"), ("ann.key", "not belong to the key")] {
        std::fs::write(&file, text.replace("bob.key", key))?;
        cluster.refuses("n2", &["run"], &[words])?;
    }
    Ok(())
}
