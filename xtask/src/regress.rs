//! `cargo xtask regress`: runs PostgreSQL's regression tests through a gateway, or as a workload
//! for the features that move data.

use std::fs::{self, Permissions};
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};

use anyhow::{Context, Result, ensure};
use clap::Args;

use crate::demo::Demo;
use crate::setup::{
    NEWER, Unavailable, build, command, install, install_missing, newest_debian_major,
    older_version, on_path, other_version, postgresql, printed, require, root, run, target,
};

/// Options of `cargo xtask regress`.
#[derive(Debug, Args)]
pub struct Regress {
    /// Directory with PostgreSQL's source, of the installed minor version: a newer one's tests can
    /// crash the server. `--under upgrade` needs that of the version from which it upgrades, which
    /// may be conda-forge's. The tests are built there.
    #[arg(value_name = "DIR")]
    source: PathBuf,
    /// Test this program instead of building one.
    #[arg(long, env = "QUORATE_BIN", value_name = "FILE")]
    program: Option<PathBuf>,
    /// Check instead that a feature leaves each object or statement of the tests equal on both sides,
    /// or refuses it.
    #[arg(long, value_name = "FEATURE", value_parser = ["upgrade", "copy", "region", "stream"])]
    under: Option<String>,
    /// First of nine consecutive ports on 127.0.0.1 for the demo cluster.
    #[arg(long, default_value_t = 19442)]
    port: u16,
}

/// Tests that differ by design, and why. Any other difference is a defect.
const BY_DESIGN: [(&str, &str); 4] = [
    ("guc", "a shared connection shows other clients' settings and the gateway's statements"),
    ("stats", "PostgreSQL counts connections, which sessions share"),
    ("subscription", "synchronous_commit has a minimum in the cluster document"),
    ("temp", "the demo's servers allow no prepared transactions"),
];

/// Tests that list all prepared statements. The pool may give them a connection on which the
/// gateway has prepared its own, so they read [`OWN_STATEMENTS`] instead of [`ALL_STATEMENTS`].
const LISTING: [&str; 2] = ["prepare", "sysviews"];
const ALL_STATEMENTS: &str = "pg_prepared_statements";
const OWN_STATEMENTS: &str =
    "(SELECT * FROM pg_prepared_statements WHERE name !~ '^quorate_(xid|inspect_)') own";

/// The version whose tests [`BY_DESIGN`] describes, and whose summary [`judge`] reads.
const MAJOR: u32 = 15;
/// The exit code of `regress_source.sh` if apt does not have the source.
const NO_SOURCE: i32 = 3;

/// Concurrent sessions. Each may need a connection of the pool for itself.
const SESSIONS: &str = "--max-connections=8";

/// Runs all tests, and reports differences from PostgreSQL's expected results.
pub fn regress(options: &Regress) -> Result<()> {
    postgresql()?;
    let source = options.source.canonicalize();
    let source = source.with_context(|| format!("cannot open {}", options.source.display()))?;
    let tests = source.join("src/test/regress");
    ensure!(
        tests.exists(),
        "{} is not PostgreSQL's source: it has no directory src/test/regress",
        source.display()
    );
    make(&source)?;
    let program = match &options.program {
        Some(program) => std::path::absolute(program)?,
        None => build(false)?,
    };
    if let Some(feature) = &options.under {
        return under(feature, &source, &program);
    }
    let logs = target()?.join("regress");
    fs::create_dir_all(&logs)?;
    let demo = Demo::start(&program, options.port, &logs, &[])?;
    stop_feedback(&program, &demo)?;
    // The server runs as another user, and writes files there.
    let out = demo.dir.join("regress");
    fs::create_dir_all(out.join("results"))?;
    for dir in [&out, &out.join("results")] {
        fs::set_permissions(dir, Permissions::from_mode(0o777))?;
    }
    hide_gateways_statement(&tests, &out)?;
    let at = |option: &str, path: &Path| format!("--{option}={}", path.display());
    let given = [
        tests.join("pg_regress").display().to_string(),
        at("inputdir", &tests),
        at("dlpath", &tests),
        at("schedule", &tests.join("parallel_schedule")),
        at("outputdir", &out),
        format!("--port={}", options.port),
    ];
    let words: Vec<&str> = given.iter().map(String::as_str).collect();
    // With an empty --bindir, pg_regress finds psql through PATH.
    let to = ["--bindir=", "--host=127.0.0.1", "--user=postgres", SESSIONS];
    let password = fs::read_to_string(demo.dir.join("n1/superuser.password"))?;
    // pg_regress fails if any test differs. `judge` decides whether that is a defect.
    let done = run(&[&words[..], &to].concat(), &[("PGPASSWORD", password.trim())]);
    let summary = fs::read_to_string(out.join("regression.out")).unwrap_or_default();
    let diffs = logs.join("regression.diffs");
    if done.is_err() {
        fs::copy(out.join("regression.diffs"), &diffs)
            .context("pg_regress failed before its end")?;
    }
    judge(&summary, &diffs)
}

