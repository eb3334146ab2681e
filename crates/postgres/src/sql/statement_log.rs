//! Keeps Quorate's periodic queries out of PostgreSQL's log, where they would bury the clients'.
//!
//! Only a superuser may change these parameters, so they are settings of role `quorate`. None of
//! them hides an error or a warning, which the gate needs (R29).

use super::Admin;
use crate::base::Error;

/// The parameters that log successful statements, and the values that turn them off.
pub(super) const OFF: [(&str, &str); 5] = [
    ("log_statement", "none"),
    ("log_duration", "off"),
    ("log_min_duration_statement", "-1"),
    ("log_min_duration_sample", "-1"),
    ("log_transaction_sample_rate", "0"),
];

/// The names of the role's settings, as an array.
const NAMES: &str = "ARRAY(SELECT split_part(unnest(setconfig), '=', 1) FROM pg_db_role_setting \
     WHERE setdatabase = 0 AND setrole = to_regrole('quorate'))";

/// The same for its settings in the session's database, which take precedence.
const NAMES_IN_DATABASE: &str = "ARRAY(SELECT split_part(unnest(setconfig), '=', 1) \
     FROM pg_db_role_setting JOIN pg_database d ON d.oid = setdatabase \
     WHERE datname = current_database() AND setrole = to_regrole('quorate'))";

/// An expression: whether the role has a value for each parameter.
pub(super) fn is_set() -> String {
    format!("{NAMES} @> '{{{}}}'", OFF.map(|(name, _)| name).join(","))
}

/// One line for a superuser that adds the missing values. An operator's own values stay.
pub(crate) fn set() -> String {
    let steps = OFF.map(|(name, value)| {
        format!(
            "IF '{name}' <> ALL (known) THEN ALTER ROLE quorate SET {name} = '{value}'; END IF;"
        )
    });
    format!("DO $$ DECLARE known text[] := {NAMES}; BEGIN {} END $$", steps.join(" "))
}

impl Admin {
    /// Replaces all sessions if one is logged only because it is older than the role's settings.
    ///
    /// # Errors
    /// [`Error::Connect`], [`Error::Sql`].
    pub async fn renew_logged_sessions(&self) -> Result<(), Error> {
        let is_outdated = OFF.map(|(name, value)| {
            format!(
                "'{name}={value}' = ANY (rolconfig) AND current_setting('{name}') <> '{value}' \
                 AND '{name}' <> ALL ({NAMES_IN_DATABASE})"
            )
        });
        let is_outdated = is_outdated.join(" OR ");
        let sql = format!("SELECT FROM pg_roles WHERE rolname = session_user AND ({is_outdated})");
        if !self.questions.ask("list settings of role quorate", &sql).await?.rows.is_empty() {
            self.renew_sessions();
        }
        Ok(())
    }
}
