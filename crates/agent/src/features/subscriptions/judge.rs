//! Decides which subscriptions to change, and which can lose rows.

use postgres_protocol::escape::escape_identifier;
use quorate_core::document::Timing;
use quorate_core::finding::Finding;
use quorate_core::gateway::SynchronousCommit;
use quorate_core::state::State;
use quorate_postgres::Subscription;

/// The area of findings.
const AREA: &str = "subscriptions";
/// The lowest setting at which a commit waits for Quorate.
const WAITS: SynchronousCommit = SynchronousCommit::RemoteWrite;
/// The beginnings of the names of Quorate's own subscriptions, which choose their setting themselves.
const OWN: [&str; 2] = ["quorate_copy_", quorate_core::upgrade::PREFIX];
/// The same for Citus's moves and splits. A change of writer aborts those (`quorate_shards`).
const OF_CITUS: &str = "citus_shard_";

/// What the decisions need of the cluster's state.
#[derive(Debug, Clone)]
pub(super) struct Cluster {
    /// The lowest `synchronous_commit` that the cluster allows.
    pub floor: SynchronousCommit,
    timing: Timing,
    has_standbys: bool,
    sharded_database: Option<String>,
}

impl Cluster {
    pub(super) fn of(state: &State) -> Self {
        let document = state.document();
        Self {
            floor: document.synchronous_commit_floor(),
            timing: document.timing,
            has_standbys: state.data_nodes().count() > 1,
            sharded_database: state.shards.as_ref().map(|shards| shards.database.clone()),
        }
    }

    /// Whether neither Quorate nor Citus has created the subscription.
    pub(super) fn is_of_user(&self, subscription: &Subscription) -> bool {
        let Subscription { name, database, .. } = subscription;
        let is_of_citus =
            self.sharded_database.as_ref() == Some(database) && name.starts_with(OF_CITUS);
        !is_of_citus && !OWN.iter().any(|prefix| name.starts_with(prefix))
    }

    /// Whether the subscription gets the floor. One that waits for no standby would only slow it down.
    pub(super) fn raises(&self, subscription: &Subscription) -> bool {
        self.floor >= WAITS && subscription.synchronous_commit < self.floor
    }

    /// The way in which a failover loses the subscription's rows. `failure` is why Quorate cannot
    /// raise it.
    pub(super) fn finding(
        &self,
        subscription: &Subscription,
        failure: Option<&str>,
    ) -> Option<Finding> {
        if !self.has_standbys || !subscription.is_active {
            return None;
        }
        let loss = format!(
            "a failover can lose rows of {}, and its publisher would not send them again",
            describe(subscription)
        );
        let finding = if matches!(self.timing, Timing::Async | Timing::SemiSync) {
            Finding::new(AREA, "subscription-timing", loss)
                .remedy("Run `quorate config set timing quorum`")
        } else if subscription.synchronous_commit < WAITS {
            let why = failure.map_or_else(
                || "gateway.synchronous_commit_floor allows that".to_owned(),
                |why| format!("Quorate cannot change that: {why}"),
            );
            let sentence = format!("{loss}. Its commits wait for no standby, and {why}");
            Finding::new(AREA, "subscription-unsafe", sentence)
                .remedy(format!("In that database, run {}", statement(subscription)))
        } else {
            return None;
        };
        Some(finding.about(format!("{}/{}", subscription.database, subscription.name)))
    }

    /// The finding of a writer whose workers would notice their postmaster's death.
    pub(super) fn unguarded(&self) -> Option<Finding> {
        let sentence = "if the writer's postmaster is killed, subscriptions can confirm rows that no \
                        standby has, because Quorate may not open its pipes in /proc";
        let remedy = "Run Quorate as PostgreSQL's user, or as root with CAP_SYS_PTRACE";
        self.has_standbys
            .then(|| Finding::new(AREA, "subscription-unguarded", sentence).remedy(remedy))
    }
}

