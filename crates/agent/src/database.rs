//! The local PostgreSQL server: its process, what it reports, and steps that take time, such as a
//! promotion.

use std::path::PathBuf;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex, OnceLock, PoisonError};
use std::time::Duration;

use quorate_core::commit_visibility::Shows;
use quorate_core::node::{Data, Server as ServerFact};
use quorate_core::report::Report;
use quorate_core::sizing::Host;
use quorate_core::slots::anchor::Record;
use quorate_core::state::State;
use quorate_core::status::{Archive, Replay, ServerStatus};
use quorate_core::{Lsn, Moment, Term, TimelineId};
use quorate_link::clock;
use quorate_postgres::{
    Admin, BootstrapOptions, Claim, DiskProbe, Error, Mode, Patience, Probe, Promoted, Retry,
    Server, ServerOptions, Settings, StandbyPosition, Status,
};
use quorate_replication::{Ceiling, RelayOptions, RelaySocket, Rounds};
use tokio::sync::{Notify, watch};

use crate::shared::limits::{FREEZE_WAIT, POSITION_POLL, PROMOTE_WAIT, START_WAIT};

mod access;
mod answers;
pub(crate) mod deleted_data;
mod log;
mod marks;
mod origin;
mod recovery_progress;
pub mod rehearsal;
mod settings;
pub mod spare;
mod tail;
mod unlogged;
mod version;
pub(crate) mod wake_postmaster;

use marks::{ASKS, FED, MUTE, REWOUND, SPOILT};
pub use settings::Part;
pub use tail::Seam;
pub use version::FindPrograms;

/// The result of the last probe of the server.
#[derive(Debug, Clone, Default)]
pub struct Facts {
    /// The last answer.
    pub probe: Option<Probe>,
    /// When the last answered probe began. Its positions are no older.
    pub asked: Moment,
    /// Whether reads see every commit that the server has replayed.
    pub shows: Shows,
}

/// The local server.
pub struct Database {
    /// The process.
    pub server: Server,
    /// Queries and commands for the server.
    pub admin: Admin,
    /// Its directories, programs and user.
    pub options: Arc<ServerOptions>,
    /// The resources of its host when this process began. `None`: unknown.
    pub host: Option<Host>,
    /// Latency of its disk.
    pub disk: DiskProbe,
    /// Connects the local walreceiver to the writer.
    pub feed: RelaySocket,
    /// Connects `pg_basebackup` and `pg_rewind` to the writer.
    pub copy: RelaySocket,
    /// Leads to the writer too, for its anchor slot and older WAL.
    pub(crate) anchor_relay: RelaySocket,
    /// How much WAL the server can show as a standby.
    pub ceiling: Arc<Ceiling>,
    /// A commit quorum holds the commits of so many of [`Server::ended_waits`].
    pub(crate) ended_waits_held: AtomicU64,
    /// Queries for the end of the flushed WAL, and of all WAL, which waiting answers share.
    pub(crate) flushed_ends: Rounds<Option<(Term, Lsn)>>,
    pub(crate) inserted_ends: Rounds<Option<(Term, Lsn)>>,
    facts: watch::Sender<Facts>,
    answers: answers::Answers,
    recovery_progress: watch::Sender<Option<String>>,
    /// The last term whose writer accepted the local WAL as part of its history (R4).
    admitted: AtomicU64,
    /// Locked while the server starts. True once Quorate has released the data.
    retired: tokio::sync::Mutex<bool>,
    /// Whether replay has paused because the writer has a higher `max_connections` or similar.
    lacks_resources: AtomicBool,
    /// The settings at the server's last start.
    started_with: Mutex<Option<Settings>>,
    /// The settings in its configuration files.
    written: Mutex<settings::Files>,
    /// Progress of WAL archiving at the last check.
    archive: Mutex<Option<Archive>>,
    /// Settings that stay above the cluster document's values, because the writer's are higher.
    kept: Mutex<Vec<String>>,
    look: Notify,
    segment_bytes: OnceLock<u64>,
    /// The cluster's state.
    cluster: watch::Receiver<Arc<State>>,
    /// Describes the data if it belongs to another cluster.
    foreign: OnceLock<String>,
    /// Locked while a spare server runs, or its directory changes.
    pub spare_turn: tokio::sync::Mutex<()>,
    /// Locked while a rehearsal has its servers.
    pub(crate) rehearsal_turn: tokio::sync::Mutex<()>,
    /// Locked while the tail is written or read.
    tail_turn: Arc<tokio::sync::Mutex<()>>,
    find_programs: FindPrograms,
    _claim: Claim,
}

