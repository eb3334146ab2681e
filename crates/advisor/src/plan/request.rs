//! The requirements of a plan: as given, and completed with defaults.

use std::collections::BTreeSet;
use std::fmt;
use std::time::Duration;

use quorate_core::because::list;

use super::round_trips::{Trips, pair};
use super::{Contradiction, byte_words, time_words};

/// Defaults of requirements that were not given.
mod assumed {
    use std::time::Duration;

    pub(super) const READS: u64 = 1000;
    pub(super) const WRITES: u64 = 100;
    /// Queries of an ordinary application on a machine with a few cores.
    pub(super) const CAPACITY: u64 = 5000;
    /// Above it, queues grow faster than the load.
    pub(super) const SHARE_PERCENT: u8 = 70;
    /// WAL of a small transaction, with some full pages after each checkpoint.
    pub(super) const WRITE_BYTES: u64 = 2048;
    pub(super) const WITHIN: Duration = Duration::from_millis(1);
    pub(super) const BETWEEN: Duration = Duration::from_millis(80);
    pub(super) const FLUSH: Duration = Duration::from_millis(1);
    /// Time that replication may add to a commit if some loss is allowed.
    pub(super) const COMMIT_MAX: Duration = Duration::from_millis(5);
    pub(super) const ZONES: u8 = 3;
}

/// Time to freeze the copies, promote one and write its marker. It depends on PostgreSQL and the
/// disks, so every plan assumes it.
pub(super) const PROMOTION: Duration = Duration::from_millis(400);

/// Most regions in one plan, because a cluster has at most 16 nodes.
const REGIONS_MAX: usize = 8;
/// Most losses at once: more would need more copies than a commit rule can count.
const LOSSES_MAX: u8 = 3;

/// Data that reads must see.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Reads {
    /// Every acknowledged commit.
    Strong,
    /// Every acknowledged commit, also on replicas.
    Fresh,
    /// Earlier writes of the same session.
    OwnWrites,
    /// Data that is at most this old.
    Stale(Duration),
    /// Reports, on separate nodes.
    Reporting,
}

/// Data that a failover may lose.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Loss {
    /// No acknowledged commit.
    Nothing,
    /// This much WAL.
    Bytes(u64),
    /// The writes of this time.
    Time(Duration),
}

/// The unit that is lost at once.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Domain {
    /// A host.
    Host,
    /// A zone of the writer's region, such as a data centre.
    Zone,
    /// A whole region.
    Region,
}

impl fmt::Display for Domain {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Host => "host",
            Self::Zone => "zone",
            Self::Region => "region",
        })
    }
}

/// The requirements as given. The plan lists what it assumes for the others.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Request {
    /// Reads a second in the whole cluster.
    pub reads: Option<u64>,
    /// Writing transactions a second.
    pub writes: Option<u64>,
    /// Most reads a second that one replica can serve.
    pub capacity: Option<u64>,
    /// Per cent of the capacities to use.
    pub share_percent: Option<u8>,
    /// Most writing transactions a second that one machine can do.
    pub write_capacity: Option<u64>,
    /// Bytes of WAL of a writing transaction.
    pub write_bytes: Option<u64>,
    /// Data that reads must see.
    pub kind: Option<Reads>,
    /// Regions, the writer's first.
    pub regions: Vec<String>,
    /// Zones of the writer's region.
    pub zones: Option<u8>,
    /// Another place, for a witness.
    pub witness_in: Option<String>,
    /// Measured round-trips between two regions, or within one.
    pub round_trips: Vec<(String, String, Duration)>,
    /// Time of a flush to disk.
    pub flush: Option<Duration>,
    /// Data that a failover may lose (RPO).
    pub loss: Option<Loss>,
    /// Longest pause of writes (RTO).
    pub recover_within: Option<Duration>,
    /// The unit whose loss the cluster must survive.
    pub survive: Option<Domain>,
    /// Number of such units that are lost at once.
    pub losses: Option<u8>,
    /// A region that must hold every commit before it is acknowledged.
    pub must_hold: Option<String>,
    /// Most time that replication may add to a commit.
    pub commit_max: Option<Duration>,
}

