//! The quorum calculator for leaderless stores.
//!
//! Each value is on N nodes. A write is acknowledged when W of them have it, and a read asks R of
//! them and takes the newest answer. Sloppy quorums are not covered: reads do not ask nodes that
//! stand in for others.

use std::fmt;

use quorate_core::limits::NODES_MAX;
use serde::Serialize;

use super::{Contradiction, many};

/// N, R and W, and the number of nodes that are lost for good.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize)]
pub struct Quorum {
    /// Copies of each value.
    pub nodes: u8,
    /// Nodes that a read must reach.
    pub read: u8,
    /// Nodes that must have a write.
    pub write: u8,
    /// Nodes that are lost and not replaced.
    pub down: u8,
}

impl fmt::Display for Quorum {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "N={} R={} W={}", self.nodes, self.read, self.write)
    }
}

impl Quorum {
    /// Checks that the numbers are possible together.
    ///
    /// # Errors
    /// The problem, and what to change.
    pub fn check(&self) -> Result<(), Contradiction> {
        let Self { nodes, read, write, down } = *self;
        let no = |problem: String, change: &str| Err(Contradiction::new(problem, change));
        if nodes == 0 || usize::from(nodes) > NODES_MAX {
            return no(
                format!("--nodes must be from 1 to {NODES_MAX}, not {nodes}"),
                "Use --nodes 3 or 5",
            );
        }
        for (name, count) in [("read", read), ("write", write)] {
            if count == 0 {
                return no(format!("A {name} quorum needs at least one node"), "Use 1 or more");
            }
            if count > nodes {
                return no(
                    format!("A {name} cannot need {count} of {nodes} nodes"),
                    "Use a number up to --nodes, or raise --nodes",
                );
            }
        }
        if down >= nodes {
            return no(
                format!("No node remains with {down} of {nodes} nodes down"),
                "Use a smaller --down",
            );
        }
        Ok(())
    }

    /// Whether every read reaches a node with the newest acknowledged write.
    pub fn is_strong(&self) -> bool {
        self.read + self.write > self.nodes
    }

    /// Whether two writes can both be acknowledged although no node has both.
    pub fn writes_can_miss(&self) -> bool {
        2 * self.write <= self.nodes
    }

    /// Number of nodes whose loss reads survive.
    pub fn reads_survive(&self) -> u8 {
        self.nodes - self.read
    }

    /// Number of nodes whose loss writes survive.
    pub fn writes_survive(&self) -> u8 {
        self.nodes - self.write
    }

    /// Whether reads work without the `down` nodes.
    pub fn reads_with_down(&self) -> bool {
        self.nodes - self.down >= self.read
    }

    /// Whether writes work without the `down` nodes.
    pub fn writes_with_down(&self) -> bool {
        self.nodes - self.down >= self.write
    }

    /// Whether an acknowledged write can be lost with the `down` nodes.
    pub fn may_lose_with_down(&self) -> bool {
        self.down >= self.write
    }

    /// Whether reads work without the `down` nodes, and each one reaches a node with the newest
    /// acknowledged write, from before or after the loss.
    pub fn is_strong_with_down(&self) -> bool {
        // At least W − D copies of an earlier write remain. Later writes have W copies on the
        // remaining nodes.
        let left = self.nodes - self.down;
        let kept = self.write.saturating_sub(self.down);
        self.reads_with_down() && self.read + kept > left
    }

    /// The number of possible reads that miss a write which only W nodes have yet, and the number
    /// of all possible reads.
    pub fn missing_reads(&self) -> (u64, u64) {
        let outside = choose(self.nodes - self.write, self.read);
        (outside, choose(self.nodes, self.read))
    }
}

/// Number of ways to choose `k` of `n`.
fn choose(n: u8, k: u8) -> u64 {
    if k > n {
        return 0;
    }
    // Each step gives a whole number, because i! divides the product of i consecutive numbers.
    (1..=u64::from(k)).fold(1, |ways, i| ways * (u64::from(n) - u64::from(k) + i) / i)
}