/// The subscriptions that could confirm rows after the writer has withheld its commits. The
/// `outdated` ones apply a transaction with their former settings.
pub(crate) fn obstacles_to_handover(all: &[Subscription], outdated: &[u32]) -> Vec<String> {
    let obstacle = |subscription: &Subscription| {
        let name = describe(subscription);
        if subscription.synchronous_commit < WAITS {
            let statement = statement(subscription);
            return Some(format!(
                "{name} would confirm rows to its publisher that the follower lacks: in that \
                 database, run {statement}"
            ));
        }
        outdated.contains(&subscription.oid).then(|| {
            format!("{name} still applies a transaction with its former settings: try again")
        })
    };
    all.iter().filter(|it| it.is_active).filter_map(obstacle).collect()
}

fn describe(subscription: &Subscription) -> String {
    format!("subscription {} in database {}", subscription.name, subscription.database)
}

fn statement(subscription: &Subscription) -> String {
    let name = escape_identifier(&subscription.name);
    format!("`ALTER SUBSCRIPTION {name} SET (synchronous_commit = on)`")
}

#[cfg(test)]
mod tests {
    use SynchronousCommit::{Local, Off, On, RemoteApply, RemoteWrite};

    use super::*;

    fn cluster(floor: SynchronousCommit) -> Cluster {
        Cluster { floor, timing: Timing::Quorum, has_standbys: true, sharded_database: None }
    }

    fn subscription(name: &str, synchronous_commit: SynchronousCommit) -> Subscription {
        Subscription {
            oid: 1,
            name: name.to_owned(),
            database: "shop".to_owned(),
            synchronous_commit,
            is_active: true,
        }
    }

    #[test]
    fn subscriptions_rise_to_a_floor_that_waits_for_standbys() {
        for (floor, setting, raises) in [
            (On, Off, true),
            (On, Local, true),
            (On, RemoteWrite, true),
            (On, On, false),
            (On, RemoteApply, false),
            (RemoteWrite, Off, true),
            (Local, Off, false),
        ] {
            let found = cluster(floor).raises(&subscription("s", setting));
            assert_eq!(found, raises, "{setting:?} with the floor {floor:?}");
        }
    }

    #[test]
    fn subscriptions_of_quorate_and_of_its_citus_are_left_alone() {
        let sharded = Cluster { sharded_database: Some("shop".to_owned()), ..cluster(On) };
        let of_move = subscription("citus_shard_move_subscription_10_1", Off);
        assert!(cluster(On).is_of_user(&of_move) && !sharded.is_of_user(&of_move));
        assert!(!sharded.is_of_user(&subscription("quorate_upgrade_5_0", Off)));
        assert!(sharded.is_of_user(&subscription("orders", Off)));
    }

    #[test]
    fn each_way_to_lose_rows_has_its_finding() {
        let id = |cluster: &Cluster, one: &Subscription| cluster.finding(one, None).map(|it| it.id);
        let (hasty, waiting) = (subscription("a\"b", Off), subscription("s", RemoteWrite));
        let finding = cluster(On).finding(&hasty, Some("it is locked")).unwrap();
        assert_eq!(finding.id, "subscription-unsafe");
        assert!(finding.sentence.ends_with("it is locked"), "{finding:?}");
        assert!(finding.remedy.contains(r#"ALTER SUBSCRIPTION "a""b" SET"#), "{finding:?}");
        assert_eq!(id(&cluster(On), &waiting), None);
        let semi_sync = Cluster { timing: Timing::SemiSync, ..cluster(On) };
        assert_eq!(id(&semi_sync, &waiting).as_deref(), Some("subscription-timing"));
        assert_eq!(id(&Cluster { has_standbys: false, ..cluster(Off) }, &hasty), None);
        assert_eq!(id(&cluster(Off), &Subscription { is_active: false, ..hasty }), None);
    }

    #[test]
    fn a_handover_waits_for_all_that_could_confirm_after_it() {
        let all = [
            subscription("hasty", Local),
            subscription("waiting", On),
            Subscription { oid: 2, ..subscription("changed", On) },
            Subscription { is_active: false, ..subscription("disabled", Off) },
        ];
        let found = obstacles_to_handover(&all, &[2]);
        assert!(found.len() == 2 && found[0].contains("hasty") && found[1].contains("changed"));
    }
}
