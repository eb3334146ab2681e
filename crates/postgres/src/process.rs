//! Runs the postmaster as a child process. Its end is reported only when all processes of the
//! server are gone.
//!
//! One thread per server starts the postmaster, waits for its end and cleans up. The thread lives
//! as long as the [`Server`], because the kernel sends the child's death signal when the thread
//! that forked it ends. A killed postmaster leaves backends behind. They hold its shared memory,
//! continue to write, and block the next start. The thread finds them by their working directory,
//! and kills and reaps them first.

use std::fs::{self, File, OpenOptions};
use std::io;
use std::os::fd::{AsFd, OwnedFd};
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::mpsc::{Receiver, Sender, TryRecvError, channel};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::{Duration, Instant};

use quorate_core::TimelineId;
use rustix::event::{EventfdFlags, PollFd, PollFlags, Timespec, eventfd, poll};
use rustix::fs::OFlags;
use rustix::process::{Pid, PidfdFlags, Signal, kill_process, pidfd_open};
use tokio::sync::{oneshot, watch};

use crate::exit_reason::{reason, tail};
use crate::files::{make_private, open_or_make, private_dir, remove, replace, sync_dir};
use crate::limits::{
    FAST_STOP_MAX, IMMEDIATE_STOP_MAX, LEFTOVERS_MAX, LIFELINE_RETRY, LOG_TAIL_BYTES,
    MISSED_TAIL_BYTES, ORPHAN_POLL_MAX, ORPHAN_POLL_MIN, ORPHAN_WARN_EVERY,
};
use crate::log_pipe::LogPipe;
use crate::procfs::{self, DirId};
use crate::{
    Error, Lifeline, ServerOptions, Work, conf, deathsig, tablespace_directory, timelines, tool,
};

/// Whether the server runs.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Status {
    /// No process of the server exists.
    NotRunning {
        /// How the last run ended, with the last fatal line of its log file; `None` before the
        /// first run.
        last_exit: Option<String>,
    },
    /// The postmaster exists; it may not accept connections yet.
    Running {
        /// Its process id.
        pid: i32,
    },
}

/// How to stop.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Mode {
    /// Disconnects all clients and writes a shutdown checkpoint. Becomes immediate if that stands
    /// still.
    Fast,
    /// Writes nothing, so the next start recovers. Processes that are left after a second are
    /// killed.
    Immediate,
}

/// How to start.
#[derive(Debug, Clone, PartialEq, Eq)]
enum Start {
    /// As a standby.
    Standby,
    /// Recovers to the end of its WAL on timeline `from`, then writes on timeline `to`.
    Promoting { from: TimelineId, to: TimelineId },
    /// As a [spare](crate::spare): a standby with this `primary_conninfo`, or else a primary.
    Spare(Option<String>),
}

/// One local server. Dropping it stops the server at once.
#[derive(Debug)]
pub struct Server {
    options: Arc<ServerOptions>,
    orders: Sender<Order>,
    wake: Arc<OwnedFd>,
    status: watch::Receiver<Status>,
    /// The last lifeline, and when it was created.
    lifeline: Mutex<Option<(Instant, Arc<Lifeline>)>>,
    log: Arc<LogPipe>,
    is_stopping: AtomicBool,
}

enum Order {
    Start(Start, oneshot::Sender<Result<i32, Error>>),
    Stop(Mode),
    Reload,
}

