//! Limits of a cluster that follows.

use std::time::Duration;

/// Pause between two exchanges with the other cluster. It is the resolution of the follower's lag.
pub(super) const LOOK_EVERY: Duration = Duration::from_millis(250);
/// Pause between two logins at a foreign server, which may log each.
pub(super) const SERVER_LOOK_EVERY: Duration = Duration::from_secs(2);
/// Longest stream from a foreign standby. A primary that shuts down waits only for its own streams.
pub(super) const STANDBY_STREAM: Duration = Duration::from_secs(10);
/// Longest time for a connection and one short answer, between any two regions.
pub(super) const ANSWER_WAIT: Duration = Duration::from_secs(5);
/// Longest time for a handover: a checkpoint, the drain, and consensus.
pub(super) const GIVE_WAIT: Duration = Duration::from_secs(80);
/// Longest pause of writes until the follower has the last WAL. The leader then serves again.
pub(super) const CATCH_UP_WAIT: Duration = Duration::from_secs(5);
/// Pause between two checks of that.
pub(super) const CATCH_UP_POLL: Duration = Duration::from_millis(2);
/// Longest further pause of writes until the archive has that WAL too.
pub(super) const LAST_UPLOAD_WAIT: Duration = Duration::from_secs(1);
/// Age up to which the other side's last answer counts as the present.
pub(super) const ANSWER_FRESH: Duration = Duration::from_secs(5);
/// Time without a writer on the link after which WAL comes from the archive. A failover is shorter.
pub(super) const ARCHIVE_AFTER: Duration = Duration::from_secs(10);
/// Pause between two listings of the leader's archive, while WAL comes from there.
pub(super) const ARCHIVE_EVERY: Duration = Duration::from_secs(1);
/// Longest time for a listing, or for some segments. The link is tried again afterwards.
pub(super) const ARCHIVE_WAIT: Duration = Duration::from_secs(120);
/// Pause after the source has refused WAL.
pub(super) const FEED_RETRY: Duration = Duration::from_millis(500);
/// Pause between two looks for `superseded.json`.
pub(super) const NOTICE_EVERY: Duration = Duration::from_secs(10);
/// Longest time that a new process serves no writes, to learn first whether it still leads.
pub(super) const START_WAIT: Duration = Duration::from_secs(5);
/// Largest message: a cluster document, or a piece of a base backup.
pub(super) const MESSAGE_BYTES_MAX: usize = 4 * 1024 * 1024;
/// Bytes in transit between a foreign server and the local socket.
pub(super) const TUNNEL_BYTES: usize = 256 * 1024;
/// Most streams of the other cluster at once: a few for each of its nodes.
pub(super) const STREAMS_MAX: usize = 128;
/// Pause after the leader's records could not be taken.
pub(super) const MIRROR_RETRY: Duration = Duration::from_secs(2);

/// How often a former leader looks in its memory for a claim that it must leave in its archive.
pub(super) const CLAIM_POLL: Duration = Duration::from_millis(200);
/// Pause between two looks for a node of the same cluster that can give a copy.
pub(super) const NEIGHBOUR_LOOK: Duration = Duration::from_secs(1);
/// Time after a copy from such a node in which a further copy comes from the leader.
pub(super) const NEIGHBOUR_AGAIN: Duration = Duration::from_secs(120);
