//! A slot on the source, and the target's subscription that reads it. Both have the same name.

use std::io::{Read, Seek, SeekFrom};
use std::path::Path;
use std::time::Duration;

use postgres_protocol::escape::escape_literal;
use quorate_core::Lsn;
use quorate_sql::{Conninfo, Error, Session};
use serde::Deserialize;
use tokio::time::{Instant, sleep};

use crate::limits::{CATCH_UP_LOOK, LOG_TAIL_BYTES, WORKER_WAIT};
use crate::timeouts;

const SUBSCRIPTIONS: &str =
    "pg_subscription s JOIN pg_database d ON d.oid = subdbid AND datname = current_database()";

/// PostgreSQL 12 has no `wal_status`.
const LAG: &str = "
    SELECT greatest(pg_current_wal_lsn() - confirmed_flush_lsn, 0) FROM pg_replication_slots s
    WHERE slot_name = $1 AND to_jsonb(s) ->> 'wal_status' IS DISTINCT FROM 'lost'";

/// From this version on, a subscription writes each table as its owner.
pub(crate) const APPLIES_AS_OWNER: u32 = 16;

pub(crate) const FORCES_POLICIES: &str = "
    EXISTS (SELECT FROM pg_class JOIN pg_roles r ON r.oid = relowner
        WHERE relrowsecurity AND relforcerowsecurity AND NOT rolsuper AND NOT rolbypassrls)";

/// The changes of one database on their way to another.
#[derive(Clone, Copy)]
pub struct Subscription<'a> {
    /// The database that takes writes.
    pub source: &'a Session,
    /// The database that follows.
    pub target: &'a Session,
    /// The name of the slot and of the subscription. It needs no quotes.
    pub name: &'a str,
}

/// The rows that a target has when its subscription begins.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Has {
    /// None: the subscription copies them.
    Nothing,
    /// Those from before the slot was created.
    All,
    /// Those that were committed before this position, which follows the slot's beginning.
    UpTo(Lsn),
}

/// A stream's state at one moment.
#[derive(Debug, Default, Deserialize)]
#[serde(default)]
pub struct Status {
    /// Bytes of the source's WAL that the target has not confirmed. `None`: the slot is lost.
    pub lag_bytes: Option<u64>,
    /// The tables whose first copy has not ended.
    pub copying: u64,
    /// The rows that running copies have loaded.
    pub rows: u64,
    /// Whether the subscription keeps failing.
    pub is_failing: bool,
    /// Whether its worker receives changes.
    pub has_worker: bool,
    is_enabled: bool,
    errors: u64,
}

/// What earlier looks at a stream have seen.
#[derive(Debug, Default)]
pub struct Watch {
    errors: Option<u64>,
    failed: Option<Instant>,
    idle_since: Option<Instant>,
}

