//! An operator's requests, on the writer's node. They only change the record.

use quorate_api::upgrade::{
    BeginUpgradeRequest, UpgradeReport, UpgradeStage, UpgradeStep, UpgradeStepRequest,
};
use quorate_core::state::State;
use quorate_core::upgrade::{SwitchRequest, Upgrade};
use quorate_postgres::limits::VERSION_MAX;
use quorate_sql::Error;

use crate::context::{UpgradeProgress, put};
use quorate_agent::node::Node;

/// The upgrade as this node sees it.
pub fn report(state: &State, upgrade_progress: &UpgradeProgress) -> Option<UpgradeReport> {
    let upgrade = state.upgrade.as_ref()?;
    let broken = upgrade.broken(&state.authority);
    let stage = match () {
        () if upgrade.is_ending => UpgradeStage::Ending,
        () if upgrade.is_interrupted(&state.authority) => UpgradeStage::Preparing,
        () if broken.is_some() => UpgradeStage::Detached,
        () if state.holds_for_upgrade() => UpgradeStage::Switching,
        () if upgrade_progress.is_ready(upgrade) => UpgradeStage::Ready,
        () => UpgradeStage::Preparing,
    };
    Some(UpgradeReport {
        from: upgrade.from,
        to: upgrade.to,
        simple: upgrade.is_simple,
        revision: upgrade.revision,
        switched: upgrade.is_switched(),
        stage,
        because: broken.or_else(|| upgrade.refusal.clone()),
        progress: upgrade_progress.steps.read(),
    })
}

/// Whether the upgrade that is asked for is under way already.
///
/// # Errors
/// [`Error::Refused`] if it cannot begin, whatever the databases hold.
pub fn is_under_way(state: &State, from: u32, ask: &BeginUpgradeRequest) -> Result<bool, Error> {
    let why = match &state.upgrade {
        Some(it) if it.is_switched() => {
            format!("PostgreSQL {} has taken over: run `quorate upgrade finish`", it.to)
        }
        _ if ask.major <= from => {
            format!("the cluster runs PostgreSQL {from}: name a newer version")
        }
        _ if ask.major > VERSION_MAX => {
            format!("this Quorate supports PostgreSQL up to version {VERSION_MAX}")
        }
        None => return Ok(false),
        Some(it) if it.is_ending => {
            "the last upgrade is being removed: try again in a moment".to_owned()
        }
        Some(it) if it.lost(&state.authority).is_some() => return Ok(false),
        Some(it) if (it.to, it.is_simple) == (ask.major, ask.simple) => return Ok(true),
        Some(it) => format!(
            "another upgrade to {} is under way: run `quorate upgrade abandon` first",
            it.to
        ),
    };
    Err(Error::Refused(why))
}

/// Begins an upgrade that was checked.
///
/// # Errors
/// [`Error::Refused`].
pub async fn begin(
    node: &Node,
    state: &State,
    from: u32,
    ask: &BeginUpgradeRequest,
) -> Result<(), Error> {
    let Some(term) = node.serves(state) else {
        return Err(Error::Refused("the writer has changed: repeat the command".to_owned()));
    };
    if let Some(why) = quorate_core::upgrade::obstacles(state).pop() {
        return Err(Error::Refused(why));
    }
    let request = ask.simple.then_some(SwitchRequest { term, alone: ask.alone });
    let upgrade = Upgrade {
        is_simple: ask.simple,
        request,
        ..Upgrade::new((from, ask.major), node.parts.me, term)
    };
    let text = format!("an operator began the upgrade from PostgreSQL {from} to {}", ask.major);
    put(node, state.upgrade.as_ref().map(|it| it.revision), Some(upgrade), text).await
}

/// Records a step. Returns a revision that only later records reach.
///
/// # Errors
/// [`Error::Refused`].
pub async fn advance(node: &Node, ask: &UpgradeStepRequest) -> Result<u64, Error> {
    let state = node.parts.consensus.state();
    let refuse = |why: &str| Err(Error::Refused(why.to_owned()));
    let Some(mut next) = state.upgrade.clone() else {
        return refuse("no upgrade is under way: run `quorate upgrade prepare`");
    };
    let (revision, (serves, other)) = (next.revision, next.majors());
    let text = match (ask.step, next.is_switched()) {
        (UpgradeStep::Finish, false) => {
            return refuse(
                "the old version serves: switch first, or run `quorate upgrade abandon`",
            );
        }
        (UpgradeStep::Abandon, true) if next.lost(&state.authority).is_some() => {
            return refuse(
                "the new version serves, and there is no way back: run `quorate upgrade finish`",
            );
        }
        (UpgradeStep::Abandon, true) => {
            return refuse(
                "the new version serves: go back first, or run `quorate upgrade finish`",
            );
        }
        (UpgradeStep::Switch, true) | (UpgradeStep::Back, false) => {
            return refuse(&format!("PostgreSQL {serves} serves already"));
        }
        (UpgradeStep::Finish | UpgradeStep::Abandon, _) => {
            (next.is_ending, next.request) = (true, None);
            "an operator ended the upgrade".to_owned()
        }
        _ if state.holds_for_upgrade() => return Ok(revision),
        (UpgradeStep::Switch | UpgradeStep::Back, _) => {
            if let Some(why) =
                next.lost(&state.authority).or(quorate_core::upgrade::obstacles(&state).pop())
            {
                return refuse(&format!(
                    "PostgreSQL {other} cannot take over: {why}. See `quorate upgrade status`"
                ));
            } else if !next.is_compared || next.is_ending || next.is_interrupted(&state.authority) {
                return refuse(&format!(
                    "PostgreSQL {other} is not ready: try again when `quorate upgrade status` says so"
                ));
            }
            (next.request, next.refusal) =
                (Some(SwitchRequest { term: state.authority.term, alone: ask.alone }), None);
            format!("an operator asked for the switch to PostgreSQL {other}")
        }
    };
    put(node, Some(revision), Some(next), text).await.map(|()| revision + 1)
}
