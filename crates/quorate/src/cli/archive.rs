//! How commands read an archive: on this host, without a node where there is none.

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{Duration, Instant};

use anyhow::{Context, Result};
use quorate_backup::{Access, ENV_FILE, Error, Store};
use quorate_core::Lsn;
use quorate_core::backup::{Listing, location};
use serde_json::json;

use super::{Global, api_client, config, operate};
use crate::config::with_hint;
use crate::http::Ask;

/// Which archive a command reads.
#[derive(Debug, Clone, clap::Args)]
pub struct ArchiveArgs {
    /// The archive: archive.to and the cluster's ID, such as /mnt/backups/01e708636741a49d or
    /// s3://acme/shop/01e708636741a49d. Default: the archive of this host's cluster.
    #[arg(long, value_name = "DIR|URL")]
    pub archive: Option<PathBuf>,
    /// The file with the secret key (from age-keygen) of an encrypted archive. Default: the file
    /// that QUORATE_ARCHIVE_KEY_FILE names in archive.env or in the environment.
    #[arg(long, value_name = "FILE")]
    pub key_file: Option<PathBuf>,
}

/// Opens the named archive, or that of this host's cluster, and lists its contents.
pub(super) async fn open(global: &Global, args: &ArchiveArgs) -> Result<(Arc<dyn Store>, Listing)> {
    let ((to, cluster), end) = match &args.archive {
        Some(archive) => (parts(archive)?, None),
        None => of_cluster(global).await?,
    };
    let (env_file, key_file) = (Some(global.dir().join(ENV_FILE)), args.key_file.clone());
    let access = Access { env_file, key_file, encrypt_to: Vec::new() };
    let store = quorate_backup::open(&to, &cluster, &access).map_err(|e| failed(e.into()))?;
    let began = Instant::now();
    loop {
        let listing = apart(&store, |store| quorate_backup::listing(&**store)).await?;
        let newest = listing.wal.newest(listing.lineage.timeline);
        let Some(end) = end.filter(|end| newest < Some(*end)) else { return Ok((store, listing)) };
        if began.elapsed() > STALE_MAX {
            eprintln!("note: this host does not see the newest archived WAL, up to {end}");
            return Ok((store, listing));
        }
        tokio::time::sleep(STALE_LOOK).await;
    }
}

/// How long a network file system may show a directory as it was before: NFS, up to a minute.
const STALE_MAX: Duration = Duration::from_secs(70);
/// Pause between two looks.
const STALE_LOOK: Duration = Duration::from_secs(1);

/// Splits an archive's location into its store and its cluster id.
fn parts(archive: &Path) -> Result<(String, String)> {
    if let Some(url) = archive.to_str().filter(|text| text.contains("://")) {
        // The message leaves the URL out: a wrong one may contain a password.
        location(url).map_err(|problem| anyhow::anyhow!("--archive: {problem}"))?;
        let parts = url.trim_end_matches('/').rsplit_once('/').filter(|(to, _)| !to.ends_with('/'));
        let (to, cluster) = parts.with_context(|| format!("add the cluster's ID: {url}/<id>"))?;
        return Ok((to.to_owned(), cluster.to_owned()));
    }
    let archive = std::path::absolute(archive)?;
    let text = |part: Option<&std::ffi::OsStr>| part?.to_str().map(str::to_owned);
    let cluster = text(archive.file_name());
    let to = text(archive.parent().map(Path::as_os_str));
    to.zip(cluster).with_context(|| format!("{} is not an archive", archive.display()))
}

/// The archive of this host's cluster, with all that was committed until now, and where that ends.
async fn of_cluster(global: &Global) -> Result<((String, String), Option<Lsn>)> {
    let hint = "name the archive's directory, such as --archive /mnt/backups/01e708636741a49d";
    let status = operate::fetch_status(global).await.context(hint)?;
    let document = config::current(global).await?.document;
    let to = document.archive.to.context(
        "the cluster has no archive: set archive.to in the cluster document (`quorate config edit`)",
    )?;
    let flushed = api_client::call(global, Ask::post("/api/backups/flush", json!({}))).await;
    let end = match flushed {
        Ok(answer) => serde_json::from_value(answer["archived"].clone()).ok(),
        Err(why) => {
            eprintln!("note: {why:#}");
            None
        }
    };
    Ok(((to, status.cluster_id), end))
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
        let (to, cluster) = parts(Path::new("/mnt/backups/01e708636741a49d/")).unwrap();
        assert_eq!((to.as_str(), cluster.as_str()), ("/mnt/backups", "01e708636741a49d"));
        assert!(parts(Path::new("/")).is_err());
        let (to, cluster) = parts(Path::new("s3://acme/shop/01e7/")).unwrap();
        assert_eq!((to.as_str(), cluster.as_str()), ("s3://acme/shop", "01e7"));
        assert!(parts(Path::new("s3://acme")).is_err());
    }
}