/// The requirements with defaults, each checked by itself.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Needs {
    pub(super) reads: u64,
    pub(super) writes: u64,
    pub(super) capacity: u64,
    pub(super) share_percent: u8,
    pub(super) write_capacity: Option<u64>,
    pub(super) write_bytes: u64,
    pub(super) kind: Reads,
    pub(super) regions: Vec<String>,
    pub(super) zones: u8,
    pub(super) witness_in: Option<String>,
    pub(super) trips: Trips,
    pub(super) flush: Duration,
    pub(super) loss: Loss,
    pub(super) recover_within: Option<Duration>,
    pub(super) survive: Domain,
    pub(super) losses: usize,
    pub(super) must_hold: Option<String>,
    pub(super) commit_max: Option<Duration>,
    pub(super) assumed: Vec<String>,
}

impl Needs {
    /// Adds the defaults, and checks each requirement by itself.
    pub(super) fn resolve(request: &Request) -> Result<Self, Contradiction> {
        let mut assumed = Vec::new();
        let regions = regions(request, &mut assumed)?;
        let survive = request.survive.unwrap_or_else(|| {
            assumed.push("the cluster must survive the loss of a host (--survive)".to_owned());
            Domain::Host
        });
        let mut number = |given: Option<u64>, default: u64, what: &str| {
            given.unwrap_or_else(|| {
                assumed.push(what.to_owned());
                default
            })
        };
        let reads = number(request.reads, assumed::READS, "1000 reads/s (--reads)");
        let writes = number(request.writes, assumed::WRITES, "100 writes/s (--writes)");
        let capacity = number(
            request.capacity,
            assumed::CAPACITY,
            "a replica can answer 5000 reads/s: measure yours (--capacity)",
        );
        let share_percent = request.share_percent.unwrap_or_else(|| {
            assumed.push(
                "the plan uses 70 % of a replica's capacity, to keep queues short (--share)"
                    .to_owned(),
            );
            assumed::SHARE_PERCENT
        });
        let write_bytes = request.write_bytes.unwrap_or_else(|| {
            assumed.push("a write generates 2 kB of WAL (--write-bytes)".to_owned());
            assumed::WRITE_BYTES
        });
        let mut needs = Self {
            reads,
            writes,
            capacity,
            share_percent,
            write_capacity: request.write_capacity,
            write_bytes,
            kind: request.kind.unwrap_or_else(|| {
                assumed.push("reads must never be stale (--kind)".to_owned());
                Reads::Fresh
            }),
            zones: zones(request, survive, &mut assumed),
            witness_in: request.witness_in.clone(),
            trips: trips(request, &regions, survive, &mut assumed)?,
            flush: request.flush.unwrap_or_else(|| {
                assumed.push("a flush to disk takes 1 ms (--flush)".to_owned());
                assumed::FLUSH
            }),
            loss: request.loss.unwrap_or_else(|| {
                assumed.push("no acknowledged commit may be lost (--rpo)".to_owned());
                Loss::Nothing
            }),
            recover_within: request.recover_within,
            survive,
            losses: usize::from(request.losses.unwrap_or(1)),
            must_hold: request.must_hold.clone(),
            commit_max: request.commit_max,
            regions,
            assumed,
        };
        needs.check(request)?;
        let promotion = time_words(PROMOTION);
        needs.assumed.push(format!(
            "promotion takes {promotion} if no WAL is left to replay (from the end of WAL \
             streaming to the new writer's first commit)"
        ));
        Ok(needs)
    }

    fn check(&self, request: &Request) -> Result<(), Contradiction> {
        let no = |problem: &str, change: &str| Err(Contradiction::new(problem, change));
        if self.capacity == 0 || !(1..=100).contains(&self.share_percent) || self.usable() == 0 {
            return no(
                "A replica would answer no reads with this --capacity and --share",
                "Give the most reads/s that one replica can answer (--capacity 8000), and use 1 to \
                 100 per cent of it (--share 70)",
            );
        }
        if !(1..=LOSSES_MAX).contains(&request.losses.unwrap_or(1)) {
            return no(
                "A plan can survive 1 to 3 losses at once",
                "Use --survive zone or --survive region for larger losses",
            );
        }
        let far = |place: &String| *place != self.regions[0] && self.regions.contains(place);
        if self.must_hold.as_ref().is_some_and(|place| !far(place)) {
            return no(
                "--must-hold does not name another region of this plan",
                "Name one of --regions, but not the first: the writer's region holds every commit \
                 anyway",
            );
        }
        if self.must_hold.is_some() && self.loss != Loss::Nothing {
            return no(
                "--must-hold allows no loss of commits, but --rpo does",
                "Drop --must-hold, or use --rpo none",
            );
        }
        if matches!(self.kind, Reads::Stale(age) if age.is_zero()) {
            return no(
                "Reads with --kind stale:0s would have to see every commit",
                "Use --kind strong or fresh, or a greater age (--kind stale:2s)",
            );
        }
        Ok(())
    }