impl Database {
    /// The server of a claimed data directory. Starts only the disk probe. `cluster` identifies the
    /// data that the directory may hold.
    pub fn new(
        options: ServerOptions,
        claim: Claim,
        disk_probe: Option<PathBuf>,
        cluster: watch::Receiver<Arc<State>>,
        find_programs: FindPrograms,
    ) -> anyhow::Result<Arc<Self>> {
        let options = Arc::new(options);
        let owner = options.run_as.as_ref().map(|u| (u.uid, u.gid));
        let relay = |dir: PathBuf| RelaySocket::bind(&RelayOptions { dir, owner });
        let disk = match disk_probe {
            Some(path) => DiskProbe::start_at(&path, options.run_as.clone())?,
            // The probe writes into the data directory, unless that holds somebody else's data.
            None if quorate_postgres::examine(&options).is_err() => {
                DiskProbe::start_at(&options.data_dir.with_extension("probe"), None)?
            }
            None => DiskProbe::start(&options)?,
        };
        Ok(Arc::new(Self {
            server: Server::new(Arc::clone(&options))?,
            admin: Admin::new(Arc::clone(&options)),
            host: quorate_postgres::host::measure(Some(&options)),
            disk,
            feed: relay(options.relay_dir.clone())?,
            copy: relay(copy_dir(&options))?,
            anchor_relay: relay(options.relay_dir.with_extension("slot"))?,
            ceiling: Arc::default(),
            ended_waits_held: AtomicU64::new(0),
            flushed_ends: Rounds::default(),
            inserted_ends: Rounds::default(),
            facts: watch::Sender::new(Facts::default()),
            answers: Default::default(),
            recovery_progress: watch::Sender::new(None),
            admitted: AtomicU64::new(0),
            retired: tokio::sync::Mutex::new(false),
            lacks_resources: AtomicBool::new(false),
            started_with: Mutex::default(),
            written: Mutex::new(settings::Files::found(&options)),
            archive: Mutex::default(),
            kept: Mutex::default(),
            look: Notify::new(),
            segment_bytes: OnceLock::new(),
            cluster,
            foreign: OnceLock::new(),
            spare_turn: tokio::sync::Mutex::default(),
            rehearsal_turn: tokio::sync::Mutex::default(),
            tail_turn: Arc::default(),
            find_programs,
            _claim: claim,
            options,
        }))
    }

    /// The size of the server's WAL segments, once it has been started.
    pub fn segment_bytes(&self) -> Option<u64> {
        self.segment_bytes.get().copied()
    }

    /// Follows the cluster's state.
    pub(crate) fn states(&self) -> watch::Receiver<Arc<State>> {
        self.cluster.clone()
    }

    /// The results of all probes.
    pub fn facts(&self) -> watch::Receiver<Facts> {
        self.facts.subscribe()
    }

    /// Probes the server again at once.
    pub fn look(&self) {
        self.look.notify_one();
    }

    /// Notes that the writer of this term, or a standby of it, accepted this node's WAL as part of
    /// its own history. Until the next term, the local WAL then only grows by the writer's.
    pub fn admit(&self, term: Term, end: Lsn) {
        self.ceiling.admit(term, end);
        self.admitted.store(term.0, Ordering::SeqCst);
    }

