//! Runs PostgreSQL's own regression tests as a workload, and reports each statement's outcome.
//!
//! The real `psql` reads each file, with the variables that `pg_regress` sets. Its single-step mode
//! shows each statement and waits, so a caller can act between two statements, or leave one out.
//! Results are not compared with PostgreSQL's expected output: `cargo xtask regress` does that.

use std::collections::BTreeMap;
use std::fmt;
use std::fs::{self, Permissions};
use std::io::{BufRead, BufReader, Write};
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::sync::mpsc::{Receiver, RecvTimeoutError, sync_channel};
use std::time::{Duration, Instant};

use anyhow::{Context, Result, bail, ensure};

use crate::{Cluster, postgres};

/// The name that some tests expect of their database.
pub const DATABASE: &str = "regression";

/// The tests that store composite values with an outdated version of their type. PostgreSQL itself
/// cannot read or decode those rows, so no feature can carry them. They leave no objects behind.
const WITH_UNREADABLE_ROWS: [&str; 2] = ["attribute_version", "rowtypes_alter"];

/// The `statement_timeout` of the tests' sessions.
const STATEMENT_MAX: Duration = Duration::from_secs(120);
/// How long `psql` may be silent. A test can turn its timeout off, and a gateway can hang.
const SILENCE_MAX: Duration = Duration::from_secs(150);
/// How long `psql` may work on one file, without the time that the caller takes.
const FILE_MAX: Duration = Duration::from_secs(900);
/// Lines of `psql` that wait to be read.
const LINES_MAX: usize = 1024;

/// Parts of the lines that `psql` prints before and after a statement that it is about to send. Newer
/// versions begin them with a slash.
const OPENING: &str = "**(Single step mode: verify command)";
const CLOSING: &str = "**(press return to proceed";

/// The tests in a source tree in which `cargo xtask regress` has built `regress.so`.
#[derive(Debug)]
pub struct Suite {
    tests: PathBuf,
}

/// A database, and the way to it.
#[derive(Debug, Clone)]
pub struct Target {
    /// A host, or the directory of a socket.
    pub host: String,
    /// The port.
    pub port: u16,
    /// A superuser.
    pub user: String,
    /// Its password.
    pub password: String,
    /// The database, usually [`DATABASE`].
    pub database: String,
    /// A directory for the files that the tests and the server write. It is created if missing.
    pub scratch: PathBuf,
}

/// One statement of a file.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Statement {
    /// As `psql` has sent it, with variables replaced.
    pub text: String,
    /// What became of it.
    pub outcome: Outcome,
}

/// What became of a statement.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Outcome {
    /// It caused no error. Its transaction may still have been rolled back.
    Ran,
    /// The server or a gateway has rejected it.
    Failed {
        /// The SQLSTATE.
        code: String,
        /// The first line of the message.
        message: String,
    },
    /// The caller has left it out.
    Skipped,
}

/// What became of a file.
#[derive(Debug, Default)]
pub struct Run {
    /// The statements, in their order.
    pub statements: Vec<Statement>,
    /// Why `psql` did not reach the end of the file, such as a lost connection or a time limit.
    pub broke_off: Option<String>,
}

/// Counts statements or objects by their verdict.
#[derive(Debug, Default)]
pub struct Tally {
    /// Those that ended equal on both sides.
    pub equal: usize,
    /// Those that were refused beforehand, by reason.
    pub refused: BTreeMap<String, usize>,
    /// Those that differ in silence.
    pub different: Vec<String>,
}

impl Suite {
    /// The tests below `QUORATE_E2E_REGRESS`.
    pub fn find() -> Result<Self> {
        let source = crate::needs::path("regress", "QUORATE_E2E_REGRESS")?;
        let tests = std::path::absolute(source)?.join("src/test/regress");
        ensure!(
            tests.join("regress.so").exists(),
            "{} lacks regress.so: `cargo xtask regress DIR` builds it",
            tests.display()
        );
        Ok(Self { tests })
    }

    /// The directory `src/test/regress`.
    pub fn dir(&self) -> &Path {
        &self.tests
    }

