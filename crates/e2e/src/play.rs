//! Runs a scenario (`scenarios/*.scn`) on real servers, with active clients and all checks at the
//! end. The simulator runs the same files.

use std::collections::BTreeSet;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, bail, ensure};
use quorate_scenario::{
    Condition, Expectation, Scenario as Text, ScenarioAction, Shape, Step, Who,
};
use rustix::process::Signal;

use crate::cable::Affected;
use crate::workload::Options;
use crate::{Cluster, Scenario, Workload, check, limits, local};

/// Size in MiB of each node's disk in scenarios that fill one.
const DISK_MIB: u32 = 400;
/// The effect of a lossy network on a connection: lost data is sent again, so it comes late.
const LOSSY_DELAY: Duration = Duration::from_millis(20);
/// More WAL segments than a server keeps for reuse.
const SWITCHES: usize = 30;
/// Interval between two checks of a condition.
const LOOK: Duration = Duration::from_millis(50);

/// A cluster while a scenario is played on it.
struct Play {
    cluster: Cluster,
    /// Frozen nodes, which cannot answer.
    still: BTreeSet<String>,
    /// Frozen hosts, with the time at which they continue.
    suspended: Vec<(Instant, String)>,
    document: Vec<(String, String)>,
}

/// Plays a scenario.
///
/// # Errors
/// If the cluster does not behave as the scenario expects, or a final check fails.
pub fn play(text: &str) -> Result<()> {
    let text: Text = text.parse()?;
    let scenario = Scenario::new(&text.intent);
    let fills = text.steps.iter().any(|s| matches!(s, Step::Do(ScenarioAction::FillDisk(_))));
    if fills {
        crate::needs::mounts()?;
    }
    let cluster = started(text.shape, fills)?;
    let (still, suspended, document) = Default::default();
    let mut play = Play { cluster, still, suspended, document };
    let begins =
        text.steps.iter().take_while(|s| matches!(s, Step::Do(ScenarioAction::Set(..)))).count();
    for step in &text.steps[..begins] {
        play.step(step)?;
    }
    play.cluster.wait_healthy()?;
    let patient =
        Options { clients: 2, connect_limit: Duration::from_secs(5), ..Options::default() };
    let workload = play.cluster.workload(patient, &[]);
    flows(&play.cluster, &workload)?;
    for step in &text.steps[begins..] {
        scenario.step(step);
        let played = play.step(step).with_context(|| step.to_string());
        played.or_else(|e| play.cluster.explain(e))?;
    }
    play.end(&scenario, workload)
}

fn started(shape: Shape, disks: bool) -> Result<Cluster> {
    let mut builder = Cluster::of(shape.data.into());
    if shape.witness {
        builder = builder.witness();
    }
    if disks {
        builder = builder.disks(DISK_MIB);
    }
    builder.start()
}

fn flows(cluster: &Cluster, workload: &Workload) -> Result<()> {
    let flowing = workload.wait_acks_since(Instant::now(), limits::RECOVER);
    flowing.or_else(|e| cluster.explain(e))
}

impl Play {
    fn step(&mut self, step: &Step) -> Result<()> {
        match step {
            Step::Do(action) => self.perform(action),
            Step::Wait(time) => self.until(*time, |_| false).map(drop),
            Step::WaitUntil(condition) => {
                let within = match condition {
                    Condition::Whole | Condition::Follows(_) => limits::REJOIN,
                    Condition::Writer(_) | Condition::AnyWriter => limits::RECOVER,
                };
                let met = self.until(within, |play| play.is_so(condition))?;
                ensure!(met, "still not true after {within:?}");
                Ok(())
            }
            Step::Expect(Expectation::Now(condition)) => {
                ensure!(self.is_so(condition), "not true");
                Ok(())
            }
            Step::Expect(Expectation::NoWriter) => {
                // Each node reports this itself: a node without a lease answers no client.
                let answers = |name: &str| {
                    let own = self.cluster.status_of(name).ok();
                    own.is_some_and(|s| s.serving() == Some(name) && s.leased(name))
                };
                let up = self.cluster.nodes_up().filter(|n| !self.still.contains(n.name()));
                let writer = up.map(|n| n.name()).find(|name| answers(name));
                ensure!(writer.is_none(), "{writer:?} answers clients");
                Ok(())
            }
            // The checks at the end look for losses.
            Step::Expect(Expectation::NoLoss) => Ok(()),
        }
    }

