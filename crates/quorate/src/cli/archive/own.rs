//! Opens the archives of this host's cluster, with all that was committed until now.

use std::time::{Duration, Instant};

use anyhow::{Context, Result, anyhow, bail};
use quorate_agent::node::wall_millis;
use quorate_api::backups::FlushArchive;
use quorate_api::status::ClusterStatus;
use quorate_backup::{Complete, Follow};
use quorate_core::backup::{ArchiveId, ArchiveSpec};
use quorate_core::visible;
use quorate_wal::Time;
use tokio::time::timeout;

use super::{ArchiveArgs, Opened, apart, read_quickly};
use crate::cli::{Global, api_client, config, operate};

/// How long a network file system may show a directory as it was before: NFS, up to a minute.
const STALE_MAX: Duration = Duration::from_secs(70);
/// Pause between two looks.
const STALE_LOOK: Duration = Duration::from_secs(1);
/// How long a command waits for an archive once it has read the other.
const OTHER_WAIT: Duration = Duration::from_secs(15);

/// Reads those of the wanted archives that the cluster has. It must have the first of them.
pub(super) async fn open(
    global: &Global,
    args: &ArchiveArgs,
    wanted: &[ArchiveId],
    needs_own: bool,
) -> Result<Opened> {
    let hint = "without a running node, name the archive, such as --archive /mnt/backups";
    let spec = config::current(global).await.context(hint)?.document.archive.clone();
    spec.place(wanted[0]).with_context(|| wanted[0].absent())?;
    if operate::fetch_status(global).await?.led_by_other().is_some() {
        bail!("this cluster archives only while it leads: name a cluster's folder with --archive");
    }
    let complete = flush(global).await;
    let (status, began) = (operate::fetch_status(global).await?, Instant::now());
    if let Some(why) = status.backups.as_ref().and_then(|standing| standing.left.as_ref()) {
        bail!("{why}. To read that folder all the same, name it with --archive");
    }
    loop {
        let opened = Box::pin(read(global, args, (&spec, wanted), folder_of(&status))).await?;
        let (catalog, authority) = (opened.catalog, status.authority.clone());
        let mut catalog =
            apart(&opened.store, move |s| catalog.of_cluster(&**s, &authority)).await?;
        let own = catalog.listing.lineage.timeline;
        let is_late = complete.is_some_and(|all| catalog.listing.wal.newest(own) < Some(all.end));
        if is_late && began.elapsed() < STALE_MAX {
            tokio::time::sleep(STALE_LOOK).await;
            continue;
        }
        let is_given_up = status.authority.replacement.is_some_and(|new| own < new.timeline);
        let is_foreign = catalog.follow == Follow::Newest && !catalog.listing.backups.is_empty();
        if needs_own && (is_given_up || is_foreign) {
            bail!(
                "the archive has no WAL of the cluster's present history: see `quorate backup \
                 list`, and choose another history with --timeline"
            );
        }
        catalog.complete = complete.or(catalog.complete);
        return Ok(Opened { catalog, ..opened });
    }
}

/// Reads two archives at the same time, and goes on with one if the other fails or hangs.
async fn read(
    global: &Global,
    args: &ArchiveArgs,
    (spec, wanted): (&ArchiveSpec, &[ArchiveId]),
    folder: &str,
) -> Result<Opened> {
    let alone = |opened: Opened| {
        let choice = spec.second.to.as_ref().map(|_| opened.store.place(""));
        Opened { choice, ..opened.patient() }
    };
    let one = async |id: ArchiveId| {
        let to = spec.place(id).with_context(|| id.absent())?.clone();
        read_quickly(to, folder, &args.access(global, id)).await
    };
    if wanted.len() == 1 || spec.second.to.is_none() {
        return one(wanted[0]).await.map(alone);
    }
    let [mut first, mut second] = ArchiveId::BOTH.map(|id| Box::pin(one(id)));
    let both = tokio::select! {
        read = &mut first => { let other = after(&read, second).await; (read, other) }
        read = &mut second => (after(&read, first).await, read),
    };
    match both {
        (Ok(first), Ok(second)) => first.with_fallback(second).await,
        (Ok(opened), Err(why)) | (Err(why), Ok(opened)) => {
            eprintln!(
                "note: Quorate can read only one archive: {}",
                visible::lines(&format!("{why:#}"))
            );
            Ok(alone(opened))
        }
        (Err(first), Err(second)) => bail!("{first:#}\nsecond archive: {second:#}"),
    }
}

/// Waits for the slower archive, but not long if the faster one has been read.
async fn after(
    faster: &Result<Opened>,
    slower: impl Future<Output = Result<Opened>>,
) -> Result<Opened> {
    let wait = if faster.is_ok() { OTHER_WAIT } else { Duration::MAX };
    let silent = |_| Err(anyhow!("the other has not answered within {} s", wait.as_secs()));
    timeout(wait, slower).await.unwrap_or_else(silent)
}

/// The name of a cluster's folder below `archive.to`.
fn folder_of(status: &ClusterStatus) -> &str {
    let folder = status.backups.as_ref().and_then(|standing| standing.folder.as_ref());
    folder.unwrap_or(&status.cluster_id)
}

/// Lets the writer archive all that is committed.
async fn flush(global: &Global) -> Option<Complete> {
    let until = Time::from_millis(wall_millis());
    match api_client::call::<FlushArchive>(global, ()).await {
        Ok(flushed) => Some(Complete { until, end: flushed.archived }),
        Err(why) => {
            eprintln!("note: {why:#}");
            None
        }
    }
}
