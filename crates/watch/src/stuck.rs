//! Sessions that hold up others, commits that hang, and old transactions. Pure.
//!
//! A blocker counts by how long its transaction has kept anybody waiting, not by the longest wait.
//! So it is found although clients give up after a `lock_timeout`, and a busy row, whose holder
//! changes all the time, is not.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use quorate_core::NodeId;
use quorate_core::alert::Rule;
use quorate_core::finding::{Finding, Severity};
use quorate_core::human_readable::seconds;

use crate::session::Row;

/// How long a transaction may keep clients waiting.
const BLOCKS_TOO_LONG: Duration = Duration::from_secs(20);
/// How long it may have no waiter, as between two attempts of a client, and still count.
const WAITERS_PAUSE_MAX: Duration = Duration::from_secs(10);
/// From this many waiters on, the application is probably down.
const WAITERS_CRITICAL: usize = 5;
/// How long a commit may wait for standbys.
const COMMIT_HANGS: Duration = Duration::from_secs(10);
/// The age from which a transaction is reported, because `VACUUM` removes no newer row version.
const TRANSACTION_OLD: Duration = Duration::from_secs(3600);
/// How long such a transaction must be idle to count as forgotten.
const FORGOTTEN_AFTER: Duration = Duration::from_secs(60);
/// Time to find a session's client before its finding appears.
const NAMING_TIME: Duration = Duration::from_secs(10);
/// Blockers, and old transactions, that a node reports.
const REPORTED_MAX: usize = 2;

const AREA: &str = "database";

/// Reads no view, because those join catalogs that users can lock. Only waiting processes are asked
/// for their blockers, because that briefly locks the lock manager.
pub(crate) const PROCESSES: &str = "
SELECT pid, (1e6 * extract(epoch FROM xact_start))::bigint, backend_type, application_name,
  pg_get_userbyid(usesysid), (1000 * extract(epoch FROM now() - xact_start))::bigint,
  CASE WHEN state LIKE 'idle%' THEN (1000 * extract(epoch FROM now() - state_change))::bigint END,
  wait_event = 'SyncRep',
  CASE WHEN wait_event_type = 'Lock' THEN array_to_string((pg_blocking_pids(pid))[1:8], ',') END
FROM pg_stat_get_activity(NULL)
WHERE xact_start IS NOT NULL AND backend_type <> 'parallel worker' OR backend_type = 'startup'
UNION ALL
SELECT 0, 0, 'prepared', '', '', age, age, false, ''
FROM (SELECT (1000 * extract(epoch FROM now() - min(prepared)))::bigint age FROM pg_prepared_xact()) p
WHERE age IS NOT NULL";

/// A process's transaction. `pid` 0 stands for all prepared ones, as in `pg_blocking_pids`.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct Transaction {
    /// The process.
    pub pid: i32,
    /// Its beginning, in microseconds since 1970.
    began: u64,
}

/// The gateway's client that runs a transaction.
#[derive(Debug, Clone)]
pub struct Owner {
    /// Its ID.
    pub id: u32,
    /// Its address.
    pub address: String,
}

/// A process that has a transaction.
#[derive(Debug, Clone, Default)]
pub(crate) struct Process {
    transaction: Transaction,
    kind: String,
    application: String,
    role: String,
    age: Duration,
    /// `None` while it runs a statement.
    idle: Option<Duration>,
    awaits_standbys: bool,
    blocked_by: Vec<i32>,
}

impl Process {
    /// Reads a row of [`PROCESSES`].
    pub(crate) fn of(row: &Row) -> Self {
        Self {
            transaction: Transaction { pid: row.get(0), began: row.get(1) },
            kind: row.get(2),
            application: row.get(3),
            role: row.get(4),
            age: Duration::from_millis(row.get(5)),
            // The state may have changed after this query began.
            idle: row.optional::<i64>(6).map(|ms| Duration::from_millis(ms.max(0).unsigned_abs())),
            awaits_standbys: row.is_true(7),
            blocked_by: row.text(8).split(',').filter_map(|pid| pid.parse().ok()).collect(),
        }
    }

    fn is_quorates(&self) -> bool {
        self.application.starts_with("quorate ")
    }

    fn is_client(&self) -> bool {
        self.kind == "client backend" && !self.is_quorates()
    }

    fn is_prepared(&self) -> bool {
        self.transaction.pid == 0
    }

