//! Tests of a group's guarantees.

use ozone_common::id::ClientId;

use super::test_support::*;
use super::*;
use crate::group::inbox::Arrived;
use crate::transport::Alone;

fn add(name: u8, by: u64) -> Command {
    Command::Add { name, by, fill: 0 }
}

fn call(client: ClientId, sequence: u64, lowest_unanswered: u64) -> Option<Call> {
    Some(Call { client, sequence, lowest_unanswered })
}

/// Runs the commands in one iteration and returns their replies. Panics if a reply is missing.
fn run(member: &mut member::Member<Counters>, commands: Vec<(Option<Call>, Command)>) -> Vec<Result<Bytes, Error>> {
    let (result, mut answers) = turn(member, commands);
    result.unwrap();
    answers.iter_mut().map(|answer| answered(answer).expect("the reply is sent in the same iteration")).collect()
}

#[test]
fn commands_of_one_turn_see_each_other_and_make_one_entry() {
    let world = World::new(Limits::default());
    let mut member = world.open().unwrap();
    let before = world.position().unwrap();
    let commands =
        vec![(None, add(1, 5)), (None, add(1, 2)), (None, Command::Expect { name: 1, value: 7 }), (None, add(2, 1))];
    let answers = run(&mut member, commands);
    assert_eq!(answers, [Ok(reply(5, 1)), Ok(reply(7, 2)), Ok(reply(7, 0)), Ok(reply(1, 3))]);
    let after = world.position().unwrap();
    assert_eq!((after.index().0, after.sequence), (before.index().0 + 1, 3));
    assert_eq!(*world.hints.lock(), [Added(1), Added(1), Added(2)]);
    assert_eq!(all(&**member.store()), [(1, 7), (2, 1)].into());
    let answers = run(&mut member, vec![(None, Command::Clear), (None, add(1, 1))]);
    assert_eq!(answers, [Ok(reply(0, 4)), Ok(reply(1, 5))]);
    assert_eq!(all(&**member.store()), [(1, 1)].into());
}

#[test]
fn refusals_leave_nothing_and_numbers_go_on_without_gaps() {
    let world = World::new(Limits::default());
    let mut member = world.open().unwrap();
    let client = world.client();
    let before = world.position().unwrap();
    let refused = run(&mut member, vec![(call(client, 1, 1), Command::Expect { name: 1, value: 9 })]);
    assert_eq!(refused[0].as_ref().unwrap_err().code, ErrorCode::PreconditionFailed);
    assert_eq!(world.position().unwrap(), before);
    assert_eq!(run(&mut member, vec![(call(client, 2, 1), add(1, 1))]), [Ok(reply(1, 1))]);
    // The rejected call had no effect, so its retry is executed.
    let again = run(&mut member, vec![(call(client, 1, 1), Command::Expect { name: 1, value: 1 })]);
    assert_eq!(again, [Ok(reply(1, 0))]);
}

#[test]
fn a_new_layout_comes_into_force_when_told_and_keeps_older_builds_out() {
    let finalize = |member: &mut member::Member<Counters>| {
        let (answer, mut answered) = oneshot::channel();
        member.inbox().admin(Admin::Finalize(answer)).unwrap();
        let arrived = member.inbox().take(false, None);
        member.turn(arrived).unwrap();
        answered.try_recv().expect("the reply is sent in the same iteration").unwrap();
    };
    let mut world = World::new(Limits::default());
    let mut member = world.open().unwrap();
    run(&mut member, vec![(None, add(1, 1))]);
    finalize(&mut member);
    drop(member);
    // A newer build keeps the old layout across restarts until the upgrade is finalized.
    world.layout = 3;
    for _ in 0..2 {
        let member = world.open().unwrap();
        assert_eq!(member.describe().layout, 1);
    }
    finalize(&mut world.open().unwrap());
    assert_eq!(world.open().unwrap().describe().layout, 3);
    world.layout = 2;
    let refusal = world.open().err().expect("an older build cannot open the group").to_string();
    assert!(refusal.contains("layout version 3") && refusal.contains("up to 2"), "{refusal}");
    // A new group has no old rows, so it starts with the latest layout.
    let mut world = World::new(Limits::default());
    world.layout = 2;
    assert_eq!(world.open().unwrap().describe().layout, 2);
}

