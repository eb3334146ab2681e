//! A connection string that both Quorate and libpq use, because a subscription and `pg_dump` must
//! reach the same server with the same protection.

use std::collections::BTreeMap;
use std::io;

use rustls::ClientConfig;
use tokio_postgres::Config;
use tokio_postgres::config::SslMode;

use crate::limits::SILENCE_MAX;
use crate::tls::{Roots, Verify};
use crate::{Error, Server};

/// PostgreSQL's default port.
const PORT: u16 = 5432;

/// The `sslrootcert` that stands for the system's CAs.
const SYSTEM: &str = "system";

/// The supported keywords, with libpq's environment variables.
const KEYWORDS: [(&str, &str); 12] = [
    ("host", "PGHOST"),
    ("hostaddr", "PGHOSTADDR"),
    ("port", "PGPORT"),
    ("dbname", "PGDATABASE"),
    ("user", "PGUSER"),
    ("password", "PGPASSWORD"),
    ("options", "PGOPTIONS"),
    ("connect_timeout", "PGCONNECT_TIMEOUT"),
    ("channel_binding", "PGCHANNELBINDING"),
    ("target_session_attrs", "PGTARGETSESSIONATTRS"),
    ("sslmode", "PGSSLMODE"),
    ("sslrootcert", "PGSSLROOTCERT"),
];

/// Values by keyword. It has no `Debug`, because of the password.
#[derive(Clone, Default, PartialEq, Eq)]
pub struct Conninfo(BTreeMap<String, String>);

impl Conninfo {
    /// Reads `key=value` pairs or a URL, with any keywords.
    pub fn read(text: &str) -> Option<Self> {
        let is_url = text.starts_with("postgres://") || text.starts_with("postgresql://");
        let this = if is_url { from_url(text)? } else { from_pairs(text)? };
        // That is libpq's default from version 16 on. Older ones would verify nothing without it.
        let verifies = this.get("sslrootcert") == SYSTEM && this.get("sslmode").is_empty();
        Some(if verifies { this.with("sslmode", "verify-full") } else { this })
    }

    /// The same for a string that names a database, and that libpq's programs get too.
    ///
    /// # Errors
    /// [`Error::Refused`], which quotes nothing of the text.
    pub fn parse(text: &str) -> Result<Self, Error> {
        let this = Self::read(text)
            .ok_or_else(|| bad("use \"host=… dbname=… user=…\", or a postgresql:// URL"))?;
        let names = KEYWORDS.map(|(name, _)| name);
        if !this.has_only(&names) {
            return Err(bad(&format!("use only the keywords {}", names.join(", "))));
        }
        match ["host", "dbname", "user"].into_iter().find(|key| this.get(key).is_empty()) {
            Some(key) => Err(bad(&format!("it lacks {key}"))),
            None => Ok(this),
        }
    }

    /// The same with a value for a keyword.
    #[must_use]
    pub fn with(mut self, key: &str, value: &str) -> Self {
        self.0.insert(key.to_owned(), value.to_owned());
        self
    }