/// Copies the scripts of [`LISTING`] and their expected output, which repeats each query, to the
/// output directory. pg_regress looks there first.
fn hide_gateways_statement(tests: &Path, out: &Path) -> Result<()> {
    for (folder, extension) in [("sql", "sql"), ("expected", "out")] {
        fs::create_dir_all(out.join(folder))?;
        for test in LISTING {
            let file = format!("{folder}/{test}.{extension}");
            let text = fs::read_to_string(tests.join(&file))
                .with_context(|| format!("cannot read {file} in {}", tests.display()))?;
            fs::write(out.join(&file), text.replace(ALL_STATEMENTS, OWN_STATEMENTS))?;
        }
    }
    Ok(())
}

/// Turns off `hot_standby_feedback`, which the demo's fresh reads turn on. With it, a `VACUUM` right
/// after a `COPY` marks no page as visible, so the planner avoids the expected index-only scans.
fn stop_feedback(program: &Path, demo: &Demo) -> Result<()> {
    let program = program.display().to_string();
    let dir = demo.dir.join("n1").display().to_string();
    for standby in ["n2", "n3"] {
        let setting = format!("nodes.{standby}.feedback");
        run(&[&program, "config", "set", &setting, "false", "--dir", &dir], &[])?;
    }
    Ok(())
}

/// Runs a feature's end-to-end tests in the module `regress`, which print their counts.
fn under(feature: &str, source: &Path, program: &Path) -> Result<()> {
    let mut variables = vec![
        ("QUORATE_E2E_REGRESS", source.display().to_string()),
        ("QUORATE_BIN", program.display().to_string()),
    ];
    if feature == "upgrade" {
        variables.push(("QUORATE_E2E_POSTGRES_NEW", other_version(NEWER)?));
        variables.push(("QUORATE_E2E_POSTGRES_OLD", older_version(None)?));
    }
    let variables: Vec<_> = variables.iter().map(|(name, value)| (*name, value.as_str())).collect();
    let tests = ["cargo", "test", "-p", "quorate-e2e", "--test", "it", "--"];
    let chosen = ["--include-ignored", "--nocapture", &format!("regress::{feature}::")];
    run(&[&tests[..], &chosen].concat(), &variables)
}

/// Downloads the source of the installed PostgreSQL, and builds its tests.
pub fn installed_source() -> Result<PathBuf> {
    let package = debian_package()?;
    let query = ["dpkg-query", "--show", "--showformat=${source:Version}", &package];
    built_source(&package, &printed(&query)?)
}

/// The same for the PostgreSQL from which tests upgrade. It may be an older minor version than the
/// installed one, whose tests would crash it.
pub fn older_source() -> Result<PathBuf> {
    let package = debian_package()?;
    let server = printed(&[&format!("{}/postgres", older_version(None)?), "--version"])?;
    let minor = server.split_whitespace().nth(2).unwrap_or_default();
    let offers = printed(&["apt-cache", "madison", &package])?;
    let missing = || Unavailable(format!("apt lacks the source of PostgreSQL {minor}"));
    built_source(&package, offered(&offers, minor).ok_or_else(missing)?)
}

fn debian_package() -> Result<String> {
    let remedy = format!("use a host whose newest PostgreSQL is Debian's {MAJOR}");
    require(newest_debian_major() == Some(MAJOR) && on_path("apt-get"), &remedy)?;
    Ok(format!("postgresql-{MAJOR}"))
}