/// The properties of a choice of N, R and W.
#[derive(Debug, Clone, PartialEq, Serialize)]
pub struct Verdict {
    /// The choice.
    pub quorum: Quorum,
    /// See [`Quorum::is_strong`].
    pub strong: bool,
    /// See [`Quorum::writes_can_miss`].
    pub writes_can_miss: bool,
    /// See [`Quorum::reads_survive`].
    pub reads_survive: u8,
    /// See [`Quorum::writes_survive`].
    pub writes_survive: u8,
    /// Number of nodes whose destruction every acknowledged write survives.
    pub copies_survive: u8,
    /// The properties without the `down` nodes.
    pub with_down: Option<WithDown>,
    /// The arithmetic, in sentences.
    pub because: Vec<String>,
    /// All choices of R and W for this N.
    pub choices: Vec<Choice>,
    /// Recommended choices, by load.
    pub advice: Vec<Advice>,
}

/// The properties of a choice after nodes were lost for good.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize)]
pub struct WithDown {
    /// Whether reads work.
    pub reads: bool,
    /// Whether writes work.
    pub writes: bool,
    /// See [`Quorum::is_strong_with_down`].
    pub strong: bool,
    /// Whether acknowledged writes may be lost.
    pub may_lose: bool,
    /// Number of further nodes whose loss both reads and writes survive.
    pub spare: u8,
}

/// One choice of R and W.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize)]
pub struct Choice {
    /// R.
    pub read: u8,
    /// W.
    pub write: u8,
    /// See [`Quorum::is_strong`]. Otherwise reads are eventual.
    pub strong: bool,
    /// See [`Quorum::writes_can_miss`].
    pub writes_can_miss: bool,
}

/// A recommended choice.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub struct Advice {
    /// `read-heavy`, `balanced` or `write-heavy`.
    pub load: String,
    /// R.
    pub read: u8,
    /// W.
    pub write: u8,
    /// Its consequences.
    pub because: String,
}

/// Determines the properties of a choice.
///
/// # Errors
/// If the numbers are not possible together.
pub fn judge(quorum: Quorum) -> Result<Verdict, Contradiction> {
    quorum.check()?;
    let with_down = (quorum.down > 0).then(|| WithDown {
        reads: quorum.reads_with_down(),
        writes: quorum.writes_with_down(),
        strong: quorum.is_strong_with_down(),
        may_lose: quorum.may_lose_with_down(),
        spare: (quorum.nodes - quorum.down).saturating_sub(quorum.read.max(quorum.write)),
    });
    let mut because = vec![overlap(&quorum), conflict(&quorum)];
    because.extend(losses(&quorum));
    because.extend(with_down.map(|with| down(&quorum, with)));
    let each = 1..=quorum.nodes;
    let choices = each.clone().flat_map(|read| each.clone().map(move |write| (read, write)));
    let choices = choices.map(|(read, write)| {
        let one = Quorum { read, write, ..quorum };
        Choice { read, write, strong: one.is_strong(), writes_can_miss: one.writes_can_miss() }
    });
    Ok(Verdict {
        quorum,
        strong: quorum.is_strong(),
        writes_can_miss: quorum.writes_can_miss(),
        reads_survive: quorum.reads_survive(),
        writes_survive: quorum.writes_survive(),
        copies_survive: quorum.write - 1,
        with_down,
        because,
        choices: choices.collect(),
        advice: advice(&quorum),
    })
}

fn overlap(q: &Quorum) -> String {
    let (read, write, nodes) = (q.read, q.write, q.nodes);
    let sum = read + write;
    if q.is_strong() {
        return format!(
            "Strong: R + W = {read} + {write} = {sum} > N = {nodes}. Every read asks at least {} \
             holding the newest confirmed write.",
            many(usize::from(sum - nodes), "node"),
        );
    }
    let (miss, all) = q.missing_reads();
    format!(
        "Eventual: R + W = {read} + {write} = {sum} ≤ N = {nodes}. Reads can miss the newest write \
         until that write reaches the other nodes: {miss} of {all} possible reads miss the write.",
    )
}

