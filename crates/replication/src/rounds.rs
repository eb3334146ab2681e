//! Lets many callers share one request, such as a query for the end of the WAL.

use std::sync::atomic::{AtomicU64, Ordering};

use tokio::sync::Mutex;

/// Runs one request at a time. Each caller gets the result of one that began after its call, so it
/// waits for two at the most.
#[derive(Debug, Default)]
pub struct Rounds<T> {
    begun: AtomicU64,
    /// The number of the last finished round, and its result.
    last: Mutex<(u64, T)>,
}

impl<T: Copy> Rounds<T> {
    /// Runs `request`, unless another caller's request serves this one, too.
    pub async fn join(&self, request: impl Future<Output = T>) -> T {
        let too_early = self.begun.load(Ordering::SeqCst);
        let mut last = self.last.lock().await;
        if last.0 <= too_early {
            let round = self.begun.fetch_add(1, Ordering::SeqCst) + 1;
            *last = (round, request.await);
        }
        last.1
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn callers_share_a_round_but_none_that_has_begun() {
        let rounds = Rounds::default();
        let call = |name| {
            rounds.join(async move {
                tokio::task::yield_now().await;
                name
            })
        };
        assert_eq!(tokio::join!(biased; call('a'), call('b'), call('c')), ('a', 'b', 'b'));
        assert_eq!(call('d').await, 'd');
    }
}