#[test]
fn a_repeated_call_gets_the_first_answer_also_after_a_crash() {
    let world = World::new(Limits::default());
    let mut member = world.open().unwrap();
    let client = world.client();
    let first = run(&mut member, vec![(call(client, 1, 1), add(1, 5)), (call(client, 2, 1), add(1, 5))]);
    let repeat =
        vec![(call(client, 2, 1), add(1, 5)), (call(client, 1, 1), add(1, 5)), (call(client, 3, 1), add(1, 1))];
    let answers = run(&mut member, repeat.clone());
    assert_eq!(answers, [first[1].clone(), first[0].clone(), Ok(reply(11, 3))]);
    drop(member);
    world.crash(&ozone_common::env::SeededRng::new(3));
    let mut member = world.open().unwrap();
    assert_eq!(run(&mut member, repeat), answers);
    assert_eq!(all(&**member.store()), [(1, 11)].into());
    // Once the client has confirmed a reply, the reply is discarded, but the call is still not executed again.
    run(&mut member, vec![(call(client, 4, 4), add(1, 1))]);
    let late = run(&mut member, vec![(call(client, 2, 4), add(1, 5))]);
    assert!(late[0].as_ref().unwrap_err().message.contains("has already completed"), "{late:?}");
}

#[test]
fn a_repeat_in_the_same_turn_is_not_executed_twice() {
    let world = World::new(Limits::default());
    let mut member = world.open().unwrap();
    let client = world.client();
    let answers = run(&mut member, vec![(call(client, 1, 1), add(1, 5)), (call(client, 1, 1), add(1, 5))]);
    assert_eq!(answers, [Ok(reply(5, 1)), Ok(reply(5, 1))]);
}

#[test]
fn sessions_take_as_many_rows_as_calls_in_flight_and_end_when_others_need_the_room() {
    let world = World::new(small());
    let mut member = world.open().unwrap();
    let rows = |member: &member::Member<Counters>| {
        let all = std::ops::Bound::Unbounded;
        member.store().scan(sessions::TABLE, all, all, ozone_kvstore::Direction::Forward).unwrap().count()
    };
    let old = world.client();
    for sequence in 1..50 {
        run(&mut member, vec![(call(old, sequence, sequence), add(1, 1))]);
    }
    assert_eq!(rows(&member), 1);
    world.clock.advance(1_000);
    for _ in 0..small().sessions_max - 1 {
        run(&mut member, vec![(call(world.client(), 1, 1), add(1, 1))]);
    }
    // The session table is full, and no session has been idle long enough to be evicted.
    let refused = run(&mut member, vec![(call(world.client(), 1, 1), add(1, 1))]);
    assert_eq!(refused[0].as_ref().unwrap_err().code, ErrorCode::Overloaded);
    world.clock.advance(60_000);
    let before = all(&**member.store());
    run(&mut member, vec![(call(world.client(), 1, 1), add(2, 1))]);
    // The oldest session was evicted. Its calls are rejected whether or not they were executed, even after a restart.
    for _ in 0..2 {
        for sequence in [49, 50] {
            let expired = run(&mut member, vec![(call(old, sequence, 49), add(1, 1))]);
            assert_eq!(expired[0].as_ref().unwrap_err().code, ErrorCode::SessionExpired);
        }
        drop(member);
        world.crash(&ozone_common::env::SeededRng::new(9));
        member = world.open().unwrap();
    }
    assert_eq!(all(&**member.store()).get(&1), before.get(&1));
    // Four sessions with one row each, plus the row with the creation time of the evicted session.
    assert_eq!(rows(&member), small().sessions_max + 1);
    world.clock.advance(1);
    run(&mut member, vec![(call(world.client(), 1, 1), add(2, 1))]);
}

