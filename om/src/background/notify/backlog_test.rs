//! Tests of the order, isolation and expiry of deliveries.

use std::collections::BTreeSet;
use std::time::Duration;

use ozone_common::Error;
use ozone_common::env::{Rng, SeededRng};
use ozone_common::id::BucketId;

use super::backlog::{BACKOFF, BATCHES_MAX, EVENT_TTL_MS, SCANNED_PER_EVENT};
use super::backlog::{Backlog, Outcome, QueuedEvent, Settled};
use super::kafka;
use super::test_support::{Queues, TARGET};
use crate::core::{Limits, NamespaceView};

/// The rows that are read for one batch.
const SCANNED: usize = SCANNED_PER_EVENT * Limits::SMALL.batch_events;

fn failure() -> Outcome {
    Outcome::Failed(Error::internal("down"))
}

/// A delivered event's bucket, partition, key and sequencer.
type Delivery = (BucketId, usize, Vec<u8>, [u8; 10]);

/// Runs a round. Returns the delivered events and the number of expired events, or `None` if nothing is due.
fn run_round(
    (backlog, queues): (&mut Backlog, &mut Queues),
    (partitions, now): (usize, Duration),
    mut outcome_of: impl FnMut(BucketId, &QueuedEvent) -> Outcome,
) -> Option<(Vec<Delivery>, usize)> {
    let batches = backlog.next_round(&NamespaceView::uncached(&queues.store), TARGET, partitions, now).unwrap().batches;
    assert!(
        batches.len() <= BATCHES_MAX && batches.iter().all(|batch| batch.events.len() <= Limits::SMALL.batch_events)
    );
    let (mut accepted, mut expired_count) = (Vec::new(), 0);
    for batch in &batches {
        let (mut stopped, mut rejected, mut outcomes) = (BTreeSet::new(), BTreeSet::new(), Vec::new());
        for event in &batch.events {
            let key = &event.row.event.key;
            let must_wait = stopped.contains(&event.partition) || rejected.contains(key);
            let outcome = if must_wait { Outcome::Postponed } else { outcome_of(batch.bucket, event) };
            match outcome {
                Outcome::Delivered => accepted.push((batch.bucket, event.partition, key.to_vec(), event.sequencer)),
                Outcome::Rejected(_) => _ = rejected.insert(key),
                _ if must_wait => {}
                _ => _ = stopped.insert(event.partition),
            }
            outcomes.push(outcome);
        }
        let Settled { delivered, expired } = backlog.settle(batch, &outcomes, now, now.as_millis() as u64);
        expired_count += expired.len();
        queues.remove([delivered, expired].concat());
    }
    (!batches.is_empty()).then_some((accepted, expired_count))
}

#[test]
fn delivers_each_event_once_and_in_order_despite_failures_and_restarts() {
    for (seed, has_rejections) in (0..20).flat_map(|seed| [(seed, false), (seed, true)]) {
        let (rng, partitions) = (SeededRng::new(seed), 1 + seed as usize % 4);
        let (mut backlog, mut queues) = (Backlog::default(), Queues::new());
        let (mut now, mut added, mut accepted) = (Duration::ZERO, 0, Vec::new());
        for _ in 0..60 {
            for _ in 0..rng.below(12) {
                queues.add(1 + rng.below(2 + seed), &format!("k{}", rng.below(20)));
                added += 1;
            }
            if rng.below(20) == 0 {
                backlog = Backlog::default();
            }
            now += Duration::from_millis(rng.below(1000));
            let outcome_of = |_, _: &QueuedEvent| match rng.below(8) {
                0 => failure(),
                1 => Outcome::Postponed,
                2 if has_rejections => rejection(),
                _ => Outcome::Delivered,
            };
            accepted
                .extend(run_round((&mut backlog, &mut queues), (partitions, now), outcome_of).unwrap_or_default().0);
        }
        // A key that the current pass skips is delivered by the next one.
        for time in (1..=1 + u32::from(has_rejections)).map(|pass| (partitions, now + pass * BACKOFF.max)) {
            while let Some((events, _)) = run_round((&mut backlog, &mut queues), time, |_, _| Outcome::Delivered) {
                accepted.extend(events);
            }
        }
        assert_eq!(accepted.len(), added, "seed {seed}");
        if !has_rejections {
            // The whole partition then keeps its order, and not only each key.
            accepted.iter_mut().for_each(|(_, _, key, _)| key.clear());
        }
        accepted.sort_by_key(|(bucket, partition, key, _)| (*bucket, *partition, key.clone()));
        assert!(accepted.is_sorted_by(|earlier, later| earlier < later), "seed {seed}");
        assert!(backlog.is_empty(), "seed {seed}");
    }
}

