//! The shared cluster, sessions to it, and a replica that is always behind.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::path::PathBuf;
use std::sync::atomic::{AtomicBool, AtomicU32, Ordering};
use std::sync::{Arc, Mutex, PoisonError, Weak};
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, bail, ensure};
use quorate_e2e::wire::{Answer, Mode, Session};
use quorate_e2e::{Cluster, Scenario, limits, local};

static SHARED: Mutex<Weak<Rig>> = Mutex::new(Weak::new());
static SCHEMAS: AtomicU32 = AtomicU32::new(0);

/// A writer and a replica.
pub(crate) struct Rig {
    pub(crate) cluster: Cluster,
    pub(crate) writer: String,
    pub(crate) replica: String,
    _scenario: Scenario,
}

impl Rig {
    /// The cluster that all running tests share.
    pub(crate) fn shared() -> Result<Arc<Rig>> {
        let mut shared = SHARED.lock().unwrap_or_else(PoisonError::into_inner);
        if let Some(rig) = shared.upgrade() {
            return Ok(rig);
        }
        let rig = Arc::new(Self::new("statements through the gateways of two nodes")?);
        *shared = Arc::downgrade(&rig);
        Ok(rig)
    }

    /// A separate cluster.
    pub(crate) fn new(intent: &str) -> Result<Rig> {
        let scenario = Scenario::new(intent);
        let cluster = Cluster::of(2).reads_on_replicas().start()?;
        let writer = cluster.wait_writer()?;
        let replica = cluster.others(&writer).swap_remove(0);
        Ok(Rig { cluster, writer, replica, _scenario: scenario })
    }

    /// The addresses of both gateways, the writer's first.
    pub(crate) fn doors(&self) -> Vec<(String, SocketAddr)> {
        let gateways = self.cluster.gateways(&[&self.writer, &self.replica]);
        gateways.into_iter().map(|g| (g.name, g.addr)).collect()
    }

    /// Opens a session through the writer's gateway.
    pub(crate) fn session(&self) -> Result<Session> {
        let doors = self.doors();
        let (_, address) = doors.first().context("a gateway")?;
        Session::open(*address, self.cluster.login())
    }

    /// Opens a session on the writer's private socket, without a gateway.
    pub(crate) fn direct(&self) -> Result<Session> {
        Session::open(&*self.socket(&self.writer)?, self.cluster.login())
    }

    /// Directory of a node's private socket.
    pub(crate) fn socket(&self, node: &str) -> Result<PathBuf> {
        Ok(self.cluster.node(node)?.socket_dir())
    }

    /// Creates a schema with these objects, and waits until the replica has them.
    pub(crate) fn schema(&self, sql: &str) -> Result<String> {
        let name = format!("t{}", SCHEMAS.fetch_add(1, Ordering::Relaxed));
        let sql = sql.replace("{s}", &name);
        // Lets roles without other rights read the tables.
        let made = format!(
            "CREATE SCHEMA {name}; GRANT USAGE ON SCHEMA {name} TO PUBLIC;
             ALTER DEFAULT PRIVILEGES IN SCHEMA {name} GRANT SELECT ON TABLES TO PUBLIC;
             SET search_path = {name}; {sql}"
        );
        self.direct()?.simple(&made)?.ok().with_context(|| made.clone())?;
        self.replayed()?;
        Ok(name)
    }

    /// Waits until the replica has replayed all WAL of the writer.
    pub(crate) fn replayed(&self) -> Result<()> {
        replayed(&self.socket(&self.writer)?, &self.socket(&self.replica)?)
    }

    /// Repeats a read until a replica answers it. Quorate never promises this: a replica that has
    /// just started, or is slow on a busy machine, cannot prove how new its data is. Then the
    /// writer answers.
    pub(crate) fn by_replica(&self, mut asks: impl FnMut() -> Result<Answer>) -> Result<()> {
        let mut place = || {
            let answer = asks()?.ok()?;
            let place = answer.value();
            ensure!(matches!(place.as_deref(), Some("t" | "f")), "not a place: {answer}");
            Ok(place.as_deref() == Some("t"))
        };
        self.cluster.wait_until(limits::RECOVER, "a replica answers", || {
            place().map(|there| there.then_some(())).transpose()
        })?
    }

    /// Runs a step in every mode through both gateways, each time in a new session.
    pub(crate) fn everywhere(&self, step: impl Fn(&mut Session, Mode) -> Result<()>) -> Result<()> {
        self.where_wanted(|_, _| true, step)
    }

