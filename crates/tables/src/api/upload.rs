//! Receives the bodies of requests, before their signatures can be checked.
//!
//! A client may stall at any byte. So a body reserves no memory until it has outgrown
//! [`limits::UPLOAD_SMALL_BYTES`], and small requests never wait for other uploads. Larger bodies
//! reserve memory in one of two budgets, so that a few huge ones cannot keep ordinary items out.

use bytes::Bytes;
use http_body_util::BodyExt;
use hyper::body::{Body, Incoming};
use quorate_dynamodb::limits::REQUEST_BYTES_MAX;
use quorate_dynamodb::{Error, Kind};
use tokio::sync::{Semaphore, SemaphorePermit};
use tokio::time::{Instant, timeout_at};

use crate::limits;

/// The remaining memory for bodies, in bytes.
pub(super) struct Uploads {
    medium: Semaphore,
    large: Semaphore,
}

/// A complete body.
#[derive(Default)]
pub(super) struct Upload<'a> {
    pub(super) bytes: Vec<u8>,
    /// Dropping the reservation lets other uploads continue.
    pub(super) reservation: Option<SemaphorePermit<'a>>,
}

impl Uploads {
    pub(super) fn new() -> Self {
        let budget = || Semaphore::new(limits::UPLOADS_BYTES_MAX);
        Self { medium: budget(), large: budget() }
    }

    pub(super) async fn receive(&self, mut body: Incoming) -> Result<Upload<'_>, Error> {
        let declared = body.size_hint().upper().map(|bytes| bytes as usize);
        if declared > Some(REQUEST_BYTES_MAX) {
            return Err(too_large());
        }
        let deadline = Instant::now() + limits::CLIENT_WAIT;
        let (mut upload, mut reserved) = (Upload::default(), limits::UPLOAD_SMALL_BYTES);
        while let Some(part) = next_part(&mut body, deadline).await? {
            let length = upload.bytes.len() + part.len();
            if length > REQUEST_BYTES_MAX {
                return Err(too_large());
            }
            if length > reserved {
                // Only holders of the medium budget wait for the large one, so no cycle can form.
                let (budget, most) = match declared.unwrap_or(length) {
                    ..=limits::UPLOAD_MEDIUM_BYTES => (&self.medium, limits::UPLOAD_MEDIUM_BYTES),
                    _ => (&self.large, REQUEST_BYTES_MAX),
                };
                reserved = declared.unwrap_or(most);
                let room = timeout_at(deadline, budget.acquire_many(reserved as u32)).await;
                upload.reservation = room.map_err(|_| crowded())?.ok();
                upload.bytes.reserve_exact(declared.unwrap_or(length) - upload.bytes.len());
            }
            upload.bytes.extend_from_slice(&part);
        }
        Ok(upload)
    }
}

/// `None` at the end of the body.
async fn next_part(body: &mut Incoming, deadline: Instant) -> Result<Option<Bytes>, Error> {
    let deadline = deadline.min(Instant::now() + limits::UPLOAD_SILENCE_MAX);
    match timeout_at(deadline, body.frame()).await {
        Ok(None) => Ok(None),
        Ok(Some(Ok(frame))) => Ok(Some(frame.into_data().unwrap_or_default())),
        Ok(Some(Err(_))) => {
            Err(Error::new(Kind::Serialization, "the request's body is incomplete: send it again"))
        }
        Err(_) => Err(Error::new(
            Kind::ServiceUnavailable,
            "the request's body arrived too slowly. The request changed nothing: send it again",
        )),
    }
}

fn too_large() -> Error {
    let most = REQUEST_BYTES_MAX >> 20;
    Error::new(Kind::RequestTooLarge, format!("the request is over {most} MB: split it"))
}

fn crowded() -> Error {
    let message =
        "this node receives too many large requests. This request changed nothing: try again";
    Error::new(Kind::Throttling, message)
}
