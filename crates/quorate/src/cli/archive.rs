//! How commands read an archive: on this host, without a node where there is none.

use std::io::IsTerminal as _;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use anyhow::{Context, Result, bail};
use quorate_agent::node::wall_millis;
use quorate_backup::limits::OUTAGE_MAX;
use quorate_backup::{Access, Catalog, ENV_FILE, Error, Follow, Pair, Patience, Store, env_file};
use quorate_core::backup::{ArchiveId, Listing, Reasons, location, reasons};
use quorate_core::{Lsn, TimelineId, visible};
use quorate_server::config::with_hint;

pub(super) use self::succession::{Located, Superseded, locate};
use super::Global;

mod own;
mod succession;

/// Which archive a command reads.
#[derive(Debug, Clone, Default, clap::Args)]
pub struct ArchiveArgs {
    /// Read this archive, and ask no cluster: the value of archive.to, such as /mnt/backups or
    /// s3://acme/shop. Add the cluster's folder if several clusters archive there. Default: the
    /// archive of this host's cluster.
    #[arg(long, value_name = "DIR|URL")]
    pub archive: Option<PathBuf>,
    /// Read only the cluster's second archive. With --archive: use the credentials in
    /// second-archive.env.
    #[arg(long)]
    pub second: bool,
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
    /// Which archives are read, in words, if there was a choice.
    pub(super) choice: Option<String>,
}

/// How this host reaches archives.
pub(super) fn access(global: &Global, key_file: Option<PathBuf>) -> Access {
    Access { env_file: Some(global.dir().join(ENV_FILE)), key_file, encrypt_to: Vec::new() }
}

impl ArchiveArgs {
    /// How this host reaches one of a cluster's archives.
    pub(super) fn access(&self, global: &Global, id: ArchiveId) -> Access {
        Access {
            env_file: Some(global.dir().join(env_file(id))),
            ..access(global, self.key_file.clone())
        }
    }

    pub(super) fn id(&self) -> ArchiveId {
        ArchiveId::of(self.second)
    }
}

/// Opens the named archive, or those of this host's cluster as one. Follows `timeline`, or else the
/// cluster's own history, or else the newest.
pub(super) async fn open(
    global: &Global,
    args: &ArchiveArgs,
    timeline: Option<TimelineId>,
) -> Result<Opened> {
    if args.archive.is_some() || args.second {
        return open_alone(global, args, timeline).await;
    }
    let opened = Box::pin(own::open(global, args, &ArchiveId::BOTH, timeline.is_none())).await?;
    opened.on_timeline(timeline).await
}

/// The same, but takes no file from another archive.
pub(super) async fn open_alone(
    global: &Global,
    args: &ArchiveArgs,
    timeline: Option<TimelineId>,
) -> Result<Opened> {
    let access = args.access(global, args.id());
    let opened = match &args.archive {
        Some(archive) => {
            let Located { to, folder, superseded, notes, .. } = locate(archive, &access).await?;
            for note in notes.into_iter().chain(superseded.map(|it| it.sentence)) {
                eprintln!("note: {}", visible::lines(&note));
            }
            read(to, &folder, &access).await?
        }
        None => Box::pin(own::open(global, args, &[args.id()], timeline.is_none())).await?,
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

    /// Lets its requests wait out an outage.
    pub(super) fn patient(self) -> Self {
        Self { store: Patience::new(OUTAGE_MAX, print_wait).with(&self.store), ..self }
    }

    /// Adds another archive of the same cluster for the files that this one cannot deliver. Both come from
    /// [`read_quickly`].
    pub(super) async fn with_fallback(self, other: Self) -> Result<Self> {
        let (ours, theirs) = (&self.catalog.listing, &other.catalog.listing);
        let (first, second) = (self.store.place(""), other.store.place(""));
        let leads_to = |a: &Listing, b: &Listing| {
            let ancestors = a.lineage.forks.starts_with(&b.lineage.forks);
            ancestors && a.lineage.holds(b.lineage.timeline, Lsn(0))
        };
        if ours.record != theirs.record || !(leads_to(ours, theirs) || leads_to(theirs, ours)) {
            bail!(
                "{first} and {second} have different histories: name only one of them with --archive"
            );
        }
        let note = |text: &str| print_wait(Some(text));
        let pair =
            Pair::new([self.store, other.store], || Patience::new(OUTAGE_MAX, print_wait), note);
        let store: Arc<dyn Store> = Arc::new(pair);
        let catalog = apart(&store, |store| quorate_backup::catalog(&**store)).await?;
        let choice = Some(format!("{first}, and {second} for missing or damaged files"));
        Ok(Self { store, catalog, choice, ..self })
    }

    /// Why its backups stay, by the newest cluster document that it has. None if this host cannot read that.
    pub(super) async fn reasons(&self, args: &ArchiveArgs) -> Result<Reasons> {
        let (listing, to, is_second) = (self.catalog.listing.clone(), self.to.clone(), args.second);
        apart(&self.store, move |store| {
            let Some(Ok(newest)) = quorate_backup::documents(&**store)?.next() else {
                return Ok(Reasons::new());
            };
            let second =
                newest.document.archive.second.to.as_deref().map(|it| it.trim_end_matches('/'));
            let spec = newest.document.backup_in(ArchiveId::of(is_second || second == Some(&to)));
            Ok(reasons(&listing, &spec, wall_millis()))
        })
        .await
    }

    /// Follows another history.
    pub(super) async fn following(self, follow: Follow) -> Result<Self> {
        let catalog = self.catalog;
        let catalog = apart(&self.store, move |store| catalog.following(&**store, follow)).await?;
        Ok(Self { catalog, ..self })
    }
}

/// Opens one folder, and follows its newest history.
pub(super) async fn read(to: String, folder: &str, access: &Access) -> Result<Opened> {
    Ok(read_quickly(to, folder, access).await?.patient())
}

/// The same with a store that waits out no error, so that a wrong endpoint is reported at once.
pub(super) async fn read_quickly(to: String, folder: &str, access: &Access) -> Result<Opened> {
    let store = quorate_backup::open(&to, folder, access).map_err(|e| failed(e.into()))?;
    let catalog = apart(&store, |store| quorate_backup::catalog(&**store)).await?;
    Ok(Opened { store, catalog, to, folder: folder.to_owned(), choice: None })
}

/// Prints why a transfer waits, or that it goes on, in place of the line of progress.
pub(super) fn print_wait(why: Option<&str>) {
    let erase = if std::io::stderr().is_terminal() { "\r\x1b[K" } else { "" };
    eprintln!("{erase}note: {}", visible::lines(why.unwrap_or("the archive answers again")));
}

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

/// Runs work that may block as long as the archive does.
pub(super) async fn apart<T: Send + 'static>(
    store: &Arc<dyn Store>,
    work: impl FnOnce(&Arc<dyn Store>) -> Result<T, Error> + Send + 'static,
) -> Result<T> {
    let store = Arc::clone(store);
    // The runtime would wait at its end for a blocking task, and so for an archive that hangs.
    quorate_backup::apart(move || work(&store)).await.map_err(failed)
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