impl Server {
    /// Starts the thread, but not PostgreSQL.
    ///
    /// # Errors
    /// The errors of [`ServerOptions::check`], [`Error::Io`].
    pub fn new(options: Arc<ServerOptions>) -> Result<Self, Error> {
        options.check()?;
        let wake = eventfd(0, EventfdFlags::CLOEXEC | EventfdFlags::NONBLOCK)
            .map_err(|e| Error::io("create an eventfd for", &options.data_dir)(e.into()))?;
        let wake = Arc::new(wake);
        let (orders, inbox) = channel();
        let (tx, status) = watch::channel(Status::NotRunning { last_exit: None });
        let (log, log_input) = LogPipe::start(options.run_as.as_ref())
            .map_err(Error::io("create a pipe for", &options.log_file))?;
        let supervisor = Supervisor {
            log: Arc::clone(&log),
            log_input,
            options: Arc::clone(&options),
            inbox,
            wake: Arc::clone(&wake),
            status: tx,
            missing_place: None,
            closed: false,
        };
        std::thread::Builder::new()
            .name("postmaster".to_owned())
            .spawn(quorate_tasks::thread("postmaster", move || supervisor.run()))
            .map_err(Error::io("start a thread for", &options.data_dir))?;
        let is_stopping = AtomicBool::new(false);
        Ok(Self { options, orders, wake, status, lifeline: Mutex::default(), log, is_stopping })
    }

    /// The server's directories and user.
    pub fn options(&self) -> &Arc<ServerOptions> {
        &self.options
    }

    /// The present status and every change of it.
    pub fn status(&self) -> watch::Receiver<Status> {
        self.status.clone()
    }

    /// Watches the present postmaster; `None` when none runs.
    pub fn lifeline(&self) -> Option<Arc<Lifeline>> {
        let Status::Running { pid } = *self.status.borrow() else { return None };
        let mut kept = self.lifeline.lock().unwrap_or_else(PoisonError::into_inner);
        // The kernel may give the pid to another process later.
        let same = |l: &Lifeline| l.pid() == pid && l.is_alive();
        let good = |at: &Instant, l: &Lifeline| l.is_exact() || at.elapsed() < LIFELINE_RETRY;
        if let Some((_, line)) = kept.as_ref().filter(|(at, l)| same(l) && good(at, l)) {
            return Some(Arc::clone(line));
        }
        let line = Arc::new(Lifeline::of(pid)?);
        *kept = Some((Instant::now(), Arc::clone(&line)));
        Some(line)
    }

    /// How often the log has reported that a commit may have stopped waiting for standbys. The count
    /// covers all that PostgreSQL has answered before this call. `None`: the postmaster is dead.
    ///
    /// This runs for each answer, and takes one system call unless the log has unread lines.
    #[inline]
    pub fn ended_waits(&self, line: &Lifeline) -> Option<u64> {
        line.poll_with(self.log.as_fd()).map(|is_readable| self.log.alarms(is_readable))
    }

    /// The processes whose failure the postmaster has logged in the last seconds.
    pub fn failed_processes(&self) -> Vec<i32> {
        self.log.drain();
        self.log.crashes.recent()
    }

    /// Starts PostgreSQL as a standby. Returns the postmaster's pid as soon as the process exists;
    /// `Admin::wait_ready` waits for connections.
    ///
    /// # Errors
    /// [`Error::Running`] when it runs already, [`Error::Directory`], [`Error::Io`].
    pub async fn start(&self) -> Result<i32, Error> {
        self.start_as(Start::Standby).await
    }

    /// Starts PostgreSQL so that it promotes itself to the granted timeline. It replays its WAL on
    /// timeline `from`, writes a checkpoint, and accepts connections only then. Use this only for
    /// settings that a standby cannot run with: a promotion without a restart is quicker.
    ///
    /// # Errors
    /// As [`Server::start`]; [`Error::Promote`] when `to` cannot be reserved.
    pub async fn start_promoting(&self, from: TimelineId, to: TimelineId) -> Result<i32, Error> {
        self.start_as(Start::Promoting { from, to }).await
    }

    /// Starts a [spare](crate::spare), which no client reaches: as a standby of the server behind a
    /// socket directory, under a name, or else as a primary.
    ///
    /// # Errors
    /// As [`Server::start`].
    pub async fn start_spare(&self, upstream: Option<(&Path, &str)>) -> Result<i32, Error> {
        self.start_as(Start::Spare(upstream.map(|(dir, name)| conf::conninfo(dir, name)))).await
    }

    async fn start_as(&self, how: Start) -> Result<i32, Error> {
        let (tx, rx) = oneshot::channel();
        self.is_stopping.store(false, Ordering::Relaxed);
        self.order(Order::Start(how, tx));
        rx.await.map_err(|_| {
            Error::NotRunning("the thread that supervises the server ended".to_owned())
        })?
    }

