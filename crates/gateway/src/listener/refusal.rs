//! Why a login fails, and how the gateway ends a client's connection.

use bytes::BufMut;
use quorate_wire::backend::Report;
use tokio::time::timeout;

use crate::net::buffered_socket::End;
use crate::{Error, limits};

/// Why a login failed.
pub(crate) enum Refused {
    /// The client gets this error.
    Report(Box<Report>),
    /// The same for a client that wants another gateway, which is not worth a line in the log.
    PassedOver(Box<Report>),
    /// The connection failed.
    Broken(Error),
}

impl From<Report> for Refused {
    fn from(report: Report) -> Self {
        Refused::Report(Box::new(report))
    }
}

impl From<Box<Report>> for Refused {
    fn from(report: Box<Report>) -> Self {
        Refused::Report(report)
    }
}

/// Sends a final error, if the client still reads, and closes the connection.
pub(crate) async fn say(end: &mut End, report: &Report) {
    end.out.put_slice(&report.encode());
    let said = async {
        end.drain().await?;
        std::future::poll_fn(|cx| end.io.poll_shutdown(cx)).await?;
        // If the client's bytes were unread, the kernel would reset the connection, and the client
        // might never see the error.
        while end.fill().await? > 0 {
            end.stash.clear();
        }
        std::io::Result::Ok(())
    };
    if !matches!(timeout(limits::GOODBYE_WAIT, said).await, Ok(Ok(()))) {
        tracing::debug!(code = report.code, "a client disconnected before getting its last error");
    }
}

/// Closes the connection as PostgreSQL does: over TLS, with a close_notify alert. Without this,
/// libpq reports its cancel request as failed.
pub(super) async fn close(end: &mut End) {
    let closing = async {
        end.drain().await?;
        std::future::poll_fn(|cx| end.io.poll_shutdown(cx)).await
    };
    if !matches!(timeout(limits::GOODBYE_WAIT, closing).await, Ok(Ok(()))) {
        tracing::debug!("a client disconnected before the gateway closed its connection");
    }
}