    /// Reads a second that a plan gives to one replica.
    pub(super) fn usable(&self) -> u64 {
        self.capacity.saturating_mul(u64::from(self.share_percent)) / 100
    }

    /// Bytes of WAL that the writes make in this time.
    pub(super) fn log_bytes(&self, time: Duration) -> u64 {
        (self.writes as f64 * self.write_bytes as f64 * time.as_secs_f64()).ceil() as u64
    }

    /// Bytes of WAL that a failover may lose.
    pub(super) fn loss_bytes(&self) -> u64 {
        match self.loss {
            Loss::Nothing => 0,
            Loss::Bytes(bytes) => bytes,
            Loss::Time(time) => self.log_bytes(time),
        }
    }

    /// Time that replication may add to a commit. Adds the assumption to the list if it was not
    /// given.
    pub(super) fn commit_max_or_assumed(&mut self) -> Duration {
        self.commit_max.unwrap_or_else(|| {
            self.assumed.push(
                "replication may add 5 ms to a commit, because --rpo allows some loss \
                 (--commit-max)"
                    .to_owned(),
            );
            assumed::COMMIT_MAX
        })
    }

    /// The allowed loss, for a sentence.
    pub(super) fn loss_words(&self) -> String {
        match self.loss {
            Loss::Nothing => "nothing".to_owned(),
            Loss::Bytes(bytes) => byte_words(bytes),
            Loss::Time(time) => {
                let bytes = byte_words(self.loss_bytes());
                format!("{} of writes ({bytes} of WAL)", time_words(time))
            }
        }
    }
}

fn regions(request: &Request, assumed: &mut Vec<String>) -> Result<Vec<String>, Contradiction> {
    let names = if request.regions.is_empty() {
        assumed.push("one region (--regions)".to_owned());
        vec!["home".to_owned()]
    } else {
        request.regions.clone()
    };
    let places: Vec<&String> = names.iter().chain(&request.witness_in).collect();
    let different: BTreeSet<&String> = places.iter().copied().collect();
    if different.len() < places.len() {
        return Err(Contradiction::new(
            "The options name a place twice",
            "Name each region once (--regions eu,us), and another place for --witness-in",
        ));
    }
    if names.len() > REGIONS_MAX {
        return Err(Contradiction::new(
            format!("A plan can have at most {REGIONS_MAX} regions, not {}", names.len()),
            "Omit regions that need no standby of their own",
        ));
    }
    Ok(names)
}

fn zones(request: &Request, survive: Domain, assumed: &mut Vec<String>) -> u8 {
    match (request.zones, survive) {
        (Some(zones), _) => zones.max(1),
        (None, Domain::Zone) => {
            assumed.push("the writer's region has 3 zones (--zones)".to_owned());
            assumed::ZONES
        }
        (None, Domain::Host | Domain::Region) => 1,
    }
}

fn trips(
    request: &Request,
    regions: &[String],
    survive: Domain,
    assumed: &mut Vec<String>,
) -> Result<Trips, Contradiction> {
    let places: Vec<&String> = regions.iter().chain(&request.witness_in).collect();
    let mut trips =
        Trips { known: Default::default(), within: assumed::WITHIN, between: assumed::BETWEEN };
    for (a, b, time) in &request.round_trips {
        if let Some(unknown) = [a, b].into_iter().find(|p| !places.contains(p)) {
            return Err(Contradiction::new(
                format!("--rtt names {unknown}, which is not a region of this plan"),
                format!("Name two of {}, or add {unknown} to --regions", list(&places)),
            ));
        }
        trips.known.insert(pair(a, b), *time);
    }
    let unknown = |a: &String, b: &String| !trips.known.contains_key(&pair(a, b));
    let inside: Vec<&String> = regions.iter().filter(|r| unknown(r, r)).collect();
    // If every copy is in another region, no commit depends on round-trips within a region.
    if survive != Domain::Region && inside.contains(&&regions[0]) {
        assumed.push(format!("a round trip in {0} takes 1 ms (--rtt {0}:{0}=1ms)", regions[0]));
    }
    for (at, a) in places.iter().enumerate() {
        for b in places.iter().skip(at + 1).filter(|b| unknown(a, b)) {
            assumed
                .push(format!("a round trip between {a} and {b} takes 80 ms (--rtt {a}:{b}=80ms)"));
        }
    }
    Ok(trips)
}
