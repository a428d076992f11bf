//! RocksDB's background threads, which all stores of a process share. There are as many of each kind as stores were open at a time, so that a store whose disk hangs keeps
//! no other from flushing and compacting.

use parking_lot::Mutex;

/// Stores that are open, and the most that were.
static STORES: Mutex<(i32, i32)> = Mutex::new((0, 0));

/// A store's share: a thread that flushes, and one that compacts.
pub(super) struct Threads(());

impl Threads {
    pub(super) fn reserve() -> Result<Self, rocksdb::Error> {
        // Each is a handle of the one of the process.
        let mut env = rocksdb::Env::new()?;
        let (open, most) = &mut *STORES.lock();
        *open += 1;
        if open > most {
            *most = *open;
            env.set_high_priority_background_threads(*most);
            env.set_low_priority_background_threads(*most);
        }
        Ok(Self(()))
    }
}

impl Drop for Threads {
    fn drop(&mut self) {
        STORES.lock().0 -= 1;
    }
}
