//! Divides what an operator allows a gateway among its threads, which have pools of their own.

/// One thread of several.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Share {
    pub(super) index: u32,
    pub(super) threads: u32,
}

/// There is no other thread.
impl Default for Share {
    fn default() -> Self {
        Self { index: 0, threads: 1 }
    }
}

impl Share {
    pub(crate) fn new(index: u32, threads: u32) -> Self {
        Self { index, threads }
    }

    /// The thread's part of `all`. The parts of all threads add up to `all`.
    pub(crate) fn of(self, all: u32) -> usize {
        let one_more = self.index < all % self.threads;
        (all / self.threads) as usize + usize::from(one_more)
    }

    /// The same, but at least one: without a connection no client is served.
    pub(crate) fn of_size(self, size: u32) -> usize {
        self.of(size).max(1)
    }

    /// The same, rounded up: for limits that may be exceeded a little, and that are zero only if
    /// `all` is.
    pub(crate) fn of_crowd(self, all: u32) -> usize {
        all.div_ceil(self.threads) as usize
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_parts_of_all_threads_add_up() {
        for threads in 1..7 {
            let each = || (0..threads).map(|index| Share::new(index, threads));
            for all in 0..30 {
                assert_eq!(each().map(|s| s.of(all)).sum::<usize>(), all as usize);
                assert!(each().map(|s| s.of_crowd(all)).sum::<usize>() >= all as usize);
                let open: usize = each().map(|s| s.of_size(all)).sum();
                assert_eq!(open, all.max(threads) as usize);
            }
        }
    }
}
