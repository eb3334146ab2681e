//! The section about the cluster that follows or leads.

use maud::html;
use quorate_core::follow::FollowStatus;

use crate::context::Panel;
use crate::markup::{moment, prose};

/// The top of the page shows the problems.
pub(crate) fn panel(follow: &FollowStatus) -> Panel {
    let line = format!("This cluster {}", follow.line());
    let details = html! {
        p { (line) "." }
        @if !follow.gateways.is_empty() {
            p { "Applications reach the other side at " (follow.gateways.join(", ")) "." }
        }
        p { "Last planned change of the lead: "
            @match follow.rehearsed { Some(at) => (moment(at)), None => "none" } ". "
            (prose("`quorate lead --dry-run` in the follower checks whether it could lead now.")) }
    };
    Panel { area: "follow", title: "Another region", line, details }
}