    /// The same, but only for this script's share of the combinations.
    pub(crate) fn in_turn(
        &self,
        script: usize,
        step: impl Fn(&mut Session, Mode) -> Result<()>,
    ) -> Result<()> {
        self.where_wanted(|door, mode| is_on_turn(script, door, mode), step)
    }

    fn where_wanted(
        &self,
        wanted: impl Fn(usize, usize) -> bool,
        step: impl Fn(&mut Session, Mode) -> Result<()>,
    ) -> Result<()> {
        let mut trouble = Trouble::default();
        for (number, (door, address)) in self.doors().into_iter().enumerate() {
            let modes = Mode::ALL.into_iter().enumerate();
            for (_, mode) in modes.filter(|(mode, _)| wanted(number, *mode)) {
                let done = Session::open(address, self.cluster.login())
                    .and_then(|mut session| step(&mut session, mode));
                trouble.note(&format!("{mode:?} through {door}"), done);
            }
        }
        trouble.end()
    }
}

/// Whether a script runs in a mode through a gateway, each given by its number. Each script runs in
/// a quarter of the combinations, the next one in others. A soak test runs all.
pub(crate) fn is_on_turn(script: usize, door: usize, mode: usize) -> bool {
    let combination = door * Mode::ALL.len() + mode;
    crate::common::is_soak() || (script + combination).is_multiple_of(4)
}

fn replayed(writer: &std::path::Path, replica: &std::path::Path) -> Result<()> {
    let end = local::one(writer, "SELECT pg_catalog.pg_current_wal_insert_lsn()")?;
    let sql = format!("SELECT pg_catalog.pg_last_wal_replay_lsn() >= '{end}'");
    let deadline = Instant::now() + limits::RECOVER;
    while local::one(replica, &sql)? != "t" {
        ensure!(Instant::now() < deadline, "the replica does not replay up to {end}");
        std::thread::sleep(limits::POLL);
    }
    Ok(())
}

/// All failures of a test, so that one run reports them together.
#[derive(Default)]
pub(crate) struct Trouble {
    /// For each error, where it occurred.
    all: BTreeMap<String, Vec<String>>,
    tried: usize,
}

impl Trouble {
    /// Records the result of a step.
    pub(crate) fn note(&mut self, what: &str, done: Result<()>) {
        self.tried += 1;
        if let Err(error) = done {
            self.all.entry(format!("{error:#}")).or_default().push(what.to_owned());
        }
    }

    /// Fails if any step has failed.
    pub(crate) fn end(self) -> Result<()> {
        if self.all.is_empty() {
            return Ok(());
        }
        let all =
            self.all.iter().map(|(error, where_)| format!("{}:\n    {error}", where_.join(", ")));
        let failed: usize = self.all.values().map(Vec::len).sum();
        bail!("{failed} of {} went wrong\n{}", self.tried, all.collect::<Vec<_>>().join("\n"))
    }
}

/// Fails unless an answer has this value.
pub(crate) fn expect_value(answer: &Answer, value: &str) -> Result<()> {
    ensure!(answer.value().as_deref() == Some(value), "not {value}: {answer}");
    Ok(())
}

/// Keeps a replica two seconds behind, like `recovery_min_apply_delay`: replay is paused, and
/// resumes in between to catch up with older WAL.
pub(crate) struct Behind {
    stop: Arc<AtomicBool>,
    thread: Option<JoinHandle<()>>,
    replica: PathBuf,
}

/// Greatest delay of the replica.
const DELAY: Duration = Duration::from_secs(2);

impl Behind {
    pub(crate) fn keep(rig: &Rig) -> Result<Self> {
        let (writer, replica) = (rig.socket(&rig.writer)?, rig.socket(&rig.replica)?);
        local::pause_replay(&replica)?;
        let stop = Arc::new(AtomicBool::new(false));
        let (stopped, there) = (Arc::clone(&stop), replica.clone());
        let thread = std::thread::spawn(move || {
            let mut since = Instant::now();
            while !stopped.load(Ordering::Relaxed) {
                std::thread::sleep(limits::POLL);
                if since.elapsed() >= DELAY {
                    // At the end of the cluster, its servers may be gone.
                    let _ = catch_up(&writer, &there);
                    since = Instant::now();
                }
            }
        });
        Ok(Self { stop, thread: Some(thread), replica })
    }
}

fn catch_up(writer: &std::path::Path, replica: &std::path::Path) -> Result<()> {
    local::resume_replay(replica)?;
    replayed(writer, replica)?;
    local::pause_replay(replica)
}

impl Drop for Behind {
    fn drop(&mut self) {
        self.stop.store(true, Ordering::Relaxed);
        if let Some(thread) = self.thread.take() {
            let _ = thread.join();
        }
        let _ = local::resume_replay(&self.replica);
    }
}
