//! Crash tests that cut the power between any two of: append, sync, store write, store flush, snapshot and log
//! compaction.
//!
//! Each call adds its own bit to a counter. The counter therefore shows which calls took effect, and a call that took
//! effect twice would carry into the next bit. After every restart, the tests check that:
//! - every acknowledged call took effect, and nothing else did unless it was called;
//! - no two commands have the same sequence number;
//! - a retried call gets its original reply.

use std::collections::BTreeMap;

use bytes::Bytes;
use ozone_common::env::{Disk, Rng, SeededRng};
use ozone_common::id::ClientId;
use proptest::prelude::*;

use super::member::Member;
use super::test_support::*;
use crate::call::Call;

/// The number of bits used per counter. The spare bits keep a carry from overflowing the counter.
const BITS: u64 = 60;

#[derive(Clone, Debug)]
enum Step {
    /// Runs one iteration with `fresh` new calls and `retries` retried ones.
    Iteration { fresh: usize, retries: usize, padding: usize },
    /// Flushes the store.
    Flush,
    /// Makes the disk fail after `after` more writes or syncs.
    Fail { writes: bool, after: u64 },
    /// Cuts the power, and optionally deletes the whole store.
    Crash { lose_store: bool },
}

fn step() -> impl Strategy<Value = Step> {
    prop_oneof![
        10 => (0usize..5, 0usize..3, 0usize..250).prop_map(|(fresh, retries, padding)| Step::Iteration { fresh, retries, padding }),
        1 => Just(Step::Flush),
        3 => (any::<bool>(), 0u64..25).prop_map(|(writes, after)| Step::Fail { writes, after }),
        1 => (0u8..4).prop_map(|kind| Step::Crash { lose_store: kind == 0 }),
    ]
}

/// A client and the state of its calls.
struct Caller {
    client: ClientId,
    next_sequence: u64,
    /// The bit that each call adds, by call sequence number.
    calls: BTreeMap<u64, u64>,
    unanswered: Vec<u64>,
    replies: BTreeMap<u64, Bytes>,
}

struct Run {
    fixture: Fixture,
    rng: SeededRng,
    member: Option<Member<Counters>>,
    caller: Caller,
    /// The call that received each command sequence number.
    call_by_command: BTreeMap<u64, u64>,
    counters: u8,
    crashes: usize,
}

impl Run {
    fn new(seed: u64) -> Self {
        let fixture = Fixture::new(small_limits());
        let caller = Caller {
            client: fixture.client(),
            next_sequence: 1,
            calls: BTreeMap::new(),
            unanswered: Vec::new(),
            replies: BTreeMap::new(),
        };
        let mut run = Self {
            fixture,
            rng: SeededRng::new(seed),
            member: None,
            caller,
            call_by_command: BTreeMap::new(),
            counters: 0,
            crashes: 0,
        };
        run.start();
        run
    }

    /// Starts the member, possibly after several starts that a power failure interrupts.
    fn start(&mut self) {
        self.member = None;
        for attempt in 0.. {
            if attempt < 3 && self.rng.below(3) == 0 {
                let after = self.rng.below(12);
                let faults = &self.fixture.disk.faults;
                if self.rng.below(2) == 0 { faults.fail_writes_after(after) } else { faults.fail_syncs_after(after) }
            }
            let opened = self.fixture.open();
            self.fixture.disk.faults.clear();
            match opened {
                Ok(member) => {
                    self.member = Some(member);
                    break;
                }
                Err(error) if attempt >= 3 => panic!("failed to start on a disk without faults: {error}"),
                Err(_) => self.fixture.crash(&self.rng),
            }
        }
        self.check();
    }

    fn crash(&mut self, lose_store: bool) {
        self.crashes += 1;
        self.member = None;
        self.fixture.crash(&self.rng);
        if lose_store {
            let dir = self.fixture.config().dir.join("store");
            self.fixture.disk.remove_dir_all(&dir).unwrap();
            *self.fixture.opener.store.lock() = None;
        }
        self.start();
    }

    fn check(&self) {
        let store = self.member.as_ref().expect("the member is running").store().clone();
        let counters = read_counters(&*store);
        for (sequence, bit) in &self.caller.calls {
            let (counter, mask) = ((bit / BITS) as u8, 1 << (bit % BITS));
            let took_effect = counters.get(&counter).copied().unwrap_or(0) & mask != 0;
            assert!(
                took_effect || !self.caller.replies.contains_key(sequence),
                "call {sequence} was acknowledged but is lost"
            );
        }
        for (counter, value) in counters {
            let called = self.caller.calls.values().filter(|bit| *bit / BITS == u64::from(counter));
            let called = called.fold(0u64, |sum, bit| sum | 1 << (bit % BITS));
            assert_eq!(value & !called, 0, "counter {counter} contains a bit that no call added");
        }
    }

    fn call(&self, sequence: u64, padding: usize) -> (Option<Call>, Command) {
        let bit = self.caller.calls[&sequence];
        let lowest_unanswered =
            self.caller.unanswered.first().copied().unwrap_or(self.caller.next_sequence).min(sequence);
        let call = Call { client: self.caller.client, sequence, lowest_unanswered };
        (Some(call), Command::Add { name: (bit / BITS) as u8, by: 1 << (bit % BITS), padding })
    }