    /// The tests' names, in the order of `parallel_schedule`. Later ones need earlier ones' tables.
    pub fn files(&self) -> Result<Vec<String>> {
        let schedule = fs::read_to_string(self.tests.join("parallel_schedule"))?;
        let groups = schedule.lines().filter_map(|line| line.strip_prefix("test:"));
        let files = groups.flat_map(str::split_whitespace);
        Ok(files.filter(|file| !WITH_UNREADABLE_ROWS.contains(file)).map(str::to_owned).collect())
    }

    /// Runs all statements of a file.
    pub fn run(&self, file: &str, target: &Target) -> Result<Run> {
        self.run_stepwise(file, target, |_, _| Ok(true))
    }

    /// Runs a file. `before` gets the statements so far and the next one, which runs only if it
    /// returns true. Meanwhile, the session may have a transaction open and hold its locks.
    pub fn run_stepwise(
        &self,
        file: &str,
        target: &Target,
        mut before: impl FnMut(&[Statement], &str) -> Result<bool>,
    ) -> Result<Run> {
        let script = self.write_script(file, target)?;
        let prefix = format!("psql:{}:", script.display());
        let (mut psql, lines) = Psql::start(self.command(&script, target)?)?;
        let (mut run, mut next) = (Run::default(), None::<Vec<String>>);
        let (mut last_complaint, mut left) = (String::new(), FILE_MAX);
        loop {
            let asked = Instant::now();
            let line = match lines.recv_timeout(left.min(SILENCE_MAX)) {
                Ok(line) => line,
                Err(RecvTimeoutError::Disconnected) => break,
                Err(RecvTimeoutError::Timeout) => {
                    run.broke_off = Some(format!("{file} takes too long"));
                    run.fail_last("57014", "the harness has stopped waiting");
                    return Ok(run);
                }
            };
            left = left.saturating_sub(asked.elapsed());
            if let Some(text) = next.take_if(|_| line.contains(CLOSING)) {
                let text = text.join("\n");
                let runs = before(&run.statements, &text)?;
                psql.answer(if runs { "\n" } else { "x\n" })?;
                let outcome = if runs { Outcome::Ran } else { Outcome::Skipped };
                run.statements.push(Statement { text, outcome });
            } else if let Some(text) = &mut next {
                text.push(line);
            } else if line.contains(OPENING) {
                next = Some(Vec::new());
            } else if line.starts_with("psql:") {
                if let Some((code, message)) = line.strip_prefix(&prefix).and_then(server_error) {
                    run.fail_last(code, message);
                }
                last_complaint = line;
            }
        }
        let status = psql.0.wait()?;
        if !status.success() {
            run.broke_off = Some(format!("psql has left {file} with {status}: {last_complaint}"));
            run.fail_last("08006", "psql has lost its connection");
        }
        Ok(run)
    }

    /// Copies a file without its `\set VERBOSITY`, which would hide the SQLSTATEs.
    fn write_script(&self, file: &str, target: &Target) -> Result<PathBuf> {
        for dir in [&target.scratch, &target.scratch.join("results")] {
            fs::create_dir_all(dir)?;
            fs::set_permissions(dir, Permissions::from_mode(0o777))?;
        }
        let source = self.tests.join(format!("sql/{file}.sql"));
        let bytes = fs::read(&source).with_context(|| format!("no {}", source.display()))?;
        let lines = bytes.split(|byte| *byte == b'\n');
        let kept = lines.map(|it| if it.starts_with(br"\set VERBOSITY") { &[][..] } else { it });
        let script = target.scratch.join(format!("{file}.sql"));
        fs::write(&script, kept.collect::<Vec<_>>().join(&b'\n'))?;
        Ok(script)
    }

