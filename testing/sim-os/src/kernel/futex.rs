//! Futexes, on which the locks of `std` and `parking_lot` are built.

use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

use super::{Kernel, Result, ThreadId, block_until, with};

/// The waiting threads by address, oldest first.
pub(super) type Waiters = BTreeMap<usize, VecDeque<ThreadId>>;

/// Blocks until [`Kernel::futex_wake`] is called for `address`, or until `timeout` has passed.
pub(crate) fn wait(address: usize, timeout: Option<Duration>) -> Result<()> {
    let (thread, deadline) = with(|kernel| {
        kernel.futexes.entry(address).or_default().push_back(kernel.threads.current);
        (kernel.threads.current, timeout.and_then(|timeout| kernel.now.checked_add(timeout)))
    });
    if block_until(deadline) {
        return Ok(());
    }
    with(|kernel| kernel.update_waiters(address, |_, waiters| waiters.retain(|waiter| *waiter != thread)));
    Err(libc::ETIMEDOUT)
}

impl Kernel {
    /// Wakes up to `count` threads, and returns their number.
    pub fn futex_wake(&mut self, address: usize, count: usize) -> usize {
        let mut woken = 0;
        self.update_waiters(address, |kernel, waiters| {
            while woken < count
                && let Some(waiter) = waiters.pop_front()
            {
                // A waiter that was killed or has timed out does not count.
                woken += usize::from(kernel.wake(waiter));
            }
        });
        woken
    }

    fn update_waiters(&mut self, address: usize, update: impl FnOnce(&mut Self, &mut VecDeque<ThreadId>)) {
        if let Some(mut waiters) = self.futexes.remove(&address) {
            update(self, &mut waiters);
            if !waiters.is_empty() {
                self.futexes.insert(address, waiters);
            }
        }
    }
}
