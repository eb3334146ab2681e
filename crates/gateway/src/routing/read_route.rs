//! Chooses the server for a read: pure decisions, each with its reason.
//!
//! A replica serves a read only if it surely meets the consistency level. That follows from how far
//! its server had replayed (it never goes back while that server runs), and from what the session
//! has seen or written. All other reads go to the writer.

use quorate_core::NodeId;
use quorate_core::contract::Action;
use quorate_core::document::DEFAULT_WEIGHT;
use quorate_core::gateway::{Consistency, ReadFrom};

use crate::metrics::route::Because;
use crate::read_options::ReadOptions;
use crate::world::{Distance, Replica, Token, View};

/// Where a transaction goes.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Way {
    Writer(Because),
    /// This replica, unless its server has restarted since it reported this incarnation.
    Replica {
        node: NodeId,
        incarnation: u64,
    },
    /// No replica is suitable, and the read must not go to the writer.
    Nobody,
}

/// Where a read goes. `age_ms` is how long ago the view was made, `turn` chooses among equals,
/// `load` is what a replica has to do already, in transactions. `also` holds for replicas that meet the
/// level, or will in a moment, although the view does not show that.
pub(crate) fn read(
    asked: &ReadOptions,
    token: Option<Token>,
    view: &View,
    (age_ms, turn): (u64, usize),
    load: impl Fn(NodeId) -> usize,
    also: impl Fn(&Replica) -> bool,
) -> Way {
    let named = asked.read_from.role();
    let is_meant = |r: &&Replica| match named {
        Some(role) => r.role == role,
        None => r.role.serves_anybody(),
    };
    let withheld = |r: &Replica| {
        r.broken.as_ref().is_some_and(|broken| broken.action == Action::RouteToWriter)
    };
    // A read that names a role gets no other server, unless the role's contract sends its readers
    // to the writer.
    let sent_away = || named.is_some() && view.replicas.iter().filter(is_meant).any(withheld);
    let otherwise = |because| match asked.spares_writer() && !sent_away() {
        true => Way::Nobody,
        false => Way::Writer(because),
    };
    if asked.read_from == ReadFrom::Writer {
        return Way::Writer(Because::Asked);
    }
    if asked.consistency == Consistency::Strong {
        return Way::Writer(Because::Strong);
    }
    if !view.replicas.iter().any(|r| is_meant(&r)) {
        return otherwise(Because::NoReplica);
    }
    let lag = lag_allowed(asked, view);
    let is_recent = |r: &&Replica| !withheld(r) && r.behind_ms.saturating_add(age_ms) <= lag;
    let meant = || view.replicas.iter().filter(is_meant).filter(is_recent);
    if meant().next().is_none() {
        return otherwise(Because::Lag);
    }
    let may = meant().filter(|r| has(asked, token, r, view) || also(r));
    let best = match asked.sticky {
        Some(key) => may.max_by_key(|r| mix(key, r.node)),
        None => next(may, turn, |r| {
            let far = (asked.read_from == ReadFrom::Nearest).then_some(r.distance);
            (far, share(load(r.node), r.distance, r.weight))
        }),
    };
    let nearer = |r: &Replica| view.writer_distance.is_some_and(|writer| writer < r.distance);
    match best {
        Some(r) if asked.read_from == ReadFrom::Nearest && nearer(r) => Way::Writer(Because::Asked),
        Some(r) => Way::Replica { node: r.node, incarnation: r.incarnation },
        None => otherwise(Because::NotReplayed),
    }
}

/// Whether a transaction that has begun on a replica may go on there when it asks for this.
pub(crate) fn goes_on(
    asked: &ReadOptions,
    token: Option<Token>,
    view: &View,
    (node, age_ms): (NodeId, u64),
    also: impl Fn(&Replica) -> bool,
) -> bool {
    let lag = lag_allowed(asked, view);
    let may_use_replay = !matches!(asked.consistency, Consistency::Strong | Consistency::Fresh);
    let serves = |r: &Replica| {
        let has_data = has(asked, token, r, view) || may_use_replay && also(r);
        r.node == node && r.behind_ms.saturating_add(age_ms) <= lag && has_data
    };
    asked.read_from != ReadFrom::Writer && view.replicas.iter().any(serves)
}

