//! Makes the database of a restored region an ordinary one.

use crate::Error;
use crate::home::Admin;

/// The schema that keeps the parked rows and the conflicts, if there were any.
pub const FORMER_SCHEMA: &str = "quorate_former";

impl Admin {
    /// Removes Quorate's triggers, its schema and the peers' logins, and gives sequences their own
    /// increments again. Returns whether [`FORMER_SCHEMA`] has rows.
    ///
    /// # Errors
    /// [`Error::Sql`], [`Error::Local`]. Nothing has changed then.
    pub async fn dissolve(&self) -> Result<bool, Error> {
        if self.is_installed().await? {
            self.0.batch_execute(include_str!("sql/install/dissolve.sql")).await?;
        }
        self.json("SELECT to_json(to_regnamespace($1) IS NOT NULL)", &[&FORMER_SCHEMA]).await
    }
}