impl Subscription<'_> {
    /// Whether the subscription exists.
    ///
    /// # Errors
    /// Any [`Error`].
    pub async fn exists(self) -> Result<bool, Error> {
        let sql = format!("EXISTS (SELECT FROM {SUBSCRIPTIONS} WHERE subname = $1)");
        self.target.value(&sql, &[self.name]).await
    }

    /// Creates the subscription, disabled, unless it exists. The target connects to `from` for that.
    ///
    /// # Errors
    /// Any [`Error`].
    pub async fn subscribe(
        self,
        publication: &str,
        from: &Conninfo,
        has: Has,
    ) -> Result<(), Error> {
        if self.exists().await? {
            return Ok(());
        }
        let name = self.name;
        let target = self.target;
        // The source discards what the target confirms, so that must survive the target's failover.
        let has_standbys: bool =
            target.value("current_setting('synchronous_standby_names') <> ''", &[]).await?;
        let mut options =
            format!("copy_data = {}, synchronous_commit = {has_standbys}", has == Has::Nothing);
        if target.major >= 14 {
            // `catch_up` relies on one worker that applies whole transactions in their order.
            options += ", streaming = off";
        }
        if target.major >= APPLIES_AS_OWNER && target.value(FORCES_POLICIES, &[]).await? {
            // As a table's owner, the worker would refuse every change of such a table.
            options += ", run_as_owner = true";
        }
        if target.server.is_local() {
            // `catch_up` then fails at once, instead of waiting for a worker that never gets on.
            options += ", disable_on_error = true";
        }
        let mut sql = format!(
            "CREATE SUBSCRIPTION {name} CONNECTION {} PUBLICATION {publication}
             WITH (create_slot = false, enabled = false, {options});",
            self.connection(from)
        );
        if let Has::UpTo(end) = has {
            sql += &format!(
                "SELECT pg_replication_origin_advance('pg_' || s.oid, '{end}') FROM {SUBSCRIPTIONS} WHERE subname = '{name}'"
            );
        }
        target.batch(&sql).await
    }

    /// Gives the subscription another login, if it exists. An unchanged one disturbs nothing.
    ///
    /// # Errors
    /// Any [`Error`].
    pub async fn renew(self, from: &Conninfo) -> Result<(), Error> {
        if self.exists().await? {
            self.target
                .batch(&format!(
                    "ALTER SUBSCRIPTION {} CONNECTION {}",
                    self.name,
                    self.connection(from)
                ))
                .await?;
        }
        Ok(())
    }

    /// The connection string as an SQL literal.
    fn connection(self, from: &Conninfo) -> String {
        escape_literal(&timeouts::switched_off(from, self.source).text())
    }

    /// The tables that the publication had at the subscription's last refresh.
    pub async fn subscribed(self) -> Result<Vec<String>, Error> {
        let sql = format!(
            "SELECT srrelid::regclass::text FROM {SUBSCRIPTIONS} JOIN pg_subscription_rel ON srsubid = s.oid WHERE subname = $1"
        );
        self.target.list(&sql, &[self.name]).await
    }

    /// Lets the target apply changes.
    ///
    /// # Errors
    /// Any [`Error`].
    pub async fn enable(self) -> Result<(), Error> {
        timeouts::exempt_workers(self.target, self.name).await?;
        self.target.batch(&format!("ALTER SUBSCRIPTION {} ENABLE", self.name)).await
    }

    /// Looks at the stream, and starts it again if an error has disabled it.
    ///
    /// # Errors
    /// Any [`Error`].
    pub async fn look(self, watch: &mut Watch) -> Result<Status, Error> {
        // Version 19 has other counters of errors.
        let counts = match self.target.major {
            ..15 => "",
            15.. => ", 'errors', (SELECT coalesce(sum(value::bigint), 0) FROM pg_stat_subscription_stats t, jsonb_each_text(to_jsonb(t))
                          WHERE subid = s.oid AND key ~ '_error_count$'),
                 'rows', (SELECT coalesce(sum(tuples_processed), 0) FROM pg_stat_progress_copy
                          JOIN pg_stat_subscription USING (pid) WHERE subid = s.oid)",
        };
        let sql = format!(
            "SELECT json_build_object('is_enabled', subenabled,
                'has_worker', EXISTS (SELECT FROM pg_stat_subscription WHERE subid = s.oid AND received_lsn IS NOT NULL),
                'copying', (SELECT count(*) FROM pg_subscription_rel WHERE srsubid = s.oid AND srsubstate NOT IN ('s', 'r')){counts})
             FROM {SUBSCRIPTIONS} WHERE subname = $1"
        );
        let Some(mut look) = self.target.value::<Option<Status>>(&sql, &[self.name]).await? else {
            return Ok(Status::default());
        };
        look.lag_bytes = self.source.value(LAG, &[self.name]).await?;
        look.is_failing = watch.see(&look, Instant::now());
        if look.is_enabled && look.lag_bytes.is_none() {
            disable(self.target, self.name).await?;
        } else if !look.is_enabled && look.lag_bytes.is_some() {
            self.enable().await?;
        }
        Ok(look)
    }

    /// Waits until the target has applied all that the source has committed so far.
    ///
    /// # Errors
    /// [`Error::Refused`] if that takes too long.
    pub async fn catch_up(self, within: Duration) -> Result<(), Error> {
        let deadline = Instant::now() + within;
        // No commit ends at the mark. So whatever the worker receives from there on follows all earlier
        // transactions, which it has applied by then.
        let mark = mark(self.source).await?.to_string();
        let has_passed = "
            EXISTS (SELECT FROM pg_stat_subscription WHERE subname = $1 AND relid IS NULL AND received_lsn >= $2::pg_lsn
                AND NOT EXISTS (SELECT FROM pg_subscription_rel WHERE srsubid = subid AND srsubstate NOT IN ('s', 'r')))";
        let has_stopped = format!("SELECT NOT subenabled FROM {SUBSCRIPTIONS} WHERE subname = $1");
        while !self.target.value::<bool>(has_passed, &[self.name, &mark]).await? {
            if self.target.value(&has_stopped, &[self.name]).await? {
                return Err(Error::Refused(format!(
                    "{} cannot apply a change: `quorate status` names the log file with the reason",
                    self.target.server.name
                )));
            } else if Instant::now() > deadline {
                return Err(Error::Refused(format!(
                    "{} did not catch up within {} s: try again when its lag is small",
                    self.target.server.name,
                    within.as_secs()
                )));
            }
            sleep(CATCH_UP_LOOK).await;
        }
        Ok(())
    }
}

