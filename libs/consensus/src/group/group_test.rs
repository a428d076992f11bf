//! Tests of a group's guarantees.

use ozone_common::id::ClientId;

use super::test_support::*;
use super::*;
use crate::group::inbox::Inputs;
use crate::transport::NullTransport;

fn add(name: u8, by: u64) -> Command {
    Command::Add { name, by, padding: 0 }
}

fn call(client: ClientId, sequence: u64, lowest_unanswered: u64) -> Option<Call> {
    Some(Call { client, sequence, lowest_unanswered })
}

/// Runs the commands in one iteration and returns their replies. Panics if a reply is missing.
fn run(member: &mut member::Member<Counters>, commands: Vec<(Option<Call>, Command)>) -> Vec<Result<Bytes, Error>> {
    let (result, mut receivers) = run_iteration(member, commands);
    result.unwrap();
    receivers.iter_mut().map(|receiver| try_reply(receiver).expect("the reply is sent in the same iteration")).collect()
}

#[test]
fn commands_of_one_iteration_see_each_other_and_share_an_entry() {
    let fixture = Fixture::new(Limits::default());
    let mut member = fixture.open().unwrap();
    let before = fixture.position().unwrap();
    let commands =
        vec![(None, add(1, 5)), (None, add(1, 2)), (None, Command::Expect { name: 1, value: 7 }), (None, add(2, 1))];
    let replies = run(&mut member, commands);
    assert_eq!(replies, [Ok(reply(5, 1)), Ok(reply(7, 2)), Ok(reply(7, 0)), Ok(reply(1, 3))]);
    let after = fixture.position().unwrap();
    assert_eq!((after.index().0, after.sequence), (before.index().0 + 1, 3));
    assert_eq!(*fixture.hints.lock(), [Added(1), Added(1), Added(2)]);
    assert_eq!(read_counters(&**member.store()), [(1, 7), (2, 1)].into());
    let replies = run(&mut member, vec![(None, Command::Clear), (None, add(1, 1))]);
    assert_eq!(replies, [Ok(reply(0, 4)), Ok(reply(1, 5))]);
    assert_eq!(read_counters(&**member.store()), [(1, 1)].into());
}

#[test]
fn rejected_commands_change_nothing_and_use_no_sequence_number() {
    let fixture = Fixture::new(Limits::default());
    let mut member = fixture.open().unwrap();
    let client = fixture.client();
    let before = fixture.position().unwrap();
    let rejected = run(&mut member, vec![(call(client, 1, 1), Command::Expect { name: 1, value: 9 })]);
    assert_eq!(rejected[0].as_ref().unwrap_err().code, ErrorCode::PreconditionFailed);
    assert_eq!(fixture.position().unwrap(), before);
    assert_eq!(run(&mut member, vec![(call(client, 2, 1), add(1, 1))]), [Ok(reply(1, 1))]);
    // The rejected call had no effect, so its retry is executed.
    let retried = run(&mut member, vec![(call(client, 1, 1), Command::Expect { name: 1, value: 1 })]);
    assert_eq!(retried, [Ok(reply(1, 0))]);
}

#[test]
fn finalize_raises_layout_and_locks_out_older_builds() {
    let finalize = |member: &mut member::Member<Counters>| {
        let (reply_tx, mut reply_rx) = oneshot::channel();
        member.inbox().push_control(ControlRequest::Finalize(reply_tx)).unwrap();
        let inputs = member.inbox().take(false, None);
        member.run_iteration(inputs).unwrap();
        reply_rx.try_recv().expect("the reply is sent in the same iteration").unwrap();
    };
    let mut fixture = Fixture::new(Limits::default());
    let mut member = fixture.open().unwrap();
    run(&mut member, vec![(None, add(1, 1))]);
    finalize(&mut member);
    drop(member);
    // A newer build keeps the old layout across restarts until the upgrade is finalized.
    fixture.layout = 3;
    for _ in 0..2 {
        let member = fixture.open().unwrap();
        assert_eq!(member.describe().layout, 1);
    }
    finalize(&mut fixture.open().unwrap());
    assert_eq!(fixture.open().unwrap().describe().layout, 3);
    fixture.layout = 2;
    let error = fixture.open().err().expect("an older build cannot open the group").to_string();
    assert!(error.contains("layout version 3") && error.contains("up to 2"), "{error}");
    // A new group has no old rows, so it starts with the latest layout.
    let mut fixture = Fixture::new(Limits::default());
    fixture.layout = 2;
    assert_eq!(fixture.open().unwrap().describe().layout, 2);
}