/// The package's version for a minor version of PostgreSQL, in the output of `apt-cache madison`.
fn offered<'a>(offers: &'a str, minor: &str) -> Option<&'a str> {
    let mut versions = offers.lines().filter_map(|line| Some(line.split('|').nth(1)?.trim()));
    versions.find(|version| version.split('-').next() == Some(minor))
}

fn built_source(package: &str, version: &str) -> Result<PathBuf> {
    // Not in `target`, which PostgreSQL's user may not be able to read.
    let minor = version.split('-').next().unwrap_or_default();
    let source = std::env::temp_dir().join(format!("quorate-source{minor}"));
    if !source.exists() {
        install_missing("bzip2")?;
        let script = root()?.join("xtask/src/regress_source.sh").display().to_string();
        let words = ["sh", &script, &format!("{package}={version}"), &source.display().to_string()];
        let status = command(&words, &[]).status()?;
        let remedy = format!("upgrade {package}, because apt lacks the source of {version}");
        require(status.code() != Some(NO_SOURCE), &remedy)?;
        ensure!(status.success(), "cannot download the source of {package}: {status}");
    }
    make(&source)?;
    Ok(source)
}

/// Builds pg_regress, and the C functions that the tests call.
fn make(source: &Path) -> Result<()> {
    if !on_path("make") || !on_path("gcc") {
        install(&["make", "gcc", "libc6-dev"])?;
    }
    let dir = source.display().to_string();
    let script = "cd \"$1\" && { [ -f config.status ] || ./configure -q --without-readline --without-zlib; } \
        && for part in 'src/backend generated-headers' src/common src/port src/interfaces/libpq \
        src/test/regress; do make -s -C $part || exit 1; done";
    run(&["sh", "-c", script, "sh", &dir], &[])
}

/// Prints a summary, and fails unless exactly the tests in [`BY_DESIGN`] differ.
fn judge(summary: &str, diffs: &Path) -> Result<()> {
    let lines = || summary.lines().filter(|line| line.contains(" ... "));
    let name = |line: &str| {
        let name = line.split(" ... ").next().unwrap_or_default();
        name.trim_start_matches("test ").trim().to_owned()
    };
    let failed: Vec<String> = lines().filter(|line| line.contains("FAILED")).map(name).collect();
    println!("{} tests, {} differ from PostgreSQL's results", lines().count(), failed.len());
    for (test, why) in BY_DESIGN.iter().filter(|(test, _)| failed.iter().any(|f| f == test)) {
        println!("  {test} differs by design: {why}");
    }
    let defects: Vec<_> =
        failed.iter().filter(|f| BY_DESIGN.iter().all(|(test, _)| test != f)).collect();
    ensure!(lines().count() > 0, "no test ran");
    ensure!(defects.is_empty(), "{defects:?} differ, which is a defect: see {}", diffs.display());
    let excused = BY_DESIGN.iter().map(|(test, _)| *test);
    let unused: Vec<_> = excused.filter(|test| failed.iter().all(|f| f != test)).collect();
    ensure!(unused.is_empty(), "{unused:?} no longer differ: remove them from BY_DESIGN");
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_source_has_the_servers_minor_version() {
        let offers = "postgresql-15 | 15.20-0+deb12u1 | bookworm-security/main amd64 Packages\n\
                      postgresql-15 | 15.18-0+deb12u1 | bookworm/main amd64 Packages\n";
        assert_eq!(offered(offers, "15.18"), Some("15.18-0+deb12u1"));
        assert_eq!(offered(offers, "15.2"), None);
    }

    #[test]
    fn a_difference_is_a_defect_unless_it_is_by_design() {
        let diffs = Path::new("regression.diffs");
        let ok = "test test_setup                   ... ok          405 ms\n";
        let known =
            &BY_DESIGN.map(|(test, _)| format!("     {test} ... FAILED  3073 ms\n")).concat();
        assert!(judge(ok, diffs).is_err(), "an unused excuse would hide a later defect");
        let other = "     numeric                      ... FAILED     3073 ms\n";
        assert!(judge(&[ok, known].concat(), diffs).is_ok());
        assert!(judge(&[ok, known, other].concat(), diffs).is_err());
        assert!(judge("", diffs).is_err());
    }
}
