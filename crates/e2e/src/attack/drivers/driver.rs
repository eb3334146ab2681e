//! The drivers, and the commands that run their programs.

use std::fmt;
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context, Result, ensure};
use clap::ValueEnum;

/// Only Debian's own interpreter finds Debian's Python packages.
const PYTHON: &str = "/usr/bin/python3";
const JDBC_JAR: &str = "/usr/share/java/postgresql.jar";
/// Makes Go use Debian's libraries, without downloads or a C compiler.
const GO_ENV: [(&str, &str); 3] =
    [("GO111MODULE", "off"), ("GOPATH", "/usr/share/gocode"), ("CGO_ENABLED", "0")];

/// A PostgreSQL driver.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, ValueEnum)]
pub enum Driver {
    /// PHP's PDO.
    Pdo,
    /// Python's psycopg 3.
    Psycopg,
    /// Python's asyncpg.
    Asyncpg,
    /// JavaScript's `pg`.
    NodePostgres,
    /// Java's pgjdbc.
    Jdbc,
    /// Ruby's ActiveRecord.
    ActiveRecord,
    /// Go's pgx.
    Pgx,
    /// Perl's DBD::Pg.
    DbdPg,
    /// JavaScript's postgres.js, which pipelines.
    PostgresJs,
    /// Scripts for `psql -f`.
    Psql,
}

impl Driver {
    /// All drivers.
    pub fn all() -> Vec<Driver> {
        Self::value_variants().to_vec()
    }

    /// The command that runs its program. Compiles the program if necessary.
    pub(super) fn command(self) -> Result<Command> {
        let java = ["-XX:TieredStopAtLevel=1", "-XX:+UseSerialGC", "-cp", JDBC_JAR];
        let (interpreter, options, file): (_, &[&str], _) = match self {
            Driver::Pdo => ("php", &["-d", "display_errors=stderr"], "with_pdo.php"),
            Driver::Psycopg => (PYTHON, &["-u"], "with_psycopg.py"),
            Driver::Asyncpg => (PYTHON, &["-u"], "with_asyncpg.py"),
            Driver::NodePostgres => ("node", &[], "with_node_postgres.js"),
            Driver::Jdbc => ("java", &java, "WithJdbc.java"),
            Driver::ActiveRecord => ("/usr/bin/ruby", &[], "with_active_record.rb"),
            Driver::Pgx => return compile_go("with_pgx.go").map(Command::new),
            Driver::DbdPg => ("/usr/bin/perl", &[], "with_dbd_pg.pl"),
            Driver::PostgresJs => ("node", &[], "with_postgres_js.js"),
            Driver::Psql => (PYTHON, &["-u"], "with_psql.py"),
        };
        let mut command = Command::new(interpreter);
        command.args(options).arg(source(file));
        if self == Driver::Psql {
            command.arg(crate::postgres::bin_dir()?.join("psql"));
        }
        command.env("NODE_PATH", install_dir().join("node/node_modules"));
        Ok(command)
    }
}

impl fmt::Display for Driver {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(self.to_possible_value().ok_or(fmt::Error)?.get_name())
    }
}

fn compile_go(file: &str) -> Result<PathBuf> {
    let program = install_dir().join(file).with_extension("");
    let mut go = Command::new("go");
    go.envs(GO_ENV).args(["build", "-o"]).arg(&program).arg(source(file));
    let output = go.output().context("cannot run go")?;
    let errors = String::from_utf8_lossy(&output.stderr);
    ensure!(output.status.success(), "cannot compile {file}: {errors}");
    Ok(program)
}

fn source(file: &str) -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("drivers/attack").join(file)
}

/// Where xtask installs the drivers that are not Debian's.
fn install_dir() -> PathBuf {
    let target = std::env::var_os("CARGO_TARGET_DIR").unwrap_or_else(|| "target".into());
    Path::new(env!("CARGO_MANIFEST_DIR")).join("../..").join(target).join("drivers")
}