    fn run_iteration(&mut self, fresh: usize, retries: usize, padding: usize) {
        let mut sequences = Vec::new();
        for _ in 0..retries {
            // A client retries only calls whose reply it has not yet confirmed through `lowest_unanswered`.
            let retryable: Vec<u64> = self.caller.unanswered.clone();
            if let Some(sequence) = retryable.get(self.rng.below(retryable.len().max(1) as u64) as usize) {
                sequences.push(*sequence);
            }
        }
        for _ in 0..fresh {
            let sequence = self.caller.next_sequence;
            self.caller.next_sequence += 1;
            let bit = self.caller.calls.len() as u64;
            self.counters = (bit / BITS) as u8;
            self.caller.calls.insert(sequence, bit);
            self.caller.unanswered.push(sequence);
            sequences.push(sequence);
        }
        let commands = sequences.iter().map(|sequence| self.call(*sequence, padding)).collect();
        let member = self.member.as_mut().expect("the member is running");
        // Delay the snapshot's completion by some iterations, as a background thread would.
        let inbox = member.inbox().clone();
        let delayed_snapshot = if self.rng.below(4) == 0 { None } else { inbox.take(false, None).snapshot };
        let (result, mut receivers) = run_iteration(member, commands);
        delayed_snapshot.into_iter().for_each(|outcome| inbox.snapshot_taken(outcome));
        let mut acknowledged = Vec::new();
        for (sequence, receiver) in sequences.into_iter().zip(&mut receivers) {
            if let Some(Ok(reply)) = try_reply(receiver) {
                acknowledged.push((sequence, reply));
            }
        }
        for (sequence, reply) in acknowledged {
            let first = self.caller.replies.entry(sequence).or_insert_with(|| reply.clone());
            assert_eq!(*first, reply, "call {sequence} got two different replies");
            let number = u64::from_be_bytes(reply[8..].try_into().unwrap());
            let owner = self.call_by_command.entry(number).or_insert(sequence);
            assert_eq!(*owner, sequence, "sequence number {number} was given to two calls");
            // Sometimes the reply is lost in transit, so the call is retried later.
            if self.rng.below(4) != 0 {
                self.caller.unanswered.retain(|unanswered| *unanswered != sequence);
            }
        }
        if result.is_err() {
            self.crash(false);
        }
        self.check();
    }

    fn run(&mut self, steps: &[Step]) {
        for step in steps {
            match step {
                Step::Iteration { fresh, retries, padding } => self.run_iteration(*fresh, *retries, *padding),
                Step::Flush => self.member.as_ref().expect("the member is running").store().flush().unwrap(),
                Step::Fail { writes: true, after } => self.fixture.disk.faults.fail_writes_after(*after),
                Step::Fail { writes: false, after } => self.fixture.disk.faults.fail_syncs_after(*after),
                Step::Crash { lose_store } => self.crash(*lose_store),
            }
        }
        // Without faults, every call must eventually get a reply.
        self.fixture.disk.faults.clear();
        for _ in 0..200 {
            if self.caller.unanswered.is_empty() {
                break;
            }
            self.run_iteration(0, 3, 0);
        }
        assert!(self.caller.unanswered.is_empty(), "every call gets a reply on a disk without faults");
        self.crash(false);
        let bits_set: u32 = read_counters(&**self.member.as_ref().expect("the member is running").store())
            .values()
            .map(|sum| sum.count_ones())
            .sum();
        assert_eq!(bits_set as usize, self.caller.calls.len(), "every call took effect exactly once");
    }
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 80, ..ProptestConfig::default() })]

    #[test]
    fn acknowledged_calls_take_effect_once_despite_power_loss(steps in proptest::collection::vec(step(), 1..60), seed in any::<u64>()) {
        Run::new(seed).run(&steps);
    }
}

/// Runs one history that appends, syncs, flushes, takes snapshots and compacts the log, with a crash after each write
/// and each sync in turn.
#[test]
fn recovers_from_crash_after_every_write_and_sync() {
    let iteration = |padding| Step::Iteration { fresh: 2, retries: 1, padding };
    for writes in [true, false] {
        let mut crash_points = 0;
        for after in 0.. {
            let mut steps = vec![Step::Fail { writes, after }];
            for number in 0..40 {
                steps.push(iteration(number * 5));
                if number % 11 == 5 {
                    steps.push(Step::Flush);
                }
            }
            let mut run = Run::new(after);
            run.run(&steps);
            let snapshots = run.fixture.disk.list(&run.fixture.config().dir.join("snapshots")).unwrap();
            assert!(snapshots.iter().any(|name| name != "new"), "the history is long enough for snapshots");
            // Every run ends with one crash. If that was the only one, the fault was set beyond the end of the history.
            if run.crashes == 1 {
                break;
            }
            crash_points += 1;
        }
        assert!(crash_points > 60, "only {crash_points} crash points were tested");
    }
}
