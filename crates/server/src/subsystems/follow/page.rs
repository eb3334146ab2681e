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
        @for side in follow.all().filter(|it| !it.gateways.is_empty()) {
            p { "Applications reach " (side.other) " at " (side.gateways.join(", ")) "." }
        }
        p { "Last planned change of the lead: "
            @match follow.rehearsed { Some(at) => (moment(at)), None => "none" } ". "
            (prose("`quorate lead --dry-run` in the follower checks whether it could lead now.")) }
    };
    Panel { area: "follow", title: "Another region", line, details }
}