    /// Stops the server and waits until none of its processes is left. Returns how it ended.
    pub async fn stop(&self, mode: Mode) -> Option<String> {
        self.is_stopping.store(true, Ordering::Relaxed);
        self.order(Order::Stop(mode));
        self.wait_exit().await
    }

    /// Whether it was told to stop. It rejects logins then, and the stop has its own time limits.
    pub fn is_stopping(&self) -> bool {
        self.is_stopping.load(Ordering::Relaxed)
    }

    /// Waits until the server is not running. Returns how it ended.
    pub async fn wait_exit(&self) -> Option<String> {
        let mut status = self.status.clone();
        let stopped = |s: &Status| matches!(s, Status::NotRunning { .. });
        match status.wait_for(stopped).await.as_deref() {
            Ok(Status::NotRunning { last_exit }) => last_exit.clone(),
            _ => None,
        }
    }

    /// Makes the server read its configuration files again.
    pub fn reload(&self) {
        self.order(Order::Reload);
    }

    fn order(&self, order: Order) {
        // The thread ends only with this object.
        let _ = self.orders.send(order);
        wake(&self.wake);
    }
}

impl Drop for Server {
    fn drop(&mut self) {
        self.order(Order::Stop(Mode::Immediate));
        let (closed, _) = channel();
        self.orders = closed;
        wake(&self.wake);
    }
}

fn wake(event: &OwnedFd) {
    let _ = rustix::io::write(event, &1u64.to_ne_bytes());
}

/// The state of the thread that runs the server.
struct Supervisor {
    options: Arc<ServerOptions>,
    log: Arc<LogPipe>,
    /// The end of that pipe to which PostgreSQL writes.
    log_input: OwnedFd,
    inbox: Receiver<Order>,
    wake: Arc<OwnedFd>,
    status: watch::Sender<Status>,
    /// The missing tablespace directory for which the last run ended, and that run's data
    /// directory.
    missing_place: Option<(DirId, PathBuf)>,
    closed: bool,
}

/// A running postmaster.
struct Postmaster {
    child: Child,
    pidfd: OwnedFd,
    dir: DirId,
    /// The size of the log file when this run began.
    log_from: u64,
    /// A stop is under way: its mode, and when to use a stronger means.
    stopping: Option<(Mode, Instant)>,
    /// The bytes that its checkpointer had written when the time limit of a fast stop began.
    written: u64,
}

impl Supervisor {
    fn run(mut self) {
        let mut running: Option<Postmaster> = None;
        while running.is_some() || !self.closed {
            self.wait(running.as_ref());
            loop {
                match self.inbox.try_recv() {
                    Ok(order) => self.handle(order, &mut running),
                    Err(TryRecvError::Empty) => break,
                    Err(TryRecvError::Disconnected) => {
                        self.closed = true;
                        break;
                    }
                }
            }
            if let Some(mut postmaster) = running.take() {
                match postmaster.child.try_wait() {
                    Ok(Some(status)) => self.clean_up(&postmaster, &status.to_string()),
                    _ => {
                        self.escalate(&mut postmaster);
                        running = Some(postmaster);
                    }
                }
            }
        }
    }

    /// Waits until an order comes, the child ends, or the time limit of a stop has passed.
    fn wait(&self, running: Option<&Postmaster>) {
        let mut fds = vec![PollFd::from_borrowed_fd(self.wake.as_fd(), PollFlags::IN)];
        let mut timeout = None;
        if let Some(postmaster) = running {
            fds.push(PollFd::from_borrowed_fd(postmaster.pidfd.as_fd(), PollFlags::IN));
            timeout = postmaster.stopping.map(|(_, at)| {
                let left = at.saturating_duration_since(Instant::now()) + Duration::from_millis(1);
                Timespec::try_from(left).unwrap_or(Timespec { tv_sec: 1, tv_nsec: 0 })
            });
        }
        let _ = poll(&mut fds, timeout.as_ref());
        let mut drained = [0; 8];
        let _ = rustix::io::read(&*self.wake, &mut drained);
    }

