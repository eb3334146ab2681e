//! Backups over HTTP: any node accepts a request, and the chosen node takes the backup.

use std::time::Duration;

use axum::http::StatusCode;
use quorate_agent::features::backup;
use quorate_agent::node::wall_millis;
use quorate_api::backups::{
    ArchiveMoved, ArchiveProbeRequest, BackupKeepRequest, BackupNamed, BackupProgress,
    BackupRequest, Backups, CreateRestorePoint, ExpireBackups, ExpireRequest, FlushArchive,
    Flushed, KeepBackup, NewArchiveFolder, NewRestorePoint, ProbeArchive, ReplaceDatabase,
    ReplaceRequest, RestorePointRequest, SecondBackups, TakeBackup,
};
use quorate_api::cluster::{FormerTerm, NodeQuery, OnNode};
use quorate_core::backup::{ArchiveId, Kept, Kind};
use quorate_core::document::Document;
use quorate_core::state::{ArchiveChange, Change, folder_name};
use quorate_core::{Because, NodeId};
use tokio::time::timeout;

use crate::context::{Api, Reply, Routes, forward, on_writer, propose, send, writer_name};
use crate::web::problem::{Problem, refused, unavailable};

/// How long a node may take to prove that it can use the archive: a file system that is away may block for ever.
const PROBE_WAIT: Duration = Duration::from_secs(20);
/// How long another node may take to answer.
const NODE_WAIT: Duration = Duration::from_secs(25);

/// The routes.
pub(crate) fn routes() -> Routes {
    Routes::default()
        .on::<Backups>(list)
        .on::<SecondBackups>(list_second)
        .on::<TakeBackup>(begin)
        .on::<BackupProgress>(progress)
        .on::<FlushArchive>(flush)
        .on::<KeepBackup>(keep)
        .on::<CreateRestorePoint>(point)
        .on::<ExpireBackups>(expire)
        .on::<ReplaceDatabase>(replace)
        .on::<NewArchiveFolder>(new_folder)
        .on::<ProbeArchive>(probe)
}

/// Witnesses need not reach the archive: they ask the writer.
async fn list(api: Api, (): ()) -> Reply<Backups> {
    if api.node.parts.database.is_none() {
        return send::<Backups>(&api, writer_name(&api)?, &()).await;
    }
    backup::report(&api.agent.backups, ArchiveId::First).await.map_err(refused)
}

async fn list_second(api: Api, (): ()) -> Reply<SecondBackups> {
    if api.node.parts.database.is_none() {
        return send::<SecondBackups>(&api, writer_name(&api)?, &()).await;
    }
    backup::report(&api.agent.backups, ArchiveId::Second).await.map_err(refused)
}

async fn begin(api: Api, ask: BackupRequest) -> Reply<TakeBackup> {
    let node = match ask.node {
        Some(node) => node,
        None => {
            backup::chosen(&api.node, &ask.avoid).map_err(|because| refused(because.sentence))?.0
        }
    };
    let ask = BackupRequest { node: Some(node), full: ask.full, avoid: Vec::new() };
    if let Some(reply) = forward::<TakeBackup>(&api, Some(node), &ask).await {
        return reply;
    }
    let kind = if ask.full { Kind::Full } else { Kind::Incremental };
    backup::begin(&api.agent.backups, kind).map_err(refused)
}

/// The progress of a node's current or last backup.
async fn progress(api: Api, ask: NodeQuery) -> Reply<BackupProgress> {
    let me = api.node.parts.me;
    if let Some(reply) = forward::<BackupProgress>(&api, ask.node, &ask).await {
        return reply;
    }
    let progress = api.agent.backups.progress();
    progress.ok_or_else(|| refused(format!("{me} has taken no backup since it started")))
}

async fn flush(api: Api, (): ()) -> Reply<FlushArchive> {
    let work = |_| async {
        let archived = backup::flush(&api.agent.backups).await.map_err(refused)?;
        Ok(Flushed { node: api.node.parts.me, archived })
    };
    on_writer::<FlushArchive, _>(&api, &(), work).await
}

async fn keep(api: Api, ask: BackupKeepRequest) -> Reply<KeepBackup> {
    if api.node.parts.database.is_none() {
        return send::<KeepBackup>(&api, writer_name(&api)?, &ask).await;
    }
    let BackupKeepRequest { backup, because, until } = ask;
    let kept = because.map(|because| Kept { because, since: wall_millis(), until });
    backup::keep(&api.agent.backups, backup, kept).await.map_err(refused)?;
    Ok(BackupNamed { backup })
}

async fn point(api: Api, ask: RestorePointRequest) -> Reply<CreateRestorePoint> {
    let work = |_| async {
        let position =
            backup::restore_point(&api.agent.backups, &ask.name).await.map_err(refused)?;
        Ok(NewRestorePoint { name: ask.name.clone(), position })
    };
    on_writer::<CreateRestorePoint, _>(&api, &ask, work).await
}

