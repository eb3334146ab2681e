//! The trials on one program's cluster. Each client is beside its gateway.

use std::time::{Duration, Instant};

use anyhow::{Context, Result};
use quorate_e2e::slowness::Slowness;
use quorate_e2e::wire::Session;
use quorate_e2e::workload::{Login, Options, Workload, sql_through};
use quorate_e2e::{Cluster, limits};

use super::Trial;
use crate::failover::settled;
use crate::table::{median, seconds};

/// Just over the second for which a gateway trusts what it has learnt about a role.
const LOGIN_GAP: Duration = Duration::from_millis(1200);

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Measure {
    ColdLogin,
    LaterLogin,
    SwitchoverAtWriter,
    SwitchoverElsewhere,
    Forecast,
    Crash,
    SilentHost,
}

pub(super) struct Rig {
    cluster: Cluster,
    round_trip: Duration,
    samples: Vec<Sample>,
}

struct Sample {
    measure: Measure,
    round_trip: Duration,
    time: Duration,
}

impl Rig {
    pub(super) fn new(cluster: Cluster) -> Self {
        Self { cluster, round_trip: Duration::ZERO, samples: Vec::new() }
    }

    /// Ends with a healthy cluster, so that no rewind disturbs another program's trial.
    pub(super) fn run(&mut self, trial: Trial, round_trip: Duration) -> Result<()> {
        self.round_trip = round_trip;
        self.cluster.set_slowness(Slowness::apart(&["n1", "n2", "n3"], round_trip))?;
        trial(self).or_else(|e| self.cluster.explain(e))?;
        self.cluster.wait_healthy().map(drop)
    }

    pub(super) fn median(&self, measure: Measure, round_trip: Duration) -> Duration {
        let is_wanted = |it: &&Sample| it.measure == measure && it.round_trip == round_trip;
        median(&self.samples.iter().filter(is_wanted).map(|it| it.time).collect::<Vec<_>>())
    }

    /// Logs in at a standby's gateway with a new role, which has no pool yet, and then again.
    pub(super) fn log_in(&mut self) -> Result<()> {
        let writer = self.cluster.wait_writer()?;
        let user = format!("visitor_{}", self.samples.len());
        let login = Login { user, ..self.cluster.login().clone() };
        let create = format!("CREATE ROLE {} LOGIN PASSWORD '{}'", login.user, login.password);
        self.execute(&writer, &create)?;
        let gateway = self.cluster.node(&self.cluster.others(&writer)[0])?.gateway();
        std::thread::sleep(LOGIN_GAP);
        let began = Instant::now();
        Session::open(gateway, &login)?.value("SELECT 1")?;
        self.record(Measure::ColdLogin, began.elapsed());
        std::thread::sleep(LOGIN_GAP);
        let began = Instant::now();
        Session::open(gateway, &login)?;
        self.record(Measure::LaterLogin, began.elapsed());
        Ok(())
    }

    pub(super) fn switch_over(&mut self) -> Result<()> {
        let (writer, clients) = self.prepare()?;
        let next = &self.cluster.others(&writer)[0];
        let began = Instant::now();
        self.cluster.command_until_done(&writer, &["switchover", "--to", next])?;
        self.record(Measure::SwitchoverAtWriter, pause(&clients[0], began)?);
        self.record(Measure::SwitchoverElsewhere, pause(&clients[1], began)?);
        Ok(())
    }

    pub(super) fn crash(&mut self) -> Result<()> {
        let (writer, clients) = self.prepare()?;
        let forecast = self.cluster.wait_until(limits::RECOVER, "status has a forecast", || {
            self.cluster.command(&writer, &["status"]).ok()?["failover_forecast_ms"].as_u64()
        })?;
        self.record(Measure::Forecast, Duration::from_millis(forecast));
        let term = self.cluster.term();
        let began = Instant::now();
        self.cluster.kill_postmaster(&writer)?;
        self.cluster.wait_writer_after(term)?;
        self.record(Measure::Crash, longest_pause(&clients, began)?);
        Ok(())
    }

    pub(super) fn lose_host(&mut self) -> Result<()> {
        let (writer, clients) = self.prepare()?;
        let began = Instant::now();
        self.cluster.host_gone(&writer)?;
        self.record(Measure::SilentHost, longest_pause(&clients, began)?);
        self.cluster.restart(&writer)
    }

    /// Returns the writer, and a writing client at each standby's gateway.
    fn prepare(&self) -> Result<(String, Vec<Workload>)> {
        // A pause may depend on how full the WAL segment is.
        self.execute(&self.cluster.wait_writer()?, "SELECT pg_switch_wal(); CHECKPOINT")?;
        let writer = settled(&self.cluster)?;
        let limit = limits::RECOVER;
        let patient =
            Options { connect_limit: limit, statement_limit: limit, ..Options::default() };
        let client = |node: &String| self.cluster.workload(patient.clone(), &[node]);
        let clients: Vec<_> = self.cluster.others(&writer).iter().map(client).collect();
        clients.iter().try_for_each(|it| it.wait_acks_since(Instant::now(), limit))?;
        Ok((writer, clients))
    }

    fn execute(&self, node: &str, sql: &str) -> Result<()> {
        sql_through(self.cluster.login(), self.cluster.node(node)?.gateway(), sql).map(drop)
    }

    fn record(&mut self, measure: Measure, time: Duration) {
        let round_trip = self.round_trip;
        let program = self.cluster.binary().path().display();
        eprintln!("{program}: {measure:?} at {round_trip:?}: {}", seconds(time));
        self.samples.push(Sample { measure, round_trip, time });
    }
}

/// Waits until the client writes again, and returns its longest time without an acknowledgement.
fn pause(client: &Workload, since: Instant) -> Result<Duration> {
    client.wait_acks_since(Instant::now(), limits::RECOVER)?;
    Ok(client.snapshot().longest_gap(since, Instant::now()))
}

/// Either standby may win an election, and the other one's client then waits longer.
fn longest_pause(clients: &[Workload], since: Instant) -> Result<Duration> {
    let pauses = clients.iter().map(|it| pause(it, since)).collect::<Result<Vec<_>>>()?;
    pauses.into_iter().max().context("there is no client")
}