#[test]
fn transfer_to_the_current_leader_succeeds_and_to_a_non_member_fails() {
    let fixture = Fixture::new(Limits::default());
    let mut member = fixture.open().unwrap();
    let before = member.describe();
    let mut transfer = |to: MemberId| {
        let (reply_tx, mut reply_rx) = oneshot::channel();
        member.inbox().push_control(ControlRequest::TransferLeadership(to, reply_tx)).unwrap();
        let inputs = member.inbox().take(false, None);
        member.run_iteration(inputs).unwrap();
        reply_rx.try_recv().expect("the reply is sent in the same iteration").map_err(|error| error.code)
    };
    let leader = before.members[0].id;
    assert_eq!(transfer(leader), Ok(()));
    assert_eq!(transfer(MemberId(leader.0 ^ 1)), Err(ErrorCode::InvalidArgument));
    assert_eq!((member.describe().is_leader, member.describe().term), (true, before.term));
}

#[test]
fn retry_gets_original_reply_even_after_crash() {
    let fixture = Fixture::new(Limits::default());
    let mut member = fixture.open().unwrap();
    let client = fixture.client();
    let first = run(&mut member, vec![(call(client, 1, 1), add(1, 5)), (call(client, 2, 1), add(1, 5))]);
    let retries =
        vec![(call(client, 2, 1), add(1, 5)), (call(client, 1, 1), add(1, 5)), (call(client, 3, 1), add(1, 1))];
    let replies = run(&mut member, retries.clone());
    assert_eq!(replies, [first[1].clone(), first[0].clone(), Ok(reply(11, 3))]);
    drop(member);
    fixture.crash(&ozone_common::env::SeededRng::new(3));
    let mut member = fixture.open().unwrap();
    assert_eq!(run(&mut member, retries), replies);
    assert_eq!(read_counters(&**member.store()), [(1, 11)].into());
    // Once the client has confirmed a reply, the reply is discarded, but the call is still not executed again.
    run(&mut member, vec![(call(client, 4, 4), add(1, 1))]);
    let late = run(&mut member, vec![(call(client, 2, 4), add(1, 5))]);
    assert!(late[0].as_ref().unwrap_err().message.contains("has already completed"), "{late:?}");
}

#[test]
fn retry_in_same_iteration_is_not_executed_twice() {
    let fixture = Fixture::new(Limits::default());
    let mut member = fixture.open().unwrap();
    let client = fixture.client();
    let replies = run(&mut member, vec![(call(client, 1, 1), add(1, 5)), (call(client, 1, 1), add(1, 5))]);
    assert_eq!(replies, [Ok(reply(5, 1)), Ok(reply(5, 1))]);
}

