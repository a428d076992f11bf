//! Tests each rule of the protocol in isolation, on groups with several members. The simulator (`testing/sim/`) tests
//! how the rules interact.

use bytes::Bytes;

use super::test_support::*;
use super::*;

fn message(from: u64, term: u64, body: Body) -> Message {
    Message { from: MemberId(from), term: Term(term), body }
}

fn is_append(body: &Body) -> bool {
    matches!(body, Body::AppendEntries { .. })
}

mod elections {
    use super::*;

    #[test]
    fn first_member_to_time_out_becomes_leader() {
        let mut group = Group::with_leader(3);
        for id in 1..=3 {
            assert_eq!(group.raft(id).leader(), Some(MemberId(1)));
            assert_eq!(group.raft(id).commit(), Index(1), "the leader's no-op should be committed");
        }
    }

    #[test]
    fn candidate_requests_votes_only_after_its_own_vote_is_durable() {
        let mut group = Group::new(3);
        group.peer(1).sync_stalled = true;
        group.expire_election_timer(1);
        group.run_until_idle();
        assert_eq!(group.raft(1).term(), Term(1), "the pre-vote should succeed");
        assert_eq!(group.take_delivered_count(|body| matches!(body, Body::RequestVote { .. })), 0);
        group.peer(1).sync_stalled = false;
        let written = group.peer(1).written;
        group.raft(1).on_persisted(written);
        group.run_until_idle();
        assert!(group.is_leader(1));
    }

    #[test]
    fn vote_is_sent_only_after_it_is_durable() {
        let mut group = Group::new(3);
        group.peer(2).sync_stalled = true;
        group.raft(2).step(message(1, 1, Body::RequestVote { last: EntryId::ZERO, transfer: false }));
        assert_eq!(group.peer(2).process_outputs(), []);
        let written = group.peer(2).written;
        group.raft(2).on_persisted(written);
        let granted = Envelope { to: MemberId(1), message: message(2, 1, Body::VoteReply { granted: true }) };
        assert_eq!(group.peer(2).process_outputs(), std::slice::from_ref(&granted));
        group.raft(2).step(message(3, 1, Body::RequestVote { last: EntryId::new(9, 9), transfer: false }));
        let denied = Envelope { to: MemberId(3), message: message(2, 1, Body::VoteReply { granted: false }) };
        assert_eq!(group.peer(2).process_outputs(), [denied], "a member votes at most once per term");
        group.restart(2);
        group.raft(2).step(message(3, 1, Body::RequestVote { last: EntryId::new(9, 9), transfer: false }));
        assert!(
            group
                .peer(2)
                .process_outputs()
                .iter()
                .all(|envelope| envelope.message.body == Body::VoteReply { granted: false })
        );
    }

    #[test]
    fn deferred_vote_is_dropped_when_the_term_changes() {
        let mut group = Group::new(3);
        group.peer(2).sync_stalled = true;
        group.raft(2).step(message(1, 1, Body::RequestVote { last: EntryId::ZERO, transfer: false }));
        group.peer(2).process_outputs();
        group.raft(2).step(message(3, 2, Body::RequestVote { last: EntryId::ZERO, transfer: false }));
        group.peer(2).process_outputs();
        let written = group.peer(2).written;
        group.raft(2).on_persisted(written);
        let messages = group.peer(2).process_outputs();
        assert_eq!(messages.len(), 1);
        assert_eq!((messages[0].to, messages[0].message.term), (MemberId(3), Term(2)));
    }

    #[test]
    fn denies_vote_to_candidate_with_stale_log() {
        let mut group = Group::with_leader(3);
        let last = group.raft(2).last();
        let check = |group: &mut Group, candidate: EntryId, expected: bool| {
            let term = group.raft(2).term().next();
            // Mark the request as a transfer, so that the live leader is not a reason to deny the vote.
            let vote = Message { from: MemberId(3), term, body: Body::RequestVote { last: candidate, transfer: true } };
            group.raft(2).step(vote);
            let sent = group.peer(2).process_outputs();
            assert!(
                sent.iter().any(|envelope| envelope.message.body == Body::VoteReply { granted: expected }),
                "{candidate} {sent:?}"
            );
        };
        check(&mut group, EntryId { index: last.index.previous(), ..last }, false);
        check(&mut group, EntryId { term: Term(0), index: Index(99) }, false);
        check(&mut group, last, true);
    }

