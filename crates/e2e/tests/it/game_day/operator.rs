//! An operator at a terminal, who types only what Quorate has printed.

use std::io::Write;
use std::os::unix::fs::{PermissionsExt, symlink};
use std::path::PathBuf;
use std::process::{Command, Stdio};
use std::time::Duration;

use anyhow::{Context, Result, anyhow, ensure};
use quorate_e2e::wire::Session;
use quorate_e2e::{Builder, Cluster, Scenario, limits, local, postgres};

use crate::slots::session;

/// Longest time until a finding appears or ends. Some need a trouble that has lasted for a minute.
const FINDING: Duration = Duration::from_secs(150);
/// Pause between two calls of `quorate status`.
const STATUS_EVERY: Duration = Duration::from_millis(500);
/// The lines of a terminal.
const SCREEN_LINES: usize = 24;
/// The node's directory in the manual.
const USUAL_DIR: &str = "/var/lib/quorate";

/// Findings that describe the host that runs the tests, not the situation.
const OF_THE_TEST_HOST: [&str; 4] =
    ["lacks processor time", "for each flush", "for a simple query", "would pause writes"];

const ORDERS: &str = "CREATE TABLE orders (id int PRIMARY KEY); GRANT SELECT ON orders TO PUBLIC; \
                      INSERT INTO orders SELECT generate_series(1, 100)";
const ORDERS_COUNT: &str = "SELECT count(*) FROM orders WHERE id <= 100";

/// `sudo`, also for a test that does not run as root.
const SUDO: &str = r#"#!/bin/sh
unset PGHOST PGPORT PGUSER PGPASSWORD
if [ "$1" = -u ]; then
    user=$2; shift 2
    [ "$(id -u)" = 0 ] && exec /usr/sbin/runuser -u "$user" -- "$@"
fi
exec "$@"
"#;

/// A cluster with a table of orders, and its operator.
pub(crate) struct Day {
    pub(crate) cluster: Cluster,
    /// The host on which the operator types. At first that is n1.
    pub(crate) at: String,
    scenario: Scenario,
}

/// A text that Quorate has printed: a line of `status`, a runbook, or a command's output.
#[derive(Debug, Clone)]
pub(crate) struct Advice(pub(crate) String);

impl Advice {
    /// The texts between backticks.
    pub(crate) fn commands(&self) -> impl Iterator<Item = &str> {
        self.0.split('`').skip(1).step_by(2)
    }
}

impl Day {
    /// Starts the cluster, whose writer is n1, and commits 100 orders.
    pub(crate) fn begin(intent: &str, builder: Builder) -> Result<Self> {
        let scenario = Scenario::new(intent);
        Self::of(scenario, builder.start()?)
    }

    /// The same with a cluster that runs already.
    pub(crate) fn of(scenario: Scenario, cluster: Cluster) -> Result<Self> {
        let day = Self { cluster, at: "n1".to_owned(), scenario };
        std::fs::create_dir(day.programs())?;
        symlink(day.cluster.binary().path(), day.programs().join("quorate"))?;
        std::fs::write(day.programs().join("sudo"), SUDO)?;
        std::fs::set_permissions(day.programs().join("sudo"), PermissionsExt::from_mode(0o755))?;
        day.sql(ORDERS)?;
        Ok(day)
    }

    /// Lets the operator log in to another host.
    pub(crate) fn go_to(&mut self, node: &str) {
        node.clone_into(&mut self.at);
    }

    /// A superuser's session through the gateway of the operator's host.
    pub(crate) fn session(&self) -> Result<Session> {
        session(&self.cluster, &self.at)
    }

    /// Runs SQL in a session of its own. Returns the first value, if there is one.
    pub(crate) fn sql(&self, sql: &str) -> Result<String> {
        Ok(self.session()?.simple(sql)?.ok()?.value().unwrap_or_default())
    }