    /// Whether reads see only the history of this term's writer.
    pub fn is_admitted(&self, term: Term) -> bool {
        self.admitted.load(Ordering::SeqCst) == term.0
    }

    /// Whether the server must restart with `max_connections` and similar settings as high as the
    /// writer's.
    pub fn lacks_resources(&self) -> bool {
        self.lacks_resources.load(Ordering::Relaxed)
    }

    /// PostgreSQL pauses replay when the writer raises `max_connections` or a similar setting above
    /// the local value. Somebody may also have paused replay. Only in the first case does the
    /// control file have a higher value.
    async fn check_resources(&self, probe: &Probe) {
        let with = self.started_with.lock().unwrap_or_else(PoisonError::into_inner).clone();
        let lacks = match with.filter(|_| probe.is_paused()) {
            Some(settings) => self.lowers(&settings).await.unwrap_or(false),
            None => false,
        };
        if lacks && !self.lacks_resources.swap(lacks, Ordering::Relaxed) {
            tracing::warn!(
                "restarting PostgreSQL with the writer's higher max_connections or similar \
                 setting: the lower value has paused replay"
            );
        }
        self.lacks_resources.store(lacks, Ordering::Relaxed);
    }

    /// The state of the server, for decisions.
    pub fn fact(&self) -> ServerFact {
        self.fact_as(false)
    }

    /// The same, with more patience for a writer that no other node can replace.
    pub(crate) fn fact_as(&self, is_irreplaceable: bool) -> ServerFact {
        let status = self.server.status();
        if matches!(*status.borrow(), Status::NotRunning { .. }) {
            return ServerFact::Down;
        }
        if self.silence().is_hung(is_irreplaceable) {
            return ServerFact::Hung;
        }
        let facts = self.facts.borrow();
        let Some(probe) = &facts.probe else { return ServerFact::Starting };
        match (probe.in_recovery, probe.timeline) {
            (true, _) => ServerFact::Standby,
            (false, Some(timeline)) => ServerFact::Writer(timeline),
            (false, None) => ServerFact::Starting,
        }
    }

    /// Whether the server is a standby whose readers see all that it has replayed.
    pub fn is_standby_that_shows_all(&self) -> bool {
        let follows = {
            let facts = self.facts.borrow();
            facts.probe.as_ref().is_some_and(|p| p.in_recovery) && facts.shows.all()
        };
        follows && self.fact() == ServerFact::Standby
    }

    /// Whether the walreceiver streamed at the last probe.
    pub fn streams(&self) -> bool {
        let facts = self.facts.borrow();
        let receiver = facts.probe.as_ref().and_then(|probe| probe.walreceiver.as_ref());
        receiver.is_some_and(|receiver| receiver.status.as_deref() == Some("streaming"))
    }

    /// Whether the server has replayed all WAL that it has.
    pub fn has_replayed_all(&self) -> bool {
        self.facts.borrow().probe.as_ref().is_some_and(Probe::has_replayed_all)
    }

    /// The state of the server, for heartbeats.
    pub fn status(&self) -> Option<ServerStatus> {
        let facts = self.facts.borrow();
        let probe = facts.probe.as_ref()?;
        let received = probe.received.max(probe.replayed);
        Some(ServerStatus {
            version: probe.version.clone(),
            in_recovery: probe.in_recovery,
            timeline: probe.timeline,
            flushed: probe.flushed.or(received).unwrap_or_default(),
            // A writer's replay position is from its time as a standby.
            replayed: probe.flushed.or(probe.replayed).unwrap_or_default(),
            started_us: (probe.started_at * 1e6).round() as u64,
            sampled: facts.asked,
            reads: false,
            replay: if probe.in_recovery { probe.replay.clone() } else { Replay::default() },
            pending_restart: probe.pending_restart.clone(),
            kept: self.kept.lock().unwrap_or_else(PoisonError::into_inner).clone(),
            unsafe_settings: probe.unsafe_settings.clone(),
            archive: *self.archive.lock().unwrap_or_else(PoisonError::into_inner),
        })
    }