fn conflict(q: &Quorum) -> String {
    let (write, nodes) = (q.write, q.nodes);
    if q.writes_can_miss() {
        return format!(
            "Write quorums need not overlap: 2 × W = {} ≤ N = {nodes}. Two writes may succeed \
             although no node has both. Only versions (siblings) or a later merge \
             detect the conflict.",
            2 * write,
        );
    }
    let both = 2 * write - nodes;
    format!(
        "Write quorums overlap: 2 × W = {} > N = {nodes}, so at least {} both writes of a \
         conflict. Versions, not quorums, decide which write wins.",
        2 * write,
        if both == 1 { "1 node sees".to_owned() } else { format!("{both} nodes see") },
    )
}

fn losses(q: &Quorum) -> [String; 3] {
    let reads = many(usize::from(q.reads_survive()), "node");
    let writes = many(usize::from(q.writes_survive()), "node");
    let disks = many(usize::from(q.write - 1), "disk");
    [
        format!("Reads survive the loss of {reads} (N − R)."),
        format!("Writes survive the loss of {writes} (N − W)."),
        format!("A confirmed write survives the destruction of {disks} (W − 1)."),
    ]
}

fn down(q: &Quorum, with: WithDown) -> String {
    let left = q.nodes - q.down;
    let end = |works: bool, need: u8| match works {
        true => format!("continue (need {need})"),
        false => format!("STOP (need {need})"),
    };
    let mut text = format!(
        "The permanent loss of {} of {} nodes leaves {left}: reads {}, writes {}",
        q.down,
        q.nodes,
        end(with.reads, q.read),
        end(with.writes, q.write),
    );
    text += &match (with.reads, with.may_lose) {
        (_, true) => format!(
            ". A confirmed write may have been only on lost nodes (W = {} ≤ D = {})",
            q.write, q.down
        ),
        (false, false) => String::new(),
        (true, false) => {
            let kept = q.write - q.down;
            let sum = q.read + kept;
            match with.strong {
                true => format!(
                    ". Still strong: at least {kept} of W = {} copies remain, and R + {kept} = \
                     {sum} > {left}",
                    q.write
                ),
                false => format!(
                    ". Eventual: {kept} of W = {} copies may be all that remain, and R + {kept} = \
                     {sum} ≤ {left}",
                    q.write
                ),
            }
        }
    };
    if with.reads && with.writes {
        text += &match with.spare {
            0 => ". The next loss stops reads or writes".to_owned(),
            spare => {
                format!(
                    ". Reads and writes survive the loss of {}",
                    many(usize::from(spare), "more node")
                )
            }
        };
    }
    text + ". Replace the lost nodes: the quorums depend on the old N until you do."
}

/// Strong choices that survive the loss of one node, or of as many as are down, if N allows it.
fn advice(q: &Quorum) -> Vec<Advice> {
    let nodes = q.nodes;
    let majority = nodes / 2 + 1;
    let spare = q.down.max(1).min(nodes - majority);
    let most = nodes - spare;
    let least = nodes + 1 - most;
    let one = |load: &str, read: u8, write: u8, but: String| Advice {
        load: load.to_owned(),
        read,
        write,
        because: format!(
            "Reads survive the loss of {}. Writes survive the loss of {}. {but}",
            many(usize::from(nodes - read), "node"),
            many(usize::from(nodes - write), "node")
        ),
    };
    let reads =
        format!("R=1 W={nodes} needs one node for a read, but the first loss stops writes.");
    let even = "Reads and writes need about the same number of nodes.".to_owned();
    let mut writes =
        format!("R={nodes} W=1 needs one node for a write, but the first loss stops reads.");
    if 2 * least <= nodes {
        writes += " Write quorums need not overlap.";
    }
    vec![
        one("read-heavy", least, most, reads),
        one("balanced", nodes + 1 - majority, majority, even),
        one("write-heavy", most, least, writes),
    ]
}