#[test]
fn sessions_use_one_row_per_call_in_flight_and_are_evicted_at_the_limit() {
    let fixture = Fixture::new(small_limits());
    let mut member = fixture.open().unwrap();
    let rows = |member: &member::Member<Counters>| {
        let all = std::ops::Bound::Unbounded;
        member.store().scan(sessions::TABLE, all, all, ozone_kvstore::Direction::Forward).unwrap().count()
    };
    let old = fixture.client();
    for sequence in 1..50 {
        run(&mut member, vec![(call(old, sequence, sequence), add(1, 1))]);
    }
    assert_eq!(rows(&member), 1);
    fixture.clock.advance(1_000);
    for _ in 0..small_limits().sessions_max - 1 {
        run(&mut member, vec![(call(fixture.client(), 1, 1), add(1, 1))]);
    }
    // The session table is full, and no session has been idle long enough to be evicted.
    let rejected = run(&mut member, vec![(call(fixture.client(), 1, 1), add(1, 1))]);
    assert_eq!(rejected[0].as_ref().unwrap_err().code, ErrorCode::Overloaded);
    fixture.clock.advance(60_000);
    let before = read_counters(&**member.store());
    run(&mut member, vec![(call(fixture.client(), 1, 1), add(2, 1))]);
    // The oldest session was evicted. Its calls are rejected whether or not they were executed, even after a restart.
    for _ in 0..2 {
        for sequence in [49, 50] {
            let expired = run(&mut member, vec![(call(old, sequence, 49), add(1, 1))]);
            assert_eq!(expired[0].as_ref().unwrap_err().code, ErrorCode::SessionExpired);
        }
        drop(member);
        fixture.crash(&ozone_common::env::SeededRng::new(9));
        member = fixture.open().unwrap();
    }
    assert_eq!(read_counters(&**member.store()).get(&1), before.get(&1));
    // Four sessions with one row each, plus the row with the creation time of the evicted session.
    assert_eq!(rows(&member), small_limits().sessions_max + 1);
    fixture.clock.advance(1);
    run(&mut member, vec![(call(fixture.client(), 1, 1), add(2, 1))]);
}

#[test]
fn rejects_client_ids_with_missing_or_future_creation_time() {
    let fixture = Fixture::new(Limits::default());
    let mut member = fixture.open().unwrap();
    for client in [ClientId::from_bytes([1; 16]), ClientId::fresh(1_700_003_600_000, &*fixture.env.rng)] {
        let rejected = run(&mut member, vec![(call(client, 1, 1), add(1, 1))]);
        assert_eq!(rejected[0].as_ref().unwrap_err().code, ErrorCode::InvalidArgument, "{client}");
    }
    assert_eq!(read_counters(&**member.store()), [].into());
}

#[test]
fn rejects_only_the_oversized_command_of_a_batch() {
    let fixture = Fixture::new(Limits::default());
    let mut member = fixture.open().unwrap();
    let large = Command::Add { name: 1, by: 1, padding: 9 << 20 };
    let replies = run(&mut member, vec![(None, add(2, 1)), (None, large), (None, add(2, 1))]);
    assert_eq!(replies[1].as_ref().unwrap_err().code, ErrorCode::TooLarge);
    assert!(replies[0].is_ok() && replies[2].is_ok());
    assert_eq!(read_counters(&**member.store()), [(2, 2)].into());
}

#[test]
fn rejects_writes_on_full_disk_until_space_is_freed() {
    let fixture = Fixture::new(small_limits());
    let mut member = fixture.open().unwrap();
    fixture.disk.faults.set_available(0);
    let mut rejected = None;
    for _ in 0..20 {
        if let [Err(error)] = &run(&mut member, vec![(None, Command::Add { name: 1, by: 1, padding: 200 })])[..] {
            rejected = Some(error.clone());
            break;
        }
    }
    let error = rejected.unwrap();
    assert_eq!((error.code, error.retry), (ErrorCode::DiskFull, RetryClass::Never), "{error}");
    let before = read_counter(&**member.store(), 1);
    fixture.disk.faults.clear();
    assert!(run(&mut member, vec![(None, add(1, 1))])[0].is_ok());
    assert_eq!(read_counter(&**member.store(), 1), before + 1);
}

#[test]
fn allows_reads_and_deletes_on_full_disk() {
    let fixture = Fixture { reserve_bytes: 100_000, ..Fixture::new(small_limits()) };
    let mut member = fixture.open().unwrap();
    assert!(run(&mut member, vec![(None, add(1, 1))])[0].is_ok());
    for _ in 0..3 {
        fixture.disk.faults.set_available(0);
        fixture.clock.advance(1_000);
        for _ in 0..20 {
            let replies = run(
                &mut member,
                vec![(None, add(1, 1)), (None, Command::Expect { name: 2, value: 0 }), (None, Command::Clear)],
            );
            assert_eq!(replies[0].as_ref().unwrap_err().code, ErrorCode::DiskFull);
            assert!(replies[1].is_ok() && replies[2].is_ok(), "{replies:?}");
        }
        // The member can also restart on a full disk.
        drop(member);
        member = fixture.open().unwrap();
        fixture.disk.faults.set_available(1 << 30);
        fixture.clock.advance(1_000);
        assert!(run(&mut member, vec![(None, add(1, 1))])[0].is_ok());
    }
}

