//! A cluster that follows: its nodes' work, and that of the cluster which they follow.
//!
//! ```text
//! leader's writer ── serve ══ link ══▶ feed ─▶ head ─▶ other nodes
//!        └─▶ archive ───────────────▶ feed, while the link is down
//! ```
//!
//! `watch` exchanges both clusters' records, so that each learns who leads. The decisions are in
//! `quorate_core::follow`.

pub mod archive;
pub mod call;
mod copy;
mod documents;
mod feed;
pub mod foreign;
pub(crate) mod give;
mod knowledge;
mod limits;
pub mod login;
mod notice;
mod serve;
mod watch;

use std::sync::Arc;

pub use copy::own_copy;
pub(crate) use copy::{clone, copy_target};
pub(crate) use feed::FromSource;
pub use knowledge::{Following, TakeLead};
pub use serve::serve;
pub use watch::look_now;

use crate::node::Node;

/// Starts the background tasks.
pub fn start(node: &Arc<Node>, take_lead: TakeLead) {
    let _ = node.following.take_lead.set(take_lead);
    quorate_tasks::spawn("follow-watch", watch::run(Arc::clone(node)));
    quorate_tasks::spawn("follow-notice", notice::run(Arc::clone(node)));
}