    fn handle(&mut self, order: Order, running: &mut Option<Postmaster>) {
        match (order, running.as_mut()) {
            (Order::Start(_, answer), Some(p)) => {
                let _ = answer.send(Err(Error::Running(p.pid())));
            }
            (Order::Start(how, answer), None) => {
                let result = self.start(how).map(|postmaster| {
                    let pid = running.insert(postmaster).pid();
                    tracing::info!(pid, "postgresql started");
                    self.status.send_replace(Status::Running { pid });
                    pid
                });
                let _ = answer.send(result);
            }
            (Order::Stop(mode), Some(p)) => {
                if p.stopping.is_none_or(|(now, _)| now == Mode::Fast && mode != now) {
                    p.stop(mode);
                }
            }
            (Order::Reload, Some(p)) => p.signal(Signal::HUP),
            (Order::Stop(_) | Order::Reload, None) => {}
        }
    }

    fn start(&mut self, how: Start) -> Result<Postmaster, Error> {
        let options = &*self.options;
        let dir = DirId::of(&options.data_dir).ok_or_else(|| Error::Directory {
            path: options.data_dir.clone(),
            reason: "does not exist".to_owned(),
        })?;
        // A directory that replaced this data since may not need the tablespace.
        if let Some((_, place)) = self.missing_place.as_ref().filter(|(of, _)| *of == dir) {
            tablespace_directory::provide(options, place)?;
        }
        self.missing_place = None;
        if let Some(pid) = procfs::living_in(dir).into_iter().find(|pid| !procfs::is_past(*pid)) {
            return Err(Error::Running(pid));
        }
        prepare(options, &how)?;
        let log_from = fs::metadata(&options.log_file).map_or(0, |m| m.len());
        self.log.writer.write_to(open_log(options).map_err(Error::io("open", &options.log_file))?);
        let mut child = spawn(options, how, &self.log_input)?;
        // A child keeps its pid until it is reaped, so this cannot open another process.
        let opened = pidfd_open(Pid::from_child(&child), PidfdFlags::empty());
        let pidfd = opened.map_err(|errno| {
            let _ = child.kill().and_then(|()| child.wait());
            procfs::forget(child.id().cast_signed());
            Error::io("monitor the PostgreSQL process for", &options.data_dir)(errno.into())
        })?;
        Ok(Postmaster { child, pidfd, dir, log_from, stopping: None, written: 0 })
    }

    fn escalate(&self, postmaster: &mut Postmaster) {
        match postmaster.stopping {
            Some((Mode::Fast, at))
                if Instant::now() >= at
                    && Work::within(postmaster.dir).written > postmaster.written =>
            {
                tracing::info!("PostgreSQL still writes its shutdown checkpoint");
                postmaster.stop(Mode::Fast);
            }
            Some((mode, at)) if Instant::now() >= at => {
                tracing::warn!(
                    pid = postmaster.pid(),
                    ?mode,
                    "PostgreSQL did not stop in time: killing its processes"
                );
                match mode {
                    Mode::Fast => postmaster.stop(Mode::Immediate),
                    Mode::Immediate => {
                        procfs::kill(postmaster.pid());
                        procfs::living_in(postmaster.dir).into_iter().for_each(procfs::kill);
                        postmaster.stopping = Some((mode, Instant::now() + IMMEDIATE_STOP_MAX));
                    }
                }
            }
            _ => {}
        }
    }