    /// The process for people, and how to end it.
    fn name_and_remedy(&self, node: NodeId, owner: Option<&Owner>) -> (String, String) {
        let Self { transaction: Transaction { pid, .. }, kind, application, role, .. } = self;
        if self.is_prepared() {
            let remedy = "Find its name with `quorate queries`, and end it with COMMIT PREPARED or \
                          ROLLBACK PREPARED";
            return ("a prepared transaction".to_owned(), remedy.to_owned());
        }
        if kind == "startup" {
            let remedy =
                "A transaction on the writer holds that lock: find it with `quorate queries`";
            return ("the replay of WAL".to_owned(), remedy.to_owned());
        }
        let facts = [
            Some(kind.clone()).filter(|kind| kind != "client backend"),
            (!application.is_empty()).then(|| format!("application {application}")),
            (!role.is_empty()).then(|| format!("role {role}")),
            owner.map(|owner| format!("from {}", owner.address)),
            self.idle.map(|idle| format!("idle in transaction for {}", roughly(idle))),
        ];
        let facts = facts.into_iter().flatten().collect::<Vec<_>>().join(", ");
        // Backticks mark Quorate's own commands, and any client can choose its name.
        let facts = facts.replace('`', "'");
        let (name, option) = match owner {
            Some(Owner { id, .. }) => (format!("client {id}"), format!("--id {id}")),
            None => (format!("process {node}/{pid}"), format!("--process {node}/{pid}")),
        };
        let remedy = match self.is_quorates() || kind == "background worker" {
            true => "Wait for the end of that work".to_owned(),
            false => format!("To roll its work back, run `quorate clients terminate {option}`"),
        };
        (format!("{name} ({facts})"), remedy)
    }
}

/// What the last lists of processes have shown. Times count from any fixed moment.
#[derive(Debug, Default)]
pub(crate) struct Stuck {
    now: Duration,
    blockers: BTreeMap<Transaction, Blocker>,
    /// Since when each commit has waited for standbys.
    commits: BTreeMap<Transaction, Duration>,
    /// The transactions that are old, or soon will be.
    old: Vec<Process>,
}

/// A transaction that others wait for, and that waits for no lock itself.
#[derive(Debug)]
struct Blocker {
    process: Process,
    waiters: usize,
    first_waiter: Duration,
    last_waiter: Duration,
}

impl Stuck {
    /// Whether nothing needs another look soon.
    pub(crate) fn is_empty(&self) -> bool {
        self.blockers.is_empty() && self.commits.is_empty() && self.old.is_empty()
    }

    pub(crate) fn see(&mut self, now: Duration, processes: &[Process]) {
        self.now = now;
        let by_pid = BTreeMap::from_iter(processes.iter().map(|it| (it.transaction.pid, it)));
        let is_open = |it: &Transaction| by_pid.get(&it.pid).is_some_and(|p| p.transaction == *it);
        self.blockers
            .retain(|it, blocker| is_open(it) && now - blocker.last_waiter <= WAITERS_PAUSE_MAX);
        for (pid, waiters) in waiters_by_root(&by_pid) {
            let process = by_pid[&pid].clone();
            let first_waiter =
                self.blockers.get(&process.transaction).map_or(now, |it| it.first_waiter);
            let blocker = Blocker { process, waiters, first_waiter, last_waiter: now };
            self.blockers.insert(blocker.process.transaction, blocker);
        }

        let waiting = processes.iter().filter(|it| it.awaits_standbys && it.is_client());
        let since =
            |it: &Process| (it.transaction, *self.commits.get(&it.transaction).unwrap_or(&now));
        self.commits = waiting.map(since).collect();

        let is_old = |it: &&Process| it.age + NAMING_TIME >= TRANSACTION_OLD;
        let old = processes.iter().filter(is_old).filter(|it| it.is_client() || it.is_prepared());
        self.old = old.cloned().collect();
        self.old.sort_by_key(|it| std::cmp::Reverse((is_forgotten(it), it.age)));
        self.old.truncate(REPORTED_MAX);
    }

    /// The clients' transactions that findings name, or soon will.
    pub(crate) fn culprits(&self) -> BTreeSet<Transaction> {
        let blockers = self.blockers_for(BLOCKS_TOO_LONG - NAMING_TIME).map(|it| &it.process);
        blockers.chain(&self.old).filter(|it| it.is_client()).map(|it| it.transaction).collect()
    }