#[test]
fn clients_without_a_birth_or_from_the_future_are_refused() {
    let world = World::new(Limits::default());
    let mut member = world.open().unwrap();
    for client in [ClientId::from_bytes([1; 16]), ClientId::fresh(1_700_003_600_000, &*world.env.rng)] {
        let refused = run(&mut member, vec![(call(client, 1, 1), add(1, 1))]);
        assert_eq!(refused[0].as_ref().unwrap_err().code, ErrorCode::InvalidArgument, "{client}");
    }
    assert_eq!(all(&**member.store()), [].into());
}

#[test]
fn a_change_that_fits_no_message_is_refused_alone() {
    let world = World::new(Limits::default());
    let mut member = world.open().unwrap();
    let large = Command::Add { name: 1, by: 1, fill: 9 << 20 };
    let answers = run(&mut member, vec![(None, add(2, 1)), (None, large), (None, add(2, 1))]);
    assert_eq!(answers[1].as_ref().unwrap_err().code, ErrorCode::TooLarge);
    assert!(answers[0].is_ok() && answers[2].is_ok());
    assert_eq!(all(&**member.store()), [(2, 2)].into());
}

#[test]
fn a_full_disk_refuses_changes_and_takes_them_again_with_space() {
    let world = World::new(small());
    let mut member = world.open().unwrap();
    world.disk.faults.set_available(0);
    let mut refused = None;
    for _ in 0..20 {
        if let [Err(error)] = &run(&mut member, vec![(None, Command::Add { name: 1, by: 1, fill: 200 })])[..] {
            refused = Some(error.clone());
            break;
        }
    }
    let error = refused.unwrap();
    assert_eq!((error.code, error.retry), (ErrorCode::DiskFull, RetryClass::Never), "{error}");
    let before = read(&**member.store(), 1);
    world.disk.faults.clear();
    assert!(run(&mut member, vec![(None, add(1, 1))])[0].is_ok());
    assert_eq!(read(&**member.store(), 1), before + 1);
}

#[test]
fn reads_and_deletes_go_on_when_the_disk_is_full() {
    let world = World { reserve_bytes: 100_000, ..World::new(small()) };
    let mut member = world.open().unwrap();
    assert!(run(&mut member, vec![(None, add(1, 1))])[0].is_ok());
    for _ in 0..3 {
        world.disk.faults.set_available(0);
        world.clock.advance(1_000);
        for _ in 0..20 {
            let answers = run(
                &mut member,
                vec![(None, add(1, 1)), (None, Command::Expect { name: 2, value: 0 }), (None, Command::Clear)],
            );
            assert_eq!(answers[0].as_ref().unwrap_err().code, ErrorCode::DiskFull);
            assert!(answers[1].is_ok() && answers[2].is_ok(), "{answers:?}");
        }
        // The member can also restart on a full disk.
        drop(member);
        member = world.open().unwrap();
        world.disk.faults.set_available(1 << 30);
        world.clock.advance(1_000);
        assert!(run(&mut member, vec![(None, add(1, 1))])[0].is_ok());
    }
}

#[test]
fn a_failed_sync_stops_the_member_and_nothing_was_answered() {
    let world = World::new(Limits::default());
    let mut member = world.open().unwrap();
    world.disk.faults.fail_syncs_after(0);
    let (result, mut answers) = turn(&mut member, vec![(None, add(1, 1))]);
    assert!(matches!(result, Err(StopReason::Log(LogError::Io { attempted: "sync", .. }))), "{result:?}");
    assert_eq!(answered(&mut answers[0]), None);
}

