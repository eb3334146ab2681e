//! Decides how many of a pool's connections each thread may have. Pure: no IO and no clock.
//!
//! Threads begin with equal quotas. A thread whose clients wait then gets what the others do not use.
//! If all is in use, the quotas of waiting threads become equal again, so that no thread starves.

/// The quotas of all threads, by their index.
#[derive(Debug)]
pub(super) struct Quotas {
    threads: Vec<Quota>,
    /// How often a quota has grown.
    grants: u64,
}

#[derive(Debug, Clone, Copy, Default)]
struct Quota {
    size: usize,
    /// Further connections that its waiting clients could use.
    shortfall: usize,
    /// The number of the grant by which it last grew.
    grant: u64,
}

impl Quota {
    /// The smallest quota grows first, and equal ones take turns.
    fn rank(&self) -> (usize, u64) {
        (self.size, self.grant)
    }
}

impl Quotas {
    pub(super) fn new(threads: usize) -> Self {
        Self { threads: vec![Quota::default(); threads], grants: 0 }
    }

    /// Gives a thread its equal `share` of `total`, as far as others do not have that. Returns its
    /// quota.
    pub(super) fn reset(&mut self, thread: usize, share: usize, total: usize) -> usize {
        let size = share.min(self.threads[thread].size + self.free(total));
        self.threads[thread] = Quota { size, ..Quota::default() };
        size
    }

    /// Records how many connections a thread could use now. Returns its new quota.
    pub(super) fn update(&mut self, thread: usize, demand: usize, total: usize) -> usize {
        let free = self.free(total);
        let mut own = self.threads[thread];
        if demand > own.size {
            let ahead = self.others(thread).filter(|other| other.rank() < own.rank());
            let left = free.saturating_sub(ahead.map(|other| other.shortfall).sum());
            if left > 0 {
                self.grants += 1;
                own.grant = self.grants;
                own.size = demand.min(own.size + left);
            }
        } else {
            let wanted: usize = self.others(thread).map(|other| other.shortfall).sum();
            own.size -= wanted.saturating_sub(free).min(own.size - demand);
        }
        own.shortfall = demand.saturating_sub(own.size);
        self.threads[thread] = own;
        own.size
    }

    /// Whether a thread must give up its next free connection, although it could use it.
    pub(super) fn must_yield(&self, thread: usize, total: usize) -> bool {
        let size = self.threads[thread].size;
        let is_poorer = |other: &Quota| other.size == 0 || other.size + 1 < size;
        let poorer = self.others(thread).filter(|other| other.shortfall > 0 && is_poorer(other));
        size > 0 && poorer.count() > self.free(total)
    }

    /// Records that it has. Returns its new quota.
    pub(super) fn after_yield(&mut self, thread: usize) -> usize {
        let own = &mut self.threads[thread];
        own.size = own.size.saturating_sub(1);
        own.shortfall += 1;
        own.size
    }

    /// Whether any thread has too few connections.
    pub(super) fn has_shortfall(&self) -> bool {
        self.threads.iter().any(|quota| quota.shortfall > 0)
    }

    fn free(&self, total: usize) -> usize {
        total.saturating_sub(self.threads.iter().map(|quota| quota.size).sum())
    }

    fn others(&self, thread: usize) -> impl Iterator<Item = &Quota> {
        self.threads[..thread].iter().chain(&self.threads[thread + 1..])
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    const TOTAL: usize = 12;

    /// One look of a thread whose transactions are short.
    fn step(quotas: &mut Quotas, thread: usize, demand: usize) -> usize {
        let size = quotas.update(thread, demand, TOTAL);
        if quotas.must_yield(thread, TOTAL) {
            quotas.after_yield(thread);
        }
        assert!(quotas.threads.iter().map(|quota| quota.size).sum::<usize>() <= TOTAL);
        size
    }

    proptest! {
        #[test]
        fn quotas_follow_the_demand_and_come_to_rest(
            before in proptest::collection::vec((0..3usize, 0..20usize), 0..30),
            demands in [0..20usize, 0..8usize, 0..8usize],
        ) {
            let mut quotas = Quotas::new(3);
            for (thread, demand) in before {
                step(&mut quotas, thread, demand);
            }
            let mut round = || [0, 1, 2].map(|thread| step(&mut quotas, thread, demands[thread]));
            for _ in 0..2 * TOTAL {
                round();
            }
            let sizes = round();
            prop_assert_eq!(sizes, round());
            let used = [0, 1, 2].map(|thread| sizes[thread].min(demands[thread]));
            prop_assert_eq!(used.iter().sum::<usize>(), TOTAL.min(demands.iter().sum()));
            for (size, demand) in sizes.into_iter().zip(demands) {
                prop_assert!(size >= demand || sizes.iter().all(|other| *other <= size + 1));
            }
        }
    }

    #[test]
    fn threads_take_turns_with_the_one_connection_that_long_transactions_leave() {
        let mut quotas = Quotas::new(4);
        quotas.update(0, TOTAL - 1, TOTAL);
        let mut served = [0; 4];
        for thread in [1, 1, 2, 3].repeat(10) {
            served[thread] += step(&mut quotas, thread, 5);
        }
        assert!(served[1..].iter().all(|times| *times >= 3), "{served:?}");
    }
}
