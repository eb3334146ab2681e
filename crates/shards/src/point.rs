//! One restore point in all groups, and the check that all were restored to it.
//!
//! A transaction across shards commits with its row in `pg_dist_transaction`. While that table is
//! locked in all groups, each such transaction is either prepared everywhere or undecided, so Citus
//! completes or undoes it after a restore. Citus's own function locks the same way, but returns no
//! positions, and leaves no sign by which a restored group could prove where it is.

use std::collections::BTreeMap;

use quorate_agent::features::backup::NewPoint;
use quorate_agent::node::wall_millis;
use quorate_core::Lsn;
use quorate_core::human_readable::clock;
use quorate_core::shards::{COORDINATOR, Shards};
use quorate_link::LinkStream;
use quorate_sql::Error;
use tokio::time::timeout;

use crate::call::{Ask, call_writer, exchange, grant, read, write};
use crate::citus::{self, POINT};
use crate::commands;
use crate::context::{Context, refused};
use crate::limits::POINT_PAUSE_MAX;

/// Creates the point, and returns its positions once all archives have it.
///
/// # Errors
/// Any [`Error`]. Some groups may have the point all the same.
pub async fn create(context: &Context, name: &str) -> Result<BTreeMap<String, String>, Error> {
    let names = coordinator_first(&context.coordinator()?);
    let ask =
        Ask::Point { name: name.to_owned(), id: format!("{name} of {}", clock(wall_millis())) };
    let mut groups = Vec::new();
    let mut obstacles = Vec::new();
    for group in &names {
        match call_writer::<()>(context, group, ask.clone()).await {
            Ok(((), stream)) => groups.push((group, stream)),
            Err(why) => obstacles.push(format!("\n- {group}: {why}")),
        }
    }
    if !obstacles.is_empty() {
        return Err(refused(format!("no restore point was created:{}", obstacles.concat())));
    }
    let failed = |group: &str, why| {
        refused(format!(
            "do not restore to {name}, and create it again. It failed in group {group}: {why}"
        ))
    };
    let paused = async {
        for _step in ["lock", "mark", "unlock"] {
            for (group, stream) in &mut groups {
                exchange::<()>(stream, &()).await.map_err(|why| failed(group, why))?;
            }
        }
        Ok::<_, Error>(())
    };
    let late =
        |_| refused(format!("do not restore to {name}, and create it again: a group was too slow"));
    timeout(POINT_PAUSE_MAX, paused).await.map_err(late)??;
    if coordinator_first(&context.record()?) != names {
        return Err(failed(COORDINATOR, refused("a worker has joined or left")));
    }
    for (group, stream) in &mut groups {
        write(stream, &()).await.map_err(|why| failed(group, why))?;
    }
    let mut positions = BTreeMap::new();
    for (group, mut stream) in groups {
        let at = read::<Result<Lsn, String>>(&mut stream).await.and_then(|at| at.map_err(refused));
        positions.insert(group.clone(), at.map_err(|why| failed(group, why))?.to_string());
    }
    Ok(positions)
}

/// A group's side of [`create`]. The lock ends with this function.
pub(crate) async fn take_part(
    context: &Context,
    (name, id): (&str, &str),
    stream: &mut LinkStream,
) -> Result<(), Error> {
    let record = context.record()?;
    if record.is_held {
        return Err(refused(crate::relay::HELD));
    }
    let point = NewPoint::check(&context.agent.backups, name).map_err(refused)?;
    let lock = context.open(&record.database).await?;
    let db = context.open(&record.database).await?;
    let most = POINT_PAUSE_MAX.as_millis();
    // Changes of the metadata, such as the end of a shard's move, commit in two phases too.
    let begin = format!(
        "BEGIN; SET LOCAL lock_timeout = {}; SET LOCAL idle_in_transaction_session_timeout = {most};
         LOCK pg_dist_transaction IN EXCLUSIVE MODE", most / 2
    );
    next_step(stream).await?;
    lock.batch(&begin).await?;
    next_step(stream).await?;
    citus::set_mark(&db, POINT, id).await?;
    let at = point.write().await;
    citus::set_mark(&db, POINT, "").await?;
    let at = at.map_err(refused)?;
    next_step(stream).await?;
    // Together, these prove that no commit has passed since the lock.
    lock.batch("COMMIT").await?;
    if !context.writes() {
        return Err(refused("its writer has changed"));
    }
    next_step(stream).await?;
    point.archive(at).await.map_err(refused)?;
    grant(stream, at).await
}

/// Confirms a step, and waits until all groups have taken it.
async fn next_step(stream: &mut LinkStream) -> Result<(), Error> {
    grant(stream, ()).await?;
    read(stream).await
}

/// Lets restored groups work together, if all are at one point.
///
/// # Errors
/// [`Error::Refused`] with each group that is elsewhere.
pub async fn resume(context: &std::sync::Arc<Context>, allows_loss: bool) -> Result<(), Error> {
    let mut record = context.coordinator()?;
    let reports = commands::reports(context).await;
    if reports.iter().all(|it| it.facts.as_ref().is_some_and(|facts| !facts.held)) {
        return Ok(());
    }
    let db = context.open(&record.database).await?;
    let needed = citus::nodes(&db).await?;
    let point = citus::mark(&db, POINT).await?;
    let mut obstacles = Vec::new();
    for name in needed.keys() {
        let why =
            match reports.iter().find(|it| it.name == *name).map(|it| (&it.facts, &it.problem)) {
                None => {
                    "it has not joined: restore it, and run `quorate shards join` there".to_owned()
                }
                Some((None, why)) => why.clone().unwrap_or_default(),
                Some((Some(facts), _)) => match &facts.point {
                    theirs if allows_loss || theirs.is_some() && *theirs == point => continue,
                    Some(theirs) => {
                        format!("it is at the restore point {theirs}, unlike the coordinator")
                    }
                    None if facts.held => {
                        "it was restored to another moment than a `quorate shards point`".to_owned()
                    }
                    None => "it was not restored".to_owned(),
                },
            };
        obstacles.push(format!("\n- {name}: {why}"));
    }
    if !obstacles.is_empty() {
        return Err(refused(format!(
            "the groups are not at one point, so nothing was changed:{}",
            obstacles.concat()
        )));
    }
    record.roster.groups.retain(|name, _| needed.contains_key(name));
    let order = coordinator_first(&record);
    context.save(record, "an operator lets the restored groups continue").await?;
    // The coordinator is last, so that an interrupted run leaves all marks for the next one.
    for is_last in [false, true] {
        for group in order.iter().rev() {
            let failed = |why| refused(format!("group {group}: {why}. Repeat the command"));
            call_writer::<()>(context, group, Ask::Resume { is_last }).await.map_err(failed)?;
        }
    }
    Ok(())
}

fn coordinator_first(shards: &Shards) -> Vec<String> {
    let mut names: Vec<_> = shards.roster.groups.keys().cloned().collect();
    names.sort_by_key(|name| name != COORDINATOR);
    names
}

/// A group's side of [`resume`].
pub(crate) async fn release(context: &Context, is_last: bool) -> Result<(), Error> {
    let record = context.record()?;
    if is_last {
        return citus::set_mark(&context.open(&record.database).await?, POINT, "").await;
    }
    context
        .save(Shards { is_held: false, ..record }, "this group works with the others again")
        .await
}
