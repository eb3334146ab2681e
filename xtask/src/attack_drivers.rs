//! Installs the drivers for the programs in `crates/e2e/drivers/attack`.

use std::path::{Path, PathBuf};

use anyhow::Result;

use crate::drivers;
use crate::setup::{self, quiet, root, target};

/// Makes Go use Debian's libraries, without downloads or a C compiler.
pub const GO_ENV: [(&str, &str); 3] =
    [("GO111MODULE", "off"), ("GOPATH", "/usr/share/gocode"), ("CGO_ENABLED", "0")];

/// Debian's packages, each with a command that succeeds if it is not needed.
const PACKAGES_BY_COMMAND: [(&str, &[&str]); 10] = [
    ("php-cli", &["php", "--version"]),
    ("php-pgsql", &["php", "--ri", "pdo_pgsql"]),
    ("python3-psycopg", &["/usr/bin/python3", "-c", "import psycopg"]),
    ("python3-asyncpg", &["/usr/bin/python3", "-c", "import asyncpg"]),
    ("default-jdk-headless", &["javac", "--version"]),
    ("ruby", &["/usr/bin/ruby", "--version"]),
    ("ruby-activerecord", &["/usr/bin/ruby", "-e", "gem 'activerecord'"]),
    ("ruby-pg", &["/usr/bin/ruby", "-e", "gem 'pg'"]),
    ("golang-go", &["go", "version"]),
    ("libdbd-pg-perl", &["/usr/bin/perl", "-MDBD::Pg", "-e1"]),
];
/// Debian's packages, each with a path that it installs.
const PACKAGES_BY_PATH: [(&str, &str); 2] = [
    ("libpostgresql-jdbc-java", "/usr/share/java/postgresql.jar"),
    ("golang-github-jackc-pgx-v4-dev", "/usr/share/gocode/src/github.com/jackc/pgx/v4"),
];

/// Installs the drivers and languages that are missing. Tests find them without further settings.
pub fn install() -> Result<()> {
    let by_command = PACKAGES_BY_COMMAND.map(|(name, probe)| (name, quiet(probe)));
    let by_path = PACKAGES_BY_PATH.map(|(name, path)| (name, Path::new(path).exists()));
    let missing = by_command.into_iter().chain(by_path).filter(|(_, is_present)| !is_present);
    let missing: Vec<_> = missing.map(|(name, _)| name).collect();
    if !missing.is_empty() {
        setup::install(&missing)?;
    }
    node_modules().map(drop)
}

/// Installs the drivers for Node.js, and returns their directory.
pub fn node_modules() -> Result<PathBuf> {
    // From npm, because Debian's node-pg cannot be installed beside NodeSource's Node.js.
    let package = root()?.join("crates/e2e/drivers/node/package.json");
    drivers::node(&package, &target()?.join("drivers/node"))
}
