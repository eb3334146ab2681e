//! Clients that send one request after the other, and measure each.

use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use anyhow::Result;
use quorate_scenario::random::Random;
use tokio::task::JoinHandle;

use super::{Connection, Credentials, item};
use crate::runtime::runtime;

/// The clients' requests, with random keys.
#[derive(Debug, Clone)]
pub struct Options {
    /// The table.
    pub table: String,
    /// The keys.
    pub keys: std::ops::Range<u64>,
    /// The attribute `v` of written items.
    pub value: String,
    /// Connections, spread over the nodes.
    pub connections: usize,
    /// Pause after each request.
    pub pause: Duration,
    /// The operations.
    pub mix: Mix,
}

/// The operations of a load.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Mix {
    /// `PutItem` and `GetItem` in turns.
    Half,
    /// The same, but each `PutItem` has a condition, which holds.
    Guarded,
    /// Only `PutItem`, each with a random attribute `g`.
    Writes,
}

/// Running clients. Dropping the `Load` stops the clients.
#[derive(Debug)]
pub struct Load {
    began: Instant,
    ends: Arc<AtomicBool>,
    clients: Vec<JoinHandle<Measured>>,
}

/// The clients' measurements.
#[derive(Debug, Default)]
pub struct Measured {
    /// The duration of each successful request, shortest first.
    pub times: Vec<Duration>,
    /// Each failure.
    pub errors: Vec<String>,
    /// The duration of the run.
    pub took: Duration,
}

impl Load {
    /// Starts the clients.
    pub fn start(credentials: &Credentials, at: &[SocketAddr], options: &Options) -> Self {
        let ends = Arc::new(AtomicBool::new(false));
        let clients = at.iter().cycle().take(options.connections).map(|at| {
            runtime().spawn(client(credentials.clone(), *at, options.clone(), Arc::clone(&ends)))
        });
        Self { began: Instant::now(), clients: clients.collect(), ends }
    }

    /// Ends the clients.
    pub fn stop(mut self) -> Result<Measured> {
        self.ends.store(true, Ordering::Relaxed);
        let mut all = Measured { took: self.began.elapsed(), ..Measured::default() };
        for client in self.clients.drain(..) {
            let one = runtime().block_on(client)?;
            all.times.extend(one.times);
            all.errors.extend(one.errors);
        }
        all.times.sort();
        Ok(all)
    }
}

impl Drop for Load {
    fn drop(&mut self) {
        self.ends.store(true, Ordering::Relaxed);
    }
}

impl Measured {
    /// Successful requests a second.
    pub fn rate(&self) -> f64 {
        self.times.len() as f64 / self.took.as_secs_f64()
    }

    /// The latency of successful requests at this percentile.
    pub fn percentile(&self, percent: usize) -> Duration {
        let at = self.times.len().saturating_sub(1) * percent / 100;
        self.times.get(at).copied().unwrap_or_default()
    }
}

async fn client(
    credentials: Credentials,
    at: SocketAddr,
    options: Options,
    ends: Arc<AtomicBool>,
) -> Measured {
    let Options { table, keys, value, pause, mix, .. } = options;
    let now = std::time::UNIX_EPOCH.elapsed().unwrap_or_default();
    let (mut random, mut measured) = (Random::new(now.as_nanos() as u64), Measured::default());
    let mut connection = match Connection::open(at).await {
        Ok(connection) => connection,
        Err(error) => return Measured { errors: vec![error.to_string()], ..measured },
    };
    for turn in (0..).take_while(|_| !ends.load(Ordering::Relaxed)) {
        let key = random.between(keys.start, keys.end - 1);
        let request = match turn % 2u64 {
            _ if mix == Mix::Writes => {
                let group = format!(r#"{{"g":{{"S":"{}"}},"#, random.below(10_000));
                let item = item(key, &value).replacen('{', &group, 1);
                credentials.request(
                    "PutItem",
                    &format!(r#"{{"TableName":"{table}","Item":{item}}}"#),
                    "",
                )
            }
            0 if mix == Mix::Guarded => {
                let (item, guard) =
                    (item(key, &value), r#""ConditionExpression":"attribute_not_exists(x)""#);
                credentials.request(
                    "PutItem",
                    &format!(r#"{{"TableName":"{table}","Item":{item},{guard}}}"#),
                    "",
                )
            }
            0 => credentials.request(
                "PutItem",
                &format!(r#"{{"TableName":"{table}","Item":{}}}"#, item(key, &value)),
                "",
            ),
            _ => credentials.request(
                "GetItem",
                &format!(r#"{{"TableName":"{table}","Key":{{"k":{{"S":"{key}"}}}}}}"#),
                "",
            ),
        };
        let sent = Instant::now();
        match connection.send(&request).await {
            Ok(response) if response.status == 200 => measured.times.push(sent.elapsed()),
            Ok(response) => {
                measured.errors.push(String::from_utf8_lossy(&response.body).into_owned())
            }
            Err(error) => {
                measured.errors.push(error.to_string());
                break;
            }
        }
        if !pause.is_zero() {
            tokio::time::sleep(pause).await;
        }
    }
    measured
}
