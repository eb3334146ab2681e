//! Resets settings of roles, databases and `ALTER SYSTEM` that hide warnings from the log.

use quorate_core::log_level::TOO_HIGH;

use super::{Admin, need};
use crate::base::Error;

/// Lists the objects with such a setting, as `ALTER` names them. The regions' applier is exempt: its
/// errors have row values, and its commits do not wait for standbys anyway.
const OWNERS: &str = "\
SELECT concat('ROLE ', coalesce(quote_ident(rolname), 'ALL'), ' IN DATABASE ' || quote_ident(datname))
FROM pg_db_role_setting LEFT JOIN pg_roles r ON r.oid = setrole
  LEFT JOIN pg_database d ON d.oid = setdatabase
WHERE EXISTS (SELECT FROM unnest(setconfig) pair WHERE pair ~* '^log_min_messages=.*:levels')
  AND rolname IS DISTINCT FROM 'quorate_apply'
UNION ALL SELECT 'SYSTEM' WHERE current_setting('log_min_messages') ~* ':levels'";

impl Admin {
    /// Resets each `log_min_messages` above `warning`. `on_reset` gets each statement that succeeded.
    ///
    /// # Errors
    /// [`Error::Connect`], [`Error::Sql`]. The other settings are reset nevertheless.
    pub async fn reset_log_levels(&self, on_reset: impl Fn(&str)) -> Result<(), Error> {
        const ACTION: &str = "reset a log_min_messages that hides warnings";
        // As whole words, because the value may be a list.
        let sql = OWNERS.replace(":levels", &format!(r"\m({})\M", TOO_HIGH.join("|")));
        let mut result = Ok(());
        for row in self.questions.ask("look up log_min_messages", &sql).await?.rows {
            let owner: String = need(&row, 0, "a role")?;
            let reset = format!("ALTER {owner} RESET log_min_messages");
            let superuser = self.superuser().await;
            if let Err(error) = superuser.ask(ACTION, &reset).await {
                result = Err(error);
                continue;
            }
            on_reset(&reset);
            superuser.ask(ACTION, "SELECT pg_reload_conf()").await?;
            // A session keeps the value that its role or database had.
            self.questions.renew();
        }
        result
    }
}