    /// Where the WAL of incomplete data ends, from its control file. Rewound data is on the
    /// writer's history up to the position that the rewind recorded. A server that was stopped
    /// because it needed more WAL had replayed all of its own.
    async fn incomplete_end(&self, term: Term) -> Result<Report, Error> {
        let control = quorate_postgres::read_control_data(&self.options).await?;
        let (timeline, lsn) = match control.min_recovery_timeline {
            TimelineId(0) => (control.timeline, control.redo),
            timeline => (timeline, control.min_recovery_end),
        };
        let forks = quorate_postgres::history(&self.options, timeline)?;
        Ok(Report { term, timeline, lsn, forks })
    }

    /// Where the local WAL ends, and its timeline history, which the writer checks (R4). Once
    /// replay has finished, this is the end of the last complete record: a torn record after it
    /// never counts.
    pub async fn lineage(&self, term: Term) -> Result<Option<Report>, Error> {
        if self.is_incomplete() {
            return self.incomplete_end(term).await.map(Some);
        }
        let probe = self.admin.probe().await?;
        let exhausted = probe.is_exhausted();
        let Some(mut report) = self.report(term).await? else {
            return Ok(None);
        };
        if exhausted && let Some(replayed) = probe.replayed {
            report.lsn = report.lsn.min(replayed);
        }
        Ok(Some(report))
    }

    async fn report(&self, term: Term) -> Result<Option<Report>, Error> {
        match self.admin.standby_position().await? {
            StandbyPosition::At(at) => {
                Ok(Some(Report { term, timeline: at.tli, lsn: at.lsn, forks: at.forks }))
            }
            StandbyPosition::NotYet(why) => {
                tracing::debug!(why, "this node does not know the end of the WAL yet");
                Ok(None)
            }
        }
    }

    /// Starts the server as a standby and waits until it answers.
    pub async fn start(&self, settings: &Settings) -> Result<(), Error> {
        let control = quorate_postgres::read_control_data(&self.options).await?;
        self.refuse_foreign(&control)?;
        let settings = self.at_least_the_writers(settings, &control);
        let retired = self.retired.lock().await;
        if *retired {
            let why = "`quorate standalone` has ended Quorate's control of PostgreSQL";
            return Err(Error::NotRunning(why.to_owned()));
        }
        self.write(&settings, Part::Standby)?;
        if self.died_with_mark() {
            self.take_mark(REWOUND)?;
        } else if self.is_incomplete() {
            self.put_mark_that_says(REWOUND, FED)?;
        }
        *self.started_with.lock().unwrap_or_else(PoisonError::into_inner) = Some(settings);
        self.keep_unlogged(&control).await;
        self.ceiling.forget();
        self.server.start().await?;
        drop(retired);
        self.admin.wait_ready(&self.server.status(), START_WAIT).await?;
        self.refresh().await;
        if self.is_incomplete() {
            // Feedback of an incomplete server does not count. On a new connection it does.
            self.take_mark(REWOUND)?;
            self.feed.renew();
        }
        self.open_connections().await;
        Ok(())
    }

    /// Stops the server.
    pub async fn stop(&self, mode: Mode) -> Result<(), Error> {
        self.server.stop(mode).await;
        if mode != Mode::Fast || !self.says(ASKS) {
            return Ok(());
        }
        let end = self.mute_end().await.unwrap_or_else(|error| {
            tracing::warn!(%error, "cannot read where the WAL of the stopped server ends");
            None
        });
        match end {
            Some(_) => self.put_mark_that_says(REWOUND, MUTE),
            // If the shutdown was not clean, the WAL goes on after the end in the control file.
            // This does no harm, as feedback does not count, and another shutdown would take as
            // long.
            None => self.put_mark(REWOUND),
        }
    }

