//! Sizes RocksDB's background thread pools, which all stores in a process share.
//!
//! Each pool has as many threads as the peak number of open stores, so that a store with a hung disk cannot block the
//! flushes and compactions of other stores.

use parking_lot::Mutex;

/// The current and the peak number of open stores.
static STORES: Mutex<(i32, i32)> = Mutex::new((0, 0));

/// One store's reservation of a flush thread and a compaction thread.
pub(super) struct ThreadReservation(());

impl ThreadReservation {
    pub(super) fn reserve() -> Result<Self, rocksdb::Error> {
        // Every `Env` is a handle to the same process-wide environment.
        let mut env = rocksdb::Env::new()?;
        let (open, peak) = &mut *STORES.lock();
        *open += 1;
        if open > peak {
            *peak = *open;
            env.set_high_priority_background_threads(*peak);
            env.set_low_priority_background_threads(*peak);
        }
        Ok(Self(()))
    }
}

impl Drop for ThreadReservation {
    fn drop(&mut self) {
        STORES.lock().0 -= 1;
    }
}