    /// Ends and reaps the processes that the postmaster left behind, then reports the server's end.
    fn clean_up(&mut self, postmaster: &Postmaster, how: &str) {
        procfs::forget(postmaster.pid());
        #[cfg(feature = "sabotage")]
        linger();
        if let Err(pid) = kill_all_in(postmaster.dir, None) {
            tracing::error!(pid, "cannot kill a PostgreSQL process");
        }
        remove_locks(&self.options);
        self.log.drain();
        self.log.writer.flush();
        let mut last_exit = how.to_owned();
        let log = |bytes| tail(&self.options.log_file, postmaster.log_from, bytes);
        if let Some(line) = reason(&log(LOG_TAIL_BYTES)) {
            last_exit = format!("{last_exit}: {line}");
        }
        if let Some(place) = tablespace_directory::missing_directory(&log(MISSED_TAIL_BYTES)) {
            self.missing_place = Some((postmaster.dir, place));
        }
        tracing::info!(pid = postmaster.pid(), how = last_exit, "postgresql ended");
        self.status.send_replace(Status::NotRunning { last_exit: Some(last_exit) });
    }
}

impl Postmaster {
    fn pid(&self) -> i32 {
        self.child.id().cast_signed()
    }

    fn signal(&self, signal: Signal) {
        let _ = kill_process(Pid::from_child(&self.child), signal);
    }

    fn stop(&mut self, mode: Mode) {
        let (signal, patience) = match mode {
            Mode::Fast => (Signal::INT, FAST_STOP_MAX),
            Mode::Immediate => (Signal::QUIT, IMMEDIATE_STOP_MAX),
        };
        self.stopping = Some((mode, Instant::now() + patience));
        self.signal(signal);
        if mode == Mode::Fast {
            self.written = Work::within(self.dir).written;
        }
    }
}

/// Delays the end of a dead postmaster's backends, so that a test can see their answers.
#[cfg(feature = "sabotage")]
fn linger() {
    if std::env::var("QUORATE_SABOTAGE").is_ok_and(|v| v.split(',').any(|s| s == "orphans")) {
        // Longer than any statement of the test, and shorter than the wait for another writer.
        std::thread::sleep(Duration::from_secs(2));
    }
}

/// Kills all PostgreSQL processes in a data directory. Returns how many, or the pid of one that is
/// left at the time limit.
fn kill_all_in(dir: DirId, limit: Option<Duration>) -> Result<usize, i32> {
    let (begin, mut pause, mut warned, mut killed) =
        (Instant::now(), ORPHAN_POLL_MIN, ORPHAN_WARN_EVERY, 0);
    loop {
        let left = procfs::living_in(dir);
        procfs::reap_adopted();
        let Some(&pid) = left.first() else { return Ok(killed) };
        killed = killed.max(left.len());
        left.into_iter().for_each(procfs::kill);
        if limit.is_some_and(|limit| begin.elapsed() > limit) {
            return Err(pid);
        }
        if begin.elapsed() > warned {
            warned += ORPHAN_WARN_EVERY;
            tracing::warn!(
                pid,
                "a killed PostgreSQL process still exists: its disk may be hanging"
            );
        }
        std::thread::sleep(pause);
        pause = (pause * 2).min(ORPHAN_POLL_MAX);
    }
}

/// Ends all processes that an earlier run of Quorate left in this data directory, and removes their
/// lock files. Blocks. Called before the first start. Returns how many processes were killed.
///
/// # Errors
/// [`Error::Leftover`] when a process cannot be killed or examined.
pub fn kill_leftovers(options: &ServerOptions) -> Result<usize, Error> {
    let Some(dir) = DirId::of(&options.data_dir) else { return Ok(0) };
    let killed = kill_all_in(dir, Some(LEFTOVERS_MAX)).map_err(|pid| {
        let reason = "it does not react to SIGKILL".to_owned();
        Error::Leftover { pid, reason }
    })?;
    let pid_file = fs::read_to_string(options.data_dir.join("postmaster.pid")).unwrap_or_default();
    let named = pid_file.lines().next().and_then(|pid| pid.trim().parse().ok());
    if let Some(found) = named.and_then(procfs::process) {
        let unseen = fs::metadata(format!("/proc/{}/cwd", found.pid)).is_err();
        if found.name == "postgres" && found.state != 'Z' && unseen {
            let reason = "it belongs to another user".to_owned();
            return Err(Error::Leftover { pid: found.pid, reason });
        }
    }
    remove_locks(options);
    if killed > 0 {
        tracing::warn!(killed, "killed processes of an earlier run");
    }
    Ok(killed)
}

