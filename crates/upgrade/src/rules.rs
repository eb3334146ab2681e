//! Decides when the other version may take over. No IO.

use std::collections::BTreeSet;

use quorate_api::upgrade::{UpgradeStep, UpgradeStepRequest};
use quorate_core::authority::Authority;
use quorate_core::because::list;
use quorate_core::human_readable::bytes;
use quorate_core::upgrade::{SwitchRequest, Upgrade};
use quorate_core::{NodeId, Term};

use crate::limits::READY_LAG_BYTES;

/// The spare of the writer's node at one moment.
#[derive(Debug, Default)]
pub(crate) struct Spare {
    /// The greatest lag of its subscriptions.
    pub(crate) lag_bytes: u64,
    /// Why a subscription keeps failing.
    pub(crate) failure: Option<String>,
    /// A change of the writer that no subscription carries.
    pub(crate) missed_change: Option<String>,
    /// The members of the cohort whose spares do not follow it.
    pub(crate) late: BTreeSet<NodeId>,
}

/// What the writer's node does next.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum Next {
    /// Begins the switch, which checks everything again before it holds clients.
    Switch,
    /// Gives up the requested switch, for this reason.
    Refuse(String),
    /// Compares all rows.
    Compare,
    /// Waits, with the step to show.
    Wait(Option<String>),
    /// Waits for an operator's request.
    Ready,
}

/// The next step of the writer of `term`.
pub(crate) fn next(record: &Upgrade, term: Term, spare: &Spare) -> Next {
    if record.request.is_some_and(|request| request.term == term) {
        return spare.failure.clone().map_or(Next::Switch, Next::Refuse);
    }
    let is_sound = spare.failure.is_none() && spare.missed_change.is_none();
    if spare.lag_bytes >= READY_LAG_BYTES {
        Next::Wait(Some(format!("catching up: {} behind", bytes(spare.lag_bytes))))
    } else if is_sound && !record.is_compared {
        Next::Compare
    } else if !spare.late.is_empty() {
        Next::Wait(Some(format!("waiting for its standbys on {}", list(&spare.late))))
    } else if is_sound {
        Next::Ready
    } else {
        Next::Wait(None)
    }
}

/// What a failure of the writer's work ends.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum Ends {
    /// The spare can never take over.
    Upgrade,
    /// The requested switch, so that clients can continue.
    Switch,
    /// The work is tried again.
    Nothing,
}

/// A failed build is not repeated, and neither is anything for which clients wait.
pub(crate) fn after_failure(record: &Upgrade, term: Term) -> Ends {
    if record.spare.is_none() || record.is_simple {
        Ends::Upgrade
    } else if record.request.is_some_and(|request| request.term == term) {
        Ends::Switch
    } else {
        Ends::Nothing
    }
}

/// The record after an operator's step, and the text of its event. `None`: that switch is under way.
/// `obstacles` are the other uses of the cluster that a switch would break.
pub(crate) fn after_step(
    record: &Upgrade,
    authority: &Authority,
    ask: &UpgradeStepRequest,
    obstacles: &[String],
) -> Result<Option<(Upgrade, String)>, String> {
    let (serves, other) = record.majors();
    let lost = record.lost(authority);
    let refusal = match (ask.step, record.is_switched()) {
        (UpgradeStep::Finish, false) => {
            "the old version serves: switch first, or run `quorate upgrade abandon`".to_owned()
        }
        (UpgradeStep::Abandon, true) if lost.is_some() => {
            "the new version serves, and there is no way back: run `quorate upgrade finish`"
                .to_owned()
        }
        (UpgradeStep::Abandon, true) => {
            "the new version serves: go back first, or run `quorate upgrade finish`".to_owned()
        }
        (UpgradeStep::Switch, true) | (UpgradeStep::Back, false) => {
            format!("PostgreSQL {serves} serves already")
        }
        (UpgradeStep::Finish | UpgradeStep::Abandon, _) => {
            let ending = Upgrade { is_ending: true, request: None, ..record.clone() };
            return Ok(Some((ending, "an operator ended the upgrade".to_owned())));
        }
        _ if record.pending(authority).is_some() => return Ok(None),
        _ if lost.is_some() || !obstacles.is_empty() => {
            let why = lost.unwrap_or_else(|| obstacles.join("; "));
            format!("PostgreSQL {other} cannot take over: {why}. See `quorate upgrade status`")
        }
        _ if !record.is_compared || record.is_ending || record.is_interrupted(authority) => {
            format!(
                "PostgreSQL {other} is not ready: try again when `quorate upgrade status` says so"
            )
        }
        (UpgradeStep::Switch | UpgradeStep::Back, _) => {
            let request = Some(SwitchRequest {
                term: authority.term,
                alone: ask.alone,
                accepts_gaps: ask.accept_gaps,
            });
            let text = format!("an operator asked for the switch to PostgreSQL {other}");
            return Ok(Some((Upgrade { request, refusal: None, ..record.clone() }, text)));
        }
    };
    Err(refusal)
}

#[cfg(test)]
mod tests {
    use quorate_core::authority::Reign;
    use quorate_core::{Lsn, Position, TimelineId};

    use super::*;

    const TERM: Term = Term(3);