    /// Waits until the condition holds. Returns false if it does not within this time.
    fn until(&mut self, within: Duration, so: impl Fn(&Self) -> bool) -> Result<bool> {
        let deadline = Instant::now() + within;
        loop {
            self.wake_hosts()?;
            if so(self) {
                return Ok(true);
            }
            if Instant::now() >= deadline {
                return Ok(false);
            }
            std::thread::sleep(LOOK);
        }
    }

    fn wake_hosts(&mut self) -> Result<()> {
        let now = Instant::now();
        let due = |(at, _): &(Instant, String)| *at <= now;
        let (due, left) = std::mem::take(&mut self.suspended).into_iter().partition(due);
        self.suspended = left;
        let due: Vec<(Instant, String)> = due;
        for (_, name) in due {
            self.cluster.resume_host(&name)?;
            self.still.remove(&name);
        }
        Ok(())
    }

    fn is_so(&self, condition: &Condition) -> bool {
        let writer = self.cluster.writer();
        match condition {
            Condition::AnyWriter => writer.is_some(),
            Condition::Writer(names) => {
                writer.is_some_and(|w| names.iter().any(|name| name.to_string() == w))
            }
            Condition::Follows(name) => {
                let name = name.to_string();
                self.cluster.status().is_some_and(|s| s.doing(&name) == "following")
            }
            Condition::Whole => {
                self.cluster.wait_healthy_within(LOOK).is_ok() && self.still.is_empty()
            }
        }
    }

    fn whom(&self, who: Who) -> Option<String> {
        match who {
            Who::Node(name) => Some(name.to_string()),
            Who::Writer => self.cluster.writer(),
            Who::Leader => self.cluster.status()?.leader,
        }
    }

    /// A node that can answer a command.
    fn asked(&self) -> Result<String> {
        let up = self.cluster.nodes_up().map(|n| n.name().to_owned());
        up.into_iter().find(|n| !self.still.contains(n)).context("no node can be asked")
    }

    /// Performs a step. A step that is impossible now has no effect.
    fn perform(&mut self, action: &ScenarioAction) -> Result<()> {
        match action {
            ScenarioAction::LoseAll => self.cluster.power_loss(),
            ScenarioAction::StartAll => self.cluster.revive().map(drop),
            ScenarioAction::Partition(_) => {
                let words = action.to_string();
                self.cluster.partition(words.trim_start_matches(action.kind()));
                Ok(())
            }
            ScenarioAction::Cut(from, to) => {
                self.cluster.cut_one_way(&from.to_string(), &to.to_string())
            }
            ScenarioAction::Lossy(_) => {
                for node in self.cluster.nodes() {
                    self.cluster.slow(node.name(), LOSSY_DELAY);
                }
                Ok(())
            }
            ScenarioAction::Heal => {
                self.cluster.heal();
                Ok(())
            }
            ScenarioAction::Switchover(to) => {
                let to = to.map(|to| to.to_string());
                let words: Vec<&str> = match &to {
                    Some(to) => vec!["switchover", "--to", to],
                    None => vec!["switchover"],
                };
                let _ = self.cluster.command(&self.asked()?, &words);
                Ok(())
            }
            ScenarioAction::Set(field, value) => self.set(field, value),
            ScenarioAction::Pause => self.cluster.command(&self.asked()?, &["pause"]).map(drop),
            ScenarioAction::Resume => self.cluster.command(&self.asked()?, &["resume"]).map(drop),
            ScenarioAction::Drift(..) => bail!("all nodes share this machine's clock"),
            one => match one.whom().and_then(|who| self.whom(who)) {
                Some(name) => self.perform_on(&name, action),
                None => Ok(()),
            },
        }
    }

