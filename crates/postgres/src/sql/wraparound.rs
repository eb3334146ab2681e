//! How many transaction IDs are left.

use quorate_core::status::Wraparound;

use super::{Admin, is_true, need};
use crate::base::Error;

/// PostgreSQL stops assigning IDs at this age of the oldest one: 3 million before 2^31 - 1.
const STOP_AGE: u64 = (1 << 31) - 1 - 3_000_000;

/// The oldest ID of any database, and what keeps `VACUUM` from freezing half of that age.
const SQL: &str = "\
SELECT greatest(ids, multixacts), multixacts > ids, datname,
  (SELECT who FROM (
      SELECT format('replication slot %s', slot_name), greatest(age(xmin), age(catalog_xmin))
        FROM pg_replication_slots
      UNION ALL SELECT format('prepared transaction %L in database %I', left(gid, 64), database),
        age(transaction) FROM pg_prepared_xacts
      UNION ALL SELECT format('PostgreSQL process %s (%s)', pid, backend_type),
        greatest(age(backend_xmin), age(backend_xid)) FROM pg_stat_activity
    ) AS holders (who, held) WHERE held > ids / 2
    ORDER BY who ~ '^replication slot quorate_anchor', held DESC, who DESC LIMIT 1)
FROM (SELECT datname, age(datfrozenxid) AS ids, mxid_age(datminmxid) AS multixacts
      FROM pg_database WHERE datconnlimit <> -2) AS databases
ORDER BY 1 DESC, datname LIMIT 1";

impl Admin {
    /// How far the server is from refusing new transaction IDs or multixacts.
    ///
    /// # Errors
    /// [`Error::Connect`], [`Error::Sql`], [`Error::Unreadable`].
    pub async fn wraparound(&self) -> Result<Wraparound, Error> {
        let row = self.questions.row("report the age of its oldest transaction ID", SQL).await?;
        Ok(Wraparound {
            left: STOP_AGE.saturating_sub(need(&row, 0, "an age")?),
            multixacts: is_true(&row, 1),
            database: need(&row, 2, "a database")?,
            holder: row.get(3).map(str::to_owned),
        })
    }
}