#[test]
fn a_state_without_its_log_and_a_log_that_ends_early_are_refused() {
    let world = World::new(Limits::default());
    let mut member = world.open().unwrap();
    run(&mut member, vec![(None, add(1, 1))]);
    member.store().flush().unwrap();
    drop(member);
    let log = world.config().folder.join("log");
    let file = log.join(format!("{:020}.log", 1));
    let bytes = world.env.disk.read(&file).unwrap();
    world.env.disk.remove_file(&file).unwrap();
    let error = world.open().err().unwrap();
    assert!(error.to_string().contains("the Raft log is missing"), "{error}");
    // The same applies if the store is missing too, because the member may have voted or acknowledged entries.
    let store = world.opener.store.lock().take();
    world.env.disk.remove_dir_all(&world.config().folder.join("store")).unwrap();
    let error = world.open().err().unwrap();
    assert!(error.to_string().contains("the Raft log is missing"), "{error}");
    *world.opener.store.lock() = store;
    // Truncate the log file to its header, which loses all entries.
    world.env.disk.write_atomic(&file, &bytes[..128]).unwrap();
    let error = world.open().err().unwrap();
    assert!(error.to_string().contains("persisted entries are lost"), "{error}");
    world.env.disk.write_atomic(&file, &bytes).unwrap();
    assert_eq!(all(&**world.open().unwrap().store()), [(1, 1)].into());
}

#[test]
fn a_missing_store_comes_back_from_snapshot_and_log() {
    let world = World::new(small());
    let mut member = world.open().unwrap();
    for name in 0..60 {
        assert!(run(&mut member, vec![(None, Command::Add { name, by: 1, fill: 150 })])[0].is_ok());
    }
    let whole = all(&**member.store());
    drop(member);
    let store = world.config().folder.join("store");
    world.env.disk.remove_dir_all(&store).unwrap();
    *world.opener.store.lock() = None;
    let member = world.open().unwrap();
    assert_eq!(all(&**member.store()), whole);
    drop(member);
    // Without a snapshot the store cannot be restored, because the log was compacted.
    world.env.disk.remove_dir_all(&store).unwrap();
    world.env.disk.remove_dir_all(&world.config().folder.join("snapshots")).unwrap();
    *world.opener.store.lock() = None;
    let error = world.open().err().unwrap();
    assert!(error.to_string().contains("no snapshot covers the gap"), "{error}");
}

#[test]
fn another_leaders_rows_are_noticed_by_their_digest() {
    let world = World::new(Limits::default());
    let mut member = world.open().unwrap();
    run(&mut member, vec![(None, add(1, 1)), (None, add(1, 1))]);
    drop(member);
    // Change the stored digest, so that it differs from the leader's digest in the next entry to replay.
    let store = world.opener.store.lock().clone().unwrap();
    let mut position = Position::read(&store).unwrap().unwrap();
    position.digest ^= 1;
    position.last = EntryId { index: position.last.index.previous(), ..position.last };
    position.sequence = 0;
    let mut batch = ozone_kvstore::Batch::new();
    position.write(&mut batch);
    ozone_kvstore::Store::write(&store, &batch).unwrap();
    let error = world.open().err().unwrap();
    assert!(matches!(error, StopReason::Diverged { .. }), "{error}");
}

#[test]
fn more_commands_than_an_entry_takes_go_on_in_the_next_turn() {
    let world = World::new(small());
    let mut member = world.open().unwrap();
    let (result, mut answers) = turn(&mut member, (0..10).map(|name| (None, add(name, 1))).collect());
    result.unwrap();
    let now = answers.iter_mut().filter_map(answered).count();
    assert_eq!(now, small().batch_commands);
    member.turn(Arrived::default()).unwrap();
    member.turn(Arrived::default()).unwrap();
    assert_eq!(all(&**member.store()).len(), 10);
}

/// Tests that use the member's own thread, RocksDB and the real disk.
mod real {
    use std::sync::Arc;
    use std::sync::atomic::{AtomicU64, Ordering};

    use ozone_common::env::{Disk as _, Env, RealDisk};
    use ozone_kvstore::rocks::{Memory, RocksOptions};

    use super::*;