    /// The first screen of `quorate status`.
    pub(crate) fn status(&self) -> String {
        let said = self.cluster.output(&self.at, &["status"]).map(|(_, text)| text);
        said.unwrap_or_default().lines().take(SCREEN_LINES).map(|it| format!("{it}\n")).collect()
    }

    /// The sentence with which `quorate status` begins.
    pub(crate) fn headline(&self) -> String {
        self.status().split(" · ").next().unwrap_or_default().to_owned()
    }

    /// Waits until the first screen has a warning or a critical problem with all these words.
    pub(crate) fn sees(&self, words: &[&str]) -> Result<Advice> {
        let (screen, line) = self.watch(&format!("status names {words:?}"), |screen| {
            let line = problems(screen).find(|line| words.iter().all(|it| line.contains(it)))?;
            Some((screen.to_owned(), line.to_owned()))
        })?;
        ensure!(!screen.starts_with("All is well"), "{screen}");
        self.scenario.step(&line);
        Ok(Advice(line))
    }

    /// Waits until the headline begins with these words.
    pub(crate) fn sees_headline(&self, start: &str) -> Result<()> {
        self.watch(&format!("status begins with {start:?}"), |it| {
            it.starts_with(start).then_some(())
        })
    }

    /// The runbook that a finding names, which must be this one.
    pub(crate) fn runbook_of(&mut self, finding: &Advice, name: &str) -> Result<Advice> {
        self.run(finding, &format!("quorate alerts runbook {name}"), &[])
    }

    /// The runbook of an alert or a finding.
    pub(crate) fn runbook(&mut self, name: &str) -> Result<Advice> {
        self.types(&format!("quorate alerts runbook {name}"))
    }

    /// Runs all commands of a finding's remedy.
    pub(crate) fn follow(&mut self, finding: &Advice) -> Result<()> {
        ensure!(finding.commands().next().is_some(), "there is no command in: {}", finding.0);
        finding.commands().try_for_each(|command| self.types(command).map(drop))
    }

    /// Runs a command that `advice` must print. `values` replace its placeholders, and the names of
    /// its example.
    pub(crate) fn run(
        &mut self,
        advice: &Advice,
        command: &str,
        values: &[(&str, &str)],
    ) -> Result<Advice> {
        let is_printed = advice.commands().any(|printed| printed == command)
            || advice.0.lines().any(|line| line.trim().trim_start_matches("$ ") == command);
        ensure!(is_printed, "`{command}` is not in: {}", advice.0);
        let fill = |text: String, (name, value): &(&str, &str)| text.replace(name, value);
        self.types(&values.iter().fold(command.to_owned(), fill))
    }

    /// Runs several commands that `advice` must print, and that have no placeholders.
    pub(crate) fn run_all(&mut self, advice: &Advice, commands: &[&str]) -> Result<()> {
        commands.iter().try_for_each(|command| self.run(advice, command, &[]).map(drop))
    }

    /// Waits until the first screen has no problem with this text.
    pub(crate) fn no_longer_sees(&self, text: &str) -> Result<()> {
        let is_over =
            |screen: &str| !screen.is_empty() && !problems(screen).any(|it| it.contains(text));
        self.watch(&format!("status no longer names {text:?}"), |it| is_over(it).then_some(()))
    }

    /// Runs a command of the shell or an SQL statement, which must succeed. Returns its output.
    pub(crate) fn types(&mut self, command: &str) -> Result<Advice> {
        self.scenario.step(format!("{}$ {command}", self.at));
        let done = match command.strip_prefix("systemctl ") {
            Some(words) => self.systemctl(words).map(|()| String::new()),
            None if is_sql(command) => self.sql(command),
            None => self.shell(command),
        };
        done.map(Advice).or_else(|error| self.cluster.explain(error))
    }

    /// Waits until `status` has no problem, and checks that all nodes have the orders and that a new
    /// one commits.
    pub(crate) fn ends_well(&self) -> Result<()> {
        self.ends_with(&[])
    }

