//! Marks that the writer puts into its WAL for restores: a drill's canary, and restore points.

use quorate_api::drills::Canary;
use quorate_backup::RestorePoint;
use quorate_core::state::Change;
use quorate_core::{Because, Lsn, TimelineId};
use tokio::time::timeout;

use super::restore::explain;
use super::{Backups, flush};
use crate::database::Database;
use crate::node::{Node, wall_millis};
use crate::shared::limits::CANARY_WAIT;

/// Commits a canary on this node, the writer.
///
/// # Errors
/// The failure and a remedy.
pub async fn canary(node: &Node) -> Result<Canary, String> {
    let admin = &writer(node)?.admin;
    let value = timeout(CANARY_WAIT, admin.write_canary()).await;
    let value = value.map_err(|_| "commits are waiting for standbys: see `quorate status`")?;
    Ok(Canary {
        value: value.map_err(explain)?,
        end: admin.current_flush_lsn().await.map_err(explain)?,
    })
}

/// Creates a named restore point on this node, the writer. Returns its position once the archive has
/// it.
///
/// # Errors
/// The failure and a remedy.
pub async fn restore_point(backups: &Backups, name: &str) -> Result<Lsn, String> {
    let point = NewPoint::check(backups, name)?;
    let at = point.write().await?;
    point.archive(at).await.map(|()| at)
}

/// The steps of [`restore_point`].
pub struct NewPoint<'a> {
    backups: &'a Backups,
    name: &'a str,
    timeline: Option<TimelineId>,
    made: u64,
}

impl<'a> NewPoint<'a> {
    pub fn check(backups: &'a Backups, name: &'a str) -> Result<Self, String> {
        format!("name:{name}").parse::<quorate_postgres::Target>()?;
        let node = &backups.node;
        backups.archives[0].place()?;
        Ok(Self { backups, name, timeline: reign(node), made: wall_millis() })
    }

    pub async fn write(&self) -> Result<Lsn, String> {
        writer(&self.backups.node)?.admin.restore_point(self.name).await.map_err(explain)
    }

    pub async fn archive(self, at: Lsn) -> Result<(), String> {
        let Self { backups, name, timeline, made } = self;
        let node = &backups.node;
        // PostgreSQL flushes a restore point only with the next commit.
        canary(node).await?;
        let end = flush(backups).await?;
        let timeline = timeline.filter(|_| reign(node) == timeline);
        let timeline = timeline.ok_or("the writer changed meanwhile: try again")?;
        let point = RestorePoint { name: name.to_owned(), timeline, position: at, at: made };
        let mut recorded = Err("the writer changed meanwhile: try again".to_owned());
        // An archive that is away gets the point from the other one later.
        for archive in backups.existing().filter(|archive| archive.has(end)) {
            let (place, point) = (archive.place()?, point.clone());
            let record = move || quorate_backup::record_point(&*place.open()?, &point);
            recorded = recorded.or(archive.asked(record).await);
        }
        recorded?;
        let because = Because::new("backup", format!("the restore point {name:?} is at {at}"));
        node.record(Change::Note { kind: "restore-point".to_owned(), because }).await;
        Ok(())
    }
}

fn reign(node: &Node) -> Option<TimelineId> {
    node.parts.consensus.state().authority.reign().map(|reign| reign.timeline)
}

fn writer(node: &Node) -> Result<&Database, String> {
    let serves = node.serves(&node.parts.consensus.state()).is_some();
    let database = node.parts.database.as_deref().filter(|_| serves);
    database.ok_or_else(|| format!("{} is not the writer: try again", node.parts.me))
}
