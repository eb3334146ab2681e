//! What `cargo xtask bench stack` compares Quorate with.

use std::net::{Ipv4Addr, SocketAddr, TcpListener};
use std::path::{Path, PathBuf};
use std::time::Instant;

use anyhow::{Context, Result, ensure};
use quorate_e2e::plain_server::PlainServer;
use quorate_e2e::{limits, postgres};
use rustix::process::Pid;

use super::haproxy::HaProxy;
use super::pgbouncer::PgBouncer;
use super::rig::{Rig, TIDY, USER};
use super::{Options, database};

/// The settings that the benchmark gives every server. The others are PostgreSQL's defaults.
const COMMON: &str = "max_connections,shared_buffers,max_wal_size,checkpoint_timeout,autovacuum,\
                      shared_preload_libraries";
/// The address from which the HAProxy of another host connects to PgBouncer.
pub(crate) const ANOTHER_HOST: Ipv4Addr = Ipv4Addr::new(127, 0, 0, 2);
const STANDBYS: [&str; 2] = ["a", "b"];

/// A server without Quorate that has pgbench's tables in the lived-in database.
pub(crate) struct Primary {
    server: PlainServer,
    address: SocketAddr,
}

impl Primary {
    /// Starts it in a new directory beside the rig's nodes.
    pub(crate) fn start(rig: &Rig, options: &Options, bin: &Path, name: &str) -> Result<Self> {
        let address = TcpListener::bind("127.0.0.1:0")?.local_addr()?;
        let mut settings = common_settings(rig)?;
        settings.push("listen_addresses=127.0.0.1".to_owned());
        settings.push(format!("port={}", address.port()));
        let server = PlainServer::start(bin, &rig.dir().join(name), &[], &settings)?;
        server.sql(&[
            &format!("CREATE ROLE {USER} LOGIN"),
            &format!("CREATE DATABASE {USER} OWNER {USER}"),
        ])?;
        let mut pgbench = server.client("pgbench")?;
        pgbench.args(["-i", "-s", &options.scale.to_string(), "-U", USER, USER]);
        let filled = pgbench.status()?;
        ensure!(filled.success(), "pgbench -i ended with {filled}");
        database::create(address, options.tenants)?;
        Ok(Self { server, address })
    }

    /// Where it listens.
    pub(crate) fn address(&self) -> SocketAddr {
        self.address
    }

    /// Its data directory.
    pub(crate) fn data_dir(&self) -> PathBuf {
        self.server.socket_dir().join("data")
    }

    /// Offers TLS with a new certificate. Returns the settings with which PgBouncer uses that too.
    fn offer_tls(&self) -> Result<String> {
        // PostgreSQL's default names.
        let [key, certificate] = ["server.key", "server.crt"].map(|it| self.data_dir().join(it));
        let mut openssl = postgres::as_postgres(Path::new("openssl"))?;
        openssl.args(["req", "-x509", "-nodes", "-subj", "/CN=localhost"]);
        openssl.args(["-newkey", "ec", "-pkeyopt", "ec_paramgen_curve:P-256"]);
        openssl.arg("-keyout").arg(&key).arg("-out").arg(&certificate);
        let status = openssl.status().context("cannot run openssl: install that package")?;
        ensure!(status.success(), "openssl ended with {status}");
        self.server.sql(&["ALTER SYSTEM SET ssl = on", "SELECT pg_reload_conf()"])?;
        Ok(format!(
            "client_tls_sslmode = require\nclient_tls_key_file = {}\nclient_tls_cert_file = {}\n",
            key.display(),
            certificate.display()
        ))
    }

    /// Without them, a commit would wait for ever.
    fn wait_for_standbys(&self) -> Result<()> {
        let query = "SELECT count(*) FROM pg_stat_replication WHERE state = 'streaming'";
        let deadline = Instant::now() + limits::RECOVER;
        while self.server.sql(&[query])? != STANDBYS.len().to_string() {
            ensure!(Instant::now() < deadline, "the stack's standbys do not stream");
            std::thread::sleep(limits::POLL);
        }
        Ok(())
    }

