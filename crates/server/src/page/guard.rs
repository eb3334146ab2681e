//! Access control for the web port. Reading needs nothing. An action needs the node's admin token,
//! in the request's `Authorization` header or in an earlier login. So do the values that
//! [can hold secrets](super::redaction).
//!
//! Browsers send the login's cookie even with requests that a foreign page makes (cross-site
//! request forgery). So a request with only a cookie must come from this node's own pages.

use std::collections::BTreeMap;
use std::io;
use std::net::IpAddr;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Instant;

use axum::extract::Request;
use axum::http::{HeaderMap, Method, header};
use axum::middleware::Next;
use axum::response::{IntoResponse, Redirect, Response};
use quorate_api::streams::CONSUMER_PATH;
use quorate_core::NodeId;
use sha2::{Digest, Sha256};

use super::limits::{LOGIN_LASTS, LOGINS_MAX, WRONG_ADDRESSES_MAX, WRONG_MAX, WRONG_WITHIN};
use super::view::Viewer;
use crate::random::random_hex;
use crate::web::problem::Problem;
use crate::web::{self, Caller};

/// SHA-256 of a secret: this process keeps neither the token nor the cookies' values.
type Hash = [u8; 32];

/// Controls access to one node's web port.
pub(crate) struct Guard {
    /// Reads the present admin token.
    token: Box<dyn Fn() -> io::Result<String> + Send + Sync>,
    me: NodeId,
    /// The logins, by the values of their cookies.
    logins: Mutex<BTreeMap<Hash, Login>>,
    /// Wrong tokens by the client's address.
    wrong: WrongTokens,
    /// The same in reads. They count apart, so that a proxy's own token in them blocks no action.
    wrong_in_reads: WrongTokens,
}

/// A login ends with its time, or with the token that it was made with.
#[derive(Debug, Clone, Copy)]
struct Login {
    until: Instant,
    token: Hash,
}

type WrongTokens = Mutex<BTreeMap<IpAddr, Wrong>>;

/// Checks a request's login again, because a live page can outlast it.
#[derive(Clone)]
pub(crate) struct LoginCheck {
    guard: Arc<Guard>,
    login: Option<String>,
    /// The token that the request was accepted with.
    token: Option<Hash>,
}

impl LoginCheck {
    /// The request's permission now.
    pub(crate) fn viewer(&self) -> Viewer {
        match &self.login {
            _ if self.token.is_some_and(|it| self.guard.is_token(it)) => Viewer::Operator,
            Some(login) if self.guard.is_logged_in(login, Instant::now()) => Viewer::Operator,
            Some(_) | None => Viewer::Reader,
        }
    }
}

/// The wrong tokens from one address.
#[derive(Debug, Clone, Copy)]
struct Wrong {
    since: Instant,
    times: u32,
}

/// A request's permission, or the reason for its rejection.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Access {
    /// It may act: it has the token, or a login and comes from this node's own page.
    Act,
    /// It may read: it has no token and no valid login.
    Read,
    /// It has a wrong token.
    WrongToken,
    /// Too many wrong tokens came from its address.
    TooManyWrong,
    /// It has a login, but a foreign page sent it.
    Foreign,
}

/// Why a token was not accepted.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Denied {
    /// It is not the node's admin token.
    WrongToken,
    /// Too many wrong tokens came from the same address.
    TooManyWrong,
}

impl Guard {
    /// Controls access to this node's port with the token that a function reads.
    pub(crate) fn new(
        me: NodeId,
        token: impl Fn() -> io::Result<String> + Send + Sync + 'static,
    ) -> Arc<Self> {
        Arc::new(Self {
            token: Box::new(token),
            me,
            logins: Mutex::default(),
            wrong: Mutex::default(),
            wrong_in_reads: Mutex::default(),
        })
    }

    /// The node.
    pub(crate) fn me(&self) -> NodeId {
        self.me
    }

    /// Determines a request's permission from its bearer token or its login.
    pub(crate) fn access(&self, headers: &HeaderMap, from: Option<IpAddr>, now: Instant) -> Access {
        if let Some(bearer) = bearer(headers) {
            return match self.check_token(bearer, &self.wrong, from, now) {
                Ok(()) => Access::Act,
                Err(Denied::WrongToken) => Access::WrongToken,
                Err(Denied::TooManyWrong) => Access::TooManyWrong,
            };
        }
        match self.login_of(headers) {
            Some(login) if self.is_logged_in(&login, now) => {
                if is_from_own_page(headers) {
                    Access::Act
                } else {
                    Access::Foreign
                }
            }
            Some(_) | None => Access::Read,
        }
    }