    fn config(folder: &Path, snapshot_log_bytes: u64) -> GroupConfig {
        GroupConfig {
            name: "test",
            group: [7; 16],
            member: MemberId(1),
            founder: MemberId(1),
            folder: folder.to_path_buf(),
            tables: vec![(COUNTERS, TableOptions::Rows)],
            layout: FIRST_LAYOUT,
            reserve_bytes: 0,
            limits: Limits { snapshot_log_bytes, ..Limits::default() },
        }
    }

    fn open(
        folder: &Path,
        snapshot_log_bytes: u64,
        stopped: &CancellationToken,
        hints: &Arc<AtomicU64>,
    ) -> Group<Counters> {
        let options = RocksOptions { memory: Memory::new(8 << 20, 4 << 20), ..RocksOptions::default() };
        let hints = hints.clone();
        let on_hint = move |_| {
            hints.fetch_add(1, Ordering::SeqCst);
        };
        let (config, env) = (config(folder, snapshot_log_bytes), Env::system());
        Group::open(config, &env, Arc::new(options), Arc::new(Alone), Counters, on_hint, stopped.clone()).unwrap()
    }

    /// Runs 16 concurrent clients with 40 commands each, and returns the expected counters.
    async fn load(group: &Group<Counters>) -> std::collections::BTreeMap<u8, u64> {
        let tasks = (0..16).map(|task| {
            let group = group.clone();
            tokio::spawn(async move {
                for sum in 1..=40 {
                    let command = Command::Add { name: task, by: 1, fill: 200 };
                    group.propose(None, command).await.unwrap();
                    group.read_barrier().await.unwrap();
                    assert_eq!(read(&*group.store(), task), sum, "an acknowledged command is applied");
                }
            })
        });
        for task in tasks.collect::<Vec<_>>() {
            task.await.unwrap();
        }
        (0..16).map(|name| (name, 40)).collect()
    }

    #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
    async fn concurrent_changes_survive_with_snapshots_taken_beside() {
        let folder = tempfile::tempdir().unwrap();
        let (stopped, hints) = (CancellationToken::new(), Arc::default());
        let group = open(folder.path(), 32 << 10, &stopped, &hints);
        assert!(group.state().leader && group.state().members == 1);
        let whole = load(&group).await;
        assert_eq!(all(&*group.store()), whole);
        group.close().await.unwrap();
        // Hints are delivered after the replies, so they are counted only after the close.
        assert_eq!(hints.load(Ordering::SeqCst), 640);
        let error = group.propose(None, add(1, 1)).await.unwrap_err();
        assert_eq!(error.code, ErrorCode::ShuttingDown);
        assert!(!group.state().leader && !stopped.is_cancelled());
        drop(group);
        assert_eq!(std::fs::read_dir(folder.path().join("snapshots")).unwrap().count(), 1);
        let group = open(folder.path(), 32 << 10, &stopped, &hints);
        assert_eq!(all(&*group.store()), whole);
        group.close().await.unwrap();
    }

    #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
    async fn what_lies_on_disk_at_any_time_is_enough() {
        let folder = tempfile::tempdir().unwrap();
        let (stopped, hints) = (CancellationToken::new(), Arc::default());
        let (first, second) = (folder.path().join("a"), folder.path().join("b"));
        let group = open(&first, u64::MAX, &stopped, &hints);
        let whole = load(&group).await;
        // The copy is equivalent to the files after a kill: the store is not flushed, and the log has all entries.
        RealDisk.copy_folder(&first, &second).unwrap();
        let copied = open(&second, u64::MAX, &stopped, &hints);
        assert_eq!(all(&*copied.store()), whole);
        // Close both groups, because a store's threads must end before the process exits.
        copied.close().await.unwrap();
        group.close().await.unwrap();
    }