#[test]
fn work_that_may_free_space_leaves_half_of_the_reserve_to_deletes() {
    let fixture = Fixture { reserve_bytes: 100_000, ..Fixture::new(small_limits()) };
    let mut member = fixture.open().unwrap();
    assert!(run(&mut member, vec![(None, add(1, 1))])[0].is_ok());
    // Each round loses the slice, a quarter of the reserve, that the previous one has released.
    let accepted = [(); 4].map(|()| {
        fixture.disk.faults.set_available(0);
        fixture.clock.advance(1_000);
        let commands = [add(1, 1), add(MOVES, 1), Command::Clear];
        Vec::from_iter(run(&mut member, commands.map(|command| (None, command)).into()).iter().map(Result::is_ok))
    });
    assert_eq!(accepted[0], [false, true, true]);
    assert_eq!(accepted[3], [false, false, true]);
}

#[test]
fn full_disk_is_freed_of_the_log_before_it_has_grown_enough_for_a_snapshot() {
    let fixture = Fixture { reserve_bytes: 8 << 20, ..Fixture::new(Limits::default()) };
    let mut member = fixture.open().unwrap();
    for _ in 0..6 {
        assert!(run(&mut member, vec![(None, Command::Add { name: 1, by: 1, padding: 500_000 })])[0].is_ok());
    }
    let idle = |member: &mut member::Member<Counters>| {
        for _ in 0..3 {
            fixture.clock.advance(11_000);
            run(member, vec![]);
        }
        member.folders().latest_snapshot().unwrap()
    };
    assert!(idle(&mut member).is_none());
    fixture.disk.faults.set_available(1 << 20);
    assert!(idle(&mut member).is_some());
    let log = fixture.config().dir.join("log");
    assert_eq!(fixture.env.disk.list(&log).unwrap(), [format!("{:020}.log", 2)]);
    drop(member);
    assert_eq!(read_counter(&**fixture.open().unwrap().store(), 1), 6);
}

#[test]
fn snapshot_that_runs_out_of_space_is_taken_later() {
    let fixture = Fixture::new(Limits { snapshot_log_bytes: 2_000, ..Limits::default() });
    let mut member = fixture.open().unwrap();
    assert!(run(&mut member, vec![(None, add(1, 1))])[0].is_ok());
    // The entry fits, but the checkpoint does not.
    fixture.disk.faults.set_available(15_000);
    assert!(run(&mut member, vec![(None, Command::Add { name: 1, by: 1, padding: 10_000 })])[0].is_ok());
    run(&mut member, vec![]);
    assert!(member.folders().latest_snapshot().unwrap().is_none());
    fixture.disk.faults.clear();
    fixture.clock.advance(3_000);
    run(&mut member, vec![]);
    assert!(member.folders().latest_snapshot().unwrap().is_some());
}

#[test]
fn failed_sync_stops_member_without_acknowledging() {
    let fixture = Fixture::new(Limits::default());
    let mut member = fixture.open().unwrap();
    fixture.disk.faults.fail_syncs_after(0);
    let (result, mut receivers) = run_iteration(&mut member, vec![(None, add(1, 1))]);
    assert!(matches!(result, Err(StopReason::Log(LogError::Io { attempted: "sync", .. }))), "{result:?}");
    assert_eq!(try_reply(&mut receivers[0]), None);
}

