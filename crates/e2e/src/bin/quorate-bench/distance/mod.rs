//! Measures what distance costs: the same work on loopback and with a round trip between all nodes.
//!
//! The difference, divided by the round trip, counts the round trips that the work needs. Two
//! programs take turns in each trial, so that other load on the machine affects them alike.

use std::path::PathBuf;
use std::time::Duration;

use anyhow::Result;
use clap::Args;
use quorate_e2e::binary::Binary;
use quorate_e2e::sandbox;

use crate::Build;
use crate::failover::{machine, start};
use crate::table::print_beside_peer;

mod idle_traffic;
mod trials;

use trials::{Measure, Rig};

/// `cargo xtask bench distance`.
#[derive(Debug, Args)]
pub(crate) struct Options {
    #[command(flatten)]
    build: Build,
    /// Another `quorate` to compare with.
    #[arg(long, value_name = "PROGRAM")]
    peer: Option<PathBuf>,
    /// The round trip between distant nodes.
    #[arg(long, default_value_t = 80, value_parser = clap::value_parser!(u64).range(1..))]
    round_trip_ms: u64,
    /// Trials of each measurement. The crash at a distance has one, because its rewind is slow.
    #[arg(long, default_value_t = 3, value_parser = clap::value_parser!(u64).range(1..))]
    trials: u64,
}

type Trial = fn(&mut Rig) -> Result<()>;

pub(crate) fn run(options: &Options) -> Result<()> {
    let mut programs = vec![options.build.binary()?];
    programs.extend(options.peer.clone().map(Binary::at).transpose()?);
    sandbox::enter()?;
    println!("{}\n", machine()?);
    let mut rigs = Vec::new();
    let mut traffic = Vec::new();
    for program in &programs {
        // The kernel counts the packets of all clusters together, so this one runs alone.
        traffic.push(idle_traffic::measure(&start(&options.build, program)?)?);
    }
    for program in &programs {
        rigs.push(Rig::new(start(&options.build, program)?));
    }
    let far = Duration::from_millis(options.round_trip_ms);
    let schedule: [(Trial, Duration, u64); 7] = [
        (Rig::log_in, Duration::ZERO, options.trials),
        (Rig::log_in, far, options.trials),
        (Rig::switch_over, Duration::ZERO, options.trials),
        (Rig::switch_over, far, options.trials),
        (Rig::crash, Duration::ZERO, options.trials),
        (Rig::lose_host, Duration::ZERO, options.trials),
        (Rig::crash, far, 1),
    ];
    for (trial, round_trip, times) in schedule {
        for _ in 0..times {
            rigs.iter_mut().try_for_each(|rig| rig.run(trial, round_trip))?;
        }
    }
    let columns = rigs.iter().zip(traffic).map(|(rig, idle)| [figures(rig, far), idle].concat());
    print_beside_peer("median", &columns.collect::<Vec<_>>());
    Ok(())
}

/// A row's name, with its unit, and one program's value.
type Figure = (String, f64);

fn figures(rig: &Rig, far: Duration) -> Vec<Figure> {
    let seconds = |measure, round_trip| rig.median(measure, round_trip).as_secs_f64();
    let near = |name, measure| (format!("loopback: {name}, s"), seconds(measure, Duration::ZERO));
    let distant = |name, measure| (format!("{far:?}: {name}, s"), seconds(measure, far));
    let trips = |name, measure| {
        let added = seconds(measure, far) - seconds(measure, Duration::ZERO);
        (format!("{far:?}: {name}, round trips"), added / far.as_secs_f64())
    };
    vec![
        near("pause of a switchover", Measure::SwitchoverElsewhere),
        near("pause of PostgreSQL's crash", Measure::Crash),
        near("pause of a silent host", Measure::SilentHost),
        trips("switchover at the new writer's gateway", Measure::SwitchoverAtWriter),
        trips("switchover at another gateway", Measure::SwitchoverElsewhere),
        trips("cold login and first statement", Measure::ColdLogin),
        trips("login after a second without one", Measure::LaterLogin),
        distant("forecast of a crash", Measure::Forecast),
        distant("pause of that crash", Measure::Crash),
    ]
}