    fn command(&self, script: &Path, target: &Target) -> Result<Command> {
        let timeout = STATEMENT_MAX.as_millis();
        let options = format!("-c intervalstyle=postgres_verbose -c statement_timeout={timeout}");
        let mut psql = postgres::program("psql")?;
        psql.args(["-Xqw", "--single-step", "--output=/dev/null", "--set=VERBOSITY=verbose"]);
        psql.arg("--file").arg(script);
        psql.env("PGHOST", &target.host).env("PGPORT", target.port.to_string());
        psql.env("PGUSER", &target.user).env("PGPASSWORD", &target.password);
        psql.env("PGDATABASE", &target.database).env("PGOPTIONS", options);
        psql.env("PG_ABS_SRCDIR", &self.tests).env("PG_ABS_BUILDDIR", &target.scratch);
        psql.env("PG_LIBDIR", &self.tests).env("PG_DLSUFFIX", ".so");
        psql.env("PGTZ", "America/Los_Angeles").env("PGDATESTYLE", "Postgres, MDY");
        psql.env("LC_ALL", "C").env_remove("LANGUAGE");
        Ok(psql)
    }
}

impl Target {
    /// The database [`DATABASE`] through a node's gateway, as the superuser. The caller creates it.
    pub fn gateway(cluster: &Cluster, node: &str) -> Result<Self> {
        let (address, login) = (cluster.node(node)?.gateway(), cluster.login());
        Ok(Self {
            host: address.ip().to_string(),
            port: address.port(),
            user: login.user.clone(),
            password: login.password.clone(),
            database: DATABASE.to_owned(),
            scratch: cluster.dir().join("regress"),
        })
    }

    /// The same through a node's private socket, so that each session has a server to itself.
    pub fn socket(cluster: &Cluster, node: &str) -> Result<Self> {
        let host = cluster.node(node)?.socket_dir().display().to_string();
        Ok(Self { host, port: 5432, ..Self::gateway(cluster, node)? })
    }
}

impl Run {
    /// Only a statement's first error counts. A later one belongs to a command of `psql`.
    fn fail_last(&mut self, code: &str, message: &str) {
        if let Some(last) = self.statements.last_mut().filter(|it| it.outcome == Outcome::Ran) {
            last.outcome = Outcome::Failed { code: code.to_owned(), message: message.to_owned() };
        }
    }
}

impl Tally {
    /// Counts one refusal.
    pub fn refuse(&mut self, reason: &str) {
        *self.refused.entry(reason.to_owned()).or_default() += 1;
    }

    /// Prints the reasons and the counts. Fails if anything differs, or nothing was equal.
    pub fn finish(&self, what: &str) -> Result<()> {
        for (reason, count) in &self.refused {
            println!("  refused {count} times: {reason}");
        }
        println!("{what}: {self}");
        if !self.different.is_empty() {
            bail!("these differ in silence:\n{}", self.different.join("\n"));
        }
        ensure!(self.equal > 0, "nothing was compared");
        Ok(())
    }
}

impl fmt::Display for Tally {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let refused: usize = self.refused.values().sum();
        write!(f, "{} equal, {refused} refused, {} different", self.equal, self.different.len())
    }
}

/// A running `psql`. Dropping it kills it.
struct Psql(Child);

impl Psql {
    /// Both outputs share one pipe, so that each error follows its statement.
    fn start(mut command: Command) -> Result<(Self, Receiver<String>)> {
        let (reader, writer) = std::io::pipe()?;
        command.stdin(Stdio::piped()).stdout(writer.try_clone()?).stderr(writer);
        let psql = Self(command.spawn().context("cannot start psql")?);
        let (to, lines) = sync_channel(LINES_MAX);
        std::thread::spawn(move || {
            let mut lines = BufReader::new(reader).split(b'\n').map_while(Result::ok);
            lines.try_for_each(|line| to.send(String::from_utf8_lossy(&line).into_owned()))
        });
        Ok((psql, lines))
    }

    fn answer(&mut self, line: &str) -> Result<()> {
        Ok(self.0.stdin.as_mut().context("psql has no input")?.write_all(line.as_bytes())?)
    }
}

impl Drop for Psql {
    fn drop(&mut self) {
        let _ = self.0.kill();
        let _ = self.0.wait();
    }
}

/// The SQLSTATE and the message of a line such as `12: ERROR:  42P01: relation "t" does not exist`.
fn server_error(line: &str) -> Option<(&str, &str)> {
    let (_number, rest) = line.split_once(": ")?;
    let (severity, rest) = rest.split_once(":  ")?;
    ["ERROR", "FATAL", "PANIC"].contains(&severity).then(|| rest.split_once(": "))?
}