#[test]
fn refuses_to_start_with_missing_or_truncated_log() {
    let fixture = Fixture::new(Limits::default());
    let mut member = fixture.open().unwrap();
    run(&mut member, vec![(None, add(1, 1))]);
    member.store().flush().unwrap();
    drop(member);
    let log = fixture.config().dir.join("log");
    let file = log.join(format!("{:020}.log", 1));
    let bytes = fixture.env.disk.read(&file).unwrap();
    fixture.env.disk.remove_file(&file).unwrap();
    let error = fixture.open().err().unwrap();
    assert!(error.to_string().contains("the Raft log is missing"), "{error}");
    // The same applies if the store is missing too, because the member may have voted or acknowledged entries.
    let store = fixture.opener.store.lock().take();
    fixture.env.disk.remove_dir_all(&fixture.config().dir.join("store")).unwrap();
    let error = fixture.open().err().unwrap();
    assert!(error.to_string().contains("the Raft log is missing"), "{error}");
    *fixture.opener.store.lock() = store;
    // Truncate the log file to its header, which loses all entries.
    fixture.env.disk.write_atomic(&file, &bytes[..128]).unwrap();
    let error = fixture.open().err().unwrap();
    assert!(error.to_string().contains("persisted entries are lost"), "{error}");
    fixture.env.disk.write_atomic(&file, &bytes).unwrap();
    assert_eq!(read_counters(&**fixture.open().unwrap().store()), [(1, 1)].into());
}

#[test]
fn restores_missing_store_from_snapshot_and_log() {
    let fixture = Fixture::new(small_limits());
    let mut member = fixture.open().unwrap();
    for name in 0..60 {
        assert!(run(&mut member, vec![(None, Command::Add { name, by: 1, padding: 150 })])[0].is_ok());
    }
    let expected = read_counters(&**member.store());
    drop(member);
    let store = fixture.config().dir.join("store");
    fixture.env.disk.remove_dir_all(&store).unwrap();
    *fixture.opener.store.lock() = None;
    let member = fixture.open().unwrap();
    assert_eq!(read_counters(&**member.store()), expected);
    drop(member);
    // Without a snapshot the store cannot be restored, because the log was compacted.
    fixture.env.disk.remove_dir_all(&store).unwrap();
    fixture.env.disk.remove_dir_all(&fixture.config().dir.join("snapshots")).unwrap();
    *fixture.opener.store.lock() = None;
    let error = fixture.open().err().unwrap();
    assert!(error.to_string().contains("no snapshot covers the gap"), "{error}");
}

#[test]
fn detects_diverged_state_by_digest() {
    let fixture = Fixture::new(Limits::default());
    let mut member = fixture.open().unwrap();
    run(&mut member, vec![(None, add(1, 1)), (None, add(1, 1))]);
    drop(member);
    // Change the stored digest, so that it differs from the leader's digest in the next entry to replay.
    let store = fixture.opener.store.lock().clone().unwrap();
    let mut position = Position::read(&store).unwrap().unwrap();
    position.digest ^= 1;
    position.last = EntryId { index: position.last.index.previous(), ..position.last };
    position.sequence = 0;
    let mut batch = ozone_kvstore::Batch::new();
    position.write(&mut batch);
    ozone_kvstore::Store::write(&store, &batch).unwrap();
    let error = fixture.open().err().unwrap();
    assert!(matches!(error, StopReason::Diverged { .. }), "{error}");
}

#[test]
fn defers_commands_beyond_batch_limit_to_next_iteration() {
    let fixture = Fixture::new(small_limits());
    let mut member = fixture.open().unwrap();
    let (result, mut receivers) = run_iteration(&mut member, (0..10).map(|name| (None, add(name, 1))).collect());
    result.unwrap();
    let reply_count = receivers.iter_mut().filter_map(try_reply).count();
    assert_eq!(reply_count, small_limits().batch_commands);
    member.run_iteration(Inputs::default()).unwrap();
    member.run_iteration(Inputs::default()).unwrap();
    assert_eq!(read_counters(&**member.store()).len(), 10);
}

/// Tests that use the member's own thread, RocksDB and the real disk.
mod real {
    use std::sync::Arc;
    use std::sync::atomic::{AtomicU64, Ordering};

    use ozone_common::env::{Disk as _, Env, RealDisk};
    use ozone_kvstore::rocks::{MemoryBudget, RocksOptions};