#[test]
fn a_failing_partition_with_a_long_backlog_delays_no_other_partition_or_bucket() {
    let (mut backlog, mut queues) = (Backlog::default(), Queues::new());
    // The keys of bucket 1 start with `bucket1/`.
    let partition_of = |key: &str| kafka::partition_of(format!("bucket1/{key}").as_bytes(), 2);
    let key_in = |partition| (0..).map(|n| format!("k{n}")).find(|key| partition_of(key) == partition).unwrap();
    (0..3 * SCANNED).for_each(|_| queues.add(1, &key_in(0)));
    queues.add(1, &key_in(1));
    (0..10).for_each(|number| queues.add(2, &format!("k{number}")));
    let outcome_of = |bucket, event: &QueuedEvent| match (bucket, event.partition) {
        (BucketId(1), 0) => failure(),
        _ => Outcome::Delivered,
    };
    let mut accepted = 0;
    while let Some((events, _)) = run_round((&mut backlog, &mut queues), (2, Duration::ZERO), outcome_of) {
        accepted += events.len();
    }
    assert_eq!(accepted, 11);
    let round = backlog.next_round(&NamespaceView::uncached(&queues.store), TARGET, 2, Duration::ZERO).unwrap();
    assert_eq!((round.queued, round.retry_in), (3 * SCANNED as u64, Some(BACKOFF.initial)));
}

#[test]
fn drops_events_only_if_they_are_old_and_the_target_keeps_failing() {
    for (start_ms, expected) in [(0, None), (EVENT_TTL_MS, Some(123))] {
        let (mut backlog, mut queues) = (Backlog::default(), Queues::new());
        (0..3 * Limits::SMALL.batch_events).for_each(|_| queues.add(1, "k"));
        let emptied_after = (0..300).find(|second| {
            let time = (1, Duration::from_millis(start_ms + second * 1000));
            let mut expired = 0;
            while let Some((_, count)) = run_round((&mut backlog, &mut queues), time, |_, _| failure()) {
                expired += count;
            }
            expired == 3 * Limits::SMALL.batch_events
        });
        assert_eq!(emptied_after, expected);
    }
}

fn rejection() -> Outcome {
    Outcome::Rejected(Error::internal("refused"))
}

/// Runs the rounds that are due at `now` for a webhook that rejects the keys with `bad`. Returns the numbers of
/// delivered, rejected and expired events.
fn run_rejecting(backlog: &mut Backlog, queues: &mut Queues, now: Duration) -> (usize, usize, usize) {
    let (mut delivered, mut rejected, mut expired) = (0, 0, 0);
    let mut outcome_of = |_, event: &QueuedEvent| {
        let is_bad = event.row.event.key.starts_with(b"bad");
        rejected += usize::from(is_bad);
        if is_bad { rejection() } else { Outcome::Delivered }
    };
    while let Some((events, count)) = run_round((backlog, queues), (1, now), &mut outcome_of) {
        (delivered, expired) = (delivered + events.len(), expired + count);
    }
    (delivered, rejected, expired)
}

#[test]
fn rejected_events_delay_no_other_key_and_are_retried_until_they_expire() {
    let (mut backlog, mut queues) = (Backlog::default(), Queues::new());
    for number in 0..2 * SCANNED {
        queues.add(1, &format!("bad{}", number % 3));
        queues.add(1, &format!("k{number}"));
    }
    assert_eq!(run_rejecting(&mut backlog, &mut queues, Duration::ZERO), (2 * SCANNED, 3, 0));
    let mut retries = 0;
    for second in 1..600 {
        queues.add(1, "k");
        let (delivered, rejected, expired) = run_rejecting(&mut backlog, &mut queues, Duration::from_secs(second));
        assert_eq!((delivered, expired), (1, 0), "second {second}");
        retries += rejected;
    }
    assert!((3 * 10..=3 * 15).contains(&retries), "each key is retried about once a minute: {retries}");
    let a_day_later = |second| Duration::from_millis(EVENT_TTL_MS) + Duration::from_secs(second);
    let expired = (0..120).map(|second| run_rejecting(&mut backlog, &mut queues, a_day_later(second)).2);
    assert_eq!(expired.sum::<usize>(), 2 * SCANNED);
}

#[test]
fn beyond_the_limit_of_held_keys_a_rejection_delays_the_queue() {
    for (keys, expected) in [(Limits::SMALL.held_keys, 1), (Limits::SMALL.held_keys + 1, 0)] {
        let (mut backlog, mut queues) = (Backlog::default(), Queues::new());
        (0..keys).for_each(|number| queues.add(1, &format!("bad{number}")));
        assert_eq!(run_rejecting(&mut backlog, &mut queues, Duration::ZERO), (0, keys, 0));
        queues.add(1, "k");
        assert_eq!(run_rejecting(&mut backlog, &mut queues, Duration::ZERO).0, expected);
    }
}