    pub(crate) fn findings(
        &self,
        node: NodeId,
        owners: &BTreeMap<Transaction, Owner>,
    ) -> Vec<Finding> {
        let named =
            |process: &Process| process.name_and_remedy(node, owners.get(&process.transaction));
        let subject = |process: &Process| format!("{node}/{}", process.transaction.pid);
        let mut all = Vec::from_iter(self.hanging_commits(node));
        for Blocker { process, waiters, first_waiter, .. } in self.blockers_for(BLOCKS_TOO_LONG) {
            // That blocker cannot be ended, and has a finding of its own.
            if process.awaits_standbys {
                continue;
            }
            let (name, remedy) = named(process);
            let clients = if *waiters == 1 { "client waits" } else { "clients wait" };
            let time = roughly(self.now - *first_waiter);
            let sentence = format!(
                "{waiters} {clients} for a lock on {node}. {} has blocked others for {time}",
                capitalized(&name)
            );
            let is_critical = *waiters >= WAITERS_CRITICAL;
            let finding = Finding::new(AREA, "clients-blocked", sentence).about(subject(process));
            all.push(if is_critical { finding.critical() } else { finding }.remedy(remedy));
        }
        for process in self.old.iter().filter(|it| it.age >= TRANSACTION_OLD) {
            let (name, remedy) = named(process);
            let sentence = format!(
                "{name} has been in a transaction on {node} for {}. It keeps its locks, and VACUUM \
                 cannot remove newer row versions",
                roughly(process.age)
            );
            let severity = if is_forgotten(process) { Severity::Warning } else { Severity::Info };
            let finding = Finding::new(AREA, "transaction-old", sentence).about(subject(process));
            all.push(finding.severity(severity).remedy(remedy));
        }
        all
    }

    /// Those with most waiters, among the transactions that have blocked others for so long.
    fn blockers_for(&self, time: Duration) -> impl Iterator<Item = &Blocker> {
        let lasting = self.blockers.values().filter(|it| it.last_waiter - it.first_waiter >= time);
        let mut lasting: Vec<&Blocker> = lasting.collect();
        lasting.sort_by_key(|it| std::cmp::Reverse(it.waiters));
        lasting.into_iter().take(REPORTED_MAX)
    }

    fn hanging_commits(&self, node: NodeId) -> Option<Finding> {
        let longest = self.now - *self.commits.values().min()?;
        let sentence = format!(
            "commits wait: standbys have not confirmed one of {node} for {}",
            roughly(longest)
        );
        let finding = Finding::new("cluster", Rule::CommitsWait.as_str(), sentence).critical();
        (longest >= COMMIT_HANGS)
            .then(|| finding.remedy("See `quorate alerts runbook commits-wait`"))
    }
}

/// For each transaction at the head of a queue, the clients that wait for it directly or indirectly.
///
/// A session that holds an advisory lock between its transactions is not among the processes. So
/// workers that wait to become their application's leader count for nobody.
fn waiters_by_root(processes: &BTreeMap<i32, &Process>) -> BTreeMap<i32, usize> {
    let mut waiting_for = BTreeMap::<i32, Vec<i32>>::new();
    for (pid, process) in processes {
        process.blocked_by.iter().for_each(|it| waiting_for.entry(*it).or_default().push(*pid));
    }
    let is_root = |pid: &&i32| processes.get(pid).is_some_and(|it| it.blocked_by.is_empty());
    let count = |root: &i32| {
        let (mut found, mut pending) = (BTreeSet::new(), vec![*root]);
        while let Some(pid) = pending.pop() {
            let waiters = waiting_for.get(&pid).into_iter().flatten();
            pending.extend(waiters.filter(|waiter| found.insert(**waiter)));
        }
        (*root, found.iter().filter(|pid| processes[pid].is_client()).count())
    };
    waiting_for.keys().filter(is_root).map(count).filter(|(_, clients)| *clients > 0).collect()
}

fn is_forgotten(process: &Process) -> bool {
    process.idle.is_some_and(|idle| idle >= FORGOTTEN_AFTER)
}

/// In steps of ten seconds, so that a sentence changes rarely.
fn roughly(time: Duration) -> String {
    let whole = time.as_secs();
    seconds(Duration::from_secs(if whole < 10 { whole } else { whole / 10 * 10 }))
}

fn capitalized(name: &str) -> String {
    let mut letters = name.chars();
    letters.next().map(|first| first.to_ascii_uppercase()).into_iter().chain(letters).collect()
}

#[cfg(test)]
mod tests;
