//! The HTTP client of `object_store`: HTTP/1.1 over the TLS stack of the rest of Quorate.
//!
//! It trusts the system's CA roots, follows no redirect and uses no proxy.

use std::error::Error;
use std::io;
use std::sync::{Arc, OnceLock};

use async_trait::async_trait;
use http_body_util::{BodyExt, Limited, StreamBody};
use hyper::body::Incoming;
use hyper::header::{CONTENT_LENGTH, HeaderValue, USER_AGENT};
use hyper::{Method, Response};
use hyper_rustls::{HttpsConnector, HttpsConnectorBuilder};
use hyper_util::client::legacy::Client;
use hyper_util::client::legacy::connect::HttpConnector as TcpConnector;
use hyper_util::rt::{TokioExecutor, TokioTimer};
use object_store::ClientOptions;
use object_store::client::{
    HttpClient, HttpConnector, HttpError, HttpErrorKind, HttpRequest, HttpResponse,
    HttpResponseBody, HttpService,
};
use quorate_sql::tls::{Roots, Verify};
use tokio::time::{Duration, timeout};

use super::failure::{STATUS, passing_code};
use super::request_body::{RequestBody, unless_stalled};
use crate::limits::{
    ANSWER_BYTES_MAX, CONNECT_MAX, CONNECTION_IDLE_MAX, CONNECTIONS_IDLE, SEND_BUFFER_BYTES,
    STORE_SILENT_MAX, UPLOAD_RATE_MIN,
};

/// Gives every store of this process the same pool of connections.
#[derive(Debug)]
pub(super) struct Http;

#[derive(Debug)]
struct Pool(Client<HttpsConnector<TcpConnector>, RequestBody>);

impl HttpConnector for Http {
    fn connect(&self, _: &ClientOptions) -> object_store::Result<HttpClient> {
        static CLIENT: OnceLock<HttpClient> = OnceLock::new();
        if let Some(client) = CLIENT.get() {
            return Ok(client.clone());
        }
        let failed = |e| object_store::Error::Generic { store: "TLS", source: Box::new(e) };
        let pool = Pool::new().map_err(failed)?;
        Ok(CLIENT.get_or_init(|| HttpClient::new(pool)).clone())
    }
}

impl Pool {
    fn new() -> io::Result<Self> {
        let tls =
            Roots::system("the system's store or SSL_CERT_FILE").client_config(Verify::Full)?;
        let mut tcp = TcpConnector::new();
        tcp.enforce_http(false);
        tcp.set_nodelay(true);
        tcp.set_connect_timeout(Some(CONNECT_MAX));
        let connector = HttpsConnectorBuilder::new().with_tls_config(tls);
        let connector = connector.https_or_http().enable_http1().wrap_connector(tcp);
        let mut client = Client::builder(TokioExecutor::new());
        client.pool_timer(TokioTimer::new()).pool_idle_timeout(CONNECTION_IDLE_MAX);
        Ok(Self(client.pool_max_idle_per_host(CONNECTIONS_IDLE).build(connector)))
    }
}

#[async_trait]
impl HttpService for Pool {
    async fn call(&self, mut request: HttpRequest) -> Result<HttpResponse, HttpError> {
        let bytes = request.body().content_length();
        // Stores want a length also where the body is empty.
        if matches!(*request.method(), Method::PUT | Method::POST) {
            request.headers_mut().entry(CONTENT_LENGTH).or_insert(bytes.into());
        }
        let agent = HeaderValue::from_static(concat!("quorate/", env!("CARGO_PKG_VERSION")));
        request.headers_mut().insert(USER_AGENT, agent);
        let buffered = (bytes as u64).min(SEND_BUFFER_BYTES);
        let limit = STORE_SILENT_MAX + Duration::from_secs(buffered / UPLOAD_RATE_MIN);
        let is_listing =
            |query: &str| query.split('&').any(|it| ["list-type=2", "comp=list"].contains(&it));
        let is_download =
            request.method() == Method::GET && !request.uri().query().is_some_and(is_listing);
        let taken = Arc::default();
        let request = request.map(|body| RequestBody::new(body, Arc::clone(&taken)));
        match unless_stalled(&taken, limit, self.0.request(request)).await {
            Some(Ok(response)) if is_download && response.status().is_success() => {
                Ok(limited(response))
            }
            Some(Ok(response)) => whole(limited(response)).await,
            Some(Err(e)) if e.is_connect() => Err(HttpError::new(HttpErrorKind::Connect, e)),
            // The library repeats requests of this kind. Ours are all safe to repeat.
            Some(Err(e)) => Err(HttpError::new(HttpErrorKind::Request, e)),
            None => Err(silent()),
        }
    }
}

/// Receives an answer that is no object's content. The library would repeat neither one that breaks off, nor
/// an error whose status blames the client although it passes by itself. So both become a failed request.
async fn whole(response: HttpResponse) -> Result<HttpResponse, HttpError> {
    let (head, body) = response.into_parts();
    let bytes = Limited::new(body, ANSWER_BYTES_MAX).collect().await;
    let failed = |error| HttpError::new(HttpErrorKind::Request, io::Error::other(error));
    let bytes = bytes.map_err(failed)?.to_bytes();
    let text = String::from_utf8_lossy(&bytes);
    // The library logs this error, and the rest of the body may repeat credentials.
    if let Some(code) = passing_code(&text).filter(|_| head.status.is_client_error()) {
        let answer = io::Error::other(format!("{STATUS}{}: <Code>{code}</Code>", head.status));
        return Err(HttpError::new(HttpErrorKind::Request, answer));
    }
    Ok(Response::from_parts(head, bytes.into()))
}

/// Limits the wait for each part of the body.
fn limited(response: Response<Incoming>) -> HttpResponse {
    response.map(|body| {
        let frames = futures_util::stream::try_unfold(body, |mut body| async move {
            let frame = timeout(STORE_SILENT_MAX, body.frame()).await.map_err(|_| silent())?;
            let frame = frame.transpose().map_err(interrupted)?;
            Ok(frame.map(|frame| (frame, body)))
        });
        HttpResponseBody::new(StreamBody::new(frames))
    })
}

fn interrupted(error: impl Error + Send + Sync + 'static) -> HttpError {
    HttpError::new(HttpErrorKind::Interrupted, error)
}

fn silent() -> HttpError {
    let words = format!("no answer for {} s", STORE_SILENT_MAX.as_secs());
    HttpError::new(HttpErrorKind::Request, io::Error::new(io::ErrorKind::TimedOut, words))
}
