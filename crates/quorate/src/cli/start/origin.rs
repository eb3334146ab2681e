//! `quorate start --follow` and `--from-archive`: the peer that creates the cluster takes the steps
//! of `quorate init`.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use anyhow::{Context, Result};
use quorate_agent::shared::durable_file;
use quorate_link::Token;
use quorate_server::config::ConfigFile;
use quorate_server::peers::{Founding, Origin};

use crate::cli::from_archive::{FromArchive, MISSING, Restoration};
use crate::cli::restore::{Recovery, server};
use crate::cli::{Global, follower};

/// The file that names the directories of tablespaces while a restore fills them.
const FILLED: &str = "restoring-tablespaces";

/// The options of `quorate start` for a cluster that continues a database.
#[derive(Debug, Clone, clap::Args)]
#[command(mut_group("Recovery", |group| group.requires("from_archive")))]
pub(super) struct OriginArgs {
    /// Create the cluster as a follower, until `quorate lead`. The source is one of these:
    ///   HOST:6433             a node of another cluster, with --token-file or QUORATE_TOKEN
    ///   "host=A,B user=NAME"  any PostgreSQL, with the password in PGPASSWORD
    ///   /mnt/backups, s3://…  a cluster's archive
    #[arg(long, env = "QUORATE_FOLLOW", value_name = "SOURCE", verbatim_doc_comment)]
    #[arg(hide_env_values = true, group = "continues", conflicts_with_all = ["Recovery", "yes"])]
    pub(super) follow: Option<String>,
    /// File with the token of `quorate token --follower`. Only a new cluster needs it.
    #[arg(long, env = "QUORATE_TOKEN_FILE", value_name = "FILE", requires = "follow")]
    token_file: Option<PathBuf>,
    /// Create the cluster from this archive: the former archive.to, such as /mnt/backups or
    /// s3://acme/shop. An existing cluster keeps its data.
    #[arg(long, env = "QUORATE_FROM_ARCHIVE", value_name = "DIR|URL", group = "continues")]
    from_archive: Option<PathBuf>,
    /// The file with the secret key of an encrypted archive. A follower's nodes all need that key:
    /// give them QUORATE_ARCHIVE_KEY_FILE instead.
    #[arg(long, env = "QUORATE_KEY_FILE", value_name = "FILE")]
    #[arg(requires = "from_archive", conflicts_with = "follow")]
    key_file: Option<PathBuf>,
    /// The new cluster's archive.to, or `none`. Default: that of the source, where the new cluster
    /// gets a folder of its own.
    #[arg(long, env = "QUORATE_ARCHIVE_TO", value_name = "DIR|URL", requires = "continues")]
    archive_to: Option<PathBuf>,
    #[command(flatten)]
    recovery: Recovery,
    /// Restore even if the former cluster still archives.
    #[arg(long, requires = "from_archive")]
    yes: bool,
}

/// How a new cluster gets its database. `None`: it begins with an empty one.
pub(super) fn origin(global: &Global, args: OriginArgs) -> Option<Origin<'_>> {
    let OriginArgs { follow, token_file, from_archive, key_file, archive_to, recovery, yes } = args;
    let from = FromArchive { from_archive, key_file, recovery, archive_to, yes };
    if let Some(source) = follow {
        return Some(Box::new(move |file, _| {
            Box::pin(async move { pair(global, &source, token_file.as_deref(), &from, file).await })
        }));
    }
    from.from_archive.as_ref()?;
    Some(Box::new(move |file, password| {
        Box::pin(async move { restore(global, &from, file, password).await })
    }))
}

async fn pair(
    global: &Global,
    source: &str,
    token_file: Option<&Path>,
    from: &FromArchive,
    mut file: ConfigFile,
) -> Result<(ConfigFile, Founding)> {
    let plan = follower::plan(global, source, from, &mut file, || token(token_file)).await?;
    let paired = plan.pair(global, source, &file).await?;
    tracing::info!("the new cluster follows {}", paired.follows);
    paired.notes.iter().for_each(|note| tracing::info!("{note}"));
    Ok((file, Founding::new(&paired.authority, paired.document, paired.changes, None)))
}

fn token(file: Option<&Path>) -> Result<Token> {
    let text = match file {
        Some(file) => quorate_server::text_file::read(file).context("--token-file")?,
        None => std::env::var("QUORATE_TOKEN").ok().context(
            "--follow needs the token of `quorate token --follower`: set --token-file or \
             QUORATE_TOKEN",
        )?,
    };
    text.trim().parse().context("the token of `quorate token --follower`")
}

async fn restore(
    global: &Global,
    from: &FromArchive,
    mut file: ConfigFile,
    password: Option<String>,
) -> Result<(ConfigFile, Founding)> {
    // A restore needs empty directories, and an interrupted one has left files in them.
    let filled = global.dir().join(FILLED);
    if let Ok(noted) = std::fs::read(&filled) {
        server::clear(&serde_json::from_slice::<BTreeMap<_, _>>(&noted).unwrap_or_default());
    }
    let restoration = Restoration::find(global, from, &mut file).await?;
    let noted = serde_json::to_vec(&restoration.tablespaces(from)?)?;
    durable_file::replace(&filled, &noted)
        .with_context(|| format!("cannot write {}", filled.display()))?;
    let restored = Box::pin(restoration.restore(global, from, &file, password.as_deref())).await?;
    std::fs::remove_file(&filled).with_context(|| format!("cannot remove {}", filled.display()))?;
    restored.notes.iter().chain(&restored.table_notes).for_each(|note| tracing::info!("{note}"));
    tracing::info!("{MISSING}");
    Ok((file, Founding::new(&restored.authority, restored.document, restored.changes, password)))
}
