//! Logins as PostgreSQL has them: sockets, maps, certificates and LDAP.

mod certificates;
mod ldap;
mod pki;
mod translation;

use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

use anyhow::{Context, Result, ensure};
use quorate_e2e::cluster::free_port;
use quorate_e2e::plain_server::PlainServer;
use quorate_e2e::{Cluster, limits, postgres};
use serde_json::Value;

/// `psql` with nothing but this connection string.
fn psql(connection: &str, sql: &str) -> Result<Command> {
    let mut psql = Command::new(postgres::bin_dir()?.join("psql"));
    psql.env_clear().env("HOME", "/nonexistent").current_dir("/").stdin(Stdio::null());
    psql.arg(format!("gssencmode=disable connect_timeout=20 {connection}")).args(["-XwAtc", sql]);
    Ok(psql)
}

/// Whether a command has succeeded, and all its output.
fn outcome(command: &mut Command) -> Result<(bool, String)> {
    let output = command.output().with_context(|| format!("cannot run {command:?}"))?;
    let said = String::from_utf8_lossy(&[output.stdout, output.stderr].concat()).trim().to_owned();
    Ok((output.status.success(), said))
}

/// Restarts a node with a changed `quorate.toml`.
fn reconfigure(cluster: &mut Cluster, node: &str, change: impl Fn(String) -> String) -> Result<()> {
    let file = cluster.node(node)?.dir().join("quorate.toml");
    cluster.stop_quorate(node)?;
    std::fs::write(&file, change(std::fs::read_to_string(&file)?))?;
    cluster.restart(node)?;
    cluster.wait_writer_within(limits::START).map(drop)
}

/// Gives `n1` a Unix socket. Returns its directory, which the node creates.
fn add_socket(cluster: &mut Cluster) -> Result<PathBuf> {
    let dir = cluster.dir().join("socket");
    let listen = format!("[listen]\nsocket = {:?}", dir.display().to_string());
    reconfigure(cluster, "n1", |text| text.replace("[listen]", &listen))?;
    Ok(dir)
}

/// Waits until a finding exists, or is gone. Returns it, or else nothing.
fn wait_finding(cluster: &Cluster, id: &str, exists: bool) -> Result<String> {
    cluster.wait_until(limits::RECOVER, &format!("whether {id} is found: {exists}"), || {
        let all = cluster.command("n1", &["status"]).ok()?["findings"].as_array()?.clone();
        let found = all.iter().find(|finding| finding["id"] == id).map(Value::to_string);
        (found.is_some() == exists).then(|| found.unwrap_or_default())
    })
}

/// A PostgreSQL with TLS, whose take-over is only checked.
struct Former {
    server: PlainServer,
    port: u16,
}

impl Former {
    fn start(cluster: &Cluster, bin: &Path, pki: &pki::Pki) -> Result<Self> {
        let port = free_port()?;
        let mut settings = vec![format!("port={port}")];
        settings.extend(["listen_addresses=127.0.0.1", "ssl=on"].map(str::to_owned));
        let files = [("cert", "server.crt"), ("key", "postgres.key"), ("ca", "ca.crt")];
        settings.extend(files.map(|(what, name)| format!("ssl_{what}_file={}", pki.at(name))));
        Ok(Self {
            server: PlainServer::start(bin, &cluster.dir().join("former"), &[], &settings)?,
            port,
        })
    }

    /// Writes files into the data directory, and waits until the server has read them.
    fn load(&self, files: &[(&str, &str)]) -> Result<()> {
        for (name, text) in files {
            let path = self.server.socket_dir().join("data").join(name);
            std::fs::write(&path, text)?;
            std::fs::set_permissions(path, std::os::unix::fs::PermissionsExt::from_mode(0o644))?;
        }
        let loaded = || self.server.sql(&["SELECT pg_conf_load_time()"]);
        let before = loaded()?;
        self.server.sql(&["SELECT pg_reload_conf()"])?;
        let began = std::time::Instant::now();
        while loaded()? == before {
            ensure!(began.elapsed() < limits::RECOVER, "the server does not reload");
        }
        Ok(())
    }

    /// The JSON of `quorate init --take-over --check`.
    fn check(&self, cluster: &Cluster, accepted: &[&str], pki: &pki::Pki) -> Result<Value> {
        let mut check = Command::new(cluster.binary().path());
        check.args(["init", "--check", "--json", "--name", "old", "--advertise", "127.0.0.1"]);
        check.args(["--link", "127.0.0.1:0", "--web", "127.0.0.1:0", "--take-over"]);
        check
            .arg(self.server.socket_dir().join("data"))
            .arg("--dir")
            .arg(cluster.dir().join("old"));
        check.args(accepted.iter().flat_map(|word| ["--accept", word]));
        let output =
            check.env("PGUSER", "postgres").env("LDAPTLS_CACERT", pki.at("ca.crt")).output()?;
        let report = serde_json::Deserializer::from_slice(&output.stdout).into_iter().next();
        Ok(report.with_context(|| format!("no report: {output:?}"))??)
    }
}

/// A cluster document with the settings about logins of a check's document.
fn logins_of(check: &Value) -> Result<String> {
    let gateway = check["document"]["gateway"].as_object();
    let mut gateway = gateway.with_context(|| format!("no document: {check:#}"))?.clone();
    let names = ["access", "maps", "ldap", "client_ca", "client_crl", "tls_min_version"];
    gateway.retain(|name, _| names.contains(&name.as_str()));
    Ok(toml::to_string(&serde_json::json!({ "gateway": gateway }))?)
}