    /// The same with these servers, each as `host:port`.
    #[must_use]
    pub fn with_hosts<'a>(self, all: impl IntoIterator<Item = &'a str>) -> Self {
        let split = |one: &'a str| {
            let parts = one.rsplit_once(':').filter(|_| !one.ends_with(']'));
            let (host, port) = parts.unwrap_or((one, "5432"));
            (host.trim_matches(['[', ']']), port)
        };
        let (hosts, ports): (Vec<_>, Vec<_>) = all.into_iter().map(split).unzip();
        self.with("host", &hosts.join(",")).with("port", &ports.join(","))
    }

    /// A keyword's value; empty if it has none.
    pub fn get(&self, key: &str) -> &str {
        self.0.get(key).map_or("", String::as_str)
    }

    /// Whether it has no other keywords than these.
    pub fn has_only(&self, keywords: &[&str]) -> bool {
        self.0.keys().all(|key| keywords.contains(&key.as_str()))
    }

    /// `host:port` of each server. `None` unless all are reached by TCP, and the ports fit.
    pub fn tcp_hosts(&self) -> Option<Vec<String>> {
        let hosts: Vec<_> = self.get("host").split(',').collect();
        let ports: Vec<_> = self.get("port").split(',').collect();
        if ports.len() != 1 && ports.len() != hosts.len() {
            return None;
        }
        let address = |(host, port): (&&str, &&str)| {
            let port: u16 = if port.is_empty() { PORT } else { port.parse().ok()? };
            match *host {
                host if host.is_empty() || host.starts_with('/') => None,
                host if host.contains(':') => Some(format!("[{host}]:{port}")),
                host => Some(format!("{host}:{port}")),
            }
        };
        hosts.iter().zip(ports.iter().cycle()).map(address).collect()
    }

    /// The text for libpq, with the password.
    pub fn text(&self) -> String {
        let quoted = |value: &str| value.replace('\\', "\\\\").replace('\'', "\\'");
        let pairs = self.0.iter().map(|(key, value)| format!("{key}='{}'", quoted(value)));
        pairs.collect::<Vec<_>>().join(" ")
    }

    /// The server and the database, for people.
    pub fn address(&self) -> String {
        let named = ["host", "port", "dbname"].into_iter().filter(|key| self.0.contains_key(*key));
        named.map(|key| format!("{key}={}", self.get(key))).collect::<Vec<_>>().join(" ")
    }

    /// The environment for a program. Other users could read its command line.
    pub fn environment(&self) -> Vec<(&'static str, String)> {
        KEYWORDS.iter().filter_map(|(key, name)| Some((*name, self.0.get(*key)?.clone()))).collect()
    }

    /// The way to the server.
    ///
    /// # Errors
    /// [`Error::Refused`] for a bad value, or a CA file that cannot be read.
    pub fn server(&self) -> Result<Server, Error> {
        let mut plain = self.clone();
        plain.0.retain(|key, _| !key.starts_with("ssl"));
        let unreadable = |error: tokio_postgres::Error| {
            bad(&std::error::Error::source(&error).map(ToString::to_string).unwrap_or_default())
        };
        let mut config: Config = plain.text().parse().map_err(unreadable)?;
        config.application_name("quorate copy").tcp_user_timeout(SILENCE_MAX);
        config.keepalives_idle(SILENCE_MAX / 3).keepalives_interval(SILENCE_MAX / 3);
        let (mode, tls) = self.tls()?;
        config.ssl_mode(mode);
        Ok(Server::other(config, tls))
    }

    /// Whether to use TLS, and how to check the server's certificate.
    ///
    /// # Errors
    /// [`Error::Refused`] for a bad `sslmode`, or a CA file that cannot be read.
    pub fn tls(&self) -> Result<(SslMode, ClientConfig), Error> {
        let roots = self.get("sslrootcert");
        let (mode, demanded) = match self.get("sslmode") {
            "verify-full" => (SslMode::Require, Some(Verify::Full)),
            // Anybody can get a certificate from a public CA.
            _ if roots == SYSTEM => {
                return Err(bad("sslrootcert=system needs sslmode=verify-full"));
            }
            "verify-ca" => (SslMode::Require, Some(Verify::Ca)),
            "require" => (SslMode::Require, None),
            "" | "allow" | "prefer" => (SslMode::Prefer, None),
            "disable" => (SslMode::Disable, None),
            _ => return Err(bad("use sslmode disable, prefer, require, verify-ca or verify-full")),
        };
        if demanded.is_some() && roots.is_empty() {
            return Err(bad("this sslmode needs sslrootcert, a file on every data node"));
        }
        let roots = if mode == SslMode::Disable { "" } else { roots };
        let unusable = |why| bad(&format!("cannot use sslrootcert {roots}: {why}"));
        Ok((mode, tls(roots, demanded).map_err(unusable)?))
    }
}

fn bad(why: &str) -> Error {
    Error::Refused(format!("the connection string is not usable: {why}"))
}

/// Like libpq, this checks the server's chain in every mode if there is a CA file. libpq may ignore a
/// missing one, but then a failover to a node without it would end the checks in silence.
fn tls(file: &str, demanded: Option<Verify>) -> io::Result<ClientConfig> {
    let roots = match file {
        "" => return crate::unverified_tls(rustls::DEFAULT_VERSIONS),
        SYSTEM => Roots::system("sslrootcert"),
        _ => Roots::from_pem(&std::fs::read(file)?, "sslrootcert")?,
    };
    roots.client_config(demanded.unwrap_or(Verify::Ca))
}