    fn perform_on(&mut self, name: &str, action: &ScenarioAction) -> Result<()> {
        let sql = |sql: &str| {
            let _ = local::one(&self.cluster.node(name)?.socket_dir(), sql);
            Ok(())
        };
        match action {
            ScenarioAction::Kill(_) => self.cluster.kill_quorate(name),
            ScenarioAction::KillPostgres(_) => self.cluster.kill_postmaster(name),
            ScenarioAction::Lose(_) => self.cluster.host_gone(name),
            ScenarioAction::Start(_) => self.cluster.restart(name),
            ScenarioAction::Stop(_) => {
                self.still.insert(name.to_owned());
                self.cluster.signal_quorate(name, Signal::STOP)
            }
            ScenarioAction::Continue(_) => {
                self.still.remove(name);
                self.cluster.signal_quorate(name, Signal::CONT)
            }
            ScenarioAction::Suspend(_, time) => {
                self.still.insert(name.to_owned());
                self.suspended.push((Instant::now() + *time, name.to_owned()));
                self.cluster.pause_host(name)
            }
            ScenarioAction::StopPostgres(_) => self.cluster.stop_postgres(name),
            ScenarioAction::ContinuePostgres(_) => self.cluster.cont_postgres(name),
            ScenarioAction::Slow(_, time) => {
                self.cluster.slow(name, *time);
                Ok(())
            }
            ScenarioAction::Mute(_) => {
                let others = self.cluster.others(name).join(" ");
                let affected = Affected::Only(BTreeSet::from(["consensus"]));
                self.cluster.partition_for(&format!("{name} | {others}"), &affected);
                Ok(())
            }
            ScenarioAction::StallDisk(_) => self.cluster.stall_disk(name),
            ScenarioAction::FillDisk(_) => {
                self.cluster.fill_disk(name)?;
                // The server still has empty segments. Use them up, so that it needs space.
                (0..SWITCHES).try_for_each(|_| sql("SELECT pg_switch_wal()"))
            }
            ScenarioAction::FreeDisk(_) if self.cluster.has_disks() => self.cluster.free_disk(name),
            ScenarioAction::FreeDisk(_) => self.cluster.release_disk(name),
            ScenarioAction::ForgetPromise(_) => {
                let file = self.cluster.node(name)?.dir().join("promise");
                std::fs::remove_file(&file).with_context(|| file.display().to_string())
            }
            ScenarioAction::PauseReplay(_) => sql("SELECT pg_wal_replay_pause()"),
            ScenarioAction::ResumeReplay(_) => sql("SELECT pg_wal_replay_resume()"),
            ScenarioAction::OpenSlot(_) => {
                sql("SELECT pg_create_physical_replication_slot('idle', true)")
            }
            ScenarioAction::DropSlot(_) => sql("SELECT pg_drop_replication_slot('idle')"),
            _ => Ok(()),
        }
    }

    /// Sets a field of the cluster document to a word or a number.
    fn set(&mut self, field: &str, value: &str) -> Result<()> {
        let value = match value.parse::<i64>() {
            Ok(number) => number.to_string(),
            Err(_) => format!("\"{value}\""),
        };
        self.document.retain(|(f, _)| f != field);
        self.document.push((field.to_owned(), value));
        let lines: Vec<String> =
            self.document.iter().map(|(f, v)| format!("{f} = {v}\n")).collect();
        self.cluster.apply(&self.asked()?, &lines.concat()).map(drop)
    }

    /// Repairs everything, and runs all checks.
    fn end(mut self, scenario: &Scenario, workload: Workload) -> Result<()> {
        let last = self.suspended.iter().map(|(at, _)| *at).max();
        let left = last.map_or(Duration::ZERO, |at| at.saturating_duration_since(Instant::now()));
        self.until(left, |_| false)?;
        self.cluster.heal();
        for name in std::mem::take(&mut self.still) {
            self.cluster.resume_host(&name)?;
        }
        self.cluster.revive()?;
        self.cluster.wait_healthy()?;
        flows(&self.cluster, &workload)?;
        let judgement = check::all(&self.cluster, &workload.stop());
        let judgement = judgement.or_else(|e| self.cluster.explain(e))?;
        scenario.step(&judgement);
        Ok(())
    }
}
