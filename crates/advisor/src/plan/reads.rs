//! The number of replicas that reads need, also after the planned losses.

use serde::Serialize;

use super::placement::{Layout, many_of};
use super::request::{Domain, Needs, Reads};
use super::{Contradiction, PlannedNode, Purpose, many};

/// Capacity for reads.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub struct ReadCapacity {
    /// Required reads a second.
    pub rate: u64,
    /// Reads a second that the plan gives to one replica.
    pub usable: u64,
    /// Number of replicas that the reads need.
    pub needed: usize,
    /// Number of replicas that answer reads without a failure.
    pub replicas: usize,
    /// Number of them that remain after the planned losses.
    pub after_loss: usize,
    /// The arithmetic.
    pub because: String,
}

/// Adds the nodes that reads need.
pub(super) fn place(needs: &Needs, layout: &mut Layout) -> Result<ReadCapacity, Contradiction> {
    let usable = needs.usable();
    if needs.kind == Reads::Strong {
        return on_the_writer(needs, usable);
    }
    let needed = usize::try_from(needs.reads.div_ceil(usable)).unwrap_or(usize::MAX);
    let purpose = match needs.kind {
        Reads::Reporting => Purpose::Reporting,
        Reads::Fresh | Reads::OwnWrites | Reads::Stale(_) | Reads::Strong => Purpose::Read,
    };
    let sites = needs.read_sites();
    while after_loss(layout, needs.kind) < needed {
        let reading = |region: &str, zone: Option<&str>| {
            layout.count(|n| {
                serves(n, needs.kind) && n.region == region && zone.is_none_or(|z| n.zone == z)
            })
        };
        let load = |at: usize| {
            let site = &sites[at];
            (reading(&site.region, None), reading(&site.region, Some(&site.zone)), at)
        };
        let Some(at) = (0..sites.len()).min_by_key(|at| load(*at)) else { break };
        layout.add(purpose, &sites[at]);
        layout.check_size(
            &format!(
                "A replica answers {usable} reads/s. Answering {} reads/s after the loss of {}",
                needs.reads,
                lost(needs)
            ),
            "Use larger replicas (--capacity), keep frequent answers in a cache, or split the data \
             over several clusters",
        )?;
    }
    Ok(summary(needs, layout, usable, needed))
}

/// Whether a node answers reads, except while it is the writer.
fn serves(node: &PlannedNode, kind: Reads) -> bool {
    match node.purpose {
        Purpose::Ha => kind != Reads::Reporting,
        Purpose::Read => true,
        Purpose::Reporting => kind == Reads::Reporting,
        Purpose::Dr | Purpose::Witness => false,
    }
}

/// Number of nodes that answer reads after the planned losses. One of the remaining nodes is the
/// writer.
fn after_loss(layout: &Layout, kind: Reads) -> usize {
    let lost = layout.worst_loss(|n| serves(n, kind));
    (layout.count(|n| serves(n, kind)) - lost).saturating_sub(writers(kind))
}

/// Number of nodes that would serve reads, but are the writer.
fn writers(kind: Reads) -> usize {
    usize::from(kind != Reads::Reporting)
}

fn on_the_writer(needs: &Needs, usable: u64) -> Result<ReadCapacity, Contradiction> {
    let rate = needs.reads;
    if rate > usable {
        return Err(Contradiction::new(
            format!(
                "Only the writer answers strong reads, and {rate} reads/s are more than the \
                 {usable} reads/s planned for one host"
            ),
            "Use replicas (--kind fresh still shows every acknowledged commit), a larger host \
             (--capacity), or several clusters",
        ));
    }
    let because = format!(
        "Strong reads see every acknowledged commit, so the writer answers all such reads. The \
         load is {rate} of {usable} reads/s ({} % of {}). Replicas do not help.",
        needs.share_percent, needs.capacity,
    );
    Ok(ReadCapacity { rate, usable, needed: 0, replicas: 0, after_loss: 0, because })
}

fn summary(needs: &Needs, layout: &Layout, usable: u64, needed: usize) -> ReadCapacity {
    let kind = needs.kind;
    let rate = needs.reads;
    let serving = layout.count(|n| serves(n, kind));
    let replicas = serving - writers(kind);
    let after_loss = after_loss(layout, kind);
    let extra = layout.count(|n| matches!(n.purpose, Purpose::Read | Purpose::Reporting));
    let share = match after_loss as u64 * needs.capacity {
        0 => String::new(),
        all => format!(", at {} % of their capacity", rate * 100 / all),
    };
    let whose = match kind {
        Reads::Reporting => "reporting nodes",
        Reads::Fresh | Reads::OwnWrites | Reads::Stale(_) | Reads::Strong => "replicas",
    };
    let mut because = format!(
        "{rate} reads/s ÷ {usable} for each replica ({} % of {}) = {}. The loss of {} leaves \
         {after_loss} of {replicas} {whose}{share}.",
        needs.share_percent,
        needs.capacity,
        many(needed, "replica"),
        lost(needs),
    );
    let plain = matches!(kind, Reads::Fresh | Reads::OwnWrites | Reads::Stale(_));
    if plain && extra == 0 {
        because += " The `ha` nodes are enough for the planned reads.";
    } else if plain {
        let answer = if extra == 1 { "answers" } else { "answer" };
        because += &format!(" {extra} of the nodes {answer} only reads.");
    }
    ReadCapacity { rate, usable, needed, replicas, after_loss, because }
}

fn lost(needs: &Needs) -> String {
    match (needs.losses, needs.survive) {
        (1, Domain::Host) => "one replica".to_owned(),
        (losses, domain) => many_of(losses, domain),
    }
}
