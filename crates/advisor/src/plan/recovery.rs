//! Pauses of writes after failures, calculated from the limits in [`quorate_core::limits`].

use std::time::Duration;

use quorate_core::authority::lease::LeaseTiming;
use quorate_core::document::{Document, Timing};
use quorate_core::limits::{
    ASYNC_WRITER_WAIT, BETTER_CANDIDATE_WAIT, COORDINATE_EVERY, CYCLE, DISK_STUCK_AFTER,
    HEARTBEAT_EVERY, HUNG_AFTER, LOSSY_WAIT, PROBE_EVERY,
};
use quorate_core::slowness::{
    FAILOVER_FLUSHES, FAILOVER_ROUND_TRIPS, FLUSH_MAX, Slowness, round_trip_max,
};
use serde::Serialize;

use super::placement::{Layout, many_of};
use super::request::{Domain, Needs, PROMOTION};
use super::round_trips::fastest;
use super::{Contradiction, PlannedNode, as_ms, time_words};

/// The pause of writes after one kind of failure.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub struct Recovery {
    /// The failure.
    pub fault: String,
    /// Longest pause by the limits. It can be longer if a part is slow.
    #[serde(rename = "at_most_ms", serialize_with = "as_ms")]
    pub at_most: Duration,
    /// The arithmetic.
    pub because: String,
}

/// Pauses of writes after failures.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub struct Recoveries {
    /// Time of an election, which follows each failure, with its arithmetic.
    pub election: String,
    /// Each kind of failure. The first two are the loss of a process, and the loss that the plan
    /// must survive.
    pub faults: Vec<Recovery>,
}

/// Calculates all pauses, and checks the first two against the required time.
pub(super) fn all(
    needs: &Needs,
    layout: &Layout,
    timing: Timing,
) -> Result<Recoveries, Contradiction> {
    check_slowness(needs, layout)?;
    let recoveries = recoveries(needs, layout, timing);
    let Some(wanted) = needs.recover_within else { return Ok(recoveries) };
    // The plan only lists the other failures that take longer (see `caveats`).
    let slow = recoveries.faults.iter().take(2).find(|r| r.at_most > wanted);
    let Some(slow) = slow else { return Ok(recoveries) };
    let change = if timing == Timing::Async && slow.at_most > ASYNC_WRITER_WAIT {
        "Let commits wait for a standby (--rpo none, or a larger --commit-max): then an election \
         does not wait for the former writer's WAL. Or allow more time (--rto)"
            .to_owned()
    } else {
        format!(
            "Allow {} (--rto), or use nearer regions (--rtt). A host counts as lost only after {} \
             without heartbeats, and the writer's lease lasts {}",
            time_words(slow.at_most),
            time_words(suspect_after()),
            time_words(LeaseTiming::default().length),
        )
    };
    let problem = format!(
        "--rto allows writes to pause for at most {}. The pause is longer if {}: up to {}",
        time_words(wanted),
        slow.fault,
        time_words(slow.at_most),
    );
    Err(Contradiction::new(problem, change))
}

/// Rejects lines and disks with which no failover would succeed.
fn check_slowness(needs: &Needs, layout: &Layout) -> Result<(), Contradiction> {
    let trip = (slowest_trip(needs, layout), round_trip_max(suspect_after()));
    for ((takes, max), what, change) in [
        (trip, "A round trip to a majority of the voters", "Use nearer regions (--rtt)"),
        ((needs.flush, FLUSH_MAX), "A flush", "Use faster disks (--flush)"),
    ] {
        if takes > max {
            let (takes, max) = (time_words(takes), time_words(max));
            let problem = format!("{what} takes {takes}, and a failover bears {max} at most");
            return Err(Contradiction::new(problem, change));
        }
    }
    Ok(())
}

fn slowest_trip(needs: &Needs, layout: &Layout) -> Duration {
    layout.ha().map(|node| majority_trip(layout, node, needs)).max().unwrap_or_default()
}

fn suspect_after() -> Duration {
    Duration::from_millis(Document::default().suspect_after_ms)
}

