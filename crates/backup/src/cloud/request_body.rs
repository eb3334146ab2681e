//! A request's body that shows its progress, so that a slow upload is not taken for a dead one.

use std::pin::{Pin, pin};
use std::sync::Arc;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use bytes::Bytes;
use hyper::body::{Body, Frame, SizeHint};
use object_store::client::{HttpError, HttpRequestBody};
use tokio::sync::Notify;

use crate::limits::CHUNK;

/// Hands out its bytes in chunks. The connection takes the next one when it has room.
#[derive(Debug)]
pub(super) struct RequestBody {
    current: Bytes,
    rest: HttpRequestBody,
    taken: Arc<Notify>,
}

impl RequestBody {
    pub(super) fn new(rest: HttpRequestBody, taken: Arc<Notify>) -> Self {
        Self { current: Bytes::new(), rest, taken }
    }
}

/// Waits for an answer; `None` once no chunk was taken for so long.
pub(super) async fn unless_stalled<T>(
    taken: &Notify,
    limit: Duration,
    answer: impl Future<Output = T>,
) -> Option<T> {
    let mut answer = pin!(answer);
    loop {
        tokio::select! {
            answer = &mut answer => return Some(answer),
            moved = tokio::time::timeout(limit, taken.notified()) => moved.ok()?,
        }
    }
}

impl Body for RequestBody {
    type Data = Bytes;
    type Error = HttpError;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, HttpError>>> {
        while self.current.is_empty() {
            match ready!(Pin::new(&mut self.rest).poll_frame(context)) {
                Some(Ok(frame)) => self.current = frame.into_data().unwrap_or_default(),
                end => return Poll::Ready(end),
            }
        }
        self.taken.notify_one();
        let bytes = self.current.len().min(CHUNK);
        Poll::Ready(Some(Ok(Frame::data(self.current.split_to(bytes)))))
    }

    fn is_end_stream(&self) -> bool {
        self.current.is_empty() && self.rest.is_end_stream()
    }

    fn size_hint(&self) -> SizeHint {
        SizeHint::with_exact(self.current.len() as u64 + self.rest.size_hint().lower())
    }
}

#[cfg(test)]
mod tests {
    use http_body_util::BodyExt;

    use super::*;

    #[tokio::test]
    async fn only_an_upload_that_stands_still_is_given_up() {
        let (taken, limit) = (Arc::new(Notify::new()), Duration::from_millis(500));
        let mut body = RequestBody::new(vec![0; 40 * CHUNK].into(), Arc::clone(&taken));
        let slow = async {
            while body.frame().await.is_some() {
                tokio::time::sleep(limit / 20).await;
            }
        };
        assert_eq!(unless_stalled(&taken, limit, slow).await, Some(()));
        assert_eq!(unless_stalled(&taken, limit, std::future::pending::<()>()).await, None);
    }
}