    /// The same, but problems with one of these texts may remain.
    pub(crate) fn ends_with(&self, remaining: &[&str]) -> Result<()> {
        self.cluster.wait_healthy()?;
        self.watch("all is well", |screen| {
            let is_excused =
                |line: &str| OF_THE_TEST_HOST.iter().chain(remaining).any(|it| line.contains(it));
            let lines: Vec<&str> = problems(screen).collect();
            let only_excused = !lines.is_empty() && lines.into_iter().all(is_excused);
            (screen.starts_with("All is well") || only_excused).then_some(())
        })?;
        self.sql("INSERT INTO orders SELECT max(id) + 1 FROM orders")?;
        for node in self.cluster.data_nodes_up() {
            let has_orders =
                || local::one(&node.socket_dir(), ORDERS_COUNT).ok().filter(|n| n == "100");
            let what = format!("{} has the orders", node.name());
            self.cluster.wait_until(limits::CONVERGE, &what, has_orders)?;
        }
        self.scenario.step("the cluster is well, and has its orders");
        Ok(())
    }

    fn watch<T>(&self, what: &str, find: impl Fn(&str) -> Option<T>) -> Result<T> {
        let found = self.cluster.wait_until(FINDING, what, || {
            let found = find(&self.status());
            if found.is_none() {
                std::thread::sleep(STATUS_EVERY);
            }
            found
        });
        found.with_context(|| format!("quorate status on {}:\n{}", self.at, self.status()))
    }

    fn programs(&self) -> PathBuf {
        self.cluster.dir().join("programs")
    }

    /// The tests start the nodes themselves, so they also take systemd's part.
    fn systemctl(&mut self, words: &str) -> Result<()> {
        let node = self.at.clone();
        match words {
            "start quorate" => self.cluster.restart(&node),
            "stop quorate" => self.cluster.stop_quorate(&node),
            "restart quorate" => {
                self.cluster.stop_quorate(&node)?;
                self.cluster.restart(&node)
            }
            _ => Err(anyhow!("the tests cannot run systemctl {words}")),
        }
    }

    /// Runs a command in a terminal, and answers its question with yes.
    fn shell(&self, command: &str) -> Result<String> {
        let node = self.cluster.node(&self.at)?;
        let line = command.replace(USUAL_DIR, &node.dir().to_string_lossy());
        let path = format!(
            "{}:{}:{}",
            self.programs().display(),
            std::env::var("PATH")?,
            postgres::bin_dir()?.display()
        );
        let (gateway, login) = (node.gateway(), self.cluster.login());
        let mut terminal = Command::new("timeout")
            .arg(limits::COMMAND.as_secs().to_string())
            .args(["script", "--quiet", "--return", "--command", &line, "/dev/null"])
            .envs([("PATH", path.as_str()), ("SHELL", "/bin/bash"), ("PAGER", "cat")])
            .envs([("PGHOST", gateway.ip().to_string()), ("PGPORT", gateway.port().to_string())])
            .envs([("PGUSER", &login.user), ("PGPASSWORD", &login.password)])
            .env("QUORATE_DIR", node.dir())
            .env("QUORATE_SMALL", "true")
            .current_dir("/")
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .spawn()
            .context("cannot run util-linux's script")?;
        let mut keyboard = terminal.stdin.take().context("no standard input")?;
        keyboard.write_all(b"yes\n")?;
        let output = terminal.wait_with_output()?;
        let text = String::from_utf8_lossy(&output.stdout).replace("\r\n", "\n");
        ensure!(output.status.success(), "`{line}` ended with {}: {text}", output.status);
        Ok(text.replacen("yes\n", "", 1))
    }
}

fn problems(screen: &str) -> impl Iterator<Item = &str> {
    screen.lines().filter(|line| line.starts_with("warning: ") || line.starts_with("critical: "))
}

/// The manual writes SQL's keywords in capitals.
fn is_sql(command: &str) -> bool {
    command.starts_with("/*") || command.starts_with(|first: char| first.is_ascii_uppercase())
}
