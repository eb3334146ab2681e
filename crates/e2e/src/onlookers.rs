//! A Prometheus that scrapes a node, and a browser that shows its page "Database".

use std::io::{BufRead, BufReader, Write};
use std::net::{SocketAddr, TcpStream};
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::thread::{sleep, spawn};
use std::time::Duration;

use anyhow::Result;

use crate::limits;
use crate::status::get_within;

/// Pause before the browser connects again.
const AGAIN: Duration = Duration::from_secs(1);
const LIVE: &str = "/page/live?have=now:0,db-sessions:0";

/// It watches until it is dropped, also through its node's restarts.
#[derive(Debug, Default)]
pub struct Onlooker(Arc<AtomicUsize>);

impl Onlooker {
    /// Reads `/metrics` at this interval.
    pub fn scraper(web: SocketAddr, every: Duration) -> Self {
        Self::repeating(every, move |seen| {
            let text = get_within(web, "/metrics", limits::PAGE)?;
            seen.fetch_add(text.contains("\npg_stat_user_tables_").into(), Ordering::Relaxed);
            Ok(())
        })
    }

    /// Gets the page's changes.
    pub fn browser(web: SocketAddr) -> Self {
        Self::repeating(AGAIN, move |seen| {
            let mut stream = TcpStream::connect(web)?;
            stream.set_read_timeout(Some(limits::PAGE))?;
            write!(stream, "GET {LIVE} HTTP/1.1\r\nHost: {web}\r\n\r\n")?;
            for line in BufReader::new(stream).lines().take_while(|_| Arc::strong_count(seen) > 1) {
                seen.fetch_add(line?.contains("Estimated rows").into(), Ordering::Relaxed);
            }
            Ok(())
        })
    }

    /// How many of its answers had tables.
    pub fn seen(&self) -> usize {
        self.0.load(Ordering::Relaxed)
    }

    fn repeating(
        pause: Duration,
        look: impl Fn(&Arc<AtomicUsize>) -> Result<()> + Send + 'static,
    ) -> Self {
        let this = Self::default();
        let seen = Arc::clone(&this.0);
        spawn(move || {
            while Arc::strong_count(&seen) > 1 {
                let _ = look(&seen);
                sleep(pause);
            }
        });
        this
    }
}