    #[test]
    fn partitioned_member_rejoins_without_deposing_the_leader() {
        let mut group = Group::with_leader(3);
        group.isolated.insert(3);
        group.advance(ELECTION_TIMEOUT * 10);
        assert_eq!(group.raft(3).term(), Term(1), "a failed pre-vote should not raise the term");
        group.propose(1, "meanwhile");
        group.run_until_idle();
        group.isolated.clear();
        group.advance(ELECTION_TIMEOUT);
        assert!(group.is_leader(1));
        assert_eq!(group.raft(1).term(), Term(1));
        assert_eq!(group.peer(3).applied_data(), [b"meanwhile"]);
    }

    #[test]
    fn follower_with_live_leader_votes_only_for_a_transfer() {
        let mut group = Group::with_leader(3);
        let last = EntryId::new(9, 9);
        group.raft(2).step(message(3, 7, Body::RequestVote { last, transfer: false }));
        assert_eq!(group.peer(2).process_outputs(), []);
        assert_eq!(group.raft(2).term(), Term(1));
        group.raft(2).step(message(3, 7, Body::PreVote { last }));
        assert_eq!(group.peer(2).process_outputs()[0].message.body, Body::PreVoteReply { granted: false });
        group.raft(2).step(message(3, 7, Body::RequestVote { last, transfer: true }));
        assert_eq!(group.peer(2).process_outputs()[0].message.body, Body::VoteReply { granted: true });
    }

    #[test]
    fn leader_without_quorum_steps_down_and_fails_its_reads() {
        let mut group = Group::with_leader(3);
        group.isolated.insert(1);
        let read = group.raft(1).read_barrier().unwrap();
        group.advance(ELECTION_TIMEOUT * 3);
        assert!(!group.is_leader(1));
        assert_eq!(group.peer(1).reads, [ReadOutcome { id: read, index: None }]);
        assert!(group.is_leader(2) || group.is_leader(3), "the majority should elect a new leader");
        assert!(matches!(group.raft(1).propose(Bytes::new()), Err(RequestError::NotLeader { .. })));
    }

    #[test]
    fn group_adopts_the_higher_term_of_a_rejoining_member() {
        let mut group = Group::with_leader(3);
        // Raise the term of member 3, as a failed election would.
        group.isolated.insert(3);
        group.raft(3).step(message(2, 5, Body::VoteReply { granted: false }));
        group.run_until_idle();
        assert_eq!(group.raft(3).term(), Term(5));
        group.isolated.clear();
        group.advance(ELECTION_TIMEOUT * 5);
        let leader = group.raft(3).leader().expect("member 3 should know a leader");
        assert!(group.is_leader(leader.0));
        assert!(group.raft(1).term() > Term(5));
    }
}

mod replication {
    use super::*;

    #[test]
    fn batches_proposals_into_one_message_per_follower() {
        let mut group = Group::with_leader(3);
        group.take_delivered_count(|_| true);
        for text in ["a", "b", "c"] {
            group.propose(1, text);
        }
        group.run_until_idle();
        assert_eq!(group.take_delivered_count(is_append), 2);
        for id in 1..=3 {
            assert_eq!(group.peer(id).applied_data(), [b"a", b"b", b"c"]);
        }
    }