    #[tokio::test]
    async fn a_member_that_cannot_go_on_tells_its_role() {
        let folder = tempfile::tempdir().unwrap();
        let (stopped, hints) = (CancellationToken::new(), Arc::default());
        let group = open(folder.path(), u64::MAX, &stopped, &hints);
        let error = group.propose(None, Command::Break).await.unwrap_err();
        assert_eq!(error.code, ErrorCode::Unavailable);
        tokio::time::timeout(std::time::Duration::from_secs(10), stopped.cancelled()).await.unwrap();
        assert!(group.propose(None, add(1, 1)).await.is_err() && group.read_barrier().await.is_err());
        assert!(group.close().await.unwrap_err().message.contains("broken"));
    }

    fn files(folder: &Path) -> Vec<PathBuf> {
        let entries = std::fs::read_dir(folder).unwrap().map(|entry| entry.unwrap().path());
        let mut files: Vec<PathBuf> =
            entries.flat_map(|path| if path.is_dir() { files(&path) } else { vec![path] }).collect();
        files.sort();
        files
    }

    /// Starts a member in `dir` and reads all counters. Returns `None` if the start or the read fails.
    async fn told(folder: &Path) -> Option<std::collections::BTreeMap<u8, u64>> {
        let (config, env, stopped) = (config(folder, u64::MAX), Env::system(), CancellationToken::new());
        let store = Arc::new(RocksOptions { memory: Memory::new(8 << 20, 4 << 20), ..RocksOptions::default() });
        let group = Group::open(config, &env, store, Arc::new(Alone), Counters, |_| (), stopped).ok()?;
        let bound = std::ops::Bound::Unbounded;
        let store = group.store();
        let rows = store.scan(COUNTERS, bound, bound, ozone_kvstore::Direction::Forward);
        let rows: Option<Vec<_>> = rows.ok().and_then(|rows| rows.map(Result::ok).collect());
        let value = |row: &[u8]| u64::from_be_bytes(row[..8].try_into().unwrap());
        let told = rows.map(|rows| rows.iter().map(|(key, row)| (key[0], value(row))).collect());
        drop(store);
        // The close may fail on a corrupt store. The member logs that error.
        let _closed = group.close().await;
        told
    }

    /// Flips bits in, truncates and deletes each of a member's files in turn. The member must either fail or return all
    /// data, and must never return wrong data.
    #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
    async fn a_member_with_rotten_files_tells_the_truth_or_nothing() {
        let folder = tempfile::tempdir().unwrap();
        let (whole_folder, rotten) = (folder.path().join("whole"), folder.path().join("rotten"));
        let group = open(&whole_folder, 32 << 10, &CancellationToken::new(), &Arc::default());
        let whole = load(&group).await;
        group.close().await.unwrap();
        drop(group);
        assert_eq!(told(&whole_folder).await.as_ref(), Some(&whole));
        let (mut refused, mut served) = (0, 0);
        for file in files(&whole_folder) {
            let length = std::fs::metadata(&file).unwrap().len() as usize;
            let flips = [0, length / 3, length * 2 / 3, length.saturating_sub(1)];
            for damage in 0..6 {
                if rotten.exists() {
                    RealDisk.remove_dir_all(&rotten).unwrap();
                }
                RealDisk.copy_folder(&whole_folder, &rotten).unwrap();
                let path = rotten.join(file.strip_prefix(&whole_folder).unwrap());
                let mut bytes = std::fs::read(&path).unwrap();
                match damage {
                    4 => RealDisk.write_atomic(&path, &bytes[..length / 2]).unwrap(),
                    5 => RealDisk.remove_file(&path).unwrap(),
                    flip => {
                        let Some(byte) = bytes.get_mut(flips[flip]) else { continue };
                        *byte ^= 0x10;
                        RealDisk.write_atomic(&path, &bytes).unwrap();
                    }
                }
                match told(&rotten).await {
                    None => refused += 1,
                    Some(found) => {
                        served += 1;
                        assert_eq!(found, whole, "corruption {damage} of {} was not detected", path.display());
                    }
                }
            }
        }
        assert!(refused > 20 && served > 20, "{refused} refused, {served} served");
    }
}
