//! Named limits of the page.

use std::time::Duration;

/// Interval between two renderings while somebody watches. The page may be at most a second behind.
pub(crate) const LOOK_EVERY: Duration = Duration::from_millis(500);
/// Shortest pause between two renderings. Changes of the replicated state cause extra ones, so that
/// the page shows each step of a switchover.
pub(crate) const LOOK_PAUSE: Duration = Duration::from_millis(100);
/// Interval between two renderings of the charts, which are large and change slowly.
pub(crate) const CHART_EVERY: Duration = Duration::from_secs(5);
/// Interval of events that show the browser that its connection still works.
pub(crate) const ALIVE_EVERY: Duration = Duration::from_secs(2);
/// Browsers that can watch one node at a time. Each costs a task, and up to twice a second all
/// changed sections.
pub(crate) const WATCHERS_MAX: usize = 32;
/// Sections that can wait for a slow browser. It skips outdated ones.
pub(crate) const SECTIONS_WAITING_MAX: usize = 16;
/// Interval between two reviews while somebody watches.
pub(crate) const REVIEW_EVERY: Duration = Duration::from_secs(20);
/// How long a rendering waits for a review. A later rendering shows a late one.
pub(crate) const REVIEW_WAIT: Duration = Duration::from_millis(150);
/// The same for the statistics of the gateway's threads.
pub(crate) const METER_WAIT: Duration = Duration::from_millis(100);
/// Interval at which the gateway's statistics are recorded for its charts.
pub(crate) const TREND_EVERY: Duration = Duration::from_secs(10);
/// Number of recorded intervals: half an hour.
pub(crate) const TREND_POINTS_MAX: usize = 180;
/// Points of a line in a chart: one for each few pixels.
pub(crate) const CHART_POINTS_MAX: usize = 120;
/// Events on the page. `/api/events` has all.
pub(crate) const EVENTS_SHOWN_MAX: usize = 80;
/// Of these, the events that are not folded.
pub(crate) const EVENTS_OPEN_MAX: usize = 8;
/// Clients on the page, blockers first. Each row has up to two kilobytes.
pub(crate) const CLIENTS_SHOWN_MAX: usize = 60;
/// Pause between two lists of clients while somebody watches them. Each list queries all servers.
pub(crate) const CLIENTS_EVERY: Duration = Duration::from_secs(2);
/// How long such a list may take: longer than the wait for a silent node.
pub(crate) const CLIENTS_WAIT: Duration = Duration::from_secs(10);
/// Pause between two reports for the view "Database". Each reads all servers' statements.
pub(crate) const DATABASE_EVERY: Duration = Duration::from_secs(10);
/// How long such a report may take: longer than the wait for a silent node.
pub(crate) const DATABASE_WAIT: Duration = Duration::from_secs(15);
/// Drills on the page.
pub(crate) const DRILLS_SHOWN_MAX: usize = 20;
/// In clusters with more nodes than this, healthy nodes take less room.
pub(crate) const CARDS_FULL_MAX: usize = 16;
/// In clusters with at most this many nodes, the events have room beside the nodes.
pub(crate) const NODES_FEW_MAX: usize = 6;
/// How long a login lasts: longer than a working day.
pub(crate) const LOGIN_LASTS: Duration = Duration::from_secs(12 * 3600);
/// Logins at a time on one node. One more ends the oldest.
pub(crate) const LOGINS_MAX: usize = 64;
/// After this many wrong tokens within [`WRONG_WITHIN`], all tokens from an address are rejected.
pub(crate) const WRONG_MAX: u32 = 10;
/// How long wrong tokens count.
pub(crate) const WRONG_WITHIN: Duration = Duration::from_secs(60);
/// Addresses whose wrong tokens are counted. One more replaces the oldest.
pub(crate) const WRONG_ADDRESSES_MAX: usize = 1024;
/// Candidates that are not folded.
pub(crate) const CANDIDATES_OPEN_MAX: usize = 8;
/// Standbys with a chart of their lag; the others have a line of text. A chart has two kilobytes,
/// which each browser gets every few seconds.
pub(crate) const CHARTS_MAX: usize = 9;
/// Problems that are not folded.
pub(crate) const TROUBLES_OPEN_MAX: usize = 3;
/// Events on the overview. tools/page/behind.mjs expects this value.
pub(crate) const EVENTS_RECENT_MAX: usize = 4;
/// Drills that are not folded.
pub(crate) const DRILLS_OPEN_MAX: usize = 5;