/// Among the replicas of the lowest rank, the one whose turn it is.
fn next<'a, R: Ord>(
    replicas: impl Iterator<Item = &'a Replica> + Clone,
    turn: usize,
    rank: impl Fn(&Replica) -> R,
) -> Option<&'a Replica> {
    let lowest = replicas.clone().map(&rank).min()?;
    let mut equals = replicas.filter(|r| rank(r) == lowest);
    let turn = turn % equals.clone().count().max(1);
    equals.nth(turn)
}

/// Whether the writer has no more to do than this replica, and is no farther away. It is quicker
/// then, because its reads wait for nothing.
pub(crate) fn is_writer_better(
    asked: &ReadOptions,
    view: &View,
    replica: NodeId,
    load: impl Fn(NodeId) -> usize,
) -> bool {
    let replica = view.replicas.iter().find(|r| r.node == replica);
    let (Some(r), Some(writer), Some(distance)) = (replica, view.writer, view.writer_distance)
    else {
        return false;
    };
    let is_candidate = !asked.spares_writer() && asked.sticky.is_none();
    let is_farther = asked.read_from == ReadFrom::Nearest && distance > r.distance;
    let writers = share(load(writer.node), distance, DEFAULT_WEIGHT);
    is_candidate && !is_farther && writers <= share(load(r.node), r.distance, r.weight)
}

/// A server's load with one more transaction, divided by its weight. In another zone it counts
/// double, because the way there costs time, and usually money.
fn share(load: usize, distance: Distance, weight: u8) -> usize {
    // In thousandths of a transaction, so that weights matter at a low load, too.
    let cost = if distance == Distance::Far { 2000 } else { 1000 };
    (load + 1).saturating_mul(cost) / usize::from(weight.max(1))
}

fn lag_allowed(asked: &ReadOptions, view: &View) -> u64 {
    // Roles that are asked for by name have contracts of their own.
    let limit = match asked.read_from {
        ReadFrom::Reporting | ReadFrom::Analytics | ReadFrom::Dr => u64::MAX,
        ReadFrom::Writer
        | ReadFrom::Replica
        | ReadFrom::Prefer
        | ReadFrom::Nearest
        | ReadFrom::Ha
        | ReadFrom::Read => view.wanted.max_lag_ms,
    };
    match asked.consistency {
        Consistency::Bounded => asked.max_staleness_ms.min(limit),
        // No writer could answer instead.
        Consistency::Eventual if view.follows.is_some() => u64::MAX,
        Consistency::Strong
        | Consistency::Fresh
        | Consistency::ReadYourWrites
        | Consistency::Monotonic
        | Consistency::Causal
        | Consistency::Eventual => limit,
    }
}

/// Whether a replica is known to have what the session must see.
fn has(asked: &ReadOptions, token: Option<Token>, replica: &Replica, view: &View) -> bool {
    match asked.consistency {
        Consistency::Strong | Consistency::Fresh => false,
        Consistency::Bounded | Consistency::Eventual => true,
        Consistency::ReadYourWrites | Consistency::Monotonic | Consistency::Causal => {
            let Some(token) = token else { return true };
            // The caller has converted tokens of earlier terms to the present one, as far as their
            // WAL was kept.
            let term = view.writer.map(|w| w.term).or(view.follows.as_ref().map(|_| view.term));
            term.is_some_and(|term| term == token.term && replica.term == term)
                && replica.replayed >= token.lsn
        }
    }
}

