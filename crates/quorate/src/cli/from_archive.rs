//! `quorate init --from-archive`: makes the first node of a new cluster from an archive alone.
//!
//! The new cluster has its own ID, certificates and archive folder, so it cannot harm the former
//! cluster or its archive. The node exists only once its data is restored: after a failure, the same
//! command can be repeated.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use anyhow::{Result, bail};
use liveness::Watch;
use quorate_core::document::Document;
use quorate_core::state::Change;
use quorate_core::{Because, NodeId, TimelineId};
use quorate_link::Authority;
use quorate_postgres::{Admin, ServerOptions, Subscription, discard_restore, replacement};
use quorate_regions::FORMER_SCHEMA;
use quorate_server::config::{Config, ConfigFile, FILE, passable_dir};
use serde_json::json;

use super::archive::{self, ArchiveArgs};
use super::cluster::{found, new_authority, private_file};
use super::restore::server::{self, Unmapped};
use super::restore::source::{Destination, Shown, Source, say};
use super::restore::{Recovery, hinted};
use super::tables::restore::for_new_cluster;
use super::{Global, InitArgs};

pub(super) mod document;
mod liveness;

/// The options of `quorate init` for a cluster that continues an archive.
#[derive(Debug, Clone, clap::Args)]
#[command(mut_group("Recovery", |group| group.requires("from_archive")))]
pub struct FromArchive {
    /// Restore the data and the cluster document from this archive: the former archive.to, such as
    /// /mnt/backups or s3://acme/shop. Add the cluster's folder if several clusters archive there.
    /// Credentials come from archive.env in --dir, or from the environment.
    #[arg(long, value_name = "DIR|URL", conflicts_with = "take_over", group = "continues")]
    pub from_archive: Option<PathBuf>,
    /// The file with the secret key of an encrypted archive.
    #[arg(long, value_name = "FILE", requires = "from_archive")]
    pub key_file: Option<PathBuf>,
    #[command(flatten)]
    pub recovery: Recovery,
    /// The new cluster's archive.to, or `none`. Default: the place of the former archive, where the
    /// new cluster gets a folder of its own. Also with --follow.
    #[arg(long, value_name = "DIR|URL", requires = "continues")]
    pub archive_to: Option<PathBuf>,
    /// Do not ask, even if the former cluster still archives.
    #[arg(long, requires = "from_archive")]
    pub yes: bool,
}

/// What the archive does not have.
pub(super) const MISSING: &str = "\
These do not come back:
  the CA           applications that verify gateways need the new certificate: quorate ca
  nodes' files     quorate.toml (ports, TLS, alert receivers), archive.env, ALTER SYSTEM
  slots            consumers of replication slots must start over
  access keys      applications of quorum tables need new ones: quorate tables key create
  other data       the rows of unlogged tables
Enabled subscriptions continue when the node runs, but their publishers do not send again
what the former cluster had confirmed: compare those tables.";

/// A restore that is planned. Nothing has changed yet.
pub(super) struct Restoration {
    source: Source,
    watch: Watch,
}

/// A database that is sealed beside the node's data directory, and the cluster that is to serve it.
pub(super) struct Restored {
    pub(super) authority: Authority,
    pub(super) document: Document,
    /// The changes that the cluster has from its beginning.
    pub(super) changes: Vec<Change>,
    /// How the document differs from the former cluster's.
    pub(super) notes: Vec<String>,
    /// Which quorum tables come back.
    pub(super) table_notes: Vec<String>,
    node: ServerOptions,
    timeline: TimelineId,
    shown: Shown,
    /// The folder that the database comes from.
    former: String,
}

/// Runs `quorate init --from-archive`. `password` replaces the superuser's.
pub(super) async fn init(
    global: &Global,
    args: &InitArgs,
    mut file: ConfigFile,
    password: Option<String>,
) -> Result<()> {
    let (from, dir) = (&args.source, std::path::absolute(global.dir())?);
    check_new(&dir, password.as_deref())?;
    let restoration = Restoration::find(global, from, &mut file).await?;
    passable_dir(&dir)?;
    let _lock = quorate_server::lock::take(&dir)?;
    let restored = Box::pin(restoration.restore(global, from, &file, password.as_deref())).await?;
    replacement::install(&restored.node, restored.timeline).map_err(hinted)?;
    let config = Config::create(&dir, file)?;
    if let Some(password) = &password {
        private_file(&config.password_file(), &format!("{password}\n"))?;
    }
    let Restored { authority, document, changes, .. } = &restored;
    found(&config, authority, document.clone(), changes.clone()).await?;
    restored.report(global, &config, password.is_some());
    Ok(())
}

