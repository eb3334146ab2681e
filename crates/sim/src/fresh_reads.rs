//! Simulates fresh reads (R19), with the real [`Ledger`] and [`FloorRequests`].
//!
//! Each step lets one part move a little: a backend, the scanner, a replica, a message, a read, or a
//! failover. The check: a read sees every commit that any operation had made or seen before the read
//! began. The other simulation checks the failover itself, which here only keeps its promises.

use std::collections::VecDeque;

use quorate_core::Lsn;
use quorate_core::fresh::{Commit, FloorRequests, Ledger, Snapshot, Ticket};
use quorate_scenario::random::Random;

const STEPS: usize = 4000;
/// A set of commits is one bit for each.
const COMMITS_MAX: u32 = u128::BITS;
const READS_AT_ONCE: usize = 6;
/// Bytes of WAL from the end of one commit record to the end of the next.
const SPACING: u64 = 100;

/// A part of the rule that a history can leave out.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Safeguard {
    /// The replica replays up to the floor before the read.
    Replay,
    /// The answer waits until `visible` reaches the ceiling.
    Hold,
    /// `visible` needs a snapshot on the writer, not only the release of a commit.
    Snapshot,
    /// The writer grants a floor only with its lease.
    Lease,
    /// A read uses only a request for the floor that was sent after it arrived.
    LaterRequest,
}

impl Safeguard {
    /// All of them.
    pub const ALL: [Self; 5] =
        [Self::Replay, Self::Hold, Self::Snapshot, Self::Lease, Self::LaterRequest];
}

/// The result of a history.
#[derive(Debug, Default, PartialEq, Eq)]
pub struct Verdict {
    /// Reads that replicas answered.
    pub on_replicas: usize,
    /// Reads that missed a commit.
    pub stale: usize,
}

/// Runs the history of a seed.
pub fn run(seed: u64, without: Option<Safeguard>) -> Verdict {
    let mut world = World {
        random: Random::new(seed),
        without,
        writers: vec![Writer::after(&[])],
        replicas: [Replica::default(); 2],
        gateway: Gateway::default(),
        reads: Vec::new(),
        commits: 0,
        known: 0,
        verdict: Verdict::default(),
    };
    (0..STEPS).for_each(|_| world.step());
    world.verdict
}

struct World {
    random: Random,
    without: Option<Safeguard>,
    /// By term. Former writers still answer, but only the last one has a lease.
    writers: Vec<Writer>,
    replicas: [Replica; 2],
    gateway: Gateway,
    reads: Vec<Read>,
    commits: u32,
    /// The commits that finished operations have made or seen.
    known: u128,
    verdict: Verdict,
}

/// Positions in the WAL count commit records.
struct Writer {
    /// The transaction ID of each commit record.
    wal: Vec<u32>,
    scanned: usize,
    released: usize,
    /// Commits whose backends have left the list of running transactions.
    shown: u128,
    ledger: Ledger,
}

#[derive(Clone, Copy, Default)]
struct Replica {
    term: usize,
    received: usize,
    /// What readers see. The replay position follows a moment later.
    shown: usize,
    replayed: usize,
    /// A rewind ends all sessions.
    starts: usize,
}

#[derive(Default)]
struct Gateway {
    term: usize,
    requests: FloorRequests,
    has_request_on_its_way: bool,
    answers: VecDeque<Answer>,
    visible: Lsn,
}

enum Answer {
    Floor(Option<Lsn>),
    Visible(Lsn),
}

#[derive(Clone, Copy)]
struct Read {
    must_see: u128,
    replica: usize,
    starts: usize,
    stage: Stage,
}

#[derive(Clone, Copy)]
enum Stage {
    Floor(Ticket),
    Replay(Lsn),
    Run,
    Ceiling { saw: u128 },
    Hold { saw: u128, ceiling: Lsn },
}

fn lsn(records: usize) -> Lsn {
    Lsn(records as u64 * SPACING)
}

fn set(xids: &[u32]) -> u128 {
    xids.iter().fold(0, |set, xid| set | 1 << xid)
}

impl Writer {
    fn after(wal: &[u32]) -> Self {
        let end = wal.len();
        Self {
            wal: wal.to_vec(),
            scanned: end,
            released: end,
            shown: set(wal),
            ledger: Ledger::new(lsn(end)),
        }
    }

    fn scan(&mut self) {
        if let Some(&xid) = self.wal.get(self.scanned) {
            self.scanned += 1;
            let end = lsn(self.scanned);
            self.ledger.add(Commit { at: Lsn(end.0 - SPACING / 2), end, xid });
            self.ledger.scanned_to(end);
        }
    }
}

impl World {
    fn has(&self, safeguard: Safeguard) -> bool {
        self.without != Some(safeguard)
    }

    fn step(&mut self) {
        match self.random.below(20) {
            0..5 => self.writer_moves(),
            5..9 => self.replica_moves(),
            9..13 => self.gateway_moves(),
            19 if self.random.chance(30) => self.fail_over(),
            _ => self.read_moves(),
        }
    }