    /// The viewer for a read-only request: an operator if logged in, otherwise a reader.
    pub(crate) fn viewer(&self, headers: &HeaderMap, now: Instant) -> Viewer {
        let logged_in = self.login_of(headers).is_some_and(|l| self.is_logged_in(&l, now));
        if logged_in { Viewer::Operator } else { Viewer::Reader }
    }

    /// Logs in, and returns the cookie to set. `encrypted`: the connection uses TLS.
    ///
    /// # Errors
    /// If the token is not accepted.
    pub(crate) fn log_in(
        &self,
        token: &str,
        from: Option<IpAddr>,
        encrypted: bool,
        now: Instant,
    ) -> Result<String, Denied> {
        self.check_token(token.trim(), &self.wrong, from, now)?;
        let Ok(login) = random_hex(16) else { return Err(Denied::TooManyWrong) };
        let mut logins = lock(&self.logins);
        logins.retain(|_, login| login.until > now);
        if logins.len() >= LOGINS_MAX {
            let oldest = logins.iter().min_by_key(|(_, login)| login.until).map(|(m, _)| *m);
            oldest.and_then(|oldest| logins.remove(&oldest));
        }
        logins.insert(hash(&login), Login { until: now + LOGIN_LASTS, token: hash(token.trim()) });
        Ok(self.cookie(&login, LOGIN_LASTS.as_secs(), encrypted))
    }

    /// Logs out, and returns a cookie that removes the login's cookie.
    pub(crate) fn log_out(&self, headers: &HeaderMap, encrypted: bool) -> String {
        if let Some(login) = self.login_of(headers) {
            lock(&self.logins).remove(&hash(&login));
        }
        self.cookie("", 0, encrypted)
    }

    /// Its name contains the node's, because browsers share cookies between the ports of a host.
    fn cookie(&self, login: &str, seconds: u64, encrypted: bool) -> String {
        let secure = if encrypted { "; Secure" } else { "" };
        format!(
            "quorate-{}={login}; Path=/; HttpOnly; SameSite=Strict; Max-Age={seconds}{secure}",
            self.me
        )
    }

    fn login_of(&self, headers: &HeaderMap) -> Option<String> {
        let name = format!("quorate-{}=", self.me);
        let cookies = headers.get_all(header::COOKIE).iter().filter_map(|v| v.to_str().ok());
        cookies
            .flat_map(|c| c.split(';'))
            .find_map(|c| c.trim().strip_prefix(&name).map(str::to_owned))
    }

    fn is_logged_in(&self, login: &str, now: Instant) -> bool {
        let login = lock(&self.logins).get(&hash(login)).copied();
        login.is_some_and(|login| login.until > now && self.is_token(login.token))
    }

    /// The duration of comparing hashes reveals nothing about the token.
    fn is_token(&self, given: Hash) -> bool {
        (self.token)().is_ok_and(|token| hash(&token) == given)
    }

    fn why_wrong(&self) -> String {
        let me = self.me;
        match (self.token)() {
            Ok(_) => format!(
                "the value is not the admin token of node {me}: each node has its own, in its file \
                 admin.token"
            ),
            Err(error) => format!(
                "node {me} has no admin token: cannot read its file admin.token: {error}. Delete \
                 that file, and the node creates a new one"
            ),
        }
    }

    /// Compares with the admin token, and counts wrong tokens by address.
    fn check_token(
        &self,
        given: &str,
        wrong: &WrongTokens,
        from: Option<IpAddr>,
        now: Instant,
    ) -> Result<(), Denied> {
        let mut wrong = lock(wrong);
        wrong.retain(|_, w| now.duration_since(w.since) < WRONG_WITHIN);
        if from.is_some_and(|from| wrong.get(&from).is_some_and(|w| w.times >= WRONG_MAX)) {
            return Err(Denied::TooManyWrong);
        }
        if self.is_token(hash(given)) {
            return Ok(());
        }
        if let Some(from) = from {
            if wrong.len() >= WRONG_ADDRESSES_MAX && !wrong.contains_key(&from) {
                let oldest = wrong.iter().min_by_key(|(_, w)| w.since).map(|(a, _)| *a);
                oldest.and_then(|oldest| wrong.remove(&oldest));
            }
            wrong.entry(from).or_insert(Wrong { since: now, times: 0 }).times += 1;
        }
        Err(Denied::WrongToken)
    }
}

