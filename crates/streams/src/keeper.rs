//! Brings a stream's publication and slot to the stage of its record. Each step can be repeated.

use postgres_protocol::escape::escape_identifier;
use quorate_agent::features::slots::{carriers, unjudged};
use quorate_core::contract::Action;
use quorate_core::slots::{GapCause, Kept, Slot, carries_nothing};
use quorate_core::state::State;
use quorate_core::streams::{Gap, Stage, Stream};
use quorate_core::{Lsn, NodeId};
use tokio::time::{Instant, sleep, timeout};

use crate::feed::{local_server, put, set_problem};
use crate::limits::{LOOK, LOOK_MAX, LOOK_REST, STANDBYS_WAIT, TICK};
use crate::{Error, Feed, catalog, parked};

/// Runs until it is dropped.
pub(crate) async fn keep(feed: &Feed) {
    let mut has_counted = feed.stream.webhook.is_none();
    while let Ok(record) = feed.record() {
        has_counted = has_counted || parked::list(feed, u32::MAX, false).await.is_ok();
        let stage = std::mem::discriminant(&record.stage);
        let moved = |state: &State| {
            !feed.record_in(state).is_ok_and(|it| std::mem::discriminant(&it.stage) == stage)
        };
        let is_preparing = matches!(record.stage, Stage::Preparing(_));
        let turn = async {
            let begun = Instant::now();
            let problem = Box::pin(step(feed, record)).await.err().map(|error| error.to_string());
            set_problem(&mut feed.board().upkeep, problem);
            sleep((begun.elapsed() * LOOK_REST).clamp(LOOK, LOOK_MAX)).await;
        };
        tokio::select! {
            () = turn => {}
            () = feed.node.state_is(moved) => feed.board().upkeep = None,
        }
        if is_preparing {
            feed.board().step = None;
        }
    }
}

/// Moves the slot to the confirmed position while no reader does. Runs until it is dropped.
pub(crate) async fn follow_confirmations(feed: &Feed) {
    loop {
        sleep(LOOK).await;
        let mut claims = feed.claims.subscribe();
        let Ok(_seat) = feed.seat.try_lock() else { continue };
        let to = feed.board().confirmed;
        tokio::select! {
            _ = claims.changed() => {}
            advanced = advance(feed, to) => if let Err(error) = advanced {
                tracing::debug!(%error, "cannot advance a stream's slot");
            }
        }
    }
}

async fn step(feed: &Feed, record: Stream) -> Result<(), Error> {
    match record.stage {
        Stage::Preparing(term) if term == feed.term => Box::pin(prepare(feed)).await,
        Stage::Preparing(_) => {
            let record = Stream { generation: 0, ..record };
            feed.set_stage(
                record,
                Stage::Preparing(feed.term),
                "is prepared again by the new writer",
            )
            .await
        }
        Stage::Open { .. } => {
            feed.board().is_paused = is_paused(feed);
            let Some(gap) = Box::pin(find_gap(feed)).await? else { return Ok(()) };
            let event = format!("has a gap: {}", gap.reason);
            feed.set_stage(record, Stage::Gap(gap), &event).await
        }
        Stage::Gap(_) => {
            Box::pin(withdraw(feed)).await?;
            feed.board().upkeep = None;
            std::future::pending().await
        }
        Stage::Dropping => {
            Box::pin(withdraw(feed)).await?;
            parked::list(feed, u32::MAX, true).await?;
            put(&feed.node, feed.term, record, true, "is dropped").await
        }
    }
}

/// The publication comes first, because PostgreSQL cannot decode WAL from before it.
async fn prepare(feed: &Feed) -> Result<(), Error> {
    let (stream, _seat) = (&feed.stream, feed.seat.lock().await);
    feed.disconnect(&feed.home().await?).await?;
    if feed.slot().await?.is_none() {
        feed.set_step("publishes the tables");
        let db = catalog::open(&local_server(&feed.database, &stream.database)).await?;
        db.batch(&catalog::create(&db, &stream.publication())).await?;
        feed.catalog.refresh().await?;
        feed.set_step("waits for open transactions");
        let create = format!(
            "CREATE_REPLICATION_SLOT {} LOGICAL pgoutput (SNAPSHOT 'nothing')",
            stream.slot()
        );
        feed.connect().await?.batch(&create).await?;
    }
    feed.set_step("waits until the standbys can continue it");
    let _opens_without = timeout(STANDBYS_WAIT, await_standbys(feed)).await;
    let first = feed.slot().await?.and_then(|it| it.confirmed);
    let stage = Stage::Open { loaded: first.filter(|_| !stream.has_snapshots) };
    feed.set_stage(feed.record()?, stage, "is open").await
}