    #[test]
    fn caches_only_the_entries_that_a_follower_lacks() {
        let mut group = Group::with_leader(3);
        let cached = |group: &mut Group| [1, 2, 3].map(|id| group.raft(id).log.cached_entries());
        group.isolated.insert(3);
        group.propose(1, "a");
        group.propose(1, "b");
        group.run_until_idle();
        assert_eq!(cached(&mut group), [2, 0, 0]);
        group.isolated.clear();
        group.advance(2 * ELECTION_TIMEOUT);
        assert_eq!(group.peer(3).applied_data(), [b"a", b"b"]);
        assert_eq!(cached(&mut group), [0, 0, 0]);
    }

    #[test]
    fn commits_on_two_followers_before_the_leader_has_persisted() {
        let mut group = Group::with_leader(3);
        group.peer(1).sync_stalled = true;
        group.propose(1, "x");
        group.run_until_idle();
        assert_eq!(group.raft(1).commit(), Index(2), "two followers are a quorum");
        assert!(group.peer(1).applied_data().is_empty(), "the leader must persist the entry before applying it");
        let written = group.peer(1).written;
        group.raft(1).on_persisted(written);
        group.run_until_idle();
        assert_eq!(group.peer(1).applied_data(), [b"x"]);
    }

    #[test]
    fn entry_is_acknowledged_only_after_it_is_durable() {
        let mut group = Group::with_leader(3);
        for id in [2, 3] {
            group.peer(id).sync_stalled = true;
        }
        group.propose(1, "x");
        group.run_until_idle();
        assert_eq!(group.raft(1).commit(), Index(1));
        let written = group.peer(3).written;
        group.raft(3).on_persisted(written);
        group.run_until_idle();
        assert_eq!(group.raft(1).commit(), Index(2));
    }

    #[test]
    fn late_write_of_truncated_entries_does_not_count_as_persisted() {
        let mut group = Group::new(3);
        group.peer(2).sync_stalled = true;
        let data = |term, index| Entry { id: EntryId::new(term, index), payload: Payload::Data(Bytes::from("x")) };
        let append = |prev, entries| Body::AppendEntries { prev, entries, commit: Index::ZERO };
        group.raft(2).step(message(1, 1, append(EntryId::ZERO, vec![data(1, 1), data(1, 2)])));
        group.peer(2).process_outputs();
        let first = group.peer(2).written;
        group.raft(2).step(message(3, 2, append(EntryId::new(1, 1), vec![data(2, 2)])));
        group.peer(2).process_outputs();
        group.raft(2).on_persisted(first);
        assert_eq!(group.raft(2).status().persisted, Index(1));
        let second = group.peer(2).written;
        group.raft(2).on_persisted(second);
        assert_eq!(group.raft(2).status().persisted, Index(2));
    }

    #[test]
    fn does_not_commit_entries_of_earlier_terms_by_counting_replicas() {
        // This is the scenario of Figure 8 in the Raft paper, up to the point where the old entry is on a majority.
        let mut group = Group::with_leader(3);
        group.isolated.extend([2, 3]);
        group.propose(1, "old");
        group.run_until_idle();
        group.isolated.clear();
        group.isolated.insert(3);
        group.restart(1);
        group.peer(1).sync_stalled = true;
        group.expire_election_timer(1);
        for _ in 0..4 {
            let written = group.peer(1).written;
            group.raft(1).on_persisted(written);
            group.run_until_idle();
            if group.is_leader(1) {
                break;
            }
        }
        assert!(group.is_leader(1));
        group.run_until_idle();
        let old = Index(2);
        assert_eq!(group.raft(2).last().index, old.next(), "member 2 should have the old entry and the new no-op");
        assert!(
            group.raft(1).commit() < old,
            "the old entry must not commit before the new leader's no-op has a quorum"
        );
        let written = group.peer(1).written;
        group.raft(1).on_persisted(written);
        group.run_until_idle();
        assert_eq!(group.raft(1).commit(), old.next(), "committing the no-op should commit both entries");
    }

