//! Wakes a waiting task of the same thread.

use std::cell::Cell;
use std::task::Waker;

/// The waker of the task, if one waits.
#[derive(Default)]
pub(crate) struct TaskWaker(Cell<Option<Waker>>);

impl TaskWaker {
    /// Sets the task to wake.
    pub(crate) fn follow(&self, waker: &Waker) {
        // Mostly the same task as before.
        let kept = self.0.take().filter(|kept| kept.will_wake(waker));
        self.0.set(Some(kept.unwrap_or_else(|| waker.clone())));
    }

    /// Wakes the task, and again each time: a relay registers only once.
    pub(crate) fn ring(&self) {
        if let Some(waker) = self.0.take() {
            waker.wake_by_ref();
            self.0.set(Some(waker));
        }
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;
    use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};
    use std::task::Wake;

    use super::*;

    struct Woken(AtomicUsize);

    impl Wake for Woken {
        fn wake(self: Arc<Self>) {
            self.0.fetch_add(1, Relaxed);
        }
    }

    #[test]
    fn each_ring_wakes_the_task() {
        let woken = Arc::new(Woken(AtomicUsize::new(0)));
        let task_waker = TaskWaker::default();
        task_waker.follow(&Waker::from(Arc::clone(&woken)));
        task_waker.ring();
        task_waker.ring();
        assert_eq!(woken.0.load(Relaxed), 2);
    }
}
