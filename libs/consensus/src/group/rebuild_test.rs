//! Tests of a member whose RocksDB store has run out of space during a flush.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, AtomicU32, Ordering};

use ozone_common::env::{Disk, Env, RealDisk};
use ozone_kvstore::rocks::MemoryBudget;

use super::member::{Member, SnapshotMode};
use super::test_support::*;
use super::*;
use crate::transport::NullTransport;

/// Makes the next flush of the open store in `dir` fail with `ENOSPC`.
fn fail_next_flush(dir: &Path) {
    for path in (1..500).map(|number| dir.join(format!("{number:06}.sst"))).filter(|path| !RealDisk.exists(path)) {
        std::os::unix::fs::symlink("/dev/full", path).unwrap();
    }
}

/// Opens stores that never resume by themselves, because their write buffer is larger than the disk.
#[derive(Default)]
struct Opener {
    /// The number of stores that will run out of space after they are opened.
    failures: AtomicU32,
    /// Whether the next opening of a published replacement will run out of space.
    fails_switch: AtomicBool,
}

impl OpenStore for Opener {
    fn open(&self, dir: &Path, tables: &[(Table, TableOptions)]) -> ozone_kvstore::Result<Arc<dyn Store>> {
        if dir.ends_with("store.1") && self.fails_switch.swap(false, Ordering::Relaxed) {
            return Err(ozone_kvstore::Error::Io {
                attempted: "open".into(),
                source: io::ErrorKind::StorageFull.into(),
            });
        }
        let options = RocksOptions { memory: MemoryBudget::new(8 << 20, 1 << 50), ..RocksOptions::default() };
        let store = options.open(dir, tables)?;
        if self.failures.load(Ordering::Relaxed) > 0 {
            self.failures.fetch_sub(1, Ordering::Relaxed);
            fail_next_flush(dir);
        }
        Ok(store)
    }
}

struct Test {
    dir: tempfile::TempDir,
    fixture: Fixture,
    opener: Arc<Opener>,
    expected: BTreeMap<u8, u64>,
}

impl Test {
    /// Returns a member whose store refuses writes. Its log is compacted if `has_snapshot` is set.
    fn after_failed_flush(has_snapshot: bool) -> (Self, Member<Counters>) {
        let fixture = Fixture::new(Limits { snapshot_log_bytes: 20_000, ..small_limits() });
        let dir = tempfile::tempdir().unwrap();
        let mut test = Self { dir, fixture, opener: Arc::default(), expected: BTreeMap::new() };
        let mut member = test.open();
        for _ in 0..if has_snapshot { 30 } else { 5 } {
            test.add(&mut member).unwrap();
        }
        assert_eq!(member.folders().latest_snapshot().unwrap().is_some(), has_snapshot);
        fail_next_flush(&member.folders().store().unwrap());
        assert!(StopReason::from(member.store().flush().unwrap_err()).is_disk_full());
        (test, member)
    }

    fn open(&self) -> Member<Counters> {
        let config = GroupConfig { dir: self.dir.path().into(), reserve_bytes: 1 << 20, ..self.fixture.config() };
        let env = Env { disk: Arc::new(RealDisk), ..self.fixture.env.clone() };
        let (opener, transport) = (self.opener.clone(), Arc::new(NullTransport));
        open::open(config, &env, opener, transport, Counters, Box::new(|_| ()), SnapshotMode::Inline).unwrap()
    }

    /// Adds a counter. The command is committed even if the member fails to apply it.
    fn add(&mut self, member: &mut Member<Counters>) -> Result<Bytes, Error> {
        let name = self.expected.len() as u8;
        self.expected.insert(name, 1);
        let (result, mut receivers) = run_iteration(member, vec![(None, Command::Add { name, by: 1, padding: 800 })]);
        let reply = try_reply(&mut receivers[0]).unwrap();
        assert_eq!(result.map_err(|reason| reason.is_disk_full()), if reply.is_ok() { Ok(()) } else { Err(true) });
        reply
    }

    fn stores(&self) -> Vec<String> {
        RealDisk.list(self.dir.path()).unwrap().into_iter().filter(|name| name.starts_with("store")).collect()
    }

    fn check_restart(&self, member: Member<Counters>) {
        drop(member);
        assert_eq!(read_counters(&**self.open().store()), self.expected);
    }
}

#[test]
fn next_write_rebuilds_the_store_while_readers_keep_the_old_one() {
    for (has_snapshot, failed_attempts) in [(false, 0), (true, 0), (true, 1)] {
        let (mut test, mut member) = Test::after_failed_flush(has_snapshot);
        test.opener.failures.store(failed_attempts, Ordering::Relaxed);
        test.opener.fails_switch.store(failed_attempts > 0, Ordering::Relaxed);
        let (reader, before) = (member.store().clone(), test.expected.clone());
        test.add(&mut member).unwrap();
        assert_eq!(read_counters(&**member.shared_store().read()), test.expected);
        assert_eq!(read_counters(&*reader), before);
        drop(reader);
        // The next check of the free space restores the reserve.
        test.fixture.clock.advance(1_000);
        test.add(&mut member).unwrap();
        assert_eq!(test.stores(), ["store.1"]);
        test.check_restart(member);
    }
}

#[test]
fn failed_rebuild_keeps_the_store_and_names_the_cause() {
    let faults: [fn(&Opener, &Path); 3] = [
        |opener, _| opener.failures.store(2, Ordering::Relaxed),
        |_, snapshot| RealDisk.remove_dir_all(snapshot).unwrap(),
        |_, snapshot| RealDisk.write_atomic(&snapshot.join("CURRENT"), b"damaged").unwrap(),
    ];
    for fault in faults {
        let (mut test, mut member) = Test::after_failed_flush(true);
        fault(&test.opener, &member.folders().latest_snapshot_dir().unwrap().unwrap());
        let error = test.add(&mut member).unwrap_err();
        assert!(error.code == ErrorCode::Unavailable && error.to_string().contains("No space left"), "{error}");
        assert_eq!(test.stores(), ["store"]);
        assert!(RealDisk.exists(&test.dir.path().join("reserve")));
        test.check_restart(member);
    }
}

#[test]
fn shutdown_needs_no_flush() {
    let (test, mut member) = Test::after_failed_flush(true);
    member.inbox().shutdown(Shutdown::Graceful);
    member.run().unwrap();
    test.check_restart(member);
}
