//! Tests of members that start on an older copy of their disk.

use super::test_support::{Disk, ELECTION_TIMEOUT, Group};
use super::*;

fn copy_disk(group: &mut Group, id: u64) -> Disk {
    let disk = &group.peer(id).disk;
    Disk { hard_state: disk.hard_state, compacted: disk.compacted, entries: disk.entries.clone() }
}

fn restore(group: &mut Group, id: u64, disk: Disk) {
    group.peer(id).disk = disk;
    group.restart(id);
    group.raft(id).await_reports(EntryId::ZERO, EntryId::ZERO);
}

fn report(group: &mut Group, from: u64, to: u64) {
    let applied = group.peer(from).applied.last().map_or(EntryId::ZERO, |entry| entry.id);
    let report = Report { term: group.raft(from).term(), last: group.raft(from).last(), applied };
    group.raft(to).peer_reported(MemberId(from), report);
}

/// Returns a group in which member 1 has committed "a" and "b" and is partitioned. Members 2 and 3 were restored from
/// copies that lack "b".
fn majority_restored() -> Group {
    let mut group = Group::with_leader(3);
    group.propose(1, "a");
    group.run_until_idle();
    let copies = [2, 3].map(|id| (id, copy_disk(&mut group, id)));
    group.propose(1, "b");
    group.run_until_idle();
    group.isolated.insert(1);
    for (id, disk) in copies {
        restore(&mut group, id, disk);
    }
    report(&mut group, 2, 3);
    report(&mut group, 3, 2);
    group
}

#[test]
fn rolled_back_follower_catches_up_with_the_same_leader() {
    let mut group = Group::with_leader(3);
    let old = copy_disk(&mut group, 2);
    group.propose(1, "a");
    group.run_until_idle();
    restore(&mut group, 2, old);
    group.advance(ELECTION_TIMEOUT / 2);
    assert!(group.is_leader(1));
    assert_eq!(group.peer(2).applied_data(), [b"a"]);
}

#[test]
fn member_that_caught_up_without_a_heartbeat_votes_without_waiting_for_reports() {
    let mut group = Group::with_leader(3);
    let disk = copy_disk(&mut group, 2);
    group.isolated.insert(1);
    restore(&mut group, 2, disk);
    let (term, prev) = (group.raft(1).term(), group.raft(1).last());
    let body = Body::AppendEntries { prev, entries: Vec::new(), commit: prev.index };
    group.raft(2).step(Message { from: MemberId(1), term, body });
    group.advance(4 * ELECTION_TIMEOUT);
    assert!(4 * ELECTION_TIMEOUT < REPORT_WAIT);
    assert!(group.is_leader(2) || group.is_leader(3));
}

#[test]
fn rolled_back_former_leader_does_not_apply_replaced_entries() {
    let mut group = Group::with_leader(3);
    group.isolated.insert(1);
    group.propose(1, "never committed");
    group.run_until_idle();
    let old = copy_disk(&mut group, 1);
    group.elect(2);
    group.isolated.clear();
    group.propose(2, "a");
    group.advance(ELECTION_TIMEOUT);
    restore(&mut group, 1, old);
    group.advance(ELECTION_TIMEOUT / 2);
    assert_eq!(group.peer(1).applied_data(), [b"a"]);
}

#[test]
fn rolled_back_majority_waits_for_and_recovers_from_the_newest_log() {
    let mut group = majority_restored();
    group.advance(REPORT_WAIT - ELECTION_TIMEOUT);
    assert!(!group.is_leader(2) && !group.is_leader(3));
    report(&mut group, 1, 2);
    report(&mut group, 1, 3);
    // The report of member 1 is enough to prevent members 2 and 3 from electing each other indefinitely.
    group.advance(3 * REPORT_WAIT);
    assert!(!group.is_leader(2) && !group.is_leader(3));
    group.isolated.clear();
    group.advance(4 * ELECTION_TIMEOUT);
    assert!(group.is_leader(1));
    for id in 1..=3 {
        assert_eq!(group.peer(id).applied_data(), [b"a", b"b"], "member {id}");
    }
}

#[test]
fn member_keeps_committed_entries_if_a_rolled_back_majority_diverged() {
    let mut group = majority_restored();
    let mut newer = group.peers.remove(&1).unwrap();
    let (term, before) = (newer.raft.term(), newer.disk.entries.clone());
    let prev = before[before.len() - 2].id;
    let other = Entry { id: EntryId::new(term.0 + 1, prev.index.0 + 1), payload: Payload::Noop };
    let body = Body::AppendEntries { prev, entries: vec![other.clone()], commit: other.id.index };
    newer.raft.step(Message { from: MemberId(2), term: term.next(), body });
    assert_eq!(newer.process_outputs(), [], "conflicting entries must not be acknowledged");
    assert_eq!(newer.raft.conflict().map(|conflict| conflict.entry), Some(other.id));
    assert_eq!(newer.disk.entries, before);
}

#[test]
fn member_does_not_vote_again_in_a_forgotten_term() {
    let mut group = Group::new(3);
    let blank = copy_disk(&mut group, 2);
    group.isolated.insert(3);
    group.elect(1);
    restore(&mut group, 2, blank);
    let (term, last) = (group.raft(1).term(), group.raft(1).last());
    report(&mut group, 1, 2);
    report(&mut group, 3, 2);
    group.raft(2).step(Message { from: MemberId(3), term, body: Body::RequestVote { last, transfer: true } });
    let replies: Vec<Body> = group.peer(2).process_outputs().into_iter().map(|sent| sent.message.body).collect();
    assert_eq!(replies, [Body::VoteReply { granted: false }]);
}

#[test]
fn majority_skips_terms_if_a_voter_never_reports() {
    let mut group = Group::with_leader(3);
    group.isolated.insert(1);
    for id in [2, 3] {
        let same = copy_disk(&mut group, id);
        restore(&mut group, id, same);
    }
    group.advance(REPORT_WAIT + 8 * ELECTION_TIMEOUT);
    assert!(group.is_leader(2) || group.is_leader(3));
    assert!(group.raft(2).term() > Term(1_000));
}

#[test]
fn truncated_member_denies_candidates_that_lack_its_applied_entries() {
    let mut group = Group::with_leader(3);
    group.isolated.insert(3);
    let applied = group.propose(1, "a");
    group.run_until_idle();
    group.peer(2).disk.entries.pop();
    group.restart(2);
    group.raft(2).await_reports(applied, EntryId::ZERO);
    group.isolated = [1].into();
    group.advance(3 * REPORT_WAIT);
    assert!(!group.is_leader(2) && !group.is_leader(3));
    group.isolated.clear();
    group.advance(4 * ELECTION_TIMEOUT);
    assert_eq!(group.peer(3).applied_data(), [b"a"]);
}
