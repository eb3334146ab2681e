//! Explains a cluster that follows, or has a follower.

use quorate_core::document::Document;
use quorate_core::follow::FollowStatus;
use quorate_core::state::Stance;

use super::{Explanation, time};

/// Completes the explanation of a leader, and replaces that of a cluster without a writer.
pub(super) fn explain(follow: &FollowStatus, document: &Document, own: Explanation) -> Explanation {
    let relation = format!("This cluster {}.", follow.line());
    let loss = format!(
        "Commits do not wait for the follower, so the loss of the leader's region loses those that have \
         not arrived. Only `quorate lead` changes the lead; {}.",
        follow.rehearsal()
    );
    let elsewhere = match follow.gateways.as_slice() {
        [] => "the cluster that leads".to_owned(),
        gateways => gateways.join(", "),
    };
    let (reads, failure) = match follow.stance {
        Stance::Leads => return Explanation { follow: Some(format!("{relation} {loss}")), ..own },
        Stance::Follows => (
            format!(
                "Reads go to nodes that are at most {} behind the leader, and otherwise fail. SET \
                 quorate.consistency = eventual accepts data of any age.",
                time(document.gateway.max_lag_ms)
            ),
            "The other nodes keep following if one fails. Taking the lead needs a majority of the voters.",
        ),
        Stance::Superseded => (
            "Gateways serve no reads, because this cluster may have commits that the leader lacks."
                .to_owned(),
            "The nodes keep their data until `quorate follow` rewinds it.",
        ),
    };
    Explanation {
        writes: format!("This cluster rejects writes: send them to {elsewhere}."),
        copies: relation,
        reads,
        failure: failure.to_owned(),
        backups: "This cluster archives and takes backups only while it leads.".to_owned(),
        follow: Some(loss),
        ..own
    }
}
