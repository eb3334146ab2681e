//! Keeps one task running for each record of the replicated state, such as a copy or a stream.
//!
//! ```text
//! state ─▶ plans ─▶ for each key:  attempt ── fails ──▶ pause ──▶ attempt …
//!                                     └── another plan ──▶ cancelled ──▶ attempt with that plan
//! ```
//!
//! Invariant: a key's attempt begins only after its former one has been dropped.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use quorate_sql::Error;
use tokio::sync::watch;
use tokio::task::{AbortHandle, JoinSet};
use tokio::time::sleep;

use crate::node::Node;
use crate::shared::limits::RECORDS_LOOK;
use crate::shared::progress::Progress;

/// The work on one kind of records.
pub trait RecordWork: Send + Sync + 'static {
    /// The name of a record.
    type Key: Ord + Clone + Send + Sync + 'static;
    /// What an attempt depends on. Another plan cancels the attempt.
    type Plan: PartialEq + Clone + Send + Sync + 'static;
    /// What outlives attempts and plans, for as long as the key has a plan.
    type Memory: Default + Send + 'static;
    /// The pause after a failed attempt.
    const RETRY: Duration;

    /// The records on which this node must work now.
    fn plans(&self) -> BTreeMap<Self::Key, Self::Plan>;

    /// Works on one record. An error becomes the record's problem, until an attempt clears it. After
    /// `Ok`, the next attempt begins at once, with the plan of that time.
    fn attempt(
        &self,
        key: &Self::Key,
        plan: &Self::Plan,
        job: &Job<Self::Memory>,
    ) -> impl Future<Output = Result<(), Error>> + Send;
}

/// This node's work on one record.
#[derive(Debug, Default)]
pub struct Job<M> {
    /// Its step and its problem.
    pub progress: Progress,
    memory: Mutex<M>,
}

/// The jobs of one [`RecordWork`], for others to read.
#[derive(Debug)]
pub struct Jobs<K, M>(Mutex<BTreeMap<K, Arc<Job<M>>>>);

/// Runs until the process ends, or an attempt panics.
pub async fn keep_running<W: RecordWork>(
    node: Arc<Node>,
    work: W,
    jobs: Arc<Jobs<W::Key, W::Memory>>,
) {
    run(Arc::new(work), &jobs, node.parts.consensus.watch(), node.parts.gate.changes()).await;
}

async fn run<W: RecordWork, S, G>(
    work: Arc<W>,
    jobs: &Jobs<W::Key, W::Memory>,
    mut states: watch::Receiver<S>,
    mut gates: watch::Receiver<G>,
) {
    let mut tasks = JoinSet::new();
    let mut attempts = BTreeMap::<W::Key, (W::Plan, AbortHandle)>::new();
    loop {
        let plans = work.plans();
        for (key, (plan, task)) in &attempts {
            if plans.get(key) != Some(plan) {
                task.abort();
            }
        }
        jobs.lock().retain(|key, _| plans.contains_key(key));
        for (key, plan) in plans {
            attempts.entry(key).or_insert_with_key(|key| {
                let job = Arc::clone(jobs.lock().entry(key.clone()).or_default());
                let task = tasks.spawn(retry(Arc::clone(&work), key.clone(), plan.clone(), job));
                (plan, task)
            });
        }
        tokio::select! {
            Some(ended) = tasks.join_next_with_id() => {
                let id = match ended {
                    Ok((id, ())) => id,
                    Err(error) if error.is_panic() => std::panic::resume_unwind(error.into_panic()),
                    Err(cancelled) => cancelled.id(),
                };
                attempts.retain(|_, (_, task)| task.id() != id);
            }
            Ok(()) = states.changed() => {}
            Ok(()) = gates.changed() => {}
            () = quorate_tasks::tick(RECORDS_LOOK) => {}
        }
    }
}

async fn retry<W: RecordWork>(work: Arc<W>, key: W::Key, plan: W::Plan, job: Arc<Job<W::Memory>>) {
    while let Err(error) = Box::pin(work.attempt(&key, &plan, &job)).await {
        // The work decides what is worth a line in the log file.
        job.progress.lock().problem = Some(error.to_string());
        sleep(W::RETRY).await;
    }
}

impl<M> Job<M> {
    /// See [`RecordWork::Memory`].
    pub fn memory(&self) -> MutexGuard<'_, M> {
        self.memory.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl<K, M> Default for Jobs<K, M> {
    fn default() -> Self {
        Self(Mutex::default())
    }
}

impl<K: Ord + Clone, M> Jobs<K, M> {
    /// The job of a record, while this node works on it.
    pub fn get(&self, key: &K) -> Option<Arc<Job<M>>> {
        self.lock().get(key).cloned()
    }

