//! Finds this node's work for the maintenance window.

use std::time::{Duration, Instant};

use quorate_api::status::ClusterStatus;
use quorate_core::NodeId;
use quorate_core::finding::Finding;
use quorate_core::maintenance::Work;
use quorate_core::state::{State, WallMillis};
use quorate_core::status::ServerStatus;
use quorate_postgres::Install;

use super::{AREA, work};
use crate::config::HostCommand;
use crate::context::Api;

/// How long the result of running a program counts.
const ASK_EVERY: Duration = Duration::from_secs(30);
/// How long `only_if` may take.
const CONDITION_WAIT: Duration = Duration::from_secs(60);

pub(super) struct Need {
    pub work: Work,
    /// Such as "to apply shared_buffers".
    pub purpose: String,
}

/// The results of programs, with their times.
#[derive(Default)]
pub(super) struct Needs {
    installed: Option<(Instant, Option<String>)>,
    condition: Option<(Instant, Result<bool, String>)>,
}

impl Needs {
    /// The next work, which this node also reports to the others. `opened` is the beginning of the
    /// window, if that is open. A command comes first, because a reboot restarts PostgreSQL too.
    pub(super) async fn find(
        &mut self,
        api: &Api,
        state: &State,
        opened: Option<WallMillis>,
    ) -> Result<Option<Need>, Box<Finding>> {
        let me = api.node.parts.me;
        let allows = |work| opened.map(|window| state.maintenance.allows(me, window, work));
        let command =
            api.config.file.maintenance.as_ref().filter(|_| allows(Work::Command) == Some(true));
        let command = match command {
            Some(command) => self.command(api, command).await,
            None => Ok(None),
        };
        let mut need =
            command.clone().ok().flatten().map(|purpose| Need { work: Work::Command, purpose });
        if need.is_none() && allows(Work::Restart) != Some(false) {
            need = self.restart(api).await.map(|purpose| Need { work: Work::Restart, purpose });
        }
        api.agent.vitals.set_maintenance_due(need.is_some());
        match command {
            Err(why) if need.is_none() => {
                let sentence = format!("{me} cannot run its maintenance.command, because {why}");
                let remedy = "Remove the cause, or remove the command from its quorate.toml";
                Err(Box::new(
                    Finding::new(AREA, "maintenance-blocked", sentence).about(me).remedy(remedy),
                ))
            }
            Ok(_) | Err(_) => Ok(need),
        }
    }

    async fn command(&mut self, api: &Api, host: &HostCommand) -> Result<Option<String>, String> {
        if self.condition.as_ref().is_none_or(|(at, _)| at.elapsed() > ASK_EVERY) {
            // The writer must not go first only because its own condition is quicker.
            if self.condition.is_none() {
                api.agent.vitals.set_maintenance_due(true);
            }
            self.condition = Some((Instant::now(), condition(api, &host.only_if).await));
        }
        if !self.condition.as_ref().map_or(Ok(false), |(_, is_met)| is_met.clone())? {
            return Ok(None);
        }
        let status = api.agent.status();
        if status.nodes.len() > 1 && status.voters.len() < 3 && status.voters.contains(&status.me) {
            return Err("the other nodes would have no majority without it".to_owned());
        }
        Ok(Some("for its host's command".to_owned()))
    }

    async fn restart(&mut self, api: &Api) -> Option<String> {
        let database = api.node.parts.database.as_ref()?;
        if self.installed.as_ref().is_none_or(|(at, _)| at.elapsed() > ASK_EVERY) {
            let dir = database.options.install.bin_dir();
            let read = tokio::task::spawn_blocking(move || Install::find(Some(&dir)).ok());
            let version = read.await.ok().flatten().map(|install| install.version());
            self.installed = Some((Instant::now(), version));
        }
        let installed = self.installed.as_ref().and_then(|(_, version)| version.as_deref());
        let status = api.agent.status();
        let writer = status.writer.filter(|writer| *writer != status.me);
        restart_purpose(
            server(&status, status.me)?,
            writer.and_then(|it| server(&status, it)),
            installed,
        )
    }
}

async fn condition(api: &Api, words: &[String]) -> Result<bool, String> {
    if words.is_empty() {
        return Ok(true);
    }
    let mut command = work::command(api, words);
    let late = |_| format!("only_if took more than {} s", CONDITION_WAIT.as_secs());
    let ended = tokio::time::timeout(CONDITION_WAIT, command.kill_on_drop(true).status()).await;
    Ok(ended.map_err(late)?.map_err(|error| format!("only_if does not start: {error}"))?.success())
}

fn server(status: &ClusterStatus, node: NodeId) -> Option<&ServerStatus> {
    status.nodes.get(&node)?.status.as_ref()?.server.as_ref()
}

/// `writer` is another node's server.
fn restart_purpose(
    own: &ServerStatus,
    writer: Option<&ServerStatus>,
    installed: Option<&str>,
) -> Option<String> {
    let running = own.version.split_whitespace().next();
    // A standby can lower a setting such as `max_connections` only after the writer has.
    let may_lower = writer.is_some_and(|writer| writer.pending_restart.is_empty());
    let mut pending = own.pending_restart.clone();
    pending.retain(|name| !own.in_recovery || !own.kept.contains(name));
    if let Some(installed) = installed.filter(|it| it.split_whitespace().next() != running) {
        Some(format!("to run PostgreSQL {installed}"))
    } else if !pending.is_empty() {
        Some(format!("to apply {}", pending.join(", ")))
    } else {
        (may_lower && !own.kept.is_empty()).then(|| format!("to lower {}", own.kept.join(", ")))
    }
}
