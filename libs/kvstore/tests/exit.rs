//! Tests processes that exit while their stores are in use. Each test runs itself as a child process.

use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::mpsc;

use ozone_kvstore::conformance::TABLES;
use ozone_kvstore::rocks::{RocksOptions, RocksStore};
use ozone_kvstore::{Batch, Read, Store};

/// The variable that gives a child process the directory for its stores.
const DIRECTORY: &str = "OZONE_TEST_EXIT_DIRECTORY";

fn child_directory() -> Option<PathBuf> {
    std::env::var_os(DIRECTORY).map(PathBuf::from)
}

fn run_child(test: &str, directory: &Path) {
    let mut child = Command::new(std::env::current_exe().unwrap());
    let output = child.args(["--exact", test]).env(DIRECTORY, directory).output().unwrap();
    assert!(output.status.success(), "{output:?}");
}

fn open(path: &Path) -> RocksStore {
    RocksStore::open(path, &TABLES, &RocksOptions::default()).unwrap()
}

/// Writes a row to two overlapping table files, so that the compaction has to merge them.
fn write_and_compact(store: &RocksStore, value: &'static [u8]) {
    for _ in 0..2 {
        let mut batch = Batch::new();
        batch.put(TABLES[0].0, &b"key"[..], value);
        store.write(&batch).unwrap();
        store.flush().unwrap();
    }
    store.compact(TABLES[0].0, None, None).unwrap();
}

#[test]
fn process_exits_cleanly_while_stores_close() {
    if let Some(directory) = child_directory() {
        let (closing, started) = mpsc::sync_channel(0);
        let stores: Vec<_> = (0..16).map(|n| open(&directory.join(n.to_string()))).collect();
        std::thread::spawn(move || {
            closing.send(()).unwrap();
            drop(stores);
        });
        started.recv().unwrap();
        std::process::exit(0);
    }
    for _ in 0..10 {
        run_child("process_exits_cleanly_while_stores_close", tempfile::tempdir().unwrap().path());
    }
}

/// An exit handler runs after the destructors of all objects that were constructed after its registration. It therefore
/// stands for the slowest thread that outlives `main`. The test also shows that exit handlers still run.
#[test]
#[expect(unsafe_code, reason = "the standard library has no exit handlers")]
fn store_works_while_process_exits() {
    extern "C" fn write_at_exit() {
        // The exiting thread has already lost its thread-local variables.
        std::thread::spawn(|| write_and_compact(&open(&child_directory().unwrap()), b"during")).join().unwrap();
    }
    if let Some(directory) = child_directory() {
        // SAFETY: the handler neither unwinds nor calls `exit`.
        assert_eq!(unsafe { libc::atexit(write_at_exit) }, 0);
        write_and_compact(&open(&directory), b"before");
        std::process::exit(0);
    }
    let directory = tempfile::tempdir().unwrap();
    run_child("store_works_while_process_exits", directory.path());
    assert_eq!(open(directory.path()).get(TABLES[0].0, b"key").unwrap().unwrap(), &b"during"[..]);
}
