//! `cargo xtask drivers`: installs database drivers, and tests them through the gateways of a
//! cluster.

use std::fs;
use std::path::{Path, PathBuf};

use anyhow::{Context, Result, bail, ensure};
use clap::Args;

use crate::setup::{build, install, on_path, postgresql, quiet, root, run, target};

/// Options of `cargo xtask drivers`.
#[derive(Debug, Default, Args)]
pub struct Drivers {
    /// psycopg's source, for its own tests: a checkout, or a Git repository.
    #[arg(long, value_name = "DIR|URL", default_value = "https://github.com/psycopg/psycopg")]
    psycopg: String,
    /// Skip psycopg's own tests.
    #[arg(long)]
    no_suite: bool,
    /// Test only the drivers whose names contain this.
    #[arg(long)]
    only: Option<String>,
    /// Test this program instead of building one.
    #[arg(long, env = "QUORATE_BIN", value_name = "FILE")]
    program: Option<PathBuf>,
    /// The caller has just built `quorate-drivers` with the tests. Built alone, it would compile
    /// its dependencies again, with other features.
    #[arg(long, hide = true)]
    built: bool,
}

impl Drivers {
    /// The part that `cargo xtask test --soak` runs. It needs only package registries, not GitHub.
    pub fn of_test(program: PathBuf) -> Self {
        Self { no_suite: true, program: Some(program), built: true, ..Self::default() }
    }
}

/// Installs the drivers and runs `quorate-drivers`, which starts the cluster.
pub fn drivers(options: &Drivers) -> Result<()> {
    postgresql()?;
    let here = root()?.join("crates/e2e/drivers");
    let there = target()?.join("drivers");
    fs::create_dir_all(&there)?;
    let python = python(&here.join("python/requirements.txt"), &there.join("python"))?;
    let node = node(&here.join("node/package.json"), &there.join("node"))?;
    let rust = rust(&there.join("rust"))?;
    let program = match &options.program {
        Some(program) => std::path::absolute(program)?,
        None => build(false)?,
    };
    if !options.built {
        run(&["cargo", "build", "-p", "quorate-e2e", "--bin", "quorate-drivers"], &[])?;
    }
    let mut words = vec![target()?.join("debug/quorate-drivers").display().to_string()];
    for (option, value) in [("--python", &python), ("--node", &node), ("--rust", &rust)] {
        words.extend([option.to_owned(), value.display().to_string()]);
    }
    if options.no_suite {
        words.push("--no-suite".to_owned());
    } else {
        let source = psycopg(&options.psycopg, &here.join("python/requirements.txt"), &there)?;
        words.extend(["--psycopg".to_owned(), source.display().to_string()]);
    }
    if let Some(only) = &options.only {
        words.extend(["--only".to_owned(), only.clone()]);
    }
    let program = program.display().to_string();
    run(&words.iter().map(String::as_str).collect::<Vec<_>>(), &[("QUORATE_BIN", &program)])
}

/// Creates a virtual environment with these packages, and returns its interpreter.
pub fn python(requirements: &Path, dir: &Path) -> Result<PathBuf> {
    let (interpreter, done) = (dir.join("bin/python"), dir.join("requirements.txt"));
    if same(requirements, &done) {
        return Ok(interpreter);
    }
    if !on_path("python3") {
        install(&["python3", "python3-venv"])?;
    }
    let new = "import sys; sys.exit(sys.version_info < (3, 10))";
    ensure!(
        quiet(&["python3", "-c", new]),
        "`python3` is too old or missing: install Python 3.10 or newer"
    );
    // Debian has the modules for virtual environments in a separate package.
    if !quiet(&["python3", "-c", "import ensurepip, venv"]) {
        install(&["python3-venv"])?;
    }
    let (to, list) = (dir.display().to_string(), requirements.display().to_string());
    run(&["python3", "-m", "venv", "--clear", &to], &[])?;
    let program = interpreter.display().to_string();
    run(
        &[&program, "-m", "pip", "install", "-q", "--disable-pip-version-check", "-r", &list],
        &[],
    )?;
    fs::copy(requirements, done)?;
    Ok(interpreter)
}

/// Installs these packages for Node.js, and returns the directory `node_modules`.
pub fn node(package: &Path, dir: &Path) -> Result<PathBuf> {
    let (modules, done) = (dir.join("node_modules"), dir.join("installed.json"));
    if same(package, &done) {
        return Ok(modules);
    }
    crate::setup::require_nodejs()?;
    fs::create_dir_all(dir)?;
    fs::copy(package, dir.join("package.json"))?;
    let to = dir.display().to_string();
    let quiet = ["--no-audit", "--no-fund", "--no-package-lock"];
    run(&[&["npm", "install", "--prefix", &to], &quiet[..]].concat(), &[])?;
    fs::copy(package, done)?;
    Ok(modules)
}

/// Builds the program of `tools/drivers`, which is not a member of the workspace.
fn rust(dir: &Path) -> Result<PathBuf> {
    let manifest = root()?.join("tools/drivers/Cargo.toml").display().to_string();
    let to = dir.display().to_string();
    run(&["cargo", "build", "--locked", "--manifest-path", &manifest, "--target-dir", &to], &[])?;
    Ok(dir.join("debug/quorate-drivers-rust"))
}

/// Returns a checkout of psycopg with the version that is installed. Its package contains no tests.
fn psycopg(from: &str, requirements: &Path, dir: &Path) -> Result<PathBuf> {
    let checkout = Path::new(from);
    if checkout.join("tests/conftest.py").exists() {
        return Ok(checkout.canonicalize()?);
    }
    let list = fs::read_to_string(requirements)?;
    let version = list.lines().find_map(|line| line.strip_prefix("psycopg[binary]=="));
    let version = version.context("requirements.txt has no line `psycopg[binary]==VERSION`")?;
    let source = dir.join(format!("psycopg-{version}"));
    if source.join("tests/conftest.py").exists() {
        return Ok(source);
    }
    let to = source.display().to_string();
    let clone = ["git", "clone", "-q", "-c", "advice.detachedHead=false", "--depth", "1"];
    let clone = [&clone[..], &["--branch", version, from, &to]].concat();
    if let Err(error) = run(&clone, &[("GIT_TERMINAL_PROMPT", "0")]) {
        bail!(
            "{error:#}\ncannot fetch psycopg's source for its own tests: pass a checkout of the \
             tag {version} with --psycopg, or skip these tests with --no-suite"
        );
    }
    Ok(source)
}

/// Whether two files have the same content.
fn same(one: &Path, other: &Path) -> bool {
    matches!((fs::read(one), fs::read(other)), (Ok(a), Ok(b)) if a == b)
}
