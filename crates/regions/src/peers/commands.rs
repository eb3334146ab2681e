//! Commands about peers: slots, removals, comparisons and drills.

use std::time::Duration;

use quorate_core::region::slot_of;

use crate::Error;
use crate::home::Admin;

/// A joining region has nothing to send yet. With a slot, PostgreSQL would decode all loaded rows once for
/// each peer, write them to disk, and keep their WAL.
const IS_LOADING: &str = "
    SELECT to_json(stage = 'joining' AND NOT EXISTS (SELECT FROM quorate.progress WHERE heard > 0)
        AND EXISTS (SELECT FROM quorate.exchanged WHERE relid NOT IN (SELECT relid FROM quorate.loaded)))
    FROM quorate.home";

impl Admin {
    /// Creates a peer's slot unless a usable one exists. The peer notices a new slot, and copies what
    /// it has missed. Waits for running transactions.
    ///
    /// # Errors
    /// [`Error::Sql`], [`Error::Busy`], [`Error::Local`].
    pub async fn keep_slot(&self, peer: &str) -> Result<(), Error> {
        let slot = slot_of(peer);
        let sql =
            "SELECT to_json(wal_status = 'lost' OR to_json(s) ->> 'conflicting' = 'true' IS TRUE)
                   FROM pg_replication_slots s WHERE slot_name = $1::text";
        match self.json::<Option<bool>>(sql, &[&slot]).await? {
            Some(false) => return Ok(()),
            Some(true) => self.drop_slot(peer).await?,
            None => {}
        }
        if self.json(IS_LOADING, &[]).await? {
            return Ok(());
        }
        let announce = "UPDATE quorate.region SET slot_made = quorate.micros(clock_timestamp())
                        WHERE name = $1 AND heir IS NULL AND (SELECT stage FROM quorate.home) <> 'removed'";
        if self.0.execute(announce, &[&peer]).await? > 0 {
            let create = "SELECT set_config('lock_timeout', '0', true),
                              pg_create_logical_replication_slot($1::text, 'pgoutput')";
            self.0.execute(create, &[&slot]).await?;
        }
        Ok(())
    }

    /// Drops a peer's slot, if it exists.
    ///
    /// # Errors
    /// [`Error::Sql`], [`Error::Local`].
    pub async fn drop_slot(&self, peer: &str) -> Result<(), Error> {
        let sql =
            "SELECT pg_terminate_backend(active_pid, 5000), pg_drop_replication_slot(slot_name)
                   FROM pg_replication_slots WHERE slot_name = $1::text";
        self.0.execute(sql, &[&slot_of(peer)]).await?;
        Ok(())
    }

    /// Begins to remove a region for good. `heir` then owns its rows. The other regions learn of the
    /// removal from this one.
    ///
    /// # Errors
    /// [`Error::Refused`] if the names do not fit.
    pub async fn remove(&self, name: &str, heir: &str) -> Result<(), Error> {
        let sql = "UPDATE quorate.region SET heir = $2, removal = coalesce(removal, 'announced')
                   WHERE name = $1 AND coalesce(heir, $2) = $2 AND $2 <> $1 AND $2 IN (
                       SELECT name FROM quorate.home WHERE stage <> 'removed'
                       UNION SELECT name FROM quorate.region WHERE heir IS NULL)";
        if self.0.execute(sql, &[&name, &heir]).await? == 0 {
            return Err(Error::Refused(format!(
                "cannot remove {name} with the heir {heir}: name another region from `quorate \
                 region status`, and choose an heir among the remaining regions"
            )));
        }
        Ok(())
    }

    /// Starts a comparison with each peer now, without pauses. Returns the server's time in
    /// milliseconds.
    ///
    /// # Errors
    /// [`Error::Sql`], [`Error::Local`].
    pub async fn compare_now(&self) -> Result<u64, Error> {
        let now = self.json("SELECT to_json(quorate.micros(now()) / 1000)", &[]).await?;
        self.0.batch_execute("UPDATE quorate.progress SET compare_at = '-infinity'").await?;
        Ok(now)
    }

    /// Cuts this region off from all others for a time, as a partition would. Zero ends the cut.
    ///
    /// # Errors
    /// [`Error::Sql`], [`Error::Local`].
    pub async fn cut(&self, time: Duration) -> Result<(), Error> {
        let sql = "UPDATE quorate.home SET cut_until = now() + make_interval(secs => $1)";
        self.0.execute(sql, &[&time.as_secs_f64()]).await?;
        Ok(())
    }
}