    /// Stops the server for good: later decisions of this process do not start it again.
    pub async fn retire(&self) {
        *self.retired.lock().await = true;
        self.server.stop(Mode::Fast).await;
    }

    /// Where the WAL of a stopped server ends. `None` if its data needs more WAL than that.
    async fn mute_end(&self) -> Result<Option<(TimelineId, Lsn)>, Error> {
        let control = quorate_postgres::read_control_data(&self.options).await?;
        if control.copy_begun > Lsn(0) {
            return Ok(None);
        }
        quorate_postgres::log_end(&self.options, &control).await
    }

    /// Ends the walreceiver, then reads where the WAL ends, with the tail (R3, R27). `feed` must be
    /// closed.
    pub async fn freeze(&self, term: Term) -> Result<Report, Error> {
        self.with_tail(self.frozen_end(term).await?).await
    }

    async fn frozen_end(&self, term: Term) -> Result<Report, Error> {
        if self.data() == Data::Mute {
            let (timeline, lsn) = self.mute_end().await?.ok_or_else(gone)?;
            let forks = quorate_postgres::history(&self.options, timeline)?;
            return Ok(Report { term, timeline, lsn, forks });
        }
        self.admin.terminate_walreceiver(FREEZE_WAIT).await?;
        loop {
            if let Some(report) = self.report(term).await? {
                return Ok(report);
            }
            tokio::time::sleep(POSITION_POLL).await;
        }
    }

    /// Starts a server that accepted no connections ([`Data::Mute`]), and promotes it to exactly
    /// this timeline.
    pub async fn promote_mute(
        &self,
        timeline: TimelineId,
        settings: &Settings,
    ) -> Result<Promoted, Error> {
        quorate_postgres::absorb_tail(&self.options).await?;
        let (from, _) = self.mute_end().await?.ok_or_else(gone)?;
        // An incomplete record after this position need not be recovered.
        let end = quorate_postgres::read_control_data(&self.options).await?.min_recovery_end;
        // From here on, the mark may no longer describe the WAL.
        self.take_mark(REWOUND)?;
        self.start_promoting((from, end), timeline, settings, START_WAIT).await
    }

    /// Promotes to exactly this timeline. Settings for standbys only are removed before clients
    /// connect.
    pub async fn promote(
        self: &Arc<Self>,
        timeline: TimelineId,
        settings: Settings,
    ) -> Result<Promoted, Error> {
        self.arm_unlogged().await;
        let this = Arc::clone(self);
        // In parallel, so that the promotion begins at once.
        let written = tokio::task::spawn_blocking(move || this.drop_standby_settings(&settings));
        let promoted = self.admin.promote(timeline, PROMOTE_WAIT).await?;
        let _ = written.await;
        self.discard_unlogged().await;
        self.refresh().await;
        Ok(promoted)
    }

    /// Promotes a frozen standby by a restart, with settings below its former writer's: a standby
    /// cannot start with these. Or with the anchor slot of a record.
    pub async fn promote_anew(
        &self,
        from: TimelineId,
        timeline: TimelineId,
        settings: &Settings,
        anchor: Option<&Record>,
    ) -> Result<Promoted, Error> {
        let end = self.whole_end().await?;
        self.server.stop(Mode::Fast).await;
        self.lay_anchor(anchor).await;
        self.start_promoting((from, end), timeline, settings, PROMOTE_WAIT).await
    }