    use super::*;

    fn config(dir: &Path, snapshot_log_bytes: u64) -> GroupConfig {
        GroupConfig {
            name: "test",
            group: [7; 16],
            member: MemberId(1),
            founder: MemberId(1),
            dir: dir.to_path_buf(),
            tables: vec![(COUNTERS, TableOptions::Rows)],
            layout: FIRST_LAYOUT,
            reserve_bytes: 0,
            limits: Limits { snapshot_log_bytes, ..Limits::default() },
        }
    }

    fn open(
        dir: &Path,
        snapshot_log_bytes: u64,
        stopped: &CancellationToken,
        hints: &Arc<AtomicU64>,
    ) -> Group<Counters> {
        let options = RocksOptions { memory: MemoryBudget::new(8 << 20, 4 << 20), ..RocksOptions::default() };
        let hints = hints.clone();
        let on_hint = move |_| {
            hints.fetch_add(1, Ordering::SeqCst);
        };
        let (config, env) = (config(dir, snapshot_log_bytes), Env::system());
        Group::open(config, &env, Arc::new(options), Arc::new(NullTransport), Counters, on_hint, stopped.clone())
            .unwrap()
    }

    /// Runs 16 concurrent clients with 40 commands each, and returns the expected counters.
    async fn run_load(group: &Group<Counters>) -> std::collections::BTreeMap<u8, u64> {
        let tasks = (0..16).map(|task| {
            let group = group.clone();
            tokio::spawn(async move {
                for sum in 1..=40 {
                    let command = Command::Add { name: task, by: 1, padding: 200 };
                    group.propose(None, command).await.unwrap();
                    group.read_barrier().await.unwrap();
                    assert_eq!(read_counter(&*group.store(), task), sum, "an acknowledged command is applied");
                }
            })
        });
        for task in tasks.collect::<Vec<_>>() {
            task.await.unwrap();
        }
        (0..16).map(|name| (name, 40)).collect()
    }

    #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
    async fn concurrent_writes_survive_background_snapshots_and_restart() {
        let dir = tempfile::tempdir().unwrap();
        let (stopped, hints) = (CancellationToken::new(), Arc::default());
        let group = open(dir.path(), 32 << 10, &stopped, &hints);
        assert!(group.state().leader && group.state().voters == 1);
        let expected = run_load(&group).await;
        assert_eq!(read_counters(&*group.store()), expected);
        group.close().await.unwrap();
        // Hints are delivered after the replies, so they are counted only after the close.
        assert_eq!(hints.load(Ordering::SeqCst), 640);
        let error = group.propose(None, add(1, 1)).await.unwrap_err();
        assert_eq!(error.code, ErrorCode::ShuttingDown);
        assert!(!group.state().leader && !stopped.is_cancelled());
        drop(group);
        assert_eq!(std::fs::read_dir(dir.path().join("snapshots")).unwrap().count(), 1);
        let group = open(dir.path(), 32 << 10, &stopped, &hints);
        assert_eq!(read_counters(&*group.store()), expected);
        group.close().await.unwrap();
    }

    #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
    async fn recovers_from_copy_of_running_members_files() {
        let dir = tempfile::tempdir().unwrap();
        let (stopped, hints) = (CancellationToken::new(), Arc::default());
        let (first, second) = (dir.path().join("a"), dir.path().join("b"));
        let group = open(&first, u64::MAX, &stopped, &hints);
        let expected = run_load(&group).await;
        // The copy is equivalent to the files after a kill: the store is not flushed, and the log has all entries.
        RealDisk.copy_directory(&first, &second).unwrap();
        let copied = open(&second, u64::MAX, &stopped, &hints);
        assert_eq!(read_counters(&*copied.store()), expected);
        // Close both groups, because a store's threads must end before the process exits.
        copied.close().await.unwrap();
        group.close().await.unwrap();
    }