    #[test]
    fn replaces_conflicting_entries_with_one_probe_per_term() {
        let mut group = Group::with_leader(3);
        group.propose(1, "kept");
        group.run_until_idle();
        // Member 1 keeps appending entries while it is partitioned.
        group.isolated.insert(1);
        for _ in 0..50 {
            group.propose(1, "lost");
            group.run_until_idle();
        }
        group.elect(2);
        for _ in 0..50 {
            group.propose(2, "won");
        }
        group.run_until_idle();
        group.take_delivered_count(|_| true);
        group.isolated.clear();
        group.advance(ELECTION_TIMEOUT);
        assert!(group.take_delivered_count(|body| matches!(body, Body::AppendRejected { .. })) <= 2);
        let expected = group.peer(2).applied_data().into_iter().map(<[u8]>::to_vec).collect::<Vec<_>>();
        assert_eq!(group.peer(1).applied_data(), expected);
    }

    #[test]
    fn resends_lost_messages() {
        let mut group = Group::with_leader(3);
        for text in ["a", "b", "c"] {
            group.propose(1, text);
            group.drop_messages();
        }
        group.advance(ELECTION_TIMEOUT);
        assert_eq!(group.peer(3).applied_data(), [b"a", b"b", b"c"]);
        assert!(group.is_leader(1));
    }

    #[test]
    fn limits_in_flight_appends_to_an_unresponsive_follower() {
        let mut group = Group::new(2);
        let config = Config { inflight_appends_max: 3, ..Config::new(MemberId(1), 1) };
        let peer = Peer::new(config, &group.initial_members);
        group.peers.insert(1, peer);
        group.elect(1);
        let mut sent = 0;
        for _ in 0..10 {
            group.propose(1, "x");
            sent += group.peer(1).process_outputs().iter().filter(|envelope| is_append(&envelope.message.body)).count();
        }
        assert_eq!(sent, 3);
    }

    #[test]
    fn ignores_malformed_messages() {
        let mut group = Group::with_leader(3);
        let entry = |term, index| Entry { id: EntryId::new(term, index), payload: Payload::Noop };
        let before = group.raft(2).status();
        let prev = before.last;
        for entries in [vec![entry(1, 3)], vec![entry(1, 2), entry(1, 4)], vec![entry(2, 2)], vec![entry(0, 2)]] {
            group.raft(2).step(message(1, 1, Body::AppendEntries { prev, entries, commit: Index(9) }));
            group.peer(2).process_outputs();
        }
        assert_eq!(group.raft(2).status(), before);
        group.raft(1).step(message(2, 1, Body::AppendAccepted { matched: Index(99) }));
        group.raft(1).step(message(9, 1, Body::AppendAccepted { matched: Index(1) }));
        group.raft(1).step(message(1, 9, Body::StaleTerm));
        assert_eq!(group.raft(1).commit(), Index(1));
        assert!(group.is_leader(1));
    }
}

mod reads {
    use super::*;

    #[test]
    fn pending_barriers_share_a_round_and_later_ones_use_the_next() {
        let mut group = Group::with_leader(3);
        group.run_until_idle();
        group.take_delivered_count(|_| true);
        let first: Vec<ReadId> = (0..5).map(|_| group.raft(1).read_barrier().unwrap()).collect();
        group.process_outputs();
        let later = group.raft(1).read_barrier().unwrap();
        group.run_until_idle();
        assert_eq!(
            group.take_delivered_count(|body| matches!(body, Body::Heartbeat { .. })),
            4,
            "expected two rounds to two followers"
        );
        let reads = std::mem::take(&mut group.peer(1).reads);
        assert_eq!(reads.iter().map(|read| read.id).collect::<Vec<_>>(), [first, vec![later]].concat());
        assert!(reads.iter().all(|read| read.index == Some(Index(1))));
    }

    #[test]
    fn deposed_leader_grants_no_reads() {
        let mut group = Group::with_leader(3);
        group.isolated.insert(1);
        group.elect(2);
        group.propose(2, "newer");
        group.run_until_idle();
        let read = group.raft(1).read_barrier().unwrap();
        group.run_until_idle();
        assert!(group.is_leader(1) && group.peer(1).reads.is_empty(), "the stale leader must wait for a quorum");
        group.isolated.clear();
        group.advance(ELECTION_TIMEOUT);
        assert_eq!(group.peer(1).reads, [ReadOutcome { id: read, index: None }]);
    }

