//! Measures the CPU cost of the Raft core without disk or network, in nanoseconds per entry and per read barrier,
//! summed over all members.
//!
//! `cargo bench -p ozone-consensus --bench raft`

#![allow(missing_docs, reason = "a benchmark has no public API")]

use std::collections::VecDeque;
use std::convert::Infallible;
use std::time::Duration;

use bytes::Bytes;
use ozone_consensus::core::{
    Config, Entry, EntryId, Envelope, HardState, Index, MemberId, Membership, Raft, ReadLog, RestoredState,
    SnapshotMark,
};

const ENTRIES: u64 = 200_000;

/// A log that is never read, because the benchmark consumes every entry while it is still cached.
struct NoLog;

impl ReadLog for NoLog {
    type Error = Infallible;
    fn read(&self, from: Index, to: Index, _: usize) -> Result<Vec<Entry>, Infallible> {
        panic!("entries {from} to {to} should still be cached");
    }
}

struct Group {
    members: Vec<Raft>,
    in_flight: VecDeque<Envelope>,
    applied: u64,
    reads: u64,
}

impl Group {
    fn new(count: u64) -> Self {
        let initial_members = Membership::new((1..=count).map(MemberId), []).expect("the membership should be valid");
        let member = |id| {
            let mark = SnapshotMark::initial(initial_members.clone());
            let restored = RestoredState::new(HardState::default(), mark, Index::ZERO, EntryId::ZERO);
            Raft::new(Config::new(MemberId(id), id), restored, Duration::ZERO).expect("an empty state should be valid")
        };
        let mut group =
            Self { members: (1..=count).map(member).collect(), in_flight: VecDeque::new(), applied: 0, reads: 0 };
        group.members[0].tick(Duration::from_secs(10));
        group.run_until_idle();
        group
    }

    fn run_until_idle(&mut self) {
        loop {
            for raft in &mut self.members {
                loop {
                    let Ok(output) = raft.output(&NoLog);
                    let Ok(committed) = raft.take_committed(usize::MAX, &NoLog);
                    if output.is_empty() && committed.is_empty() {
                        break;
                    }
                    self.applied += committed.len() as u64;
                    self.reads += output.reads.len() as u64;
                    if let Some(last) = committed.last() {
                        raft.snapshot_taken(last.id.index);
                        raft.compact_log(last.id.index);
                    }
                    raft.on_persisted(output.number);
                    self.in_flight.extend(output.messages);
                }
            }
            if self.in_flight.is_empty() {
                return;
            }
            for envelope in std::mem::take(&mut self.in_flight) {
                self.members[envelope.to.0 as usize - 1].step(envelope.message);
            }
        }
    }
}

/// Returns the CPU time of this thread, which excludes other work on the machine.
fn thread_cpu_time() -> Duration {
    let time = rustix::time::clock_gettime(rustix::time::ClockId::ThreadCPUTime);
    Duration::new(time.tv_sec as u64, time.tv_nsec as u32)
}

fn main() {
    println!("| members | batch size | ns per entry | ns per read barrier |\n| --- | --- | --- | --- |");
    for members in [1, 3, 5] {
        for batch_size in [1, 16] {
            let mut group = Group::new(members);
            let data = Bytes::from(vec![7; 8 << 10]);
            let started = thread_cpu_time();
            for _ in 0..ENTRIES / batch_size {
                for _ in 0..batch_size {
                    group.members[0].propose(data.clone()).expect("the leader should accept the proposal");
                }
                group.run_until_idle();
            }
            let per_entry = (thread_cpu_time() - started).as_nanos() / u128::from(ENTRIES);
            let started = thread_cpu_time();
            for _ in 0..ENTRIES / batch_size {
                for _ in 0..batch_size {
                    group.members[0].read_barrier().expect("the leader should accept the read barrier");
                }
                group.run_until_idle();
            }
            let per_read = (thread_cpu_time() - started).as_nanos() / u128::from(ENTRIES);
            assert_eq!(
                group.applied,
                members * (ENTRIES + 1),
                "every member should apply every entry and the leader's no-op"
            );
            assert_eq!(group.reads, ENTRIES, "every read barrier should be granted");
            println!("| {members} | {batch_size} | {per_entry} | {per_read} |");
        }
    }
}
