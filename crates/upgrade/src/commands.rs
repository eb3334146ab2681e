//! An operator's requests, on the writer's node. They only change the record.

use quorate_agent::node::Node;
use quorate_api::upgrade::{BeginUpgradeRequest, UpgradeReport, UpgradeStage, UpgradeStepRequest};
use quorate_core::combinations::Operation;
use quorate_core::state::State;
use quorate_core::upgrade::{SwitchRequest, Upgrade};
use quorate_postgres::limits::VERSION_MAX;
use quorate_sql::Error;

use crate::context::{UpgradeProgress, put};
use crate::rules;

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
    let request = ask.simple.then_some(SwitchRequest {
        term,
        alone: ask.alone,
        accepts_gaps: ask.accept_gaps,
    });
    let upgrade = Upgrade {
        is_simple: ask.simple,
        request,
        paused: state.upgrade.as_ref().map(|it| it.paused.clone()).unwrap_or_default(),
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
    let none = "no upgrade is under way: run `quorate upgrade prepare`";
    let record = state.upgrade.as_ref().ok_or_else(|| Error::Refused(none.to_owned()))?;
    let obstacles = node.check_operation(Operation::SwitchVersion, None).obstacles;
    match rules::after_step(record, &state.authority, ask, &obstacles).map_err(Error::Refused)? {
        Some((next, text)) => put(node, Some(record.revision), Some(next), text).await?,
        None => return Ok(record.revision),
    }
    Ok(record.revision + 1)
}