    #[test]
    fn follower_read_covers_all_earlier_acknowledged_writes() {
        let mut group = Group::with_leader(3);
        group.run_until_idle();
        let last = group.propose(1, "new");
        group.run_until_idle();
        let reads: Vec<ReadId> = (0..3).map(|_| group.raft(2).read_barrier().unwrap()).collect();
        group.take_delivered_count(|_| true);
        group.run_until_idle();
        assert_eq!(
            group.take_delivered_count(|body| matches!(body, Body::ReadIndex { .. })),
            1,
            "barriers should share a request"
        );
        let done = reads.into_iter().map(|id| ReadOutcome { id, index: Some(last.index) }).collect::<Vec<_>>();
        assert_eq!(std::mem::take(&mut group.peer(2).reads), done);
        // A lost request is resent. A request to a leader that has been replaced fails.
        let id = group.raft(2).read_barrier().unwrap();
        group.drop_messages();
        group.advance(ELECTION_TIMEOUT / 2);
        assert_eq!(std::mem::take(&mut group.peer(2).reads), [ReadOutcome { id, index: Some(last.index) }]);
        let id = group.raft(2).read_barrier().unwrap();
        group.drop_messages();
        group.isolated.insert(1);
        group.elect(3);
        assert_eq!(std::mem::take(&mut group.peer(2).reads), [ReadOutcome { id, index: None }]);
    }

    #[test]
    fn round_with_lost_messages_completes_on_later_heartbeats() {
        let mut group = Group::with_leader(3);
        let read = group.raft(1).read_barrier().unwrap();
        group.drop_messages();
        group.advance(ELECTION_TIMEOUT / 2);
        assert_eq!(group.peer(1).reads, [ReadOutcome { id: read, index: Some(Index(1)) }]);
    }
}

mod leases {
    use super::*;

    fn group_with_lease() -> Group {
        let mut group = Group::with_config(3, |id| Config::new(MemberId(id), id));
        group.elect(1);
        group.advance(ELECTION_TIMEOUT / 2);
        group
    }

    /// Performs a read on member 1 and returns the number of heartbeats that it required.
    fn heartbeats_per_read(group: &mut Group) -> usize {
        group.take_delivered_count(|_| true);
        let id = group.raft(1).read_barrier().unwrap();
        group.run_until_idle();
        let last = group.raft(1).commit();
        assert_eq!(std::mem::take(&mut group.peer(1).reads), [ReadOutcome { id, index: Some(last) }]);
        group.take_delivered_count(|body| matches!(body, Body::Heartbeat { .. }))
    }

    #[test]
    fn leader_grants_reads_locally_until_its_lease_expires() {
        let mut group = group_with_lease();
        assert_eq!(heartbeats_per_read(&mut group), 0);
        let until = group.raft(1).lease_until().unwrap();
        assert!(until > group.now && until <= group.now + ELECTION_TIMEOUT / 2);
        let now = until;
        group.raft(1).tick(now);
        assert!(heartbeats_per_read(&mut group) > 0, "the lease should be expired at its deadline");
    }

    #[test]
    fn leadership_transfer_revokes_the_lease() {
        let mut group = group_with_lease();
        group.raft(1).transfer_leadership(MemberId(2)).unwrap();
        group.drop_messages();
        assert_eq!(group.raft(1).lease_until(), None, "the successor may start an election at any time");
        group.advance(ELECTION_TIMEOUT * 2);
        assert!(!group.is_leader(1) || group.raft(1).lease_until().is_none());
    }

