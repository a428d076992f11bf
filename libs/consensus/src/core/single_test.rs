//! Tests of a single-member group, which is the default on a developer's machine.

use std::time::Duration;

use bytes::Bytes;

use super::test_support::{Disk, Peer};
use super::*;

fn start(disk: Disk, config: Config) -> Peer {
    let mark = SnapshotMark::initial(Membership::single(config.id));
    Peer::start(config, disk, mark, Index::ZERO, Duration::ZERO)
}

/// Returns a new member that is not the leader yet.
fn candidate() -> Peer {
    start(Disk::default(), Config::new(MemberId(7), 1))
}

/// Returns a new member that has won its election.
fn leader() -> Peer {
    let mut peer = candidate();
    assert!(peer.process_outputs().is_empty(), "a sole member should send no messages");
    peer
}

#[test]
fn becomes_leader_immediately_and_commits_persisted_entries() {
    let mut peer = candidate();
    assert_eq!(peer.raft.role(), Role::Candidate);
    peer.process_outputs();
    assert_eq!(peer.raft.role(), Role::Leader { term: Term(1), noop: Index(1) });
    assert_eq!(peer.applied, [Entry { id: EntryId::new(1, 1), payload: Payload::Noop }]);
    assert_eq!(peer.raft.next_deadline(), None, "a leader without followers needs no timer");

    let ids = ["one", "two"].map(|text| peer.raft.propose(Bytes::from(text)).unwrap());
    let output = peer.raft.output(&peer.disk).unwrap();
    assert_eq!(output.append.len(), 2, "both proposals should share one write");
    assert!(peer.raft.take_committed(usize::MAX, &peer.disk).unwrap().is_empty(), "not persisted yet");
    peer.disk.write(&output);
    peer.raft.on_persisted(output.number);
    let applied = peer.raft.take_committed(usize::MAX, &peer.disk).unwrap();
    assert_eq!(applied.iter().map(|entry| entry.id).collect::<Vec<_>>(), ids);
    assert_eq!(applied[1].payload, Payload::Data(Bytes::from("two")));
}

#[test]
fn restart_recovers_persisted_entries() {
    let mut peer = leader();
    peer.raft.propose(Bytes::from("kept")).unwrap();
    peer.process_outputs();
    peer.raft.propose(Bytes::from("lost")).unwrap();
    let mut peer = start(peer.disk, Config::new(MemberId(7), 2));
    peer.process_outputs();
    assert_eq!(peer.raft.role(), Role::Leader { term: Term(2), noop: Index(3) });
    assert_eq!(peer.applied_data(), [b"kept"]);
    assert_eq!(peer.applied.len(), 3);
}

#[test]
fn limits_uncommitted_bytes() {
    let mut peer = start(Disk::default(), Config { uncommitted_bytes_max: 100, ..Config::new(MemberId(7), 1) });
    assert_eq!(peer.raft.propose(Bytes::new()), Err(RequestError::NotLeader { leader: None }));
    peer.process_outputs();
    peer.raft.propose(Bytes::from(vec![0; 1000])).expect("a single oversized proposal should be accepted");
    assert!(matches!(peer.raft.propose(Bytes::new()), Err(RequestError::TooManyUncommittedBytes { max: 100, .. })));
    peer.process_outputs();
    peer.raft.propose(Bytes::new()).expect("the commit should free capacity");
}

#[test]
fn reads_wait_only_for_the_noop_to_commit() {
    let mut peer = candidate();
    let output = peer.raft.output(&peer.disk).unwrap();
    peer.disk.write(&output);
    peer.raft.on_persisted(output.number);
    let read = peer.raft.read_barrier().unwrap();
    let output = peer.raft.output(&peer.disk).unwrap();
    assert!(output.reads.is_empty(), "the commit index is unknown until the no-op commits");
    peer.disk.write(&output);
    peer.raft.on_persisted(output.number);
    let reads = peer.raft.output(&peer.disk).unwrap().reads;
    assert_eq!(reads, [ReadOutcome { id: read, index: Some(Index(1)) }]);
    let read = peer.raft.read_barrier().unwrap();
    assert_eq!(peer.raft.output(&peer.disk).unwrap().reads, [ReadOutcome { id: read, index: Some(Index(1)) }]);
}

#[test]
fn limits_pending_reads() {
    let mut peer = start(Disk::default(), Config { reads_max: 2, ..Config::new(MemberId(7), 1) });
    assert_eq!(peer.raft.read_barrier(), Err(RequestError::NotLeader { leader: None }));
    peer.process_outputs();
    peer.raft.read_barrier().unwrap();
    peer.raft.read_barrier().unwrap();
    assert_eq!(peer.raft.read_barrier(), Err(RequestError::TooManyReads { max: 2 }));
    peer.process_outputs();
    assert_eq!(peer.reads.len(), 2);
    peer.raft.read_barrier().unwrap();
}

#[test]
fn reads_uncached_entries_from_the_log() {
    let mut peer = start(Disk::default(), Config { cache_bytes_max: 0, ..Config::new(MemberId(7), 1) });
    peer.process_outputs();
    peer.raft.propose(Bytes::from("far")).unwrap();
    peer.raft.propose(Bytes::from("away")).unwrap();
    peer.process_outputs();
    assert_eq!(peer.applied_data(), [&b"far"[..], b"away"]);
}

#[test]
fn snapshot_allows_log_compaction() {
    let mut peer = leader();
    peer.raft.propose(Bytes::from("one")).unwrap();
    peer.process_outputs();
    let mark = peer.raft.snapshot_taken(Index(2));
    assert_eq!(mark, SnapshotMark { last: EntryId::new(1, 2), members: Membership::single(MemberId(7)) });
    assert_eq!(peer.raft.snapshot_taken(Index(1)), mark, "an older snapshot should be ignored");
    peer.raft.compact_log(Index(2));
    assert_eq!(peer.raft.status().compacted, mark.last);
    peer.raft.propose(Bytes::from("two")).unwrap();
    peer.process_outputs();
    assert_eq!(peer.applied_data(), [b"one", b"two"]);
}

#[test]
fn election_completes_on_a_disk_slower_than_the_timeout() {
    let mut peer = candidate();
    peer.sync_stalled = true;
    peer.process_outputs();
    for second in 1..10 {
        peer.raft.tick(Duration::from_secs(second * 5));
        assert!(peer.raft.output(&peer.disk).unwrap().is_empty());
    }
    peer.raft.on_persisted(peer.written);
    assert!(matches!(peer.raft.role(), Role::Leader { term: Term(1), .. }));
}

#[test]
fn recovers_the_term_from_the_log_if_the_hard_state_is_lost() {
    let mut peer = leader();
    peer.disk.hard_state = HardState::default();
    let peer = start(peer.disk, Config::new(MemberId(7), 2));
    assert_eq!(peer.raft.term(), Term(2));
}
