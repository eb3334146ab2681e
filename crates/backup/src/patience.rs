//! Waits out a bucket's errors, so that an outage of minutes does not cost a transfer of hours.
//!
//! Only backups and restores wait like this. The archiver and commands that list report an error at
//! once, because trying again costs them nothing.

use std::io;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::{Duration, Instant};

use quorate_core::human_readable::seconds;

use crate::Store;
use crate::error::{Cause, Remote};
use crate::limits::{OUTAGE_PAUSE, OUTAGE_REPORT_EVERY};

/// Failures that may end by themselves.
pub(crate) const PASSING: [Cause; 3] = [Cause::Failing, Cause::Unreachable, Cause::Expired];

/// How the requests of one transfer wait. Clones share their state.
#[derive(Clone)]
pub struct Patience(Arc<Shared>);

type Report = dyn Fn(Option<&str>) + Send + Sync;

struct Shared {
    outage_max: Duration,
    report: Box<Report>,
    /// How many requests wait, and when that was last reported.
    waiting: Mutex<(usize, Option<Instant>)>,
    /// Set by the first request that gives up, so that the others and the cleanup do not wait again.
    is_over: AtomicBool,
}

impl Patience {
    /// A request may fail for `outage_max`. Meanwhile `report` receives a sentence now and then, and
    /// `None` once the bucket answers again.
    pub fn new(
        outage_max: Duration,
        report: impl Fn(Option<&str>) + Send + Sync + 'static,
    ) -> Self {
        let (report, waiting, is_over) = (Box::new(report), Mutex::default(), false.into());
        Self(Arc::new(Shared { outage_max, report, waiting, is_over }))
    }

    /// The same archive, with requests that wait.
    pub fn with(&self, store: &Arc<dyn Store>) -> Arc<dyn Store> {
        store.patient(self).unwrap_or_else(|| Arc::clone(store))
    }

    /// Repeats a request while it fails for one of these causes.
    pub(crate) fn repeat<T>(
        &self,
        causes: &[Cause],
        mut request: impl FnMut() -> io::Result<T>,
    ) -> io::Result<T> {
        let Shared { outage_max, report, waiting, is_over } = &*self.0;
        let waiting = || waiting.lock().unwrap_or_else(PoisonError::into_inner);
        let (mut since, mut pause) = (None, OUTAGE_PAUSE.0);
        let result = loop {
            let result = request();
            let failure = result.as_ref().err().and_then(Remote::of);
            let Some(failure) = failure.filter(|it| causes.contains(&it.cause)) else {
                break result;
            };
            let mut all = waiting();
            all.0 += usize::from(since.is_none());
            let left = outage_max.saturating_sub(since.get_or_insert_with(Instant::now).elapsed());
            if left.is_zero() || is_over.load(Ordering::Relaxed) {
                is_over.store(true, Ordering::Relaxed);
                let words = format!("{failure} (Quorate tried for {})", seconds(*outage_max));
                break Err(Remote { cause: failure.cause, words }.into());
            }
            if all.1.is_none_or(|at| at.elapsed() >= OUTAGE_REPORT_EVERY) {
                all.1 = Some(Instant::now());
                report(Some(&format!("{failure}: trying again for up to {}", seconds(left))));
            }
            drop(all);
            std::thread::sleep(pause.min(left));
            pause = (pause * 2).min(OUTAGE_PAUSE.1);
        };
        if since.is_some() {
            let mut all = waiting();
            all.0 -= 1;
            if all.0 == 0 && all.1.take().is_some() && !is_over.load(Ordering::Relaxed) {
                report(None);
            }
        }
        result
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_passing_failure_is_repeated_and_only_until_the_limit() {
        let (sent, reports) = std::sync::mpsc::channel();
        let patience =
            Patience::new(Duration::from_millis(300), move |why| sent.send(why.is_some()).unwrap());
        let attempts = |cause, failures: usize| {
            let mut count = 0;
            let result = patience.repeat(&PASSING, || {
                count += 1;
                if count > failures {
                    Ok(())
                } else {
                    Err(Remote { cause, words: String::new() }.into())
                }
            });
            (result.is_ok(), count)
        };
        assert_eq!(attempts(Cause::Denied, 9), (false, 1));
        // Together these take longer than the limit.
        for cause in PASSING {
            assert_eq!(attempts(cause, 1), (true, 2));
            assert_eq!(reports.try_iter().collect::<Vec<_>>(), [true, false]);
        }
        assert_eq!(attempts(Cause::Failing, 9), (false, 2));
        assert_eq!(attempts(Cause::Failing, 9), (false, 1), "the cleanup must not wait again");
    }
}
