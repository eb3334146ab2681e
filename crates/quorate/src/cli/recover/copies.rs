//! Examines the surviving copies before a new epoch: this node's data, the archive, and other nodes.

use std::path::PathBuf;

use anyhow::{Context, Result, bail, ensure};
use quorate_agent::database::stopped;
use quorate_core::state::State;
use quorate_core::{Lsn, TimelineId};
use quorate_postgres::{ControlData, ReplayableWal, ServerOptions};
use quorate_server::config::Config;
use quorate_server::database::server_options;
use quorate_server::survivors;

use super::archived::Archived;
use super::peers;
use crate::cli::{Global, archive};

const ELSEWHERE: &str = "Run `quorate recover` on another data node, or make a new cluster with \
                         `quorate init --from-archive`";

/// What `recover` does about other copies.
#[derive(Debug, Clone, clap::Args)]
pub struct CopiesArgs {
    /// Go on although another node or the archive may have commits that this node cannot get.
    #[arg(long)]
    pub accept_loss: bool,
    /// Do not read the archive. Default: replay the WAL that it has beyond this node's.
    #[arg(long)]
    pub without_archive: bool,
    /// The file with the secret key of an encrypted archive.
    #[arg(long, value_name = "FILE", conflicts_with = "without_archive")]
    pub key_file: Option<PathBuf>,
}

/// This node's data.
pub(super) struct Local {
    pub(super) options: ServerOptions,
    pub(super) control: ControlData,
    pub(super) wal: ReplayableWal,
}

/// One sentence about another copy.
pub(super) enum Remark {
    Note(String),
    /// It may have commits that the new epoch would lack.
    Loss(String),
}

/// The result of the examination.
#[derive(Default)]
pub(super) struct Copies {
    local: Option<Local>,
    archived: Option<Archived>,
    pub(super) notes: Vec<String>,
}

impl Copies {
    /// Changes nothing. Fails if the node could not serve, or would give up commits without consent.
    pub(super) async fn examine(
        global: &Global,
        config: &Config,
        state: &State,
        args: &CopiesArgs,
    ) -> Result<Self> {
        let me = config.file.name;
        ensure!(
            !config.file.witness,
            "{me} is a witness, and has no data to continue with. {ELSEWHERE}"
        );
        let options = server_options(config)?;
        stopped::refuse_half_patched(&options)?;
        // A cluster that follows gets all that it lacks from its source.
        if !state.lead.leads() {
            return Ok(Self::default());
        }
        let local = Local::read(options, state).await?;
        let (mut remarks, mut archived) = (Vec::new(), None);
        if let Some(to) = state.document().archive.to.clone().filter(|_| !args.without_archive) {
            let access = archive::access(global, args.key_file.clone());
            archived = Archived::find(&to, access, state, &local, &mut remarks).await;
        }
        let fetched = archived.as_ref().map(Archived::end);
        local.check_reaches(fetched.map_or(local.wal.last.end, |(_, end)| end))?;
        let end = local.last_byte().await.max(fetched.unwrap_or_default());
        let answers = survivors::statuses(config, state).await;
        remarks.extend(answers.into_iter().map(|(node, answer)| peers::judge(node, answer, end)));
        let may_lose = remarks.iter().any(|it| matches!(it, Remark::Loss(_)));
        let notes: Vec<_> =
            remarks.into_iter().map(|(Remark::Note(it) | Remark::Loss(it))| it).collect();
        ensure!(
            !may_lose || args.accept_loss,
            "another copy may have more than {me}, whose WAL would end at {} (timeline {}).\n{}\n\
             Nothing changed. To give up those commits, repeat the command with --accept-loss",
            end.1,
            end.0,
            notes.join("\n")
        );
        Ok(Self { local: Some(local), archived, notes })
    }

    /// The newest timeline that the node will have.
    pub(super) fn timeline(&self) -> TimelineId {
        let own = self.local.as_ref().map(|it| it.wal.timeline());
        own.max(self.archived.as_ref().map(|it| it.end().0)).unwrap_or_default()
    }

    /// Gives the node the archive's WAL, and returns whether there was any. Blocks. Can be repeated.
    pub(super) fn gather(self) -> Result<bool> {
        let Some(local) = &self.local else { return Ok(false) };
        if let Some(archived) = &self.archived {
            archived.fetch(local).context(
                "no new epoch has begun. Repeat the command when the archive's WAL can be fetched, \
                 or give up its commits with --without-archive",
            )?;
        }
        stopped::mark_complete(&local.options)?;
        Ok(self.archived.is_some())
    }
}

impl Local {
    async fn read(options: ServerOptions, state: &State) -> Result<Self> {
        let dir = options.data_dir.display().to_string();
        ensure!(
            !stopped::is_spoilt(&options),
            "{dir} is unusable, because a rewind or a rebuild has not finished. {ELSEWHERE}"
        );
        let version = state.authority.version;
        ensure!(
            !version
                .is_some_and(|it| quorate_postgres::spare::is_other_version(&options, it.major)),
            "the cluster has switched to another major version. Run the node once (`quorate run`), \
             so that it switches too. Then stop it, and repeat this command"
        );
        let unreadable = |error| anyhow::anyhow!("{dir} has no usable data: {error}. {ELSEWHERE}");
        let control = quorate_postgres::read_control_data(&options).await.map_err(unreadable)?;
        let Some(wal) = ReplayableWal::read(&options, &control).map_err(unreadable)? else {
            bail!(
                "{dir} is unusable, because it lacks the WAL of its last checkpoint. {ELSEWHERE}"
            );
        };
        Ok(Self { options, control, wal })
    }

    /// Fails unless WAL up to `end` makes the data consistent.
    pub(super) fn check_reaches(&self, end: Lsn) -> Result<()> {
        let needed = self.control.min_recovery_end;
        ensure!(
            end >= needed,
            "{} is unusable, as after a rewind: it needs WAL up to {needed}, but the WAL ends at \
             {end}. {ELSEWHERE}",
            self.options.data_dir.display()
        );
        Ok(())
    }

    /// The end as running nodes report theirs: with the tail, and the beginning of a torn record.
    async fn last_byte(&self) -> (TimelineId, Lsn) {
        let torn = quorate_postgres::log_end(&self.options, &self.control).await.ok().flatten();
        let tail = quorate_postgres::stopped_tail(&self.options).await.ok().flatten();
        let end = torn.map(|(_, end)| end).max(tail.map(|(_, tail)| tail.end()));
        (self.wal.timeline(), self.wal.last.end.max(end.unwrap_or_default()))
    }
}
