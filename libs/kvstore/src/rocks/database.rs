//! A RocksDB database that does not open or close while the process exits.
//!
//! Both operations lock a static mutex of RocksDB, and abort the process if `exit` has already destroyed it. That can
//! happen whenever a thread outlives `main`, such as the thread of a Raft group that was dropped instead of closed.

use std::ops::Deref;
use std::sync::Once;
use std::time::Duration;

use parking_lot::RwLock;
use rocksdb::DB;

/// LIMIT: maximum time for which an exit waits for the opens and closes in progress, because a disk may hang.
const EXIT_WAIT_MAX: Duration = Duration::from_secs(10);

/// Each open and close holds a read lock. An exiting process takes the write lock and keeps it.
static EXIT: RwLock<()> = RwLock::new(());

/// An open database. The option is empty only while the database closes.
pub(super) struct Database(Option<DB>);

impl Database {
    /// Opens a database by calling `open`.
    pub(super) fn open(open: impl FnOnce() -> Result<DB, rocksdb::Error>) -> Result<Self, rocksdb::Error> {
        static REGISTERED: Once = Once::new();
        let _not_exiting = EXIT.read();
        let db = open()?;
        // ORDER: exit handlers run in reverse order, and the first open constructs some of RocksDB's static objects.
        REGISTERED.call_once(register_exit_handler);
        Ok(Self(Some(db)))
    }
}

impl Deref for Database {
    type Target = DB;

    fn deref(&self) -> &DB {
        self.0.as_ref().expect("the database is open until it is dropped")
    }
}

impl Drop for Database {
    fn drop(&mut self) {
        let _not_exiting = EXIT.read();
        self.0 = None;
    }
}

#[expect(unsafe_code, reason = "the standard library has no exit handlers")]
fn register_exit_handler() {
    extern "C" fn block_opens_and_closes() {
        std::mem::forget(EXIT.try_write_for(EXIT_WAIT_MAX));
    }
    // SAFETY: the handler uses only a static without a destructor, and neither unwinds nor calls `exit`.
    if unsafe { libc::atexit(block_opens_and_closes) } != 0 {
        tracing::warn!("failed to register an exit handler; the process may abort while it exits");
    }
}