async fn expire(api: Api, ask: ExpireRequest) -> Reply<ExpireBackups> {
    let work = |_| async {
        let id = ArchiveId::of(ask.second);
        backup::expire_for_operator(&api.agent.backups, id, ask.dry_run).await.map_err(refused)
    };
    on_writer::<ExpireBackups, _>(&api, &ask, work).await
}

async fn replace(api: Api, ask: ReplaceRequest) -> Reply<ReplaceDatabase> {
    let (ReplaceRequest { timeline, lost_bytes }, node) = (ask, api.node.parts.me);
    let end = backup::check_restored(&api.node, timeline).await.map_err(refused)?;
    let text = format!(
        "an operator replaces the cluster's data with data that {node} restored up to {end}"
    );
    let because = Because::new("R17", text);
    let term = api.node.parts.consensus.state().authority.term;
    propose(&api, Change::Replace { node, timeline, lost_bytes, because }).await?;
    Ok(FormerTerm { term })
}

/// Moves the cluster to a new folder below `archive.to`. The former one stays as it is.
async fn new_folder(api: Api, (): ()) -> Reply<NewArchiveFolder> {
    let state = api.node.parts.consensus.state();
    let to = state.document().archive.to.clone();
    let to = to.ok_or_else(|| refused("the cluster has no archive: set archive.to first"))?;
    let suffix = crate::random::folder_suffix().map_err(|e| unavailable(format!("{e:#}")))?;
    let path = |folder: &str| format!("{}/{folder}", to.trim_end_matches('/'));
    let archive = path(&folder_name(&state.cluster_id, &suffix));
    propose(&api, Change::Archive { change: ArchiveChange::Move { suffix } }).await?;
    Ok(ArchiveMoved { archive, former: path(state.archive_folder()) })
}

async fn probe(api: Api, ask: ArchiveProbeRequest) -> Reply<ProbeArchive> {
    if let Some(reply) = forward::<ProbeArchive>(&api, Some(ask.node), &ask).await {
        return reply;
    }
    let ArchiveProbeRequest { node, to, others, end, second } = ask;
    let id = ArchiveId::of(second);
    let probed = async {
        match end {
            true => backup::end_probe(&api.node, id, to).await,
            false => backup::probe(&api.node, id, to, &others).await,
        }
    };
    match timeout(PROBE_WAIT, probed).await {
        Ok(done) => done.map_err(refused)?,
        Err(_) => {
            let wait = PROBE_WAIT.as_secs();
            return Err(refused(format!("the archive did not answer within {wait} s")));
        }
    }
    Ok(OnNode { node })
}

/// Checks that every data node can use each archive that a new document names, and that all see the
/// same one. Returns a note for each node that does not answer: a lost archive can be replaced
/// while a node is down.
///
/// # Errors
/// The node that failed the check, and the reason.
pub(crate) async fn check_archive(
    api: &Api,
    before: &Document,
    after: &Document,
) -> Result<Vec<String>, Problem> {
    let mut notes = Vec::new();
    for id in after.archive.ids().filter(|id| before.archive.place(*id) != after.archive.place(*id))
    {
        let to = after.archive.place(id).cloned().unwrap_or_default();
        notes.extend(check_place(api, id, &to).await?);
    }
    Ok(notes)
}

async fn check_place(api: &Api, id: ArchiveId, to: &str) -> Result<Vec<String>, Problem> {
    let second = id == ArchiveId::Second;
    let ask = |node: NodeId, others: &[NodeId], end: bool| {
        let (to, others) = (to.to_owned(), others.to_vec());
        let asked = probe(api.clone(), ArchiveProbeRequest { node, to, others, end, second });
        async move {
            let answer = timeout(NODE_WAIT, asked).await;
            answer.unwrap_or_else(|_| Err(unavailable(format!("{node} does not answer"))))
        }
    };
    let nodes: Vec<NodeId> = api.node.parts.consensus.state().data_nodes().collect();
    let (mut done, mut notes) = (Vec::new(), Vec::new());
    for node in nodes {
        match ask(node, &done, false).await {
            Ok(_) => done.push(node),
            Err(Problem(StatusCode::SERVICE_UNAVAILABLE, _)) => notes.push(format!(
                "{node} does not answer. Check that {node} can reach {to} when {node} is back"
            )),
            Err(Problem(status, why)) => {
                // This node may have written its file before it failed.
                for node in done.into_iter().chain([node]) {
                    let _ = ask(node, &[], true).await;
                }
                let setting = id.setting();
                return Err(Problem(status, format!("{setting}: {node} cannot use {to}: {why}")));
            }
        }
    }
    // The test files stay. An archive without any file is one that is not mounted.
    Ok(notes)
}