impl Restoration {
    /// Finds the moment in the archive, and names the programs for its version in `file`.
    pub(super) async fn find(
        global: &Global,
        from: &FromArchive,
        file: &mut ConfigFile,
    ) -> Result<Self> {
        let archive = ArchiveArgs {
            archive: from.from_archive.clone(),
            key_file: from.key_file.clone(),
            second: false,
        };
        let mut source = Source::find(global, &archive, &from.recovery).await?;
        let mut watch = Watch::new(&source.archive, from.yes);
        if watch.before(global).await? {
            // The archive has grown meanwhile.
            source = Source::find(global, &archive, &from.recovery).await?;
        }
        let bin = file.postgres.bin.as_deref();
        let programs = server::server(None, bin, &source.plan.backup, global.dir())?.install;
        if bin.is_some()
            || quorate_postgres::Install::find(None).ok().map(|it| it.bin_dir())
                != Some(programs.bin_dir())
        {
            file.postgres.bin = Some(programs.bin_dir());
        }
        Ok(Self { source, watch })
    }

    /// The empty directories that the restore will fill with tablespaces, by OID.
    pub(super) fn tablespaces(&self, from: &FromArchive) -> Result<BTreeMap<String, PathBuf>> {
        server::tablespaces(&self.source.plan, &from.recovery.tablespace, Unmapped::Former, None)
    }

    /// Restores into the node's directory, which the caller has locked.
    pub(super) async fn restore(
        self,
        global: &Global,
        from: &FromArchive,
        file: &ConfigFile,
        password: Option<&str>,
    ) -> Result<Restored> {
        let Self { mut source, mut watch } = self;
        let config = Config { dir: global.dir().canonicalize()?, file: file.clone() };
        let node = quorate_server::database::server_options(&config)?;
        let (document, mut notes, exchanged) =
            document::restore(&source.archive, &node, file.name, from).await?;
        let (key_file, backup) = (from.key_file.as_deref(), source.plan.backup.id);
        let (tables, table_notes) =
            for_new_cluster(&source.archive, key_file, backup, file.name).await?;
        let authority = new_authority()?;
        let new_archive = (&document, authority.cluster_id(), file.name);
        probe(global, new_archive, false).await?;

        let (restored, into) = (replacement::server(&node), replacement::directory(&node));
        server::discard_finished(&restored, &into).await?;
        let destination = Destination {
            options: restored.clone(),
            timeline: None,
            settings: Vec::new(),
            unmapped: Unmapped::Former,
        };
        let shown = source.restore(global, &destination).await?;
        let sealed = async {
            watch.after().await?;
            probe(global, new_archive, true).await?;
            notes.extend(Box::pin(detach_subscriptions(global, &shown, &watch)).await?);
            if let Some(database) = &exchanged {
                notes.push(Box::pin(dissolve_region(&shown, database)).await);
            }
            seal(&node, &shown, password).await
        };
        let timeline = match sealed.await {
            Ok(timeline) => timeline,
            Err(error) => {
                discard_restore(&restored, &into).await.map_err(hinted)?;
                server::clear(&shown.tablespaces);
                return Err(error);
            }
        };
        let changes = origin(&source, &shown).into_iter().chain(tables).collect();
        let former = source.archive.store.place("");
        Ok(Restored {
            authority,
            document,
            changes,
            notes,
            table_notes,
            node,
            timeline,
            shown,
            former,
        })
    }
}

pub(super) fn check_new(dir: &Path, password: Option<&str>) -> Result<()> {
    if dir.join(FILE).exists() {
        bail!("{} already holds a node: choose another --dir", dir.display());
    }
    let data = dir.join("pg/data");
    if data.read_dir().is_ok_and(|mut entries| entries.next().is_some()) {
        bail!("{} is not empty: choose another --dir", data.display());
    }
    if password.is_some_and(|text| text.is_empty() || text.contains(['\n', '\r'])) {
        bail!("the superuser's password must be one line, and not empty");
    }
    Ok(())
}

/// Proves that the new cluster can write its archive. If the test file `stays`, it begins the
/// cluster's folder: a node takes an empty one for a missing mount.
pub(super) async fn probe(
    global: &Global,
    (document, folder, node): (&Document, &str, NodeId),
    stays: bool,
) -> Result<()> {
    let Some(to) = &document.archive.to else { return Ok(()) };
    let store = quorate_backup::open(to, folder, &archive::access(global, None));
    let store = store.map_err(|error| archive::failed(error.into()))?;
    let probed = archive::apart(&store, move |store| {
        quorate_backup::probe(&**store, node.as_str(), &[])?;
        if !stays {
            quorate_backup::end_probe(&**store, node.as_str())?;
        }
        Ok(())
    })
    .await;
    probed.map_err(|error| {
        anyhow::anyhow!(
            "the new cluster cannot archive to {to}: {error:#} Or name another place with \
             --archive-to, or start without an archive with --archive-to none"
        )
    })
}

