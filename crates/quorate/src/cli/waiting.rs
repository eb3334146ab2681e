//! A command's wait for a long step of the cluster: shows its progress, and ends if there is none.

use std::time::{Duration, Instant};

use quorate_core::visible;

/// Least time between two lines of progress.
const SHOW_EVERY: Duration = Duration::from_secs(2);

/// How long a command waits, in seconds.
#[derive(Debug, Clone, Copy)]
pub(crate) enum Wait {
    InAll(u64),
    WithoutProgress(u64),
}

pub(super) struct Waiting {
    limit: Wait,
    began: Instant,
    moved: Instant,
    progress: Vec<String>,
}

impl Waiting {
    pub(super) fn new(limit: Wait) -> Self {
        let now = Instant::now();
        Self { limit, began: now, moved: now, progress: Vec::new() }
    }

    /// Takes the nodes' texts. A failing step, which repeats its error, makes no progress.
    pub(super) fn observe(&mut self, progress: Vec<String>) {
        if !progress.is_empty() && progress != self.progress && self.moved.elapsed() >= SHOW_EVERY {
            progress.iter().for_each(|text| eprintln!("{}", visible::line(text)));
            self.progress = progress;
            self.moved = Instant::now();
        }
    }

    /// The seconds of the whole wait, once it is over.
    pub(super) fn expired(&self) -> Option<u64> {
        let (since, seconds) = match self.limit {
            Wait::InAll(seconds) => (self.began, seconds),
            Wait::WithoutProgress(seconds) => (self.moved, seconds),
        };
        (since.elapsed().as_secs() >= seconds).then(|| self.began.elapsed().as_secs())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_new_progress_prolongs_a_wait_and_never_a_fixed_one() {
        let has_expired = |limit, text: &str| {
            let began = Instant::now() - SHOW_EVERY;
            let mut waiting = Waiting { limit, began, moved: began, progress: vec!["1".into()] };
            waiting.observe(vec![text.to_owned()]);
            waiting.expired().is_some()
        };
        assert!(!has_expired(Wait::WithoutProgress(2), "2"));
        assert!(has_expired(Wait::WithoutProgress(2), "1"));
        assert!(has_expired(Wait::InAll(2), "2"));
    }
}