    fn node(name: &str) -> NodeId {
        NodeId::new(name).unwrap()
    }

    fn compared() -> Upgrade {
        Upgrade { spare: Some(1), is_compared: true, ..Upgrade::new((15, 18), node("n1"), TERM) }
    }

    fn requested(term: Term) -> Upgrade {
        Upgrade {
            request: Some(SwitchRequest { term, alone: false, accepts_gaps: false }),
            ..compared()
        }
    }

    fn failing() -> Spare {
        Spare { failure: Some("a row conflicts".to_owned()), ..Spare::default() }
    }

    #[test]
    fn only_a_sound_and_current_spare_with_all_its_standbys_is_ready() {
        let with = |spare| next(&compared(), TERM, &spare);
        assert_eq!(with(Spare { lag_bytes: READY_LAG_BYTES - 1, ..Spare::default() }), Next::Ready);
        assert!(matches!(
            with(Spare { lag_bytes: READY_LAG_BYTES, ..Spare::default() }),
            Next::Wait(Some(step)) if step.starts_with("catching up")
        ));
        assert_eq!(
            with(Spare { late: [node("n2")].into(), ..Spare::default() }),
            Next::Wait(Some("waiting for its standbys on n2".to_owned()))
        );
        assert_eq!(with(failing()), Next::Wait(None));
        let missed_change = Some("a new table".to_owned());
        assert_eq!(with(Spare { missed_change, ..Spare::default() }), Next::Wait(None));
    }

    #[test]
    fn rows_are_compared_once_the_spare_has_caught_up() {
        let with = |spare| next(&Upgrade { is_compared: false, ..compared() }, TERM, &spare);
        assert_eq!(with(Spare { late: [node("n2")].into(), ..Spare::default() }), Next::Compare);
        assert_ne!(with(Spare { lag_bytes: READY_LAG_BYTES, ..Spare::default() }), Next::Compare);
        assert_ne!(with(failing()), Next::Compare);
    }

    #[test]
    fn only_a_request_of_this_term_switches() {
        assert_eq!(next(&requested(TERM), TERM, &Spare::default()), Next::Switch);
        assert_eq!(next(&requested(Term(2)), TERM, &Spare::default()), Next::Ready);
        let refusal = Next::Refuse("a row conflicts".to_owned());
        assert_eq!(next(&requested(TERM), TERM, &failing()), refusal);
    }

    #[test]
    fn a_failure_ends_whatever_makes_clients_wait() {
        assert_eq!(after_failure(&requested(TERM), TERM), Ends::Switch);
        assert_eq!(
            after_failure(&Upgrade { is_simple: true, ..requested(TERM) }, TERM),
            Ends::Upgrade
        );
        assert_eq!(after_failure(&Upgrade { spare: None, ..compared() }, TERM), Ends::Upgrade);
        assert_eq!(after_failure(&requested(Term(2)), TERM), Ends::Nothing);
    }

    /// The event or the refusal of a step, in a cluster whose writer has begun the upgrade.
    fn answer(step: UpgradeStep, record: Upgrade, obstacles: &[String]) -> String {
        let reign = Reign {
            term: TERM,
            node: record.head,
            timeline: TimelineId(1),
            elected_at: Position { wal_term: TERM, lsn: Lsn(1) },
            fork: None,
            next_xid: None,
            lost_bytes: 0,
            lossy: false,
        };
        let authority = Authority { term: TERM, reigns: vec![reign], ..Authority::default() };
        let ask = UpgradeStepRequest { step, alone: false, accept_gaps: false };
        match after_step(&record, &authority, &ask, obstacles) {
            Ok(Some((_, event))) => event,
            Ok(None) => "under way".to_owned(),
            Err(why) => why,
        }
    }

    #[test]
    fn an_operator_takes_only_the_steps_that_fit_the_serving_version() {
        use UpgradeStep::{Abandon, Back, Finish, Switch};
        let switched = || Upgrade { round: 1, ..compared() };
        let failed = || Upgrade { failure: Some("rows differ".to_owned()), ..switched() };
        for (step, record, expected) in [
            (Switch, compared(), "asked for the switch to PostgreSQL 18"),
            (Back, switched(), "asked for the switch to PostgreSQL 15"),
            (Switch, requested(TERM), "under way"),
            (Switch, switched(), "PostgreSQL 18 serves already"),
            (Back, compared(), "PostgreSQL 15 serves already"),
            (Switch, Upgrade { is_compared: false, ..compared() }, "is not ready"),
            (Switch, Upgrade { is_ending: true, ..compared() }, "is not ready"),
            (Back, failed(), "cannot take over: rows differ"),
            (Finish, compared(), "switch first"),
            (Finish, switched(), "ended the upgrade"),
            (Abandon, requested(TERM), "ended the upgrade"),
            (Abandon, switched(), "go back first"),
            (Abandon, failed(), "there is no way back"),
        ] {
            let answer = answer(step, record, &[]);
            assert!(answer.contains(expected), "{step:?}: {answer}");
        }
        let obstacles = ["a drill".to_owned(), "a copy".to_owned()];
        assert!(answer(Switch, compared(), &obstacles).contains("take over: a drill; a copy."));
    }
}
