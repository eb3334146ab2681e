//! Resets a `synchronous_commit` of `ALTER SYSTEM` with which commits wait for no standby.

use super::Admin;
use crate::base::Error;

const IS_LOW: &str = "SELECT FROM pg_show_all_file_settings() \
    WHERE lower(name) = 'synchronous_commit' AND sourcefile LIKE '%/postgresql.auto.conf' \
    AND lower(setting) IN ('local', 'off', 'false', 'no', '0')";

impl Admin {
    /// Returns whether there was such a setting. A reload gives it to sessions that are open already,
    /// so the gateways cannot raise it for their clients.
    ///
    /// # Errors
    /// [`Error::Connect`], [`Error::Sql`].
    pub async fn reset_low_synchronous_commit(&self) -> Result<bool, Error> {
        const ACTION: &str = "reset a synchronous_commit that waits for no standby";
        let superuser = self.superuser().await;
        if superuser.ask(ACTION, IS_LOW).await?.rows.is_empty() {
            return Ok(false);
        }
        superuser.ask(ACTION, "ALTER SYSTEM RESET synchronous_commit").await?;
        superuser.ask(ACTION, "SELECT pg_reload_conf()").await?;
        Ok(true)
    }
}