    #[test]
    fn follower_honors_the_lease_after_learning_of_a_later_term() {
        let mut group = group_with_lease();
        let (term, last) = (group.raft(3).term().next(), group.raft(2).last());
        let vote = |group: &mut Group| {
            group.raft(3).step(Message { from: MemberId(2), term, body: Body::RequestVote { last, transfer: false } });
            group.raft(3).hard_state.vote
        };
        group.raft(3).step(Message { from: MemberId(2), term, body: Body::PreVoteReply { granted: false } });
        assert_eq!(group.raft(3).term(), term);
        assert_eq!(vote(&mut group), None);
        let expired_at = group.raft(1).lease_until().unwrap().max(group.now + ELECTION_TIMEOUT);
        group.raft(3).tick(expired_at);
        assert_eq!(vote(&mut group), Some(MemberId(2)));
    }

    #[test]
    fn restarted_member_does_not_vote_while_a_lease_may_be_active() {
        let mut group = group_with_lease();
        group.restart(3);
        group.isolated.insert(1);
        // Member 2 requests a vote as if its election timer had expired. Member 3 has forgotten its last heartbeat
        // reply, so it must assume that the lease is still active.
        let term = group.raft(2).term();
        let last = group.raft(2).last();
        group.raft(3).step(Message {
            from: MemberId(2),
            term: term.next(),
            body: Body::RequestVote { last, transfer: false },
        });
        group.run_until_idle();
        assert_eq!(group.raft(3).term(), term);
        group.advance(ELECTION_TIMEOUT * 4);
        assert!(group.is_leader(2) || group.is_leader(3), "member 3 should vote after the lease has expired");
    }
}

mod transfer {
    use super::*;

    #[test]
    fn transfers_leadership_to_the_target() {
        let mut group = Group::with_leader(3);
        group.isolated.insert(3);
        group.propose(1, "before");
        group.run_until_idle();
        group.isolated.clear();
        group.raft(1).transfer_leadership(MemberId(3)).unwrap();
        assert_eq!(group.raft(1).propose(Bytes::new()), Err(RequestError::Transferring { to: MemberId(3) }));
        group.advance(ELECTION_TIMEOUT / 2);
        assert!(group.is_leader(3), "the target should catch up and win before an election timeout");
        assert_eq!(group.peer(3).applied_data(), [b"before"]);
    }

    #[test]
    fn aborts_transfer_to_an_unresponsive_target() {
        let mut group = Group::with_leader(3);
        group.isolated.insert(3);
        group.raft(1).transfer_leadership(MemberId(3)).unwrap();
        group.advance(ELECTION_TIMEOUT + ELECTION_TIMEOUT / 2);
        assert!(group.is_leader(1));
        group.propose(1, "again");
    }

    #[test]
    fn rejects_target_that_is_not_another_voter() {
        let mut group = Group::with_leader(3);
        for id in [1, 4] {
            assert_eq!(
                group.raft(1).transfer_leadership(MemberId(id)),
                Err(RequestError::NotAnotherVoter(MemberId(id)))
            );
        }
        assert!(matches!(
            group.raft(2).transfer_leadership(MemberId(3)),
            Err(RequestError::NotLeader { leader: Some(MemberId(1)) })
        ));
    }
}

mod members {
    use super::*;

    fn join(group: &mut Group, id: u64) {
        let peer = Peer::new(Config::new(MemberId(id), id), &group.initial_members);
        group.peers.insert(id, peer);
        group.raft(1).change_members(Change::AddLearner(MemberId(id))).unwrap();
    }

    #[test]
    fn empty_learner_is_not_promoted_in_a_short_log() {
        let mut group = Group::with_leader(1);
        group.isolated.insert(2);
        join(&mut group, 2);
        group.run_until_idle();
        let empty = group.raft(1).change_members(Change::Promote(MemberId(2)));
        assert!(matches!(empty, Err(RequestError::LearnerBehind { .. })), "{empty:?}");
        group.propose(1, "alone");
        group.run_until_idle();
        assert_eq!(group.peer(1).applied_data().len(), 1, "the leader should still be a quorum");
    }

