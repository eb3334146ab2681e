//! How commands read an archive: on this host, without a node where there is none.

use std::io::IsTerminal as _;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, bail};
use quorate_agent::node::wall_millis;
use quorate_api::backups::FlushArchive;
use quorate_api::status::ClusterStatus;
use quorate_backup::limits::OUTAGE_MAX;
use quorate_backup::{Access, Catalog, Complete, ENV_FILE, Error, Follow, Patience, Store};
use quorate_core::TimelineId;
use quorate_core::backup::location;
use quorate_core::visible;
use quorate_server::config::with_hint;
use quorate_wal::Time;

pub(super) use self::succession::{Located, Superseded, locate};
use super::{Global, api_client, config, operate};

mod succession;

/// Which archive a command reads.
#[derive(Debug, Clone, clap::Args)]
pub struct ArchiveArgs {
    /// Read this archive, and ask no cluster: the value of archive.to, such as /mnt/backups or
    /// s3://acme/shop. Add the cluster's folder if several clusters archive there. Default: the
    /// archive of this host's cluster.
    #[arg(long, value_name = "DIR|URL")]
    pub archive: Option<PathBuf>,
    /// The file with the secret key (from age-keygen) of an encrypted archive. Default: the file
    /// that QUORATE_ARCHIVE_KEY_FILE names in archive.env or in the environment.
    #[arg(long, value_name = "FILE")]
    pub key_file: Option<PathBuf>,
}

/// An archive that was read.
pub(super) struct Opened {
    pub(super) store: Arc<dyn Store>,
    pub(super) catalog: Catalog,
    /// The place that has the cluster's folder, as `archive.to` names it.
    pub(super) to: String,
    /// The folder's name there.
    pub(super) folder: String,
}

/// How this host reaches archives.
pub(super) fn access(global: &Global, key_file: Option<PathBuf>) -> Access {
    Access { env_file: Some(global.dir().join(ENV_FILE)), key_file, encrypt_to: Vec::new() }
}

/// Opens the named archive, or that of this host's cluster. Follows `timeline`, or else the
/// cluster's own history, or else the newest.
pub(super) async fn open(
    global: &Global,
    args: &ArchiveArgs,
    timeline: Option<TimelineId>,
) -> Result<Opened> {
    let access = access(global, args.key_file.clone());
    let opened = match &args.archive {
        Some(archive) => {
            let Located { to, folder, superseded, notes, .. } = locate(archive, &access).await?;
            for note in notes.into_iter().chain(superseded.map(|it| it.sentence)) {
                eprintln!("note: {}", visible::lines(&note));
            }
            read(to, &folder, &access).await?
        }
        None => of_cluster(global, &access, timeline.is_none()).await?,
    };
    opened.on_timeline(timeline).await
}

impl Opened {
    /// Follows the history that an operator has named, if any.
    pub(super) async fn on_timeline(self, timeline: Option<TimelineId>) -> Result<Self> {
        let Some(timeline) = timeline else { return Ok(self) };
        let Catalog { listing, complete, .. } = &self.catalog;
        if listing.wal.newest(timeline).is_none() {
            bail!("the archive has no WAL of timeline {timeline}: see `quorate backup list`");
        }
        let complete = complete.filter(|_| listing.lineage.timeline == timeline);
        let mut opened = self.following(Follow::Operator(timeline)).await?;
        opened.catalog.complete = complete.or(opened.catalog.complete);
        Ok(opened)
    }

    /// Follows another history.
    pub(super) async fn following(self, follow: Follow) -> Result<Self> {
        let Self { store, catalog, to, folder } = self;
        let catalog = apart(&store, move |store| catalog.following(&**store, follow)).await?;
        Ok(Self { store, catalog, to, folder })
    }
}

/// Opens one folder, and follows its newest history.
pub(super) async fn read(to: String, folder: &str, access: &Access) -> Result<Opened> {
    let store = quorate_backup::open(&to, folder, access).map_err(|e| failed(e.into()))?;
    let catalog = apart(&store, |store| quorate_backup::catalog(&**store)).await?;
    // Only now, so that a wrong endpoint is reported at once.
    let store = Patience::new(OUTAGE_MAX, print_wait).with(&store);
    Ok(Opened { store, catalog, to, folder: folder.to_owned() })
}

