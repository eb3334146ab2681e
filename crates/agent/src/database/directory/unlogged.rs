//! The steps that keep unlogged tables over a clean restart. None may keep a server from starting.

use quorate_postgres::{Error, read_control_data, unlogged_files};

use super::DataDirectory;

impl DataDirectory {
    /// Before a start.
    pub(in crate::database) async fn keep_unlogged(&self, control: &quorate_postgres::ControlData) {
        // The other version's server has written the tables since this one stopped.
        if self.cluster.borrow().authority.is_switching_version() {
            return self.discard_unlogged().await;
        }
        log(Box::pin(unlogged_files::keep(&self.options, control)).await);
    }

    /// Before a start that ends in a promotion.
    pub(in crate::database) async fn keep_and_arm_unlogged(&self) -> Result<(), Error> {
        self.keep_unlogged(&read_control_data(&self.options).await?).await;
        self.arm_unlogged().await;
        Ok(())
    }

    /// Before a promotion.
    pub(in crate::database) async fn arm_unlogged(&self) {
        log(Box::pin(unlogged_files::arm(&self.options)).await);
    }

    /// After a promotion, or once another node writes.
    pub(crate) async fn discard_unlogged(&self) {
        if let Err(error) = unlogged_files::discard(&self.options).await {
            tracing::warn!(%error, "cannot remove former files of unlogged tables");
        }
    }
}

fn log(result: Result<(), Error>) {
    if let Err(error) = result {
        tracing::warn!(%error, "cannot keep the unlogged tables, so they will be empty");
    }
}