/// Rendezvous hashing: each key has an order of the nodes, and takes the first that may serve it.
fn mix(key: u64, node: NodeId) -> u64 {
    let name = node.to_string();
    let step = |x: u64, b: u8| (x ^ u64::from(b)).wrapping_mul(0x0100_0000_01b3);
    let mut x = name.bytes().fold(key, step);
    x = (x ^ (x >> 30)).wrapping_mul(0xBF58_476D_1CE4_E5B9);
    x = (x ^ (x >> 27)).wrapping_mul(0x94D0_49BB_1331_11EB);
    x ^ (x >> 31)
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;
    use std::sync::Arc;

    use proptest::prelude::*;
    use proptest::sample::select;
    use quorate_core::gateway::Gateway;
    use quorate_core::role::Role;
    use quorate_core::{Lsn, Term};

    use super::*;
    use crate::world::{Broken, Writer};

    const TERM: Term = Term(5);
    const MAX_LAG_MS: u64 = 100;

    fn asked(read_from: ReadFrom) -> ReadOptions {
        let consistency = Consistency::Eventual;
        ReadOptions { consistency, read_from, max_staleness_ms: 50, sticky: None, when_full: false }
    }

    fn node(i: usize) -> NodeId {
        NodeId::new(&format!("n{i}")).unwrap()
    }

    fn replica(i: usize) -> Replica {
        Replica {
            node: node(i),
            here: false,
            replayed: Lsn(10),
            term: TERM,
            incarnation: 1,
            behind_ms: 0,
            distance: Distance::Zone,
            role: Role::Ha,
            weight: 10,
            broken: None,
        }
    }

    fn view(replicas: Vec<Replica>) -> View {
        let wanted = Gateway { max_lag_ms: MAX_LAG_MS, ..Gateway::default() };
        View {
            writer: Some(Writer { node: node(0), term: TERM, here: false }),
            writer_distance: Some(Distance::Far),
            replicas,
            wanted: Arc::new(wanted),
            ..View::default()
        }
    }

    /// The replica that serves a read, if one does.
    fn serves(way: Way) -> Option<NodeId> {
        match way {
            Way::Replica { node, .. } => Some(node),
            Way::Writer(_) | Way::Nobody => None,
        }
    }

    fn distances() -> impl Strategy<Value = Distance> {
        select(vec![Distance::Here, Distance::Zone, Distance::Far])
    }

    fn actions() -> impl Strategy<Value = Option<Action>> {
        select(vec![None, None, Some(Action::RouteToWriter), Some(Action::WarnReader)])
    }

    /// Replicas of all kinds, around the limits of what is asked.
    fn replicas() -> impl Strategy<Value = Vec<Replica>> {
        let roles = vec![Role::Ha, Role::Read, Role::Reporting, Role::Analytics, Role::Dr];
        let weights = vec![1u8, 5, 10];
        let one = (
            (9..12u64, 4..6u64, select(vec![0u64, 45, 95, 500])),
            (distances(), select(roles), select(weights), actions()),
        );
        proptest::collection::vec(one, 0..6).prop_map(|all| {
            let replicas = all.into_iter().enumerate();
            replicas
                .map(|(i, ((replayed, term, behind_ms), (distance, role, weight, action)))| {
                    let broken = |action| Broken { action, late_ms: 0, limits: String::new() };
                    Replica {
                        replayed: Lsn(replayed),
                        term: Term(term),
                        behind_ms,
                        distance,
                        role,
                        weight,
                        broken: action.map(broken),
                        ..replica(i + 1)
                    }
                })
                .collect()
        })
    }

    fn levels() -> impl Strategy<Value = Consistency> {
        select(vec![
            Consistency::Strong,
            Consistency::ReadYourWrites,
            Consistency::Monotonic,
            Consistency::Causal,
            Consistency::Bounded,
            Consistency::Eventual,
        ])
    }

    /// Whether a replica keeps what was promised, as the documentation says it.
    fn keeps(asked: &ReadOptions, token: Option<Token>, age_ms: u64, r: &Replica) -> bool {
        let late = r.behind_ms + age_ms;
        let meant = match asked.read_from {
            ReadFrom::Writer => false,
            ReadFrom::Replica | ReadFrom::Prefer | ReadFrom::Nearest => {
                matches!(r.role, Role::Ha | Role::Read) && late <= MAX_LAG_MS
            }
            ReadFrom::Ha => r.role == Role::Ha && late <= MAX_LAG_MS,
            ReadFrom::Read => r.role == Role::Read && late <= MAX_LAG_MS,
            ReadFrom::Reporting => r.role == Role::Reporting,
            ReadFrom::Analytics => r.role == Role::Analytics,
            ReadFrom::Dr => r.role == Role::Dr,
        };
        let has = token.is_none_or(|t| t.term == TERM && r.term == TERM && r.replayed >= t.lsn);
        let sees = match asked.consistency {
            Consistency::Strong | Consistency::Fresh => false,
            Consistency::ReadYourWrites | Consistency::Monotonic | Consistency::Causal => has,
            Consistency::Bounded => late <= asked.max_staleness_ms,
            Consistency::Eventual => true,
        };
        let contract = r.broken.as_ref().map(|b| b.action);
        meant && sees && contract != Some(Action::RouteToWriter)
    }

    proptest! {
        #![proptest_config(ProptestConfig::with_cases(2000))]

        #[test]
        fn a_replica_serves_exactly_what_it_can_promise(
            replicas in replicas(),
            read_from in select(ReadFrom::ALL.to_vec()),
            consistency in levels(),
            token in proptest::option::of((4..6u64, 9..12u64)),
            (age_ms, turn) in (select(vec![0u64, 5, 6]), any::<usize>()),
            sticky in proptest::option::of(any::<u64>()),
        ) {
            let asked = ReadOptions { consistency, sticky, ..asked(read_from) };
            let token = token.map(|(term, lsn)| Token { term: Term(term), lsn: Lsn(lsn) });
            let mut view = view(replicas);
            let may = |r: &&Replica| keeps(&asked, token, age_ms, r);
            let way = read(&asked, token, &view, (age_ms, turn), |_| 0, |_| false);
            match serves(way) {
                Some(node) => prop_assert!(view.replicas.iter().filter(may).any(|r| r.node == node)),
                None => prop_assert_eq!(view.replicas.iter().filter(may).count(), 0),
            }
            // The writer is spared where that was asked for, but for what only it can promise, and
            // for a role whose contract sends its readers there.
            let sent_away = view.replicas.iter().any(|r| {
                let contract = r.broken.as_ref().map(|b| b.action);
                read_from.role() == Some(r.role) && contract == Some(Action::RouteToWriter)
            });
            if asked.spares_writer() && consistency != Consistency::Strong && !sent_away {
                prop_assert!(!matches!(way, Way::Writer(_)));
            } else {
                prop_assert_ne!(way, Way::Nobody);
            }
            // With the writer on this host, only a replica on this host is as near.
            view.writer_distance = Some(Distance::Here);
            let way = read(&asked, token, &view, (age_ms, turn), |_| 0, |_| false);
            if read_from == ReadFrom::Nearest && let Some(node) = serves(way) {
                let found = view.replicas.iter().find(|r| r.node == node);
                prop_assert_eq!(found.map(|r| r.distance), Some(Distance::Here));
            }
        }

        #[test]
        fn reads_are_shared_by_weight_and_stay_in_their_zone(
            all in proptest::collection::vec((distances(), select(vec![1u8, 2, 5, 10])), 1..5),
            reads in 1..200usize,
        ) {
            let all = all.into_iter().enumerate();
            let with = |(i, (distance, weight))| Replica { distance, weight, ..replica(i) };
            let view = view(all.map(with).collect());
            let mut load = BTreeMap::new();
            let busy = |r: &Replica, reads: usize| {
                let far = if r.distance == Distance::Far { 2 } else { 1 };
                reads * far * 10 / usize::from(r.weight)
            };
            for turn in 0..reads {
                let load_of = |node| load.get(&node).copied().unwrap_or(0);
                let way = read(&asked(ReadFrom::Replica), None, &view, (0, turn), load_of, |_| false);
                let chosen = view.replicas.iter().find(|r| Some(r.node) == serves(way)).unwrap();
                let then = busy(chosen, load_of(chosen.node) + 1);
                for other in &view.replicas {
                    prop_assert!(then <= busy(other, load_of(other.node) + 1));
                }
                *load.entry(chosen.node).or_insert(0) += 1;
            }
        }

        #[test]
        fn equals_take_turns_whoever_else_is_there(
            late in proptest::collection::vec(any::<bool>(), 1..8),
            first in 0..1000usize,
        ) {
            let behind_ms = |late| if late { 2 * MAX_LAG_MS } else { 0 };
            let late = late.into_iter().enumerate();
            let with = |(i, late)| Replica { behind_ms: behind_ms(late), ..replica(i) };
            let view = view(late.map(with).collect());
            let equals = view.replicas.iter().filter(|r| r.behind_ms == 0).count();
            let mut reads = BTreeMap::new();
            for turn in first * equals..(first + 3) * equals {
                let way = read(&asked(ReadFrom::Replica), None, &view, (0, turn), |_| 0, |_| false);
                *reads.entry(serves(way)).or_insert(0) += 1;
            }
            prop_assert_eq!(reads.len(), equals);
            prop_assert!(reads.values().all(|reads| *reads == 3));
        }

        #[test]
        fn whoever_is_nearest_is_asked(
            all in proptest::collection::vec((distances(), 0..9usize), 1..5),
            writer in distances(),
        ) {
            let with = |(i, one): (usize, &(Distance, usize))| {
                Replica { distance: one.0, ..replica(i) }
            };
            let mut view = view(all.iter().enumerate().map(with).collect());
            view.writer_distance = Some(writer);
            let load = |of| (0..all.len()).find(|i| node(*i) == of).map_or(0, |i| all[i].1);
            let way = read(&asked(ReadFrom::Nearest), None, &view, (0, 0), load, |_| false);
            let nearest = view.replicas.iter().map(|r| r.distance).min().unwrap();
            match serves(way) {
                Some(node) => {
                    let chosen = view.replicas.iter().find(|r| r.node == node).unwrap();
                    prop_assert_eq!(chosen.distance, nearest);
                    prop_assert!(nearest <= writer);
                }
                None => {
                    prop_assert_eq!(way, Way::Writer(Because::Asked));
                    prop_assert!(writer < nearest);
                }
            }
        }
    }

    #[test]
    fn a_key_has_its_replica_and_only_those_of_one_that_leaves_move() {
        const KEYS: u64 = 3000;
        const REPLICAS: usize = 5;
        let all = view((0..REPLICAS).map(replica).collect());
        let goes = |view: &View, key: u64, turn: usize| {
            let asked = ReadOptions { sticky: Some(key), ..asked(ReadFrom::Replica) };
            serves(read(
                &asked,
                None,
                view,
                (0, turn),
                |node| turn * node.to_string().len(),
                |_| false,
            ))
        };
        let mut keys = BTreeMap::new();
        for key in 0..KEYS {
            let home = goes(&all, key, 0).unwrap();
            *keys.entry(home).or_insert(0) += 1;
            for left in 0..REPLICAS {
                let mut others = all.clone();
                others.replicas.remove(left);
                others.replicas.reverse();
                let now = goes(&others, key, left + 1).unwrap();
                assert_eq!(now == home, home != node(left), "{key}: {home}, then {now}");
            }
        }
        // About as many for each.
        let fair = KEYS / REPLICAS as u64;
        assert_eq!(keys.len(), REPLICAS);
        assert!(keys.values().all(|n| (fair / 2..fair * 2).contains(n)), "{keys:?}");
    }
}