fn from_pairs(mut rest: &str) -> Option<Conninfo> {
    let mut all = Conninfo::default();
    while !rest.trim().is_empty() {
        let (key, after) = rest.split_once('=')?;
        let quoted = after.trim_start().strip_prefix('\'');
        let mut chars = quoted.unwrap_or(after.trim_start()).chars();
        let mut value = String::new();
        loop {
            match (chars.next(), quoted.is_some()) {
                (Some('\\'), _) => value.push(chars.next()?),
                (Some('\''), true) | (None | Some(' ' | '\t' | '\r' | '\n'), false) => break,
                (next, _) => value.push(next?),
            }
        }
        all = all.with(key.trim(), &value);
        rest = chars.as_str();
    }
    Some(all)
}

fn from_url(url: &str) -> Option<Conninfo> {
    let rest = url.split_once("://")?.1;
    // libpq accepts a question mark in the password. A query has an equals sign before any `@`.
    let is_query = |at: &usize| rest[*at..].split_once('@').is_none_or(|(it, _)| it.contains('='));
    let query_at = rest.match_indices('?').map(|(at, _)| at).find(is_query);
    let (rest, query) = query_at.map_or((rest, ""), |at| (&rest[..at], &rest[at + 1..]));
    let (login, rest) = rest.rsplit_once('@').unwrap_or(("", rest));
    let (user, password) = login.split_once(':').unwrap_or((login, ""));
    let (hosts, database) = rest.split_once('/').unwrap_or((rest, ""));
    let parts = Conninfo::default().with_hosts(hosts.split(','));
    let parts = parts.with("user", user).with("password", password).with("dbname", database);
    let given = parts.0.iter().filter(|(_, value)| !value.is_empty());
    let form: String =
        given.map(|(key, value)| format!("{key}={}&", value.replace('&', "%26"))).collect();
    // Unlike a form, such a URL does not write a space as a plus sign.
    serde_urlencoded::from_str(&(form + query).replace('+', "%2B")).ok().map(Conninfo)
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;
    use proptest::test_runner::RngSeed;

    use super::*;

    #[test]
    fn pairs_and_a_url_mean_the_same() {
        let texts = [
            "host = a,::1 port=6432,5432 user=me password='a+& \\'b' dbname=shop sslmode=require\n",
            "postgresql://me:a+&%20'b@a:6432,[::1]/shop?sslmode=require",
        ];
        for text in texts {
            let read = Conninfo::parse(text).unwrap();
            assert_eq!(read.address(), "host=a,::1 port=6432,5432 dbname=shop");
            assert_eq!((read.get("password"), read.get("sslmode")), ("a+& 'b", "require"));
            assert!(read.server().is_ok());
        }
    }

    #[test]
    fn a_url_may_have_a_question_mark_in_its_password_and_an_at_in_its_query() {
        let read = Conninfo::read("postgres://me:why?@a/shop?sslmode=require").unwrap();
        assert_eq!((read.get("password"), read.get("sslmode")), ("why?", "require"));
        let read = Conninfo::read("postgres://a?user=me@corp").unwrap();
        assert_eq!((read.get("host"), read.get("user")), ("a", "me@corp"));
    }

    #[test]
    fn an_error_quotes_no_password() {
        for rest in
            ["password='secret", "password=my secret x=1", "password=secret sslmode=verify-full"]
        {
            let read = Conninfo::parse(&format!("host=a dbname=b user=c {rest}"));
            let error = read.and_then(|it| it.server()).err().unwrap().to_string();
            assert!(!error.contains("secret"), "{error}");
        }
    }

    #[test]
    fn a_missing_ca_file_never_switches_the_check_off() {
        let login = Conninfo::read("host=a sslmode=require sslrootcert=/no/such.crt").unwrap();
        assert!(login.tls().unwrap_err().to_string().contains("cannot use sslrootcert"));
    }

    proptest! {
        #![proptest_config(ProptestConfig { rng_seed: RngSeed::Fixed(1), ..Default::default() })]

        #[test]
        fn any_value_is_read_back(value in "[ä'\\\\ =a:@/?%,\\[\\]]{0,16}") {
            let given = Conninfo::parse("host=a dbname=b user=c").unwrap().with("password", &value);
            prop_assert!(Conninfo::parse(&given.text()).unwrap() == given);
            let _no_panic = (from_pairs(&value), from_url(&format!("postgres://{value}")));
        }
    }
}
