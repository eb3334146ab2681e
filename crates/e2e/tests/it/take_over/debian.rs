//! Servers as Debian's tools make them, with all their files in a test's own directory.

use std::os::unix::fs::{MetadataExt, PermissionsExt};
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

use anyhow::{Context, Result, ensure};
use quorate_e2e::{Cluster, postgres};

/// Runs a command to its end. Returns its output.
pub(crate) fn output(command: &mut Command) -> Result<String> {
    let done = command.stdout(Stdio::piped()).stderr(Stdio::piped()).output()?;
    let said = String::from_utf8_lossy(&done.stdout).trim().to_owned();
    ensure!(done.status.success(), "{command:?}: {said} {}", String::from_utf8_lossy(&done.stderr));
    Ok(said)
}

/// Creates a directory of PostgreSQL's user.
pub(crate) fn users_dir(dir: &Path) -> Result<()> {
    std::fs::create_dir_all(dir)?;
    std::fs::set_permissions(dir, std::fs::Permissions::from_mode(0o777))?;
    output(postgres::as_postgres(Path::new("touch"))?.arg(dir.join("owner")))?;
    let owner = std::fs::metadata(dir.join("owner"))?;
    std::fs::remove_file(dir.join("owner"))?;
    std::os::unix::fs::chown(dir, Some(owner.uid()), Some(owner.gid()))?;
    Ok(std::fs::set_permissions(dir, std::fs::Permissions::from_mode(0o755))?)
}

/// A cluster of `pg_createcluster`, on the port that a node's gateway will have.
pub(super) struct Debian {
    home: PathBuf,
    pub version: String,
    pub port: String,
    pub data: PathBuf,
    /// The directory with its configuration.
    pub etc: PathBuf,
}

impl Debian {
    /// Creates it, but does not start it. `initdb` gets `options`.
    pub(super) fn create(cluster: &Cluster, node: &str, options: &[&str]) -> Result<Self> {
        let home = cluster.dir().join(format!("{node}-old"));
        users_dir(&home)?;
        let newest = std::fs::read_dir("/usr/lib/postgresql")?.flatten();
        let newest =
            newest.filter_map(|entry| entry.file_name().to_str()?.parse::<u32>().ok()).max();
        let version = newest.context("no PostgreSQL of Debian is installed")?.to_string();
        let port = cluster.node(node)?.gateway().port().to_string();
        let (data, etc) = (home.join("main"), home.join(format!("etc/{version}/main")));
        let server = Self { home, version, port, data, etc };
        let mut create = server.tool("pg_createcluster")?;
        create.args(["-p", &server.port, "-d"]).arg(&server.data).arg("-s").arg(&server.home);
        create.arg("-l").arg(server.home.join("log")).args([&server.version, "main", "--"]);
        output(
            create
                .args(["-U", "postgres", "--auth-local=trust", "--auth-host=md5", "-N"])
                .args(options),
        )?;
        let pid_file = server.home.join("pid");
        server
            .append("conf.d/test.conf", &format!("external_pid_file = '{}'", pid_file.display()))?;
        Ok(server)
    }

    /// Replaces its data by a copy of a primary's, which streams through a slot.
    pub(super) fn follow(&self, primary: &Self, slot: &str) -> Result<()> {
        std::fs::remove_dir_all(&self.data)?;
        let mut copy = self.tool("pg_basebackup")?;
        let from = format!("host=127.0.0.1 port={} user=repl password=repl", primary.port);
        copy.args(["-d", &from, "-RCN", "-c", "fast", "-S", slot, "-D"]).arg(&self.data);
        let [theirs, ours] = [primary, self].map(|server| server.space().display().to_string());
        output(copy.arg(format!("--tablespace-mapping={theirs}={ours}"))).map(drop)
    }

    /// The directory that stands for `/etc/postgresql`.
    pub(super) fn root(&self) -> PathBuf {
        self.home.join("etc")
    }

    /// A place for a tablespace.
    pub(super) fn space(&self) -> PathBuf {
        self.home.join("space")
    }

    /// Adds lines to one of its configuration files.
    pub(super) fn append(&self, file: &str, lines: &str) -> Result<()> {
        let mut append = postgres::as_postgres(Path::new("sh"))?;
        append.args(["-c", r#"printf '%s\n' "$1" >> "$2""#, "sh", lines]).arg(self.etc.join(file));
        output(&mut append).map(drop)
    }

    /// Runs `pg_ctlcluster`.
    pub(super) fn control(&self, action: &str) -> Result<()> {
        let mut control = self.tool("pg_ctlcluster")?;
        output(control.args(["--skip-systemctl-redirect", &self.version, "main", action])).map(drop)
    }

    /// Runs statements through the server's own socket. Returns their output.
    pub(super) fn sql(&self, statements: &[&str]) -> Result<String> {
        let mut psql = self.tool("psql")?;
        psql.args(["-XAtq", "-v", "ON_ERROR_STOP=1", "-U", "postgres", "-p", &self.port, "-h"])
            .arg(&self.home);
        output(psql.args(statements.iter().flat_map(|statement| ["-c", statement])))
    }

    /// The configuration files that a take-over may touch, with their content.
    pub(super) fn files(&self) -> Vec<Option<String>> {
        let outside =
            ["postgresql.conf", "start.conf", "pg_hba.conf"].map(|name| self.etc.join(name));
        let inside = [
            "postgresql.conf",
            "postgresql.auto.conf",
            "pg_hba.conf",
            "quorate.conf",
            "standby.signal",
        ];
        let files = outside.into_iter().chain(inside.map(|name| self.data.join(name)));
        files.map(|file| std::fs::read_to_string(file).ok()).collect()
    }

    pub(super) fn tool(&self, name: &str) -> Result<Command> {
        let own = Path::new("/usr/lib/postgresql").join(&self.version).join("bin").join(name);
        let mut command = postgres::as_postgres(if own.exists() { &own } else { Path::new(name) })?;
        command.env("PG_CLUSTER_CONF_ROOT", self.root()).env("LC_ALL", "C.UTF-8");
        command.env("PGUSER", "postgres").env("PGDATABASE", "postgres");
        Ok(command)
    }
}