    /// The jobs whose keys meet a condition.
    pub fn matching(&self, condition: impl Fn(&K) -> bool) -> Vec<(K, Arc<Job<M>>)> {
        let all = self.lock();
        let matching = all.iter().filter(|(key, _)| condition(key));
        matching.map(|(key, job)| (key.clone(), Arc::clone(job))).collect()
    }

    /// The problem of each record that has one.
    pub fn problems(&self) -> Vec<(K, String)> {
        let all = self.matching(|_| true).into_iter();
        all.filter_map(|(key, job)| Some((key, job.progress.read().problem?))).collect()
    }

    fn lock(&self) -> MutexGuard<'_, BTreeMap<K, Arc<Job<M>>>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

#[cfg(test)]
mod tests {
    use tokio::task::JoinHandle;

    use super::*;

    type Plans = BTreeMap<char, &'static str>;

    /// Does what its plan says, and notes when each attempt begins and ends.
    struct Scripted {
        plans: watch::Sender<Plans>,
        events: Mutex<Vec<String>>,
    }

    struct NoteEnd<'a>(&'a Scripted, String);

    impl Drop for NoteEnd<'_> {
        fn drop(&mut self) {
            self.0.events.lock().unwrap().push(format!("end {}", self.1));
        }
    }

    impl RecordWork for Scripted {
        type Key = char;
        type Plan = &'static str;
        /// The number of attempts.
        type Memory = u32;
        const RETRY: Duration = Duration::from_secs(10);

        fn plans(&self) -> Plans {
            self.plans.borrow().clone()
        }

        async fn attempt(
            &self,
            key: &char,
            plan: &Self::Plan,
            job: &Job<u32>,
        ) -> Result<(), Error> {
            *job.memory() += 1;
            self.events.lock().unwrap().push(format!("{key} {plan}"));
            let _end = NoteEnd(self, format!("{key} {plan}"));
            let is_first = *job.memory() == 1;
            match *plan {
                "fails" => Err(Error::Refused("no server".to_owned())),
                "panics" => panic!("a bug"),
                "returns once" if is_first => Ok(()),
                _ => std::future::pending().await,
            }
        }
    }

    struct Running {
        work: Arc<Scripted>,
        jobs: Arc<Jobs<char, u32>>,
        runner: JoinHandle<()>,
    }

    impl Running {
        fn start() -> Self {
            let work = Arc::new(Scripted { plans: Default::default(), events: Mutex::default() });
            let jobs = Arc::<Jobs<_, _>>::default();
            let runner = tokio::spawn({
                let work = Arc::clone(&work);
                let jobs = Arc::clone(&jobs);
                let states = work.plans.subscribe();
                async move { run(work, &jobs, states.clone(), states).await }
            });
            Self { work, jobs, runner }
        }

        /// The events that new plans cause at once.
        async fn plan(&self, plans: &[(char, &'static str)]) -> String {
            self.work.plans.send_replace(plans.iter().copied().collect());
            self.after(Duration::from_millis(1)).await
        }

        async fn after(&self, time: Duration) -> String {
            sleep(time).await;
            std::mem::take(&mut *self.work.events.lock().unwrap()).join(", ")
        }
    }

    #[tokio::test(start_paused = true)]
    async fn another_plan_ends_only_its_own_attempt_and_keeps_the_memory() {
        let running = Running::start();
        assert_eq!(running.plan(&[('a', "one"), ('b', "one")]).await, "a one, b one");
        assert_eq!(running.plan(&[('a', "two"), ('b', "one")]).await, "end a one, a two");
        assert_eq!(*running.jobs.get(&'a').unwrap().memory(), 2);
        assert_eq!(running.plan(&[('b', "one")]).await, "end a two");
        assert!(running.jobs.get(&'a').is_none());
        assert_eq!(running.after(10 * RECORDS_LOOK).await, "");
    }

    #[tokio::test(start_paused = true)]
    async fn a_failure_is_shown_and_tried_again_after_the_pause() {
        let running = Running::start();
        assert_eq!(running.plan(&[('a', "fails")]).await, "a fails, end a fails");
        assert_eq!(running.jobs.problems(), [('a', "no server".to_owned())]);
        assert_eq!(running.after(Scripted::RETRY / 2).await, "");
        assert_eq!(running.after(Scripted::RETRY / 2).await, "a fails, end a fails");
        assert_eq!(running.plan(&[('a', "two")]).await, "a two", "a new plan does not wait");
    }

    #[tokio::test(start_paused = true)]
    async fn an_attempt_that_returns_begins_again() {
        let events = Running::start().plan(&[('a', "returns once")]).await;
        assert_eq!(events, "a returns once, end a returns once, a returns once");
    }

    #[tokio::test(start_paused = true)]
    async fn a_panic_reaches_the_runner_and_ends_all_attempts() {
        let running = Running::start();
        running.plan(&[('a', "one")]).await;
        assert!(running.plan(&[('a', "one"), ('b', "panics")]).await.ends_with("end a one"));
        assert!(running.runner.await.unwrap_err().is_panic());
    }
}
