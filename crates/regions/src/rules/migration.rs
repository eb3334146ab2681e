//! The steps with which a migration makes the schema region the only writer, and ends that again.
//!
//! ```text
//!   schema region                     each other region
//!   logs `hold` ────────────────────▶ holds new writes, and lets running ones finish
//!                ◀── held ─────────── marks the end of its writes in its stream
//!                ◀── drained ──────── has that mark from all others, and so all their writes
//!   runs the command's changes ─────▶ applies them, on the same rows
//!   logs `release` ─────────────────▶ writes again
//! ```
//!
//! A change that relies on a table's rows thus meets the same rows everywhere, and no row in an old
//! shape is under way. A migration is known by the number of its `hold`, and 0 means none.

use serde::Deserialize;

/// What a region knows of a migration.
#[derive(Debug, Clone, Default, PartialEq, Eq, Deserialize)]
pub struct View {
    /// Whether this is the schema region.
    pub leads: bool,
    /// The number of this region's last schema change.
    pub changes: u64,
    /// The migration whose `hold` this region has, without its `release`.
    pub open: Option<u64>,
    /// Whether this region has found that it is the only writer.
    pub is_running: bool,
    /// Whether no command keeps the migration open in this region.
    pub has_expired: bool,
    /// Whether this region has parked rows, which the migration could not see.
    pub has_parked: bool,
    /// Whether an operator has ended this region's hold.
    pub is_resumed: bool,
    /// Whether new writes wait.
    pub is_holding: bool,
    /// What this region's heartbeats report.
    pub held: u64,
    /// Likewise.
    pub drained: u64,
    /// The other regions, also removed ones whose last changes are still being exchanged.
    pub peers: Vec<Peer>,
}

/// Another region, by its last applied heartbeat.
#[derive(Debug, Clone, Default, PartialEq, Eq, Deserialize)]
pub struct Peer {
    /// Its name.
    pub name: String,
    /// Whether it is the schema region.
    pub leads: bool,
    /// The number of its last schema change.
    pub changes: u64,
    /// The migration for which it has written its last row.
    pub held: u64,
    /// The migration for which it also has the rows of all others.
    pub drained: u64,
    /// Whether this region lacks older changes of it, which its stream will not bring.
    pub is_copying: bool,
}

/// A region's next step.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Action {
    /// Make new writes wait.
    Hold,
    /// Report this migration as held, once the running writes have ended.
    ReportHeld(u64),
    /// Report this migration as drained.
    ReportDrained(u64),
    /// Allow all changes in this migration.
    Run(u64),
    /// Log the migration's end.
    Release,
    /// Take writes again.
    Resume,
}

/// The step that is due.
pub fn next(view: &View) -> Option<Action> {
    let is_held = view.is_holding || view.held != 0;
    let is_copying = |peer: &Peer| peer.is_copying;
    match view.open.filter(|_| view.leads || !view.is_resumed) {
        Some(_) if view.leads && view.has_expired => Some(Action::Release),
        Some(_) if view.leads && is_held => {
            (!view.peers.iter().any(is_copying)).then_some(Action::Resume)
        }
        Some(open) if view.leads => {
            (!view.is_running && waits_for(view).is_empty()).then_some(Action::Run(open))
        }
        Some(_) if !view.is_holding => Some(Action::Hold),
        Some(open) if view.held != open => Some(Action::ReportHeld(open)),
        Some(open) => {
            let has_all = |peer: &Peer| !peer.is_copying && (peer.leads || peer.held == open);
            (view.drained != open && view.peers.iter().all(has_all))
                .then_some(Action::ReportDrained(open))
        }
        // After a gap, the `release` comes from the log, before the migration's rows are copied.
        None => {
            let lacks_rows = view.peers.iter().any(|peer| peer.leads && peer.is_copying);
            (is_held && (view.is_resumed || !lacks_rows)).then_some(Action::Resume)
        }
    }
}

/// In the schema region: what keeps the open migration from running, or else the other regions from
/// writing again.
pub fn waits_for(view: &View) -> Vec<String> {
    let of_peer = |peer: &Peer| {
        let lack = match view.open {
            None if peer.changes < view.changes => "has not applied the migration yet",
            None if peer.held != 0 => "still holds its writes",
            Some(_) if view.is_running => return None,
            Some(_) if peer.is_copying => "has rows that this region is still copying",
            Some(open) if peer.held != open => "has not finished its writes, or is not connected",
            Some(open) if peer.drained != open => "lacks writes of another region",
            None | Some(_) => return None,
        };
        Some(format!("region {} {lack}", peer.name))
    };
    let parked = "the migration could not see the parked rows: see `quorate region parked`";
    view.peers.iter().filter_map(of_peer).chain(view.has_parked.then(|| parked.into())).collect()
}

/// Whether a region that has the schema change `own` must wait at a mark in a peer's stream. The rows
/// after the mark may need the change `needs`. The peer had that change first, so waits form no cycle.
pub fn must_wait(own: u64, needs: u64) -> bool {
    own < needs
}

/// Whether a change from a stream may run. One that relies on a table's rows must not meet a table that
/// still lacks rows of an earlier gap: the region then takes the change from the log, as in a gap.
pub fn may_run(is_breaking: bool, is_copying: bool) -> bool {
    !(is_breaking && is_copying)
}

/// Whether a region may repair its rows by a peer's. Under another schema change, the peer may still have
/// rows that a migration has removed without tombstones.
pub fn may_repair(own: u64, peer: u64, is_running: bool) -> bool {
    own == 0 || own == peer && !is_running
}