    fn writer_moves(&mut self) {
        let (term, trusts_release) = (self.writers.len() - 1, !self.has(Safeguard::Snapshot));
        let writer = &mut self.writers[term];
        match self.random.below(7) {
            0 if self.commits < COMMITS_MAX => {
                writer.wal.push(self.commits);
                self.commits += 1;
            }
            1 => writer.scan(),
            2 => {
                let copies = self.replicas.iter().filter(|r| r.term == term).map(|r| r.received);
                writer.released = copies.fold(writer.released, usize::max);
            }
            3 | 4 => {
                // Released backends wake in any order, and their clients may never hear of it.
                let hidden = writer.wal[..writer.released].iter();
                let hidden: Vec<_> = hidden.filter(|xid| writer.shown >> **xid & 1 == 0).collect();
                if !hidden.is_empty() {
                    let commit = 1 << hidden[self.random.below(hidden.len())];
                    writer.shown |= commit;
                    self.known |= if self.random.chance(700) { commit } else { 0 };
                }
            }
            5 => {
                let running =
                    (0..self.commits).filter(|xid| writer.shown >> xid & 1 == 0 && !trusts_release);
                let snapshot = Snapshot::new(self.commits.into(), running.map(u64::from));
                writer.ledger.confirm(&snapshot, lsn(writer.released));
            }
            _ => {
                let saw = writer.shown;
                self.answer(self.known, saw);
            }
        }
    }

    fn replica_moves(&mut self) {
        let newest = self.writers.len() - 1;
        let replica = &mut self.replicas[self.random.below(2)];
        let wal = &self.writers[replica.term].wal;
        match self.random.below(4) {
            0 => replica.received = wal.len().min(replica.received + 1),
            1 if replica.shown == replica.replayed => {
                replica.shown = replica.received.min(replica.shown + 1)
            }
            1 | 2 => replica.replayed = replica.shown,
            _ if replica.term < newest && self.random.chance(150) => {
                let pairs = wal[..replica.received].iter().zip(&self.writers[newest].wal);
                let common = pairs.take_while(|(own, other)| own == other).count();
                if common < replica.received {
                    let starts = replica.starts + 1;
                    *replica = Replica {
                        term: 0,
                        received: common,
                        shown: common,
                        replayed: common,
                        starts,
                    };
                }
                replica.term = newest;
            }
            _ => {}
        }
    }

    /// The next writer has at least the released commits (R5).
    fn fail_over(&mut self) {
        let old = &self.writers[self.writers.len() - 1];
        let end = self.random.between(old.released as u64, old.wal.len() as u64) as usize;
        self.writers.push(Writer::after(&old.wal[..end]));
    }

    fn gateway_moves(&mut self) {
        let newest = self.writers.len() - 1;
        let may_grant = self.gateway.term == newest || !self.has(Safeguard::Lease);
        let gateway = &mut self.gateway;
        let Writer { ledger, released, .. } = &self.writers[gateway.term];
        match self.random.below(6) {
            0 => gateway.has_request_on_its_way |= gateway.requests.send(),
            1 if gateway.has_request_on_its_way => {
                gateway.has_request_on_its_way = false;
                let floor = ledger.floor(lsn(*released)).filter(|_| may_grant);
                gateway.answers.push_back(Answer::Floor(floor));
            }
            2 => gateway.answers.push_back(Answer::Visible(ledger.visible())),
            3 | 4 => match gateway.answers.pop_front() {
                Some(Answer::Floor(floor)) => gateway.requests.answer(floor),
                Some(Answer::Visible(visible)) => gateway.visible = gateway.visible.max(visible),
                None => {}
            },
            _ if gateway.term < newest && self.random.chance(100) => {
                *gateway = Gateway { term: newest, ..Gateway::default() };
                self.reads.clear();
            }
            _ => {}
        }
    }

    fn read_moves(&mut self) {
        let at = self.random.below(READS_AT_ONCE);
        if at >= self.reads.len() {
            return self.begin_read();
        }
        let read = self.reads.swap_remove(at);
        let gives_up = self.random.chance(10) || self.replicas[read.replica].starts != read.starts;
        if let Some(stage) = (!gives_up).then(|| self.next_stage(read)).flatten() {
            self.reads.push(Read { stage, ..read });
        }
    }

    fn begin_read(&mut self) {
        let under_way = self.reads.iter().find_map(|read| match read.stage {
            Stage::Floor(ticket) if !self.has(Safeguard::LaterRequest) => Some(ticket),
            _ => None,
        });
        let ticket = under_way.unwrap_or_else(|| self.gateway.requests.ticket());
        let replica = self.random.below(2);
        let starts = self.replicas[replica].starts;
        self.reads.push(Read {
            must_see: self.known,
            replica,
            starts,
            stage: Stage::Floor(ticket),
        });
    }

    /// `None` if the read is over, or goes to the writer.
    fn next_stage(&mut self, read: Read) -> Option<Stage> {
        let (replica, gateway) = (self.replicas[read.replica], &self.gateway);
        Some(match read.stage {
            Stage::Floor(ticket) if gateway.requests.is_answered(ticket) => {
                Stage::Replay(gateway.requests.floor()?)
            }
            Stage::Replay(floor)
                if lsn(replica.replayed) >= floor || !self.has(Safeguard::Replay) =>
            {
                Stage::Run
            }
            Stage::Run => {
                Stage::Ceiling { saw: set(&self.writers[replica.term].wal[..replica.shown]) }
            }
            Stage::Ceiling { .. } if replica.term != gateway.term => return None,
            Stage::Ceiling { saw } => Stage::Hold { saw, ceiling: lsn(replica.received) },
            Stage::Hold { saw, ceiling }
                if gateway.visible >= ceiling || !self.has(Safeguard::Hold) =>
            {
                self.verdict.on_replicas += 1;
                self.answer(read.must_see, saw);
                return None;
            }
            waiting @ (Stage::Floor(_) | Stage::Replay(_) | Stage::Hold { .. }) => waiting,
        })
    }

    fn answer(&mut self, must_see: u128, saw: u128) {
        self.verdict.stale += usize::from(must_see & !saw != 0);
        self.known |= saw;
    }
}