/// Keeps a copy away from the replication slots of a cluster that still runs, which would never receive
/// the changes that the copy has consumed. Returns a note for each subscription.
async fn detach_subscriptions(
    global: &Global,
    shown: &Shown,
    watch: &Watch,
) -> Result<Vec<String>> {
    let admin = Admin::new(Arc::new(shown.past.options.clone()));
    let subscriptions = admin.subscriptions().await.map_err(hinted)?;
    if subscriptions.is_empty() || !watch.still_runs(global).await? {
        return Ok(Vec::new());
    }
    admin.detach_subscriptions().await.map_err(hinted)?;
    let note = |Subscription { name, database, .. }| {
        format!(
            "subscription {name} in database {database} is disabled and has no replication slot, \
             because the former cluster still runs and needs that slot"
        )
    };
    Ok(subscriptions.into_iter().map(note).collect())
}

/// Makes a region's database an ordinary one, in which every migration works. Returns a note.
async fn dissolve_region(shown: &Shown, database: &str) -> String {
    let login = Admin::new(Arc::new(shown.past.options.clone())).superuser_login(database);
    let dissolved = async { quorate_regions::Admin::connect(&login).await?.dissolve().await };
    let kept = match dissolved.await {
        Ok(true) => format!(". Its parked rows and conflicts are in the schema {FORMER_SCHEMA}"),
        Ok(false) => String::new(),
        // The data matters more than this step, for example after the loss of all regions.
        Err(error) => {
            return format!(
                "database {database} keeps the region's triggers, which reject some migrations, \
                 because {error}. To remove them, run DROP SCHEMA quorate CASCADE in it"
            );
        }
    };
    format!("database {database} is an ordinary one now, without the region's triggers{kept}")
}

/// Turns the restored server's files into those of a node. Returns their timeline.
async fn seal(node: &ServerOptions, shown: &Shown, password: Option<&str>) -> Result<TimelineId> {
    let admin = Admin::new(Arc::new(shown.past.options.clone()));
    admin.forget_term().await.map_err(hinted)?;
    if let Some(password) = password {
        // PostgreSQL may log the statement, so it gets only the verifier.
        let verifier = postgres_protocol::password::scram_sha_256(password.as_bytes());
        admin.set_superuser_password(&verifier).await.map_err(hinted)?;
    }
    replacement::seal(node).await.map_err(hinted)
}

/// The changes that tell the new cluster where its database comes from.
fn origin(source: &Source, shown: &Shown) -> [Change; 2] {
    let (place, end) = (source.archive.store.place(""), shown.past.replayed);
    let text = format!("the cluster's data comes from the archive {place}, restored up to {end}");
    [
        Change::SystemId { system_id: source.archive.catalog.listing.record.system_id },
        Change::Note { kind: "restored".to_owned(), because: Because::new("op-init", text) },
    ]
}

impl Restored {
    fn report(&self, global: &Global, config: &Config, has_password: bool) {
        let Self { document, notes, shown, former, .. } = self;
        let (name, dir, cluster_id) = (config.file.name, &config.dir, self.authority.cluster_id());
        let archive = document.archive.to.as_ref().map(|to| format!("{to}/{cluster_id}"));
        if global.json {
            let restored = shown.json();
            let answer = json!({ "cluster_id": cluster_id, "node": name, "from": former,
                "archive": archive, "backup": shown.backup, "replayed": shown.past.replayed,
                "last_commit": shown.past.last_commit, "target": restored["target"],
                "notes": restored["notes"], "document_notes": notes,
                "table_notes": self.table_notes });
            return println!("{answer}");
        }
        let mut lines =
            vec![format!("created cluster {cluster_id} with node {name} in {}", dir.display())];
        lines.extend(notes.iter().chain(&self.table_notes).map(|note| format!("note: {note}")));
        lines.push(match has_password {
            true => format!("the superuser's password is in {}", config.password_file().display()),
            false => "all roles have their former passwords".to_owned(),
        });
        lines.push(match archive {
            Some(archive) => format!("the cluster archives to {archive}, and only reads {former}"),
            None => "the cluster has no archive: set archive.to".to_owned(),
        });
        lines.push(MISSING.to_owned());
        let start = global.start_command();
        lines.push(format!("next: {start}, join the other nodes, then quorate backup"));
        say(global, &lines.join("\n"));
    }
}
