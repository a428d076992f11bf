//! Tests which snapshot a leader offers to a new member. A script plays that member.

use ozone_common::env::SeededRng;

use super::member::{Member, SnapshotMode};
use super::test_support::*;
use super::*;
use crate::core::{Envelope, Index, Term};
use crate::transport::{FetchCallback, NullTransport};

const NEW: MemberId = MemberId(2);

#[derive(Default)]
struct Outbox(Mutex<Vec<Message>>);

impl Transport for Outbox {
    fn send(&self, envelope: Envelope) {
        self.0.lock().push(envelope.message);
    }
    fn address(&self, _member: MemberId) -> Option<String> {
        None
    }
    fn layout(&self, _member: MemberId) -> Option<u32> {
        Some(FIRST_LAYOUT)
    }
    fn fetch(&self, from: MemberId, dir: &Path, on_done: FetchCallback) {
        NullTransport.fetch(from, dir, on_done);
    }
}

fn open(fixture: &Fixture, outbox: &Arc<Outbox>) -> Member<Counters> {
    let (opener, on_hint) = (Arc::new(fixture.opener.clone()), Box::new(|_| ()));
    open::open(fixture.config(), &fixture.env, opener, outbox.clone(), Counters, on_hint, SnapshotMode::Inline).unwrap()
}

fn change(member: &mut Member<Counters>, change: Change) {
    let (reply_tx, mut reply_rx) = oneshot::channel();
    member.inbox().push_control(ControlRequest::ChangeMembers(change, reply_tx)).unwrap();
    run_iteration(member, Vec::new()).0.unwrap();
    assert!(!matches!(reply_rx.try_recv(), Ok(Err(_))), "{change:?} was refused");
}

/// Returns a founder that has compacted its log and then added the learner [`NEW`].
fn with_learner(fixture: &Fixture, outbox: &Arc<Outbox>) -> Member<Counters> {
    let mut member = open(fixture, outbox);
    while member.folders().latest_snapshot().unwrap().is_none() {
        run_iteration(&mut member, vec![(None, Command::Add { name: 1, by: 1, padding: 200 })]).0.unwrap();
    }
    run_iteration(&mut member, Vec::new()).0.unwrap();
    change(&mut member, Change::AddLearner(NEW));
    member
}

/// Answers as a member that has only the first entry. Returns whether the first snapshot offered includes that member.
fn first_offer_includes_new(fixture: &Fixture, outbox: &Outbox, member: &mut Member<Counters>) -> bool {
    for _ in 0..600 {
        fixture.clock.advance(100);
        run_iteration(member, Vec::new()).0.unwrap();
        for Message { term, body, .. } in std::mem::take(&mut *outbox.0.lock()) {
            let body = match body {
                Body::SnapshotOffer { mark } => return mark.members.contains(NEW),
                Body::PreVote { .. } => Body::PreVoteReply { granted: true },
                Body::RequestVote { .. } => Body::VoteReply { granted: true },
                Body::Heartbeat { round, .. } => Body::HeartbeatReply { round },
                Body::AppendEntries { prev, .. } => {
                    Body::AppendRejected { prev_index: prev.index, hint: EntryId { index: Index(1), term: Term(1) } }
                }
                other => panic!("a leader sent {other:?}"),
            };
            member.inbox().deliver(Message { from: NEW, term, body });
        }
    }
    panic!("no snapshot was offered within a minute: {:?}", member.describe());
}

#[test]
fn learner_is_offered_a_snapshot_from_after_it_joined() {
    let (fixture, outbox) = (Fixture::new(small_limits()), Arc::default());
    let mut member = with_learner(&fixture, &outbox);
    assert!(first_offer_includes_new(&fixture, &outbox, &mut member));
}

#[test]
fn voter_is_offered_an_older_snapshot_if_the_leader_cannot_commit_without_it() {
    let mut older = 0;
    for seed in 0..20 {
        let (fixture, outbox) = (Fixture::new(small_limits()), Arc::default());
        let mut member = with_learner(&fixture, &outbox);
        let GroupMembers { term, applied, .. } = member.describe();
        let (term, body) = (Term(term), Body::AppendAccepted { matched: Index(applied) });
        member.inbox().deliver(Message { from: NEW, term, body });
        change(&mut member, Change::Promote(NEW));
        drop(member);
        // The voter returns with an older log. If the founder's store loses the entry that added the voter, no snapshot
        // can include the voter until it has caught up.
        fixture.crash(&SeededRng::new(seed));
        outbox.0.lock().clear();
        older += u32::from(!first_offer_includes_new(&fixture, &outbox, &mut open(&fixture, &outbox)));
    }
    assert!(older > 0, "no crash lost the entry that added the voter");
}