    #[tokio::test]
    async fn fatal_error_cancels_the_stop_token() {
        let dir = tempfile::tempdir().unwrap();
        let (stopped, hints) = (CancellationToken::new(), Arc::default());
        let group = open(dir.path(), u64::MAX, &stopped, &hints);
        let error = group.propose(None, Command::Fail).await.unwrap_err();
        assert_eq!(error.code, ErrorCode::Unavailable);
        tokio::time::timeout(std::time::Duration::from_secs(60), stopped.cancelled()).await.unwrap();
        assert!(group.propose(None, add(1, 1)).await.is_err() && group.read_barrier().await.is_err());
        assert!(group.close().await.unwrap_err().message.contains("broken"));
    }

    fn files(dir: &Path) -> Vec<PathBuf> {
        let entries = std::fs::read_dir(dir).unwrap().map(|entry| entry.unwrap().path());
        let mut files: Vec<PathBuf> =
            entries.flat_map(|path| if path.is_dir() { files(&path) } else { vec![path] }).collect();
        files.sort();
        files
    }

    /// Starts a member in `dir` and reads all counters. Returns `None` if the start or the read fails.
    async fn open_and_read(dir: &Path) -> Option<std::collections::BTreeMap<u8, u64>> {
        let (config, env, stopped) = (config(dir, u64::MAX), Env::system(), CancellationToken::new());
        let store = Arc::new(RocksOptions { memory: MemoryBudget::new(8 << 20, 4 << 20), ..RocksOptions::default() });
        let group = Group::open(config, &env, store, Arc::new(NullTransport), Counters, |_| (), stopped).ok()?;
        let bound = std::ops::Bound::Unbounded;
        let store = group.store();
        let rows = store.scan(COUNTERS, bound, bound, ozone_kvstore::Direction::Forward);
        let rows: Option<Vec<_>> = rows.ok().and_then(|rows| rows.map(Result::ok).collect());
        let value = |row: &[u8]| u64::from_be_bytes(row[..8].try_into().unwrap());
        let counters = rows.map(|rows| rows.iter().map(|(key, row)| (key[0], value(row))).collect());
        drop(store);
        // The close may fail on a corrupt store. The member logs that error.
        let _closed = group.close().await;
        counters
    }

    /// Flips bits in, truncates and deletes each of a member's files in turn. The member must either fail or return all
    /// data, and must never return wrong data.
    #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
    async fn never_serves_wrong_data_from_corrupt_files() {
        let dir = tempfile::tempdir().unwrap();
        let (intact_dir, corrupt_dir) = (dir.path().join("whole"), dir.path().join("rotten"));
        let group = open(&intact_dir, 32 << 10, &CancellationToken::new(), &Arc::default());
        let expected = run_load(&group).await;
        group.close().await.unwrap();
        drop(group);
        assert_eq!(open_and_read(&intact_dir).await.as_ref(), Some(&expected));
        let (mut refused, mut served) = (0, 0);
        for file in files(&intact_dir) {
            let length = std::fs::metadata(&file).unwrap().len() as usize;
            let flips = [0, length / 3, length * 2 / 3, length.saturating_sub(1)];
            for corruption in 0..6 {
                if corrupt_dir.exists() {
                    RealDisk.remove_dir_all(&corrupt_dir).unwrap();
                }
                RealDisk.copy_directory(&intact_dir, &corrupt_dir).unwrap();
                let path = corrupt_dir.join(file.strip_prefix(&intact_dir).unwrap());
                let mut bytes = std::fs::read(&path).unwrap();
                match corruption {
                    4 => RealDisk.write_atomic(&path, &bytes[..length / 2]).unwrap(),
                    5 => RealDisk.remove_file(&path).unwrap(),
                    flip => {
                        let Some(byte) = bytes.get_mut(flips[flip]) else { continue };
                        *byte ^= 0x10;
                        RealDisk.write_atomic(&path, &bytes).unwrap();
                    }
                }
                match open_and_read(&corrupt_dir).await {
                    None => refused += 1,
                    Some(found) => {
                        served += 1;
                        assert_eq!(found, expected, "corruption {corruption} of {} was not detected", path.display());
                    }
                }
            }
        }
        assert!(refused > 20 && served > 20, "{refused} refused, {served} served");
    }
}