/// Also waits for their restarts with the first anchor. A standby that commits need does not restart.
async fn await_standbys(feed: &Feed) {
    let node = &feed.node;
    loop {
        let state = node.parts.consensus.state();
        let document = state.document();
        let carried =
            carriers(&feed.slots, &document).remove(&feed.stream.slot()).unwrap_or_default();
        let is_heard = |it| node.parts.health.silence_of(it).is_some_and(|it| it < LOOK_MAX);
        let present = || state.data_nodes().filter(|it| *it == node.parts.me || is_heard(*it));
        let is_awaited = |standby: NodeId| {
            let others = present().filter(|it| *it != standby).collect();
            let restarts = state.authority.rule().is_some_and(|rule| rule.is_commit_set(&others));
            let ready = carried.nodes.get(&standby).filter(|it| it.is_ready());
            standby != node.parts.me
                && carries_nothing(&document, standby).is_none()
                && ready.is_none_or(|it| restarts && it.at.is_none())
        };
        let is_carried = document.slots.get(&feed.stream.slot()).is_some_and(|it| it.is_carried());
        if feed.is_judged(&state) && !(is_carried && present().any(is_awaited)) {
            return;
        }
        sleep(TICK).await;
    }
}

async fn advance(feed: &Feed, to: Lsn) -> Result<(), Error> {
    if feed.slot().await?.and_then(|it| it.confirmed).is_some_and(|at| at < to) {
        let sql = format!("SELECT pg_replication_slot_advance('{}', '{to}')", feed.stream.slot());
        feed.connect().await?.batch(&sql).await?;
    }
    Ok(())
}

async fn find_gap(feed: &Feed) -> Result<Option<Gap>, Error> {
    // In this order: Quorate records a copied slot afterwards, and a dropped one before.
    let is_unjudged = unjudged(&feed.node.parts.consensus.state()).contains(&feed.stream.slot());
    let (slot, state) = (feed.slot().await?, feed.node.parts.consensus.state());
    let record = state.slots.get(&feed.stream.slot());
    let lost = record.and_then(|it| it.gap.as_ref());
    let reason = match (lost, &slot) {
        (Some(gap), _) => reason(feed, &state, gap.cause),
        _ if is_unjudged => return Ok(None),
        (None, None) => "somebody has dropped its slot or its database",
        (None, Some(Slot { kept: Kept::Lost, .. } | Slot { invalid: Some(_), .. })) => {
            "PostgreSQL has invalidated its slot"
        }
        (None, Some(_)) if feed.catalog.try_refresh().await?.is_some() => return Ok(None),
        (None, Some(_)) => "somebody has dropped or altered its publication",
    };
    let confirmed = match lost {
        Some(gap) => gap.confirmed,
        None => slot.and_then(|it| it.confirmed).or(record.and_then(|it| it.confirmed)),
    };
    let confirmed = confirmed.map(|it| it.max(feed.board().confirmed));
    let lost_at = lost.and_then(|it| it.resumes).unwrap_or(feed.released());
    Ok(Some(Gap { reason: reason.to_owned(), confirmed, lost_at }))
}

fn reason(feed: &Feed, state: &State, cause: GapCause) -> &'static str {
    match cause {
        GapCause::Budget => "it exceeded its WAL budget, so Quorate dropped its slot",
        GapCause::Person => "an operator dropped its slot",
        GapCause::Upgrade => {
            "it could not continue on another major version, as an operator accepted"
        }
        GapCause::ForcedLead => {
            "a forced change of the lead has lost commits that its consumer had read"
        }
        _ if state.authority.replacement.is_some_and(|it| it.term == feed.term) => {
            "a restore replaced the cluster's data"
        }
        GapCause::Moved | GapCause::LeftBehind | GapCause::Unready => {
            "the writer changed, and the new one could not continue its slot (see `quorate events`)"
        }
    }
}

/// Whether a late replica's contract makes logical consumers wait.
fn is_paused(feed: &Feed) -> bool {
    let document = feed.node.parts.consensus.state().document();
    let lags =
        feed.node.own_status().and_then(|it| it.writer).map(|it| it.lags).unwrap_or_default();
    let pauses = |node: &NodeId| document.node(*node).contract().action == Action::PauseConsumers;
    lags.iter().any(|(node, lag)| lag.broken_ms.is_some() && pauses(node))
}

async fn withdraw(feed: &Feed) -> Result<(), Error> {
    let (stream, home) = (&feed.stream, feed.home().await?);
    feed.catalog.close().await;
    feed.database.admin.end_slot(&stream.slot()).await.map_err(Error::failed)?;
    if home
        .value("EXISTS (SELECT FROM pg_database WHERE datname = $1)", &[&stream.database])
        .await?
    {
        let db = catalog::open(&local_server(&feed.database, &stream.database)).await?;
        db.batch(&format!(
            "DROP PUBLICATION IF EXISTS {}",
            escape_identifier(&stream.publication())
        ))
        .await?;
    }
    Ok(())
}