impl Watch {
    /// Whether the stream keeps failing. A failing copy of one table leaves the main worker running.
    fn see(&mut self, look: &Status, now: Instant) -> bool {
        let has_failed =
            self.errors.replace(look.errors).is_some_and(|before| before < look.errors);
        self.failed = has_failed.then_some(now).or(self.failed);
        self.idle_since = (!look.has_worker).then(|| self.idle_since.unwrap_or(now));
        let is_recent = self.failed.is_some_and(|at| now - at < WORKER_WAIT);
        is_recent && (look.copying > 0 || !look.has_worker)
            || self.idle_since.is_some_and(|since| now - since > WORKER_WAIT)
    }
}

/// Flushes a server's WAL, and returns a position after all its commits so far.
///
/// # Errors
/// Any [`Error`].
pub async fn mark(db: &Session) -> Result<Lsn, Error> {
    db.value("pg_logical_emit_message(true, 'quorate', '') - '0/0'", &[]).await.map(Lsn)
}

/// Stops a subscription.
///
/// # Errors
/// Any [`Error`].
pub async fn disable(target: &Session, name: &str) -> Result<(), Error> {
    target.batch(&format!("ALTER SUBSCRIPTION {name} DISABLE")).await
}

/// Creates a slot that begins now. That waits for all running transactions of the server.
///
/// # Errors
/// Any [`Error`].
pub async fn create_slot(source: &Session, name: &str) -> Result<(), Error> {
    match source
        .run("SELECT FROM pg_create_logical_replication_slot($1, 'pgoutput')", &[name])
        .await
    {
        Err(error) if error.is_busy() => Err(Error::Refused(format!(
            "a long transaction on {} keeps a slot from being created: end it, or try again later",
            source.server.name
        ))),
        created => created.map(drop),
    }
}

/// Drops the slots of a server whose names begin with `prefix`, except some.
///
/// # Errors
/// Any [`Error`].
pub async fn drop_slots(db: &Session, prefix: &str, kept: &[&str]) -> Result<(), Error> {
    let ours = "FROM pg_replication_slots WHERE starts_with(slot_name, $1) AND slot_name <> ALL (string_to_array($2, ' '))";
    let kept = kept.join(" ");
    let deadline = Instant::now() + WORKER_WAIT;
    let end_readers = format!("SELECT count(pg_terminate_backend(active_pid)) > 0 {ours}");
    while db.value(&end_readers, &[prefix, &kept]).await? && Instant::now() < deadline {
        sleep(CATCH_UP_LOOK).await;
    }
    db.run(&format!("SELECT pg_drop_replication_slot(slot_name) {ours}"), &[prefix, &kept])
        .await
        .map(drop)
}

