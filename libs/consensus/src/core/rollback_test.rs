//! Tests of members that start on an older copy of their disk.

use super::test_support::{Disk, ELECTION, Group};
use super::*;

fn copy(group: &mut Group, id: u64) -> Disk {
    let disk = &group.peer(id).disk;
    Disk { hard: disk.hard, cut: disk.cut, entries: disk.entries.clone() }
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
    let mut group = Group::led_by_one(3);
    group.propose(1, "a");
    group.settle();
    let copies = [2, 3].map(|id| (id, copy(&mut group, id)));
    group.propose(1, "b");
    group.settle();
    group.cut_off.insert(1);
    for (id, disk) in copies {
        restore(&mut group, id, disk);
    }
    report(&mut group, 2, 3);
    report(&mut group, 3, 2);
    group
}

#[test]
fn a_follower_on_an_older_copy_catches_up_with_the_same_leader() {
    let mut group = Group::led_by_one(3);
    let old = copy(&mut group, 2);
    group.propose(1, "a");
    group.settle();
    restore(&mut group, 2, old);
    group.pass(ELECTION / 2);
    assert!(group.leads(1));
    assert_eq!(group.peer(2).data(), [b"a"]);
}

#[test]
fn a_former_leader_on_an_older_copy_does_not_apply_entries_that_were_replaced() {
    let mut group = Group::led_by_one(3);
    group.cut_off.insert(1);
    group.propose(1, "never committed");
    group.settle();
    let old = copy(&mut group, 1);
    group.elect(2);
    group.cut_off.clear();
    group.propose(2, "a");
    group.pass(ELECTION);
    restore(&mut group, 1, old);
    group.pass(ELECTION / 2);
    assert_eq!(group.peer(1).data(), [b"a"]);
}

#[test]
fn an_older_majority_waits_for_the_member_with_the_newer_log_and_is_repaired_by_it() {
    let mut group = majority_restored();
    group.pass(REPORT_WAIT - ELECTION);
    assert!(!group.leads(2) && !group.leads(3));
    report(&mut group, 1, 2);
    report(&mut group, 1, 3);
    // The report of member 1 is enough to prevent members 2 and 3 from electing each other indefinitely.
    group.pass(3 * REPORT_WAIT);
    assert!(!group.leads(2) && !group.leads(3));
    group.cut_off.clear();
    group.pass(4 * ELECTION);
    assert!(group.leads(1));
    for id in 1..=3 {
        assert_eq!(group.peer(id).data(), [b"a", b"b"], "member {id}");
    }
}

#[test]
fn a_member_keeps_its_committed_entries_if_an_older_majority_went_on_without_it() {
    let mut group = majority_restored();
    let mut newer = group.peers.remove(&1).unwrap();
    let (term, before) = (newer.raft.term(), newer.disk.entries.clone());
    let prev = before[before.len() - 2].id;
    let other = Entry { id: EntryId::new(term.0 + 1, prev.index.0 + 1), payload: Payload::Noop };
    let body = Body::Append { prev, entries: vec![other.clone()], commit: other.id.index };
    newer.raft.step(Message { from: MemberId(2), term: term.next(), body });
    assert_eq!(newer.turn(), [], "conflicting entries must not be acknowledged");
    assert_eq!(newer.raft.conflict().map(|conflict| conflict.entry), Some(other.id));
    assert_eq!(newer.disk.entries, before);
}

#[test]
fn a_member_does_not_vote_again_in_a_term_that_it_forgot() {
    let mut group = Group::new(3);
    let blank = copy(&mut group, 2);
    group.cut_off.insert(3);
    group.elect(1);
    restore(&mut group, 2, blank);
    let (term, last) = (group.raft(1).term(), group.raft(1).last());
    report(&mut group, 1, 2);
    report(&mut group, 3, 2);
    group.raft(2).step(Message { from: MemberId(3), term, body: Body::Vote { last, transfer: true } });
    let replies: Vec<Body> = group.peer(2).turn().into_iter().map(|sent| sent.message.body).collect();
    assert_eq!(replies, [Body::VoteReply { granted: false }]);
}

#[test]
fn a_majority_elects_a_leader_in_a_far_later_term_if_a_voter_stays_away() {
    let mut group = Group::led_by_one(3);
    group.cut_off.insert(1);
    for id in [2, 3] {
        let same = copy(&mut group, id);
        restore(&mut group, id, same);
    }
    group.pass(REPORT_WAIT + 8 * ELECTION);
    assert!(group.leads(2) || group.leads(3));
    assert!(group.raft(2).term() > Term(1_000));
}

#[test]
fn a_member_with_a_truncated_log_supports_no_log_without_what_it_had_applied() {
    let mut group = Group::led_by_one(3);
    group.cut_off.insert(3);
    let applied = group.propose(1, "a");
    group.settle();
    group.peer(2).disk.entries.pop();
    group.restart(2);
    group.raft(2).await_reports(applied, EntryId::ZERO);
    group.cut_off = [1].into();
    group.pass(3 * REPORT_WAIT);
    assert!(!group.leads(2) && !group.leads(3));
    group.cut_off.clear();
    group.pass(4 * ELECTION);
    assert_eq!(group.peer(3).data(), [b"a"]);
}
