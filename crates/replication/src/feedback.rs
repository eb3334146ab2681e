//! Passes a standby's feedback on, and thins out the reports that no commit waits for.
//!
//! A standby reports three times for each commit: its write, its flush and its replay. Each report
//! wakes every process on its way. The WAL sender needs none of them at once, because the aggregator
//! has the positions already, and most clusters' commits wait for no write. Of such reports within
//! [`limits::FEEDBACK_BATCH`], only the last one is passed on.

use std::pin::Pin;

use bytes::BytesMut;
use quorate_wire::replication::StatusUpdate;
use tokio::io::{AsyncWrite, AsyncWriteExt};
use tokio::time::{Instant, Sleep, sleep_until};

use crate::{Error, limits};

/// The stream towards the WAL sender.
pub(crate) struct Feedback<W> {
    to: W,
    /// The newest report that was not passed on.
    held: Option<StatusUpdate>,
    /// Ends when the next report may pass.
    pause: Pin<Box<Sleep>>,
}

impl<W: AsyncWrite + Unpin> Feedback<W> {
    pub(crate) fn new(to: W) -> Self {
        Self { to, held: None, pause: Box::pin(sleep_until(Instant::now())) }
    }

    /// Takes a report in place of those before it.
    pub(crate) fn hold(&mut self, update: StatusUpdate) {
        self.held = Some(update);
    }

    /// Passes on a report in place of one that is held.
    pub(crate) async fn replace(&mut self, report: &[u8]) -> Result<(), Error> {
        self.held = None;
        self.pass(report).await
    }

    /// Resolves when [`Self::pass`] must be called. Cancel safe.
    pub(crate) async fn due(&mut self) {
        match self.held {
            Some(_) => self.pause.as_mut().await,
            None => std::future::pending().await,
        }
    }

    /// Passes on the report that is held, and then these bytes.
    pub(crate) async fn pass(&mut self, bytes: &[u8]) -> Result<(), Error> {
        const DOING: &str = "passing a standby's feedback";
        if let Some(update) = self.held.take() {
            let mut message = BytesMut::new();
            update.put(&mut message);
            self.to.write_all(&message).await.map_err(Error::io(DOING))?;
            self.pause.as_mut().reset(Instant::now() + limits::FEEDBACK_BATCH);
        }
        self.to.write_all(bytes).await.map_err(Error::io(DOING))?;
        self.to.flush().await.map_err(Error::io(DOING))
    }
}

#[cfg(test)]
mod tests {
    use quorate_core::Lsn;

    use super::*;

    fn report(flush: u64) -> StatusUpdate {
        StatusUpdate { flush: Lsn(flush), ..StatusUpdate::default() }
    }

    #[tokio::test]
    async fn the_last_report_of_a_batch_passes_before_any_other_message() -> Result<(), Error> {
        let mut feedback = Feedback::new(Vec::new());
        feedback.hold(report(1));
        let began = Instant::now();
        feedback.pass(&[]).await?;
        feedback.hold(report(2));
        feedback.hold(report(3));
        feedback.due().await;
        assert!(began.elapsed() >= limits::FEEDBACK_BATCH);
        feedback.pass(b"other").await?;
        let mut expected = BytesMut::new();
        report(1).put(&mut expected);
        report(3).put(&mut expected);
        assert_eq!(feedback.to, [&expected[..], b"other"].concat());
        Ok(())
    }
}