    #[test]
    fn learner_is_promoted_after_catching_up() {
        let mut group = Group::with_leader(1);
        for _ in 0..300 {
            group.propose(1, "x");
        }
        group.run_until_idle();
        join(&mut group, 2);
        assert!(matches!(
            group.raft(1).change_members(Change::Promote(MemberId(2))),
            Err(RequestError::ChangePending { .. })
        ));
        group.process_outputs();
        let behind = group.raft(1).change_members(Change::Promote(MemberId(2)));
        assert!(matches!(behind, Err(RequestError::LearnerBehind { .. })), "{behind:?}");
        group.run_until_idle();
        group.raft(1).change_members(Change::Promote(MemberId(2))).unwrap();
        group.run_until_idle();
        assert_eq!(group.peer(2).applied_data().len(), 300);
        assert_eq!(group.raft(2).members().voters().len(), 2);
        group.isolated.insert(2);
        group.propose(1, "alone");
        group.run_until_idle();
        assert_eq!(group.peer(1).applied_data().len(), 300, "a commit should now require both voters");
    }

    #[test]
    fn learner_does_not_count_toward_quorum_or_start_elections() {
        let mut group = Group::with_leader(1);
        join(&mut group, 2);
        group.run_until_idle();
        group.isolated.insert(2);
        group.propose(1, "without it");
        group.run_until_idle();
        assert_eq!(group.peer(1).applied_data(), [b"without it"]);
        group.advance(ELECTION_TIMEOUT * 5);
        assert_eq!(group.raft(2).role(), Role::Follower { leader: Some(MemberId(1)) });
        assert_eq!(group.raft(2).next_deadline(), None);
    }

    #[test]
    fn leader_that_removes_itself_transfers_leadership() {
        let mut group = Group::with_leader(3);
        group.raft(1).change_members(Change::Remove(MemberId(1))).unwrap();
        group.run_until_idle();
        assert!(!group.is_leader(1));
        assert!(group.is_leader(2) || group.is_leader(3), "a successor should win before an election timeout");
        group.advance(ELECTION_TIMEOUT * 5);
        assert!(group.is_leader(2) || group.is_leader(3));
        assert!(!group.is_leader(1), "a removed member must not become leader");
    }

    #[test]
    fn demoted_leader_is_reelected_to_replicate_its_uncommitted_demotion() {
        // Only the demoted member has the latest entries, so no other member can win an election.
        let mut group = Group::with_leader(2);
        group.isolated.insert(2);
        group.raft(1).change_members(Change::Demote(MemberId(1))).unwrap();
        group.run_until_idle();
        group.advance(ELECTION_TIMEOUT * 3);
        assert!(!group.is_leader(1), "the leader should step down without a quorum");
        group.isolated.clear();
        group.advance(ELECTION_TIMEOUT * 10);
        assert!(group.is_leader(2));
        assert!(!group.raft(2).members().is_voter(MemberId(1)));
    }

    #[test]
    fn truncated_membership_change_is_reverted() {
        let mut group = Group::with_leader(3);
        group.isolated.insert(1);
        group.raft(1).change_members(Change::Remove(MemberId(3))).unwrap();
        group.run_until_idle();
        assert_eq!(group.raft(1).members().voters().len(), 2);
        group.elect(2);
        group.isolated.clear();
        group.advance(ELECTION_TIMEOUT);
        assert_eq!(group.raft(1).members().voters().len(), 3);
    }

    #[test]
    fn new_leader_rejects_changes_until_its_noop_is_committed() {
        let mut group = Group::with_leader(3);
        group.expire_election_timer(2);
        while !group.is_leader(2) {
            group.process_outputs();
            let Some(envelope) = group.deliver_next() else { panic!("no leader") };
            assert!(envelope.to.0 <= 3);
        }
        let noop = group.raft(2).last().index;
        assert_eq!(
            group.raft(2).change_members(Change::Remove(MemberId(3))),
            Err(RequestError::NoopUncommitted { noop })
        );
    }
}

mod snapshots {
    use super::*;