fn recoveries(needs: &Needs, layout: &Layout, timing: Timing) -> Recoveries {
    let round = slowest_trip(needs, layout);
    let (late, returning) = match timing {
        Timing::Async => (LOSSY_WAIT, Some(ASYNC_WRITER_WAIT)),
        Timing::Quorum | Timing::Sync | Timing::SemiSync => (BETTER_CANDIDATE_WAIT, None),
    };
    let promotion = PROMOTION + Slowness { round_trip: round, flush: needs.flush }.failover();
    let election = COORDINATE_EVERY + late + promotion;
    let words = format!(
        "An election takes up to {}. The coordinator checks the writer within {}, and waits {} for \
         late reports. The promotion takes {}, plus {FAILOVER_ROUND_TRIPS} round trips of {} to a \
         majority of the voters, and {FAILOVER_FLUSHES} flushes of {}.",
        time_words(election),
        time_words(COORDINATE_EVERY),
        time_words(late),
        time_words(PROMOTION),
        time_words(round),
        time_words(needs.flush),
    );
    let ended = ended(election, returning);
    let faults = vec![ended, silent(needs, election, round), hung(election), stuck(election)];
    Recoveries { election: words, faults }
}

/// A process ends. Its host still runs, so the next heartbeat shows this.
fn ended(election: Duration, returning: Option<Duration>) -> Recovery {
    let wait = returning.unwrap_or_default();
    let mut because = format!(
        "The next heartbeat (after up to {}) reports the failure, and an election follows",
        time_words(HEARTBEAT_EVERY)
    );
    if returning.is_some() {
        because += &format!(
            ". The election waits up to {} for the former writer's WAL, to lose nothing",
            time_words(wait)
        );
    }
    Recovery {
        fault: "the writer's PostgreSQL or Quorate process exits".to_owned(),
        at_most: HEARTBEAT_EVERY + wait + election,
        because: because + ".",
    }
}

fn silent(needs: &Needs, election: Duration, round: Duration) -> Recovery {
    let lease = LeaseTiming::default().length;
    let beat = HEARTBEAT_EVERY;
    let fault = match needs.survive {
        Domain::Host => "the writer's host is lost or cut off".to_owned(),
        domain if needs.losses == 1 => format!("the writer's {domain} is lost"),
        domain => format!("{} are lost, the writer's included", many_of(needs.losses, domain)),
    };
    let because = format!(
        "The other nodes report the loss after {} without heartbeats, in their next heartbeat \
         (within {}). An election follows. Meanwhile, the writer's lease of {} expires. The new \
         writer notices the expiry within {}.",
        time_words(suspect_after()),
        time_words(beat),
        time_words(lease),
        time_words(CYCLE),
    );
    let at_most = (suspect_after() + beat + election).max(lease + beat + round) + CYCLE;
    Recovery { fault, at_most, because }
}

fn hung(election: Duration) -> Recovery {
    Recovery {
        fault: "the writer's PostgreSQL hangs".to_owned(),
        at_most: HUNG_AFTER + PROBE_EVERY + election,
        because: format!(
            "PostgreSQL does not answer for {} (checked every {}), and an election follows.",
            time_words(HUNG_AFTER),
            time_words(PROBE_EVERY),
        ),
    }
}

fn stuck(election: Duration) -> Recovery {
    Recovery {
        fault: "the writer's disk hangs".to_owned(),
        at_most: DISK_STUCK_AFTER + PROBE_EVERY + election,
        because: format!(
            "The disk probe does not finish for {} (checked every {}), and an election follows.",
            time_words(DISK_STUCK_AFTER),
            time_words(PROBE_EVERY),
        ),
    }
}

/// Round-trip from a node to a majority of voters, if the nearest voters are lost.
fn majority_trip(layout: &Layout, node: &PlannedNode, needs: &Needs) -> Duration {
    let others = layout.nodes.iter().filter(|n| n.name != node.name);
    let trips: Vec<Duration> = others.map(|n| needs.trips.of(&node.region, &n.region)).collect();
    let majority = layout.nodes.len() / 2 + 1;
    let lost = layout.worst_loss(|_| true);
    let wanted = (majority - 1 + lost).min(trips.len());
    fastest(trips, wanted)
}
