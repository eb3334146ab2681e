//! The process of a driver's program.

use std::io::{BufRead, BufReader, Write};
use std::os::unix::process::CommandExt;
use std::process::{Child, ChildStdin, Command, Stdio};
use std::sync::mpsc::{self, Receiver, RecvTimeoutError};
use std::time::Duration;

use anyhow::{Context, Result, bail};
use tempfile::NamedTempFile;

use super::protocol::{Answer, COMMITTING};
use crate::limits;
use crate::workload::Login;

/// How long a program may be silent. Some drivers have only the server's timeout, so this must
/// outlast every fault.
const SILENCE_MAX: Duration = limits::REJOIN;

/// A running program. Dropping it kills the process.
pub(super) struct Program {
    child: Child,
    requests: ChildStdin,
    lines: Receiver<String>,
    errors: NamedTempFile,
}

impl Program {
    /// Starts a program, and waits until it has loaded its driver.
    pub(super) fn start(mut command: Command, table: &str, login: &Login) -> Result<Self> {
        // A developer's PGHOSTADDR or PGSERVICE would lead the driver to another server.
        for (name, _) in std::env::vars_os() {
            if name.as_encoded_bytes().starts_with(b"PG") {
                command.env_remove(name);
            }
        }
        command.arg(table).env("PGUSER", &login.user).env("PGPASSWORD", &login.password);
        command.env("PGDATABASE", &login.database).env("PGSSLMODE", "disable");
        let errors = NamedTempFile::new()?;
        command.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(errors.reopen()?);
        // Ctrl-C must reach only the attack, which then judges the round.
        let child = command.process_group(0).spawn();
        let mut child = child.with_context(|| format!("cannot run {:?}", command.get_program()))?;
        let requests = child.stdin.take().context("no pipe to the program")?;
        let output = BufReader::new(child.stdout.take().context("no pipe from the program")?);
        let (sender, lines) = mpsc::sync_channel(0);
        std::thread::spawn(move || {
            output.lines().map_while(Result::ok).try_for_each(|line| sender.send(line))
        });
        let program = Self { child, requests, lines, errors };
        program.answer()?;
        Ok(program)
    }

    /// Sends a request. Fails if the program dies, hangs or breaks the protocol.
    pub(super) fn ask(&mut self, request: &str) -> Result<Answer> {
        // If the pipe is broken, `answer` reports why the program ended.
        let _ = self.requests.write_all(format!("{request}\n").as_bytes());
        self.answer().with_context(|| format!("no answer to `{request}`"))
    }

    fn answer(&self) -> Result<Answer> {
        match self.line()?.as_str() {
            COMMITTING => Answer::parse(&self.line()?, true),
            line => Answer::parse(line, false),
        }
    }

    fn line(&self) -> Result<String> {
        match self.lines.recv_timeout(SILENCE_MAX) {
            Ok(line) => Ok(line),
            Err(RecvTimeoutError::Timeout) => bail!("the program was silent for {SILENCE_MAX:?}"),
            Err(RecvTimeoutError::Disconnected) => {
                let errors = std::fs::read_to_string(&self.errors).unwrap_or_default();
                let lines: Vec<_> = errors.lines().collect();
                let last = &lines[lines.len().saturating_sub(limits::LOG_TAIL)..];
                bail!("the program ended: {}", last.join("\n"))
            }
        }
    }
}

impl Drop for Program {
    fn drop(&mut self) {
        let _ = self.child.kill().and_then(|()| self.child.wait());
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn start(script: &str) -> Result<Program> {
        let login = Login { user: "a".into(), password: "b".into(), database: "c".into() };
        let mut command = Command::new("sh");
        command.args(["-c", script]);
        Program::start(command, "rows", &login)
    }

    #[test]
    fn a_program_without_its_driver_does_not_start() {
        let error = start("echo no such module >&2").err().unwrap();
        assert_eq!(error.to_string(), "the program ended: no such module");
    }

    #[test]
    fn a_program_that_dies_within_a_write_is_reported() {
        let mut program = start("echo ok; read it; echo committing; echo crash >&2").unwrap();
        let error = program.ask("nested 1 0").unwrap_err();
        assert_eq!(format!("{error:#}"), "no answer to `nested 1 0`: the program ended: crash");
    }
}
