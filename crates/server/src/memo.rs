//! Remembers an answer that is costly to get, and asks for it again only after a while.

use std::time::{Duration, Instant};

use tokio::sync::Mutex;
use tokio::time::timeout;

/// The last answer and when it came. The inner `None` is a failure, remembered for as long.
#[derive(Debug)]
pub(crate) struct Memo<T>(Mutex<Option<(Instant, Option<T>)>>);

impl<T> Default for Memo<T> {
    fn default() -> Self {
        Self(Mutex::const_new(None))
    }
}

impl<T: Clone> Memo<T> {
    /// The answer, at most `every` old. `None` if `ask` failed or took longer than `wait`.
    pub(crate) async fn get<F>(&self, every: Duration, wait: Duration, ask: F) -> Option<T>
    where
        F: Future<Output = Option<T>>,
    {
        let mut last = self.0.lock().await;
        if let Some((at, answer)) = last.as_ref()
            && at.elapsed() < every
        {
            return answer.clone();
        }
        let answer = timeout(wait, ask).await.ok().flatten();
        *last = Some((Instant::now(), answer.clone()));
        answer
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn an_answer_is_reused_and_a_slow_one_is_dropped() {
        let (long, none) = (Duration::from_secs(60), Duration::ZERO);
        let memo = Memo::default();
        assert_eq!(memo.get(long, long, async { Some(1) }).await, Some(1));
        assert_eq!(memo.get(long, long, async { Some(2) }).await, Some(1));
        assert_eq!(memo.get(none, long, async { Some(3) }).await, Some(3));
        assert_eq!(memo.get(none, none, std::future::pending()).await, None);
    }
}