/// Prints why a transfer waits, or that it goes on, in place of the line of progress.
pub(super) fn print_wait(why: Option<&str>) {
    let erase = if std::io::stderr().is_terminal() { "\r\x1b[K" } else { "" };
    eprintln!("{erase}note: {}", visible::lines(why.unwrap_or("the archive answers again")));
}

/// How long a network file system may show a directory as it was before: NFS, up to a minute.
const STALE_MAX: Duration = Duration::from_secs(70);
/// Pause between two looks.
const STALE_LOOK: Duration = Duration::from_secs(1);

/// A location as `archive.to` has it: a URL or an absolute path, without a slash at its end.
pub(super) fn normal(archive: &Path) -> Result<String> {
    let text = match archive.to_str().filter(|text| text.contains("://")) {
        Some(url) => url.to_owned(),
        None => {
            let path = archive.canonicalize().ok().filter(|_| archive.is_relative());
            let path = path.map_or_else(|| std::path::absolute(archive), Ok)?;
            path.to_str().context("the archive's path must be UTF-8")?.to_owned()
        }
    };
    // The message leaves the URL out: a wrong one may contain a password.
    location(&text).map_err(|problem| anyhow::anyhow!("the archive: {problem}"))?;
    Ok(text.trim_end_matches('/').to_owned())
}

/// Splits an archive's location into its place and its folder.
fn parts(archive: &str) -> Result<(String, String)> {
    let parts = archive.rsplit_once('/').filter(|(to, _)| !to.ends_with('/'));
    let (to, folder) = parts.with_context(|| format!("move {archive}'s files into a folder"))?;
    Ok((if to.is_empty() { "/" } else { to }.to_owned(), folder.to_owned()))
}

/// The archive of this host's cluster, with all that was committed until now.
async fn of_cluster(global: &Global, access: &Access, needs_own: bool) -> Result<Opened> {
    let hint = "without a running node, name the archive, such as --archive /mnt/backups";
    let document = config::current(global).await.context(hint)?.document;
    let to = document.archive.to.clone().context(
        "the cluster has no archive: set archive.to in the cluster document (`quorate config edit`)",
    )?;
    if operate::fetch_status(global).await?.led_by_other().is_some() {
        bail!("this cluster archives only while it leads: name a cluster's folder with --archive");
    }
    let complete = flush(global).await;
    let (status, began) = (operate::fetch_status(global).await?, Instant::now());
    if let Some(why) = status.backups.as_ref().and_then(|standing| standing.left.as_ref()) {
        bail!("{why}. To read that folder all the same, name it with --archive");
    }
    loop {
        let Opened { store, catalog, to, folder } =
            read(to.clone(), folder_of(&status), access).await?;
        let authority = status.authority.clone();
        let mut catalog = apart(&store, move |s| catalog.of_cluster(&**s, &authority)).await?;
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
        return Ok(Opened { store, catalog, to, folder });
    }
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

/// Runs work that may block as long as the archive does.
pub(super) async fn apart<T: Send + 'static>(
    store: &Arc<dyn Store>,
    work: impl FnOnce(&Arc<dyn Store>) -> Result<T, Error> + Send + 'static,
) -> Result<T> {
    let store = Arc::clone(store);
    tokio::task::spawn_blocking(move || work(&store)).await?.map_err(failed)
}

/// An error of the archive with its reason, and what to do.
pub(super) fn failed(error: Error) -> anyhow::Error {
    with_hint(&reason(&error), error.hint())
}

/// An error with its causes.
pub(super) fn reason(error: &Error) -> String {
    let mut text = error.to_string();
    let mut source = std::error::Error::source(error);
    while let Some(inner) = source {
        text += &format!(": {inner}");
        source = inner.source();
    }
    text
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_archive_is_a_place_and_a_cluster() {
        let split = |text: &str| parts(&normal(Path::new(text))?);
        let (to, cluster) = split("/mnt/backups/01e708636741a49d/").unwrap();
        assert_eq!((to.as_str(), cluster.as_str()), ("/mnt/backups", "01e708636741a49d"));
        let (to, cluster) = split("s3://acme/shop/01e7/").unwrap();
        assert_eq!((to.as_str(), cluster.as_str()), ("s3://acme/shop", "01e7"));
        assert!(split("/").is_err() && split("s3://acme").is_err());
    }
}