/// Drops the subscriptions of a database whose names begin with `prefix`, except some. Their sources
/// need not be reachable.
///
/// # Errors
/// Any [`Error`].
pub async fn drop_subscriptions(db: &Session, prefix: &str, kept: &[&str]) -> Result<(), Error> {
    let ours =
        format!("SELECT quote_ident(subname) FROM {SUBSCRIPTIONS} WHERE starts_with(subname, $1)");
    for name in db.list::<String>(&ours, &[prefix]).await? {
        if !kept.contains(&name.as_str()) {
            disable(db, &name).await?;
            timeouts::end_exemption(db, &name).await?;
            db.batch(&format!("ALTER SUBSCRIPTION {name} SET (slot_name = NONE)")).await?;
            db.batch(&format!("DROP SUBSCRIPTION {name}")).await?;
        }
    }
    Ok(())
}

/// The problem of a failing stream, and its remedy. PostgreSQL reports the cause only in the target's
/// log file, with rows' values. So this takes only the table from a file of this node.
pub fn failure(target: &Session, log_file: &Path) -> String {
    let server = &target.server.name;
    if !target.server.is_local() {
        return format!("{server} does not apply the changes: its log file has the reason");
    }
    let tail = || {
        let mut file = std::fs::File::open(log_file).ok()?;
        let mut bytes = Vec::new();
        file.seek(SeekFrom::Start(file.metadata().ok()?.len().saturating_sub(LOG_TAIL_BYTES)))
            .ok()?;
        file.take(LOG_TAIL_BYTES).read_to_end(&mut bytes).ok()?;
        failing_table(&String::from_utf8_lossy(&bytes)).map(|table| format!(" of table {table}"))
    };
    let table = tail().unwrap_or_default();
    format!("{server} does not apply the changes{table}: {} has the reason", log_file.display())
}

fn failing_table(log: &str) -> Option<&str> {
    // An error within a function has a context of several lines.
    let is_of_worker = |line: &&str| {
        line.contains("] logical replication") || line.starts_with("\tprocessing remote data")
    };
    for line in log.lines().rev().filter(is_of_worker) {
        let named = line
            .split_once("replication target relation \"")
            .or(line.split_once("CONTEXT:  COPY "));
        if named.is_some() || line.contains("ERROR:") {
            return named?.1.split(['"', ',']).next();
        }
    }
    None
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_table_of_the_last_error_leaves_the_log_file() {
        let line = |text: &str| format!("12:00 [7] logical replication worker {text}\n");
        let log =
            line("ERROR:  duplicate key") + &line("CONTEXT:  COPY orders, line 1: \"secret\"");
        assert_eq!(failing_table(&log), Some("orders"));
        let nested = line(
            "CONTEXT:  SQL function\n\tprocessing remote data for replication target relation \"s.t\"",
        );
        assert_eq!(failing_table(&nested), Some("s.t"));
        assert_eq!(failing_table(&(log + &line("ERROR:  could not connect"))), None);
    }

    #[test]
    fn a_stream_fails_until_its_worker_stays() {
        let mut watch = Watch::default();
        let begun = Instant::now();
        let looks = [(0, 3, false), (1, 4, false), (2, 4, true), (20, 4, false), (40, 4, false)];
        let seen = looks.map(|(second, errors, has_worker)| {
            watch.see(
                &Status { errors, has_worker, ..Status::default() },
                begun + Duration::from_secs(second),
            )
        });
        assert_eq!(seen, [false, true, false, false, true]);
    }
}
