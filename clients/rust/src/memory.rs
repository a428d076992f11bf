//! A memory budget that limits the data buffered in a gateway, regardless of the number of connections.
//!
//! Short operations [`Memory::reserve`] their bytes and wait for them if necessary. A transfer whose speed depends on
//! its client uses a [`Flow`](crate::flow::Flow), which holds part of the budget only while the client is fast.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};
use std::time::Duration;

use ozone_common::config::ByteSize;
use ozone_common::{Error, ErrorCode};
use tokio::sync::{Notify, OwnedSemaphorePermit, Semaphore};
use tokio::time::timeout;

use crate::flow::NARROW;

/// The budget is counted in units of this many bytes.
const UNIT: u64 = 4 << 10;
/// Maximum window size once half of the budget is in use.
const WINDOW_REDUCED: u64 = 4 << 20;
/// If at least this many slow transfers are open, a new transfer is presumed to be slow too.
const MANY_SLOW_TRANSFERS: usize = 32;

/// A memory budget. Clones share it.
#[derive(Clone)]
pub struct Memory(Arc<Shared>);

struct Shared {
    units: Arc<Semaphore>,
    total_units: u64,
    wait_max: Duration,
    waits: metrics::Counter,
    transfers: Arc<Semaphore>,
    /// Number of open transfers that are known to be slow.
    slow_count: AtomicUsize,
    window_returned: Notify,
}

/// A part of the budget, returned when dropped.
pub struct Reservation(
    #[expect(dead_code, reason = "the permit is only held until it is dropped")] OwnedSemaphorePermit,
);

/// The part of the budget that a fast transfer holds.
pub(crate) struct Window {
    pub bytes: u64,
    reservation: Option<Reservation>,
    memory: Memory,
}

/// Counts a transfer as slow until it is dropped.
pub(crate) struct SlowGuard(Memory);

impl Memory {
    /// Creates a budget of `size` bytes. A reservation waits for at most `wait_max`, and the counter `waits` counts the
    /// reservations that have to wait.
    pub fn new(size: ByteSize, wait_max: Duration, waits: metrics::Counter) -> Self {
        let total_units = (size.get() / UNIT).clamp(1, Semaphore::MAX_PERMITS.min(u32::MAX as usize) as u64);
        // LIMIT: maximum number of open transfers. Together, their small buffers are about as large as the budget.
        let transfers = (total_units * UNIT).div_ceil(NARROW) as usize;
        Self(Arc::new(Shared {
            units: Arc::new(Semaphore::new(total_units as usize)),
            total_units,
            wait_max,
            waits,
            transfers: Arc::new(Semaphore::new(transfers)),
            slow_count: AtomicUsize::new(0),
            window_returned: Notify::new(),
        }))
    }

    /// Reserves `bytes`, or the whole budget if that is less. Waiting callers are served in FIFO order.
    ///
    /// # Errors
    /// `Overloaded` if the memory does not become available in time.
    pub async fn reserve(&self, bytes: u64) -> Result<Reservation, Error> {
        let units = bytes.div_ceil(UNIT).clamp(1, self.0.total_units) as u32;
        self.acquire(&self.0.units, units, "timed out waiting for buffer memory; try again later").await
    }

    /// Counts a transfer as open.
    pub(crate) async fn admit_transfer(&self) -> Result<Reservation, Error> {
        let message = "too many transfers are open; try again later, or raise the gateway's memory_max";
        self.acquire(&self.0.transfers, 1, message).await
    }

    async fn acquire(&self, semaphore: &Arc<Semaphore>, permits: u32, message: &str) -> Result<Reservation, Error> {
        if let Ok(permit) = semaphore.clone().try_acquire_many_owned(permits) {
            return Ok(Reservation(permit));
        }
        self.0.waits.increment(1);
        match timeout(self.0.wait_max, semaphore.clone().acquire_many_owned(permits)).await {
            Ok(Ok(permit)) => Ok(Reservation(permit)),
            Ok(Err(_)) | Err(_) => Err(Error::new(ErrorCode::Overloaded, message)),
        }
    }

    fn used_units(&self) -> u64 {
        self.0.total_units.saturating_sub(self.0.units.available_permits() as u64)
    }

    /// Takes a window of up to `desired` bytes without waiting. Leaves an eighth of the budget for short operations.
    pub(crate) fn try_window(&self, desired: u64) -> Option<Window> {
        let fits =
            |bytes: u64, eighths: u64| self.used_units() + bytes.div_ceil(UNIT) <= self.0.total_units * eighths / 8;
        let bytes = if fits(desired, 4) { desired } else { desired.min(WINDOW_REDUCED) };
        let units = fits(bytes, 7).then(|| bytes.div_ceil(UNIT) as u32)?;
        let permit = self.0.units.clone().try_acquire_many_owned(units).ok()?;
        Some(Window { bytes, reservation: Some(Reservation(permit)), memory: self.clone() })
    }

    /// Waits up to `wait_max` for a fast transfer to release a window. Gives up early if many transfers are slow.
    pub(crate) async fn wait_for_window(&self, desired: u64, wait_max: Duration) -> Option<Window> {
        if let Some(window) = self.try_window(desired) {
            return Some(window);
        }
        self.0.waits.increment(1);
        let returned = async {
            loop {
                self.0.window_returned.notified().await;
                let window = if self.has_many_slow() { None } else { self.try_window(desired) };
                if window.is_some() || self.has_many_slow() {
                    // Pass the wakeup on, because the next waiter may be able to proceed too.
                    self.0.window_returned.notify_one();
                    return window;
                }
            }
        };
        timeout(wait_max.min(self.0.wait_max), returned).await.ok().flatten()
    }

    pub(crate) fn count_slow(&self) -> SlowGuard {
        self.0.slow_count.fetch_add(1, Relaxed);
        metrics::gauge!("ozone_client_slow_transfers").increment(1.0);
        SlowGuard(self.clone())
    }

    /// Returns whether many slow transfers are open.
    pub(crate) fn has_many_slow(&self) -> bool {
        self.0.slow_count.load(Relaxed) >= MANY_SLOW_TRANSFERS
    }

    /// Returns whether a transfer should give up its window as soon as its client stalls.
    pub(crate) fn is_scarce(&self) -> bool {
        self.used_units() > self.0.total_units / 4 || self.has_many_slow()
    }
}

impl Drop for Window {
    fn drop(&mut self) {
        self.reservation = None;
        self.memory.0.window_returned.notify_one();
    }
}

impl Drop for SlowGuard {
    fn drop(&mut self) {
        self.0.0.slow_count.fetch_sub(1, Relaxed);
        metrics::gauge!("ozone_client_slow_transfers").decrement(1.0);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn reservation_waits_until_memory_is_released() {
        let memory = Memory::new(ByteSize::mib(1), Duration::from_millis(10), metrics::Counter::noop());
        let all = memory.reserve(u64::MAX).await.unwrap();
        assert_eq!(memory.reserve(1).await.err().unwrap().code, ErrorCode::Overloaded);
        let (taken, ()) = tokio::join!(memory.reserve(1), async { drop(all) });
        taken.unwrap();
    }
}