    /// Resets the tables before runs that write.
    pub(crate) fn tidy(&self) -> Result<()> {
        let connect = format!("\\c {USER}");
        self.server.sql(&[&[connect.as_str()], &TIDY[..]].concat()).map(drop)
    }
}

/// Whether a connection between hosts has TLS.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Encryption {
    Off,
    On,
}

impl Encryption {
    /// The value with which libpq accepts nothing else.
    pub(crate) fn sslmode(self) -> &'static str {
        match self {
            Self::Off => "disable",
            Self::On => "require",
        }
    }
}

/// HAProxy, PgBouncer, and a primary whose commits wait for one of two standbys.
pub(crate) struct Stack {
    /// On the primary's host, and on another.
    haproxies: [HaProxy; 2],
    pgbouncer: PgBouncer,
    standbys: Vec<PlainServer>,
    pub(crate) primary: Primary,
}

impl Stack {
    /// Starts all parts. With encryption, the standbys have TLS, and HAProxy passes the clients' TLS
    /// through to PgBouncer.
    pub(crate) fn start(rig: &Rig, options: &Options, bin: &Path, tls: Encryption) -> Result<Self> {
        let sslmode = tls.sslmode();
        let primary = Primary::start(rig, options, bin, &format!("primary-{sslmode}"))?;
        let client_tls = match tls {
            Encryption::Off => String::new(),
            Encryption::On => primary.offer_tls()?,
        };
        let port = primary.address.port();
        let standby = |name| {
            let mut settings = common_settings(rig)?;
            settings.push(format!(
                "primary_conninfo=host=127.0.0.1 port={port} user=postgres application_name={name} \
                 sslmode={sslmode} sslcert=none"
            ));
            primary.server.standby(&rig.dir().join(format!("{name}-{sslmode}")), &settings)
        };
        let standbys = STANDBYS.into_iter().map(standby).collect::<Result<_>>()?;
        primary.wait_for_standbys()?;
        let rule = format!("ANY 1 ({})", STANDBYS.join(", "));
        let set = format!("ALTER SYSTEM SET synchronous_standby_names = '{rule}'");
        primary.server.sql(&[&set, "SELECT pg_reload_conf()"])?;
        let dir = primary.server.socket_dir();
        let program = options.pgbouncer.as_deref();
        let pgbouncer =
            PgBouncer::start(program, dir, (dir, port), options.pool, 1000, &client_tls)?;
        let haproxy = |source| HaProxy::start(dir, source, pgbouncer.address());
        let haproxies = [haproxy(Ipv4Addr::LOCALHOST)?, haproxy(ANOTHER_HOST)?];
        Ok(Self { haproxies, pgbouncer, standbys, primary })
    }

    /// Where clients connect on the primary's host.
    pub(crate) fn address(&self) -> SocketAddr {
        self.haproxies[0].address()
    }

    /// Where they connect on another host.
    pub(crate) fn other_address(&self) -> SocketAddr {
        self.haproxies[1].address()
    }

    /// The processes of HAProxy and PgBouncer.
    pub(crate) fn proxies(&self) -> Vec<Pid> {
        self.haproxies.iter().map(HaProxy::pid).chain([self.pgbouncer.pid()]).collect()
    }

    /// The data directories of all its servers.
    pub(crate) fn data_dirs(&self) -> impl Iterator<Item = PathBuf> {
        let standbys = self.standbys.iter().map(|server| server.socket_dir().join("data"));
        standbys.chain([self.primary.data_dir()])
    }

    /// Fails unless both standbys stream, and commits wait for either.
    pub(crate) fn check(&self) -> Result<()> {
        let query = "SELECT count(*) FROM pg_stat_replication WHERE sync_state = 'quorum'";
        let found = self.primary.server.sql(&[query])?;
        ensure!(found == STANDBYS.len().to_string(), "the stack has {found} synchronous standbys");
        Ok(())
    }
}

fn common_settings(rig: &Rig) -> Result<Vec<String>> {
    let query =
        format!("SELECT n || '=' || current_setting(n) FROM unnest('{{{COMMON}}}'::text[]) n");
    Ok(rig.sql(&query)?.into_iter().flatten().flatten().collect())
}
