//! Tests the grouping of commits on a simulated clock.

use std::collections::BTreeMap;

use futures::FutureExt;
use futures::future::join_all;
use tokio::time::{Instant, sleep};

use super::*;

const DELAY: Duration = Duration::from_millis(50);
const STEP_TIME: Duration = Duration::from_millis(10);
const STEPS: [Step; 3] = [Step::Create, Step::Flush, Step::Close];

/// A step of a simulated writer.
struct Record {
    step: usize,
    waited: Duration,
    started: Instant,
}

/// Writes `files` files in each of `threads` threads, which begin at different times and pause for different times.
async fn write_files(groups: &ClientGroups, threads: u64, files: usize) -> Vec<Record> {
    let writer = async |thread: u64| {
        sleep(Duration::from_millis(7 * thread)).await;
        let mut records = Vec::new();
        for step in (0..STEPS.len()).cycle().take(files * STEPS.len()) {
            sleep(Duration::from_millis(1 + thread % 3)).await;
            let arrived = Instant::now();
            let _active = groups.join(STEPS[step]).await;
            records.push(Record { step, waited: arrived.elapsed(), started: Instant::now() });
            sleep(STEP_TIME).await;
        }
        records
    };
    join_all((0..threads).map(writer)).await.into_iter().flatten().collect()
}

/// Returns the groups of a client that the gateway believes to have eight threads.
async fn busy_client(commit: &GroupCommit) -> ClientGroups {
    let groups = commit.client("alice", "busy");
    drop(join_all((0..8).map(|_| groups.join(Step::Create))).await);
    groups
}

#[tokio::test(start_paused = true)]
async fn threads_at_different_steps_merge_into_one_group() {
    for threads in THREADS_MIN..=WAITING_STEPS_MAX {
        let records = write_files(&GroupCommit::new(DELAY).client("alice", "a"), threads as u64, 100).await;
        let mut sizes = BTreeMap::new();
        records.iter().for_each(|record| *sizes.entry((record.started, record.step)).or_insert(0) += 1);
        let in_full_groups: usize = sizes.values().filter(|size| **size == threads).sum();
        assert!(in_full_groups * 10 >= records.len() * 9, "{in_full_groups} steps of {threads} threads");
    }
}

#[tokio::test(start_paused = true)]
async fn no_step_waits_longer_than_the_delay_and_few_threads_never_wait() {
    for (threads, delay, wait_max) in
        [(1, DELAY, Duration::ZERO), (3, DELAY, Duration::ZERO), (8, Duration::ZERO, Duration::ZERO), (9, DELAY, DELAY)]
    {
        let groups = GroupCommit::new(delay).client("alice", "a");
        let longest = write_files(&groups, threads, 20).await.iter().map(|record| record.waited).max().unwrap();
        assert!(longest <= wait_max, "{threads} threads waited for {longest:?}");
        assert_eq!(groups.state.lock().active, 0);
    }
}

#[tokio::test(start_paused = true)]
async fn last_thread_of_a_client_waits_only_once() {
    let records = write_files(&busy_client(&GroupCommit::new(DELAY)).await, 1, 2).await;
    let waits: Vec<_> = records.iter().map(|record| record.waited).collect();
    assert_eq!(waits, [&[DELAY][..], &[Duration::ZERO; 5]].concat());
}

#[tokio::test(start_paused = true)]
async fn only_the_same_client_of_the_same_user_waits() {
    let commit = GroupCommit::new(DELAY);
    busy_client(&commit).await;
    let waits = |user, name| commit.client(user, name).join(Step::Flush).now_or_never().is_none();
    assert_eq!([waits("alice", "other"), waits("bob", "busy"), waits("alice", "busy")], [false, false, true]);
}

#[tokio::test(start_paused = true)]
async fn group_starts_at_the_limit_while_earlier_steps_still_run() {
    let groups = GroupCommit::new(DELAY).client("alice", "a");
    let _running = join_all((0..30).map(|_| groups.join(Step::Create))).await;
    for (count, wait) in [(WAITING_STEPS_MAX - 1, DELAY), (WAITING_STEPS_MAX, Duration::ZERO)] {
        let arrived = Instant::now();
        drop(join_all((0..count).map(|_| groups.join(Step::Flush))).await);
        assert_eq!(arrived.elapsed(), wait, "{count} steps");
    }
}

#[tokio::test(start_paused = true)]
async fn abandoned_step_does_not_strand_its_group() {
    let groups = busy_client(&GroupCommit::new(DELAY)).await;
    assert!(groups.join(Step::Close).now_or_never().is_none());
    let arrived = Instant::now();
    drop(groups.join(Step::Close).await);
    assert_eq!((arrived.elapsed(), groups.state.lock().active), (DELAY, 0));
}