    /// Returns a group in which member 3 lacks entries that the leader has compacted, and the leader's snapshot mark.
    fn group_with_lagging_member() -> (Group, SnapshotMark) {
        let mut group = Group::with_leader(3);
        group.isolated.insert(3);
        for _ in 0..5 {
            group.propose(1, "x");
        }
        group.run_until_idle();
        let commit = group.raft(1).commit();
        let mark = group.raft(1).snapshot_taken(commit);
        group.raft(1).compact_log(commit);
        group.peer(1).disk.entries.clear();
        group.isolated.clear();
        group.advance(ELECTION_TIMEOUT / 2);
        (group, mark)
    }

    #[test]
    fn lagging_member_installs_a_snapshot_and_resumes_replication() {
        let (mut group, mark) = group_with_lagging_member();
        assert_eq!(
            group.peer(3).fetches,
            [SnapshotFetch { from: MemberId(1), mark: mark.clone() }],
            "expected exactly one fetch"
        );
        assert!(group.raft(3).snapshot_fetched(mark.clone()));
        group.propose(1, "after");
        group.advance(ELECTION_TIMEOUT);
        assert_eq!(group.peer(3).disk.compacted, mark.last);
        assert_eq!(group.peer(3).applied_data(), [b"after"]);
        assert_eq!(group.raft(3).commit(), group.raft(1).commit());
        assert!(!group.raft(3).snapshot_fetched(mark), "the same snapshot should not be installed twice");
    }

    #[test]
    fn leader_retains_entries_after_a_snapshot_being_fetched() {
        let (mut group, mark) = group_with_lagging_member();
        for _ in 0..3 {
            group.propose(1, "meanwhile");
            group.run_until_idle();
            let commit = group.raft(1).commit();
            group.raft(1).snapshot_taken(commit);
            let limit = group.raft(1).compaction_limit();
            assert_eq!(limit, mark.last.index);
            group.raft(1).compact_log(limit);
        }
        assert!(group.raft(3).snapshot_fetched(mark));
        group.advance(ELECTION_TIMEOUT);
        assert_eq!(group.peer(3).applied_data(), [b"meanwhile"; 3]);
        assert_eq!(group.peer(3).fetches.len(), 1);
        assert_eq!(
            group.raft(1).compaction_limit(),
            group.raft(1).snapshot().last.index,
            "no follower needs older entries"
        );
    }

    #[test]
    fn applies_nothing_until_the_snapshot_is_durable() {
        let (mut group, mark) = group_with_lagging_member();
        group.peer(3).sync_stalled = true;
        assert!(group.raft(3).snapshot_fetched(mark.clone()));
        group.propose(1, "after");
        group.advance(ELECTION_TIMEOUT);
        assert!(group.peer(3).applied_data().is_empty());
        assert!(group.raft(1).status().commit > mark.last.index);
    }

    #[test]
    fn retries_a_failed_fetch() {
        let (mut group, mark) = group_with_lagging_member();
        group.raft(3).snapshot_failed();
        group.advance(ELECTION_TIMEOUT);
        assert_eq!(group.peer(3).fetches.len(), 2);
        assert_eq!(group.peer(3).fetches[1].mark, mark);
    }

    #[test]
    fn skips_snapshot_that_the_log_already_covers() {
        let mut group = Group::with_leader(3);
        group.propose(1, "x");
        group.run_until_idle();
        let commit = group.raft(1).commit();
        let mark = group.raft(1).snapshot_taken(commit);
        group.restart(2);
        assert_eq!(group.raft(2).commit(), Index::ZERO);
        group.raft(2).step(message(1, 1, Body::SnapshotOffer { mark: mark.clone() }));
        let sent = group.peer(2).process_outputs();
        assert_eq!(sent[0].message.body, Body::AppendAccepted { matched: mark.last.index });
        assert!(group.peer(2).fetches.is_empty());
        assert_eq!(group.raft(2).commit(), mark.last.index);
    }
}