    /// Starts a stopped server so that it promotes itself. Its WAL is on timeline `from`, and must
    /// be recovered at least up to `end`.
    async fn start_promoting(
        &self,
        (from, end): (TimelineId, Lsn),
        timeline: TimelineId,
        settings: &Settings,
        within: Duration,
    ) -> Result<Promoted, Error> {
        self.write(settings, Part::Writer)?;
        *self.started_with.lock().unwrap_or_else(PoisonError::into_inner) = Some(settings.clone());
        self.keep_and_arm_unlogged().await?;
        self.server.start_promoting(from, timeline).await?;
        self.admin.wait_ready(&self.server.status(), within).await?;
        let promoted = self.admin.self_promoted(timeline, within).await?;
        if promoted.fork_lsn < end {
            let reason =
                format!("PostgreSQL replayed WAL only up to {}, not to {end}", promoted.fork_lsn);
            return Err(Error::Promote { target: timeline.0, reason });
        }
        self.discard_unlogged().await;
        self.open_connections().await;
        self.kept.lock().unwrap_or_else(PoisonError::into_inner).clear();
        self.refresh().await;
        Ok(promoted)
    }

    /// Waits until a frozen standby has replayed its last complete record, and returns where that
    /// ends.
    async fn whole_end(&self) -> Result<Lsn, Error> {
        let mut patience = Patience::new(&self.options, "the replay of all WAL", PROMOTE_WAIT);
        loop {
            let probe = self.admin.probe().await?;
            if let Some(replayed) = probe.replayed.filter(|_| probe.is_exhausted()) {
                return Ok(replayed);
            }
            if probe.is_paused() {
                self.admin.pause_replay(false).await?;
            }
            patience.check().await?;
            tokio::time::sleep(POSITION_POLL).await;
        }
    }

    /// Creates the cluster's first database.
    pub async fn bootstrap(&self, password: &str, settings: &Settings) -> Result<(), Error> {
        let chosen =
            BootstrapOptions { superuser_password: password.to_owned(), ..Default::default() };
        quorate_postgres::bootstrap(&self.options, &chosen, settings).await
    }

    /// Marks the data as incomplete: its server needs WAL from a writer before it accepts
    /// connections.
    pub fn lacks_log(&self) -> Result<(), Error> {
        self.put_mark_that_says(REWOUND, ASKS)
    }

    /// Copies the whole database through the copy relay.
    pub async fn clone_from(
        &self,
        settings: &Settings,
        progress: impl FnMut(u64, u64),
    ) -> Result<(), Error> {
        self.before_copy().await?;
        let dir = copy_dir(&self.options);
        let rate = self.cluster.borrow().document().clone_max_rate_mb;
        quorate_postgres::clone_at_rate(&self.options, settings, &dir, rate, progress).await?;
        self.after_copy()
    }

    /// Rewinds to the writer's history through the copy relay, after [`quorate_postgres::try_rewind`].
    pub async fn rewind(
        &self,
        settings: &Settings,
        progress: impl FnMut((u64, u64)),
    ) -> Result<(), Error> {
        self.server.stop(Mode::Fast).await;
        let dir = copy_dir(&self.options);
        self.spoil()?;
        match quorate_postgres::rewind_from(&self.options, settings, &dir, progress).await {
            Ok(_) => {
                self.put_mark(REWOUND)?;
                self.take_mark(SPOILT)
            }
            Err(e) if matches!(e.retry(), Retry::Never) => Err(e),
            Err(e) => {
                // The rewind has changed nothing.
                self.take_mark(SPOILT)?;
                Err(e)
            }
        }
    }

    /// How long the disk has been stuck.
    pub fn disk_stuck_for(&self) -> Duration {
        self.disk.health().busy_since.map_or(Duration::ZERO, |at| clock::now().since(at))
    }
}

/// The WAL that a stopped server had is no longer complete.
fn gone() -> Error {
    Error::Unreadable { what: "the WAL of a stopped server", value: "cut short".to_owned() }
}

fn copy_dir(options: &ServerOptions) -> PathBuf {
    let mut name = options.relay_dir.file_name().unwrap_or_default().to_owned();
    name.push("-copy");
    options.relay_dir.with_file_name(name)
}