fn bearer(headers: &HeaderMap) -> Option<&str> {
    headers.get(header::AUTHORIZATION)?.to_str().ok()?.strip_prefix("Bearer ")
}

fn hash(secret: &str) -> Hash {
    Sha256::digest(secret.as_bytes()).into()
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    // No code that holds these locks can panic.
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

/// Whether a browser sent the request from one of this node's own pages.
///
/// Browsers send `Sec-Fetch-Site` over HTTPS and from the host itself. `Origin` covers plain HTTP
/// and older browsers. A request with neither header is treated as foreign.
pub(crate) fn is_from_own_page(headers: &HeaderMap) -> bool {
    let text = |name: &str| headers.get(name).and_then(|v| v.to_str().ok());
    match (text("sec-fetch-site"), text("origin"), text("host")) {
        (Some(site), _, _) => site == "same-origin",
        (None, Some(origin), Some(host)) => {
            origin.split_once("://").is_some_and(|(_, origin)| origin == host)
        }
        (None, _, _) => false,
    }
}

/// Passes on requests that may do what they ask for, and rejects the others.
pub(crate) async fn check(guard: Arc<Guard>, mut request: Request, next: Next) -> Response {
    let now = Instant::now();
    let from = web::caller(request.extensions()).map(|Caller { from, .. }| from.ip());
    let headers = request.headers();
    let reads = matches!(*request.method(), Method::GET | Method::HEAD);
    let path = request.uri().path();
    // Logging in needs no login, but no foreign page may log a browser in or out.
    let login = path == LOGIN || path == LOGOUT;
    // The routes of consumers check their stream's access token themselves.
    if reads || path.starts_with(CONSUMER_PATH) || (login && is_from_own_page(headers)) {
        let token = bearer(headers).filter(|_| !path.starts_with(CONSUMER_PATH));
        let is_right = |it: &&str| guard.check_token(it, &guard.wrong_in_reads, from, now).is_ok();
        let token = token.filter(is_right).map(hash);
        let viewer = if token.is_some() { Viewer::Operator } else { guard.viewer(headers, now) };
        let login = guard.login_of(headers);
        request.extensions_mut().insert(LoginCheck { guard, login, token });
        request.extensions_mut().insert(viewer);
        return next.run(request).await;
    }
    let access = if login { Access::Foreign } else { guard.access(headers, from, now) };
    let by_page = path.starts_with("/page/");
    match access {
        Access::Act => {
            request.extensions_mut().insert(Viewer::Operator);
            next.run(request).await
        }
        Access::Read if by_page => Redirect::to(LOGIN).into_response(),
        Access::WrongToken => Problem::unauthorized(&guard.why_wrong()).into_response(),
        Access::Read => Problem::unauthorized(
            "this action needs the node's admin token: pass the content of the file admin.token \
             with --admin-token or as `Authorization: Bearer TOKEN`",
        )
        .into_response(),
        Access::TooManyWrong => Problem::too_many(
            "too many wrong admin tokens from your address: try again in a minute",
        )
        .into_response(),
        Access::Foreign => Problem::forbidden(
            "this request did not come from this node's own page: open that page and try again",
        )
        .into_response(),
    }
}

/// Path of the login form.
pub(crate) const LOGIN: &str = "/page/login";
/// Path that ends a login.
pub(crate) const LOGOUT: &str = "/page/logout";

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use axum::http::HeaderValue;
    use quorate_fixture::node;

    use super::*;

    fn headers(pairs: &[(&'static str, &str)]) -> HeaderMap {
        let pair = |(n, v): &(&'static str, &str)| {
            (header::HeaderName::from_static(n), HeaderValue::from_str(v).unwrap())
        };
        pairs.iter().map(pair).collect()
    }

    fn address() -> Option<IpAddr> {
        Some(IpAddr::from([10, 0, 0, 9]))
    }

    #[test]
    fn the_header_with_the_token_permits_actions() {
        let guard = Guard::new(node("n1"), || Ok("secret".to_owned()));
        let access = |value: &str| {
            guard.access(&headers(&[("authorization", value)]), address(), Instant::now())
        };
        assert_eq!(access("Bearer secret"), Access::Act);
        assert_eq!(access("Bearer secreT"), Access::WrongToken);
        assert_eq!(access("Basic secret"), Access::Read);
        assert_eq!(guard.access(&HeaderMap::new(), address(), Instant::now()), Access::Read);
    }

    #[test]
    fn a_login_counts_only_on_own_pages_and_ends() {
        let guard = Guard::new(node("n1"), || Ok("secret".to_owned()));
        let now = Instant::now();
        assert_eq!(guard.log_in("wrong", address(), false, now), Err(Denied::WrongToken));
        let cookie = guard.log_in(" secret\n", address(), true, now).unwrap();
        assert!(cookie.ends_with("; Path=/; HttpOnly; SameSite=Strict; Max-Age=43200; Secure"));
        assert!(!cookie.contains("secret"));
        let cookie = format!("other=1; {}", cookie.split(';').next().unwrap());
        let access = |more: &[(&'static str, &str)], at| {
            let all: Vec<_> = [("cookie", cookie.as_str())].iter().chain(more).copied().collect();
            guard.access(&headers(&all), address(), at)
        };
        assert_eq!(access(&[("sec-fetch-site", "same-origin")], now), Access::Act);
        assert_eq!(access(&[("sec-fetch-site", "cross-site")], now), Access::Foreign);
        assert_eq!(access(&[("sec-fetch-site", "same-site")], now), Access::Foreign);
        let (host, evil) = (("host", "db:6434"), ("origin", "http://evil"));
        assert_eq!(access(&[("origin", "https://db:6434"), host], now), Access::Act);
        assert_eq!(access(&[evil, host], now), Access::Foreign);
        assert_eq!(access(&[("origin", "null"), host], now), Access::Foreign);
        assert_eq!(access(&[], now), Access::Foreign);
        let later = now + LOGIN_LASTS + Duration::from_secs(1);
        assert_eq!(access(&[("sec-fetch-site", "same-origin")], later), Access::Read);
        guard.log_out(&headers(&[("cookie", &cookie)]), true);
        assert_eq!(access(&[("sec-fetch-site", "same-origin")], now), Access::Read);
    }

    #[test]
    fn a_replaced_token_ends_its_logins_and_live_pages() {
        let file = Arc::new(Mutex::new("secret"));
        let read = Arc::clone(&file);
        let guard = Guard::new(node("n1"), move || Ok(lock(&read).to_string()));
        let now = Instant::now();
        let cookie = guard.log_in("secret", address(), false, now).unwrap();
        let browser = headers(&[("cookie", cookie.split(';').next().unwrap())]);
        let live =
            LoginCheck { guard: Arc::clone(&guard), login: None, token: Some(hash("secret")) };
        assert_eq!([guard.viewer(&browser, now), live.viewer()], [Viewer::Operator; 2]);
        *lock(&file) = "another";
        assert_eq!([guard.viewer(&browser, now), live.viewer()], [Viewer::Reader; 2]);
        assert_eq!(guard.log_in("secret", address(), false, now), Err(Denied::WrongToken));
        assert!(guard.log_in("another", address(), false, now).is_ok());
    }

    #[test]
    fn after_too_many_wrong_tokens_an_address_has_to_wait() {
        let guard = Guard::new(node("n1"), || Ok("secret".to_owned()));
        let now = Instant::now();
        for _ in 0..WRONG_MAX {
            assert_eq!(guard.log_in("guess", address(), false, now), Err(Denied::WrongToken));
        }
        assert_eq!(guard.log_in("secret", address(), false, now), Err(Denied::TooManyWrong));
        let other = Some(IpAddr::from([10, 0, 0, 8]));
        assert!(guard.log_in("secret", other, false, now).is_ok());
        assert!(guard.log_in("secret", address(), false, now + WRONG_WITHIN).is_ok());
    }

    #[test]
    fn the_number_of_logins_is_limited() {
        let guard = Guard::new(node("n1"), || Ok("secret".to_owned()));
        let now = Instant::now();
        for second in 0..LOGINS_MAX as u64 + 10 {
            let at = now + Duration::from_secs(second);
            guard.log_in("secret", address(), false, at).unwrap();
        }
        assert_eq!(lock(&guard.logins).len(), LOGINS_MAX);
    }
}
