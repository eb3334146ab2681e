//! The latest answer to a question of the web page.
//!
//! The page cannot wait long, but a busy host or a distant writer is slow every time. So a question
//! runs in a task of its own, and a late answer counts for the next rendering.

use std::sync::{Mutex, PoisonError};
use std::time::Duration;

use tokio::sync::watch;
use tokio::time::{Instant, timeout, timeout_at};

/// How long a question may take, and so how long the former answer stands in for it.
const ANSWER_WAIT: Duration = Duration::from_secs(15);

/// At most one question runs at a time.
#[derive(Debug)]
pub(crate) struct Latest<T> {
    asked: Mutex<Option<Instant>>,
    /// The last answer and when it came. The inner `None` is a failure.
    answer: watch::Sender<Option<(Instant, Option<T>)>>,
}

impl<T> Default for Latest<T> {
    fn default() -> Self {
        Self { asked: Mutex::default(), answer: watch::Sender::default() }
    }
}

impl<T: Clone + Send + Sync + 'static> Latest<T> {
    /// Starts `ask` if the answer is older than `every`, and waits until that question is `patience` old.
    /// `None`: the last question has failed, or there is no recent answer yet.
    pub(crate) async fn get(
        &self,
        every: Duration,
        patience: Duration,
        ask: impl Future<Output = Option<T>> + Send + 'static,
    ) -> Option<T> {
        let asked = self.ask_if_due(every, ask);
        let mut answer = self.answer.subscribe();
        let answered = answer.wait_for(|it| it.as_ref().is_some_and(|(at, _)| *at >= asked));
        drop(timeout_at(asked + patience, answered).await);
        let (at, last) = self.answer.borrow().clone()?;
        last.filter(|_| at.elapsed() < every + ANSWER_WAIT)
    }

    /// Returns the time of the last question.
    fn ask_if_due(
        &self,
        every: Duration,
        ask: impl Future<Output = Option<T>> + Send + 'static,
    ) -> Instant {
        let mut asked = self.asked.lock().unwrap_or_else(PoisonError::into_inner);
        let now = Instant::now();
        if let Some(asked) = *asked {
            let answered = self.answer.borrow().as_ref().map(|it| it.0).filter(|at| *at >= asked);
            if now < answered.unwrap_or(asked + ANSWER_WAIT) + every {
                return asked;
            }
        }
        let (answer, ask) = (self.answer.clone(), Box::pin(ask));
        tokio::spawn(async move {
            let found = timeout(ANSWER_WAIT, ask).await.ok().flatten();
            answer.send_replace(Some((Instant::now(), found)));
        });
        *asked.insert(now)
    }
}

#[cfg(test)]
mod tests {
    use tokio::sync::oneshot;

    use super::*;

    #[tokio::test]
    async fn a_late_answer_counts_and_the_former_one_stands_in_for_it() {
        let (long, none) = (Duration::from_secs(60), Duration::ZERO);
        let latest = Latest::default();
        for (former, next) in [(None, Some(1)), (Some(1), Some(2)), (Some(2), None)] {
            let (answer, late) = oneshot::channel();
            assert_eq!(latest.get(none, none, async { late.await.unwrap() }).await, former);
            assert_eq!(latest.get(none, none, async { Some(9) }).await, former);
            answer.send(next).unwrap();
            assert_eq!(latest.get(long, long, async { Some(9) }).await, next);
        }
    }

    #[tokio::test]
    async fn an_answer_from_an_earlier_visit_is_not_shown() {
        let latest = Latest::default();
        latest.answer.send_replace(Some((Instant::now() - ANSWER_WAIT, Some(1))));
        assert_eq!(latest.get(Duration::ZERO, Duration::ZERO, std::future::pending()).await, None);
    }
}
