//! Error responses.

use axum::Json;
use axum::http::{HeaderValue, StatusCode, header};
use axum::response::{IntoResponse, Response};
use quorate_api::ErrorBody;

/// An error response: a status and a sentence with the reason and what to do.
pub struct Problem(pub StatusCode, pub String);

impl Problem {
    /// 401: the token is missing or wrong.
    pub fn unauthorized(because: &str) -> Self {
        Self(StatusCode::UNAUTHORIZED, because.to_owned())
    }

    /// 403: the request came from another website, or without TLS.
    pub fn forbidden(because: &str) -> Self {
        Self(StatusCode::FORBIDDEN, because.to_owned())
    }

    /// 413: the request is too large.
    pub fn too_large(because: impl Into<String>) -> Self {
        Self(StatusCode::PAYLOAD_TOO_LARGE, because.into())
    }

    /// 429: too many attempts, try again later.
    pub fn too_many(because: impl Into<String>) -> Self {
        Self(StatusCode::TOO_MANY_REQUESTS, because.into())
    }

    /// The sentence for people.
    pub fn sentence(&self) -> &str {
        &self.1
    }
}

impl IntoResponse for Problem {
    fn into_response(self) -> Response {
        let mut response = (self.0, Json(ErrorBody { error: self.1 })).into_response();
        if self.0 == StatusCode::UNAUTHORIZED {
            let bearer = HeaderValue::from_static("Bearer");
            response.headers_mut().insert(header::WWW_AUTHENTICATE, bearer);
        }
        response
    }
}

/// 409: the state of the cluster does not allow the request.
pub fn refused(because: impl Into<String>) -> Problem {
    Problem(StatusCode::CONFLICT, because.into())
}

/// 503: the request may succeed later.
pub fn unavailable(because: impl Into<String>) -> Problem {
    Problem(StatusCode::SERVICE_UNAVAILABLE, because.into())
}