/// Removes lock files, whose pid another process may have by now. No process of the server may be
/// alive.
fn remove_locks(options: &ServerOptions) {
    let socket = options.socket();
    let lock = crate::files::with_suffix(&socket, ".lock");
    for path in [options.data_dir.join("postmaster.pid"), socket, lock] {
        if let Err(err) = remove(&path) {
            tracing::warn!(error = %err, "cannot remove a lock file");
        }
    }
}

/// Prepares the directories and the signal file, and removes reserved timelines that would block
/// the start.
fn prepare(options: &ServerOptions, how: &Start) -> Result<(), Error> {
    let owner = options.run_as.as_ref();
    let version = options.data_dir.join("PG_VERSION");
    let found = fs::read_to_string(&version).map_err(Error::io("read", &version))?;
    if found.trim() != options.install.major().to_string() {
        return Err(Error::other_major(&options.data_dir, &found, &options.install));
    }
    crate::transfer::check_no_patch(options)?;
    crate::prepared_files::remove_later(options, &[])?;
    make_private(&options.data_dir)?;
    private_dir(&options.run_dir, owner)?;
    let (standby, recovery) =
        (options.data_dir.join("standby.signal"), options.data_dir.join("recovery.signal"));
    // A promotion that was requested before a crash must not happen now.
    remove(&options.data_dir.join("promote"))?;
    let dropped = timelines::drop_dangling(&options.data_dir)?;
    if dropped > 0 {
        tracing::info!(
            dropped,
            "removed placeholder timeline history files left by a promotion that did not happen"
        );
    }
    match how {
        Start::Spare(None) => {
            remove(&standby)?;
            remove(&recovery)?;
        }
        Start::Standby | Start::Spare(Some(_)) => {
            replace(&standby, b"", owner)?;
            remove(&recovery)?;
        }
        Start::Promoting { to, .. } => {
            timelines::reserve(options, *to)?;
            replace(&recovery, b"", owner)?;
            remove(&standby)?;
        }
    }
    sync_dir(&options.data_dir)
}

fn spawn(options: &ServerOptions, how: Start, log: &OwnedFd) -> Result<Child, Error> {
    let log = || log.try_clone().map_err(Error::io("share the pipe for", &options.log_file));
    let mut command = Command::new(options.install.tool("postgres"));
    crate::environment::set(&mut command, "postgres", &options.environment);
    command.arg("-D").arg(&options.data_dir);
    let mut fixed = conf::fixed(options)?;
    match how {
        Start::Standby => {}
        Start::Promoting { from, .. } => fixed.extend(conf::promoting(from)),
        Start::Spare(upstream) => {
            let apart = crate::spare::APART.into_iter().chain(crate::SPARE_MEMORY);
            fixed.extend(apart.map(|(name, value)| (name, value.to_owned())));
            if upstream.is_some() {
                // After its promotion, a copy would read from the publishers of the users' subscriptions.
                fixed.push(("max_logical_replication_workers", "0".to_owned()));
            }
            fixed.push(("primary_conninfo", upstream.unwrap_or_default()));
        }
    }
    fixed.extend(crate::unlogged_files::setting(options));
    for (name, value) in fixed {
        command.arg("-c").arg(format!("{name}={value}"));
    }
    command.stdin(Stdio::null()).stdout(log()?).stderr(log()?);
    // Ctrl-C in a terminal must reach only Quorate, which decides how to stop the server.
    command.process_group(0).current_dir(&options.data_dir);
    tool::become_user(&mut command, options.run_as.as_ref());
    deathsig::arm(&mut command, Signal::QUIT);
    procfs::spawn(&mut command).map_err(Error::io("run", &options.install.tool("postgres")))
}

fn open_log(options: &ServerOptions) -> io::Result<File> {
    if let Some(dir) = options.log_file.parent() {
        fs::create_dir_all(dir)?;
    }
    let mut append = OpenOptions::new();
    append.append(true);
    open_or_make(&options.log_file, &mut append, OFlags::empty(), options.run_as.as_ref())
}
