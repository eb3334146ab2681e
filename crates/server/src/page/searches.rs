//! Runs the review's searches in the background, because the page cannot wait for that.

use std::sync::{Mutex, PoisonError};
use std::time::{Duration, Instant};

use tokio::sync::watch;

use crate::context::Api;
use crate::routes::searches::{self, Searches};

/// Interval between two searches while somebody watches. Each logs in to all databases, twice.
const SEARCH_EVERY: Duration = Duration::from_secs(1200);

/// The last search.
#[derive(Debug, Default)]
pub(crate) struct LastSearches {
    began: Mutex<Option<Instant>>,
    found: watch::Sender<Searches>,
}

impl LastSearches {
    /// Returns the last result, and begins the next search if that is due.
    pub(super) fn get(&self, api: &Api) -> Searches {
        let mut began = self.began.lock().unwrap_or_else(PoisonError::into_inner);
        if began.is_none_or(|at| at.elapsed() >= SEARCH_EVERY) {
            *began = Some(Instant::now());
            let (api, found) = (api.clone(), self.found.clone());
            tokio::spawn(async move { found.send_replace(searches::run(&api).await) });
        }
        self.found.borrow().clone()
    }
}
