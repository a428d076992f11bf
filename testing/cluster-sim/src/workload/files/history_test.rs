//! Shows that the checker accepts legal histories and rejects the anomalies that the simulator looks for.

use bytes::Bytes;
use ozone_common::ErrorCode;

use super::history::History;
use super::model::Rules;
use super::operation::{Entry, Extent, Operation, Outcome, Query, Quota, ReadBytes, Reply};

const LEASE: u64 = 7;
const DONE: Outcome = Outcome::Replied(Reply::Done);

/// Runs calls that all overlap, and returns whether the history is still linearizable.
fn overlap(history: &mut History, calls: Vec<(Operation, Outcome)>) -> bool {
    let started = Vec::from_iter(calls.into_iter().map(|(operation, outcome)| (history.start(operation), outcome)));
    started.into_iter().all(|(id, outcome)| {
        history.end(id);
        history.set_outcome(id, outcome).is_ok()
    })
}

/// Runs calls one after the other, and returns whether the history is still linearizable.
fn run(history: &mut History, calls: Vec<(Operation, Outcome)>) -> bool {
    calls.into_iter().all(|call| overlap(history, vec![call]))
}

/// Returns a history with the directories `a` and `b`, and the open file `a/x` that contains `012`.
fn history() -> History {
    let mut history = History::new(Rules { pool: Bytes::from("0123456789"), ..Rules::default() });
    let create = Operation::Create { path: "a/x".into(), overwrite: false, creates_parents: true };
    let calls = vec![
        (Operation::MakeDirectory { path: "b".into(), creates_parents: false }, DONE),
        (create, Outcome::Replied(Reply::Opened { lease: LEASE, length: 0 })),
        (sync(0, 3), DONE),
    ];
    assert!(run(&mut history, calls));
    history
}

fn sync(offset: u64, length: u64) -> Operation {
    Operation::Sync { lease: LEASE, data: Extent { offset, length } }
}

fn rename(from: &str, to: &str) -> Operation {
    Operation::Rename { from: from.into(), to: to.into(), replace: false }
}

fn read(text: &'static str) -> (Operation, Outcome) {
    let reply = Reply::Data { file_length: text.len() as u64, bytes: ReadBytes(text.into()) };
    (Operation::Query { snapshot: None, query: Query::Read { path: "a/x".into(), offset: 0 } }, Outcome::Replied(reply))
}

fn list(files: &[(&str, u64, u64)]) -> (Operation, Outcome) {
    let entry = |&(path, length, lease): &(&str, _, _)| Entry { path: path.into(), is_directory: false, length, lease };
    let reply = Reply::Entries(files.iter().map(entry).collect());
    (Operation::Query { snapshot: None, query: Query::ListFiles }, Outcome::Replied(reply))
}

#[test]
fn synced_bytes_must_survive() {
    for (text, is_legal) in [("012", true), ("01", false), ("013", false), ("0123", false)] {
        assert_eq!(run(&mut history(), vec![read(text)]), is_legal, "{text}");
    }
}

#[test]
fn restored_tree_is_as_it_was_at_some_instant_of_the_backup() {
    for (text, is_legal) in [("012", false), ("0123", true), ("01234", true), ("012345", false)] {
        let mut history = history();
        assert!(run(&mut history, vec![(sync(3, 1), DONE)]));
        let period = history.begin_period();
        assert!(run(&mut history, vec![(sync(4, 1), DONE)]));
        history.end_period();
        assert!(run(&mut history, vec![(sync(5, 1), DONE)]));
        history.rewind(period);
        assert_eq!(run(&mut history, vec![read(text)]), is_legal, "{text}");
    }
}

#[test]
fn call_with_unknown_outcome_takes_effect_at_most_once_and_before_the_fence() {
    let failed = || (sync(5, 2), Outcome::Unknown);
    assert!(run(&mut history(), vec![failed(), read("012"), read("01256")]));
    assert!(!run(&mut history(), vec![failed(), read("01256"), read("012")]));
    assert!(!run(&mut history(), vec![failed(), read("0125656")]));
    for (reads, is_legal) in [(["01256", "01256"], true), (["012", "012"], true), (["012", "01256"], false)] {
        let mut history = history();
        assert!(run(&mut history, vec![failed()]));
        history.fence();
        assert_eq!(run(&mut history, reads.map(read).into()), is_legal, "{reads:?}");
    }
}

#[test]
fn only_one_of_two_opposite_renames_may_succeed() {
    let refused = Outcome::Refused(ErrorCode::DirectoryNotFound);
    for (first, second, is_legal) in [(DONE, refused.clone(), true), (refused, DONE, true), (DONE, DONE, false)] {
        let calls = vec![(rename("a", "b/a"), first), (rename("b", "a/b"), second)];
        assert_eq!(overlap(&mut history(), calls), is_legal);
    }
}

#[test]
fn listing_sees_a_renamed_subtree_exactly_once() {
    let (old, new) = (("a/x", 3, LEASE), ("c/x", 3, LEASE));
    for (files, is_legal) in [(&[old][..], true), (&[new], true), (&[], false), (&[old, new], false)] {
        assert_eq!(overlap(&mut history(), vec![list(files), (rename("a", "c"), DONE)]), is_legal, "{files:?}");
    }
}

#[test]
fn lease_ends_by_itself_only_once_it_is_abandoned() {
    assert!(!run(&mut history(), vec![list(&[("a/x", 3, 0)])]));
    let mut history = history();
    history.abandon_lease(LEASE);
    assert!(run(&mut history, vec![list(&[("a/x", 3, LEASE)]), list(&[("a/x", 3, 0)])]));
    assert!(!run(&mut history, vec![(sync(5, 2), DONE)]));
}

#[test]
fn quota_limits_what_a_rename_moves_in() {
    let refused = Outcome::Refused(ErrorCode::NameQuotaExceeded);
    for (names, outcome, is_legal) in
        [(3, DONE, true), (2, DONE, false), (2, refused.clone(), true), (3, refused, false)]
    {
        let quota = Operation::SetQuota { path: "b".into(), quota: Quota { names, bytes: 0 } };
        assert_eq!(run(&mut history(), vec![(quota, DONE), (rename("a", "b/a"), outcome)]), is_legal, "{names}");
    }
}

#[test]
fn interrupted_concat_never_deletes_its_source_without_appending_it() {
    let (target, longer, source) = (("a/x", 3, 0), ("a/x", 5, 0), ("y", 2, 0));
    for (files, is_legal) in
        [(&[target, source][..], true), (&[longer, source], true), (&[longer], true), (&[target], false)]
    {
        let calls = vec![
            (Operation::Close { lease: LEASE, data: None }, DONE),
            (Operation::Put { path: "y".into(), data: Extent { offset: 5, length: 2 }, overwrite: false }, DONE),
            (Operation::Concat { target: "a/x".into(), source: "y".into() }, Outcome::Unknown),
            list(files),
        ];
        assert_eq!(run(&mut history(), calls), is_legal, "{files:?}");
    }
}

#[test]
fn acl_of_an_ancestor_applies_after_a_rename() {
    let (denied, empty) = (Outcome::Refused(ErrorCode::PermissionDenied), Outcome::Replied(Reply::Entries(Vec::new())));
    for (user, outcome, is_legal) in [(1, &denied, true), (1, &empty, false), (2, &denied, false), (2, &empty, true)] {
        let calls = vec![
            (Operation::ChangeAcl { path: "a".into(), user: 1, is_added: true }, DONE),
            (rename("b", "a/b"), DONE),
            (
                Operation::Query { snapshot: None, query: Query::ListAsUser { path: "a/b".into(), user } },
                outcome.clone(),
            ),
        ];
        assert_eq!(run(&mut history(), calls), is_legal, "{user} {outcome:?}");
    }
}

#[test]
fn refused_concat_may_have_appended_to_a_file_whose_writer_was_dropped() {
    let put = |offset| Operation::Put { path: "y".into(), data: Extent { offset, length: 2 }, overwrite: true };
    let concat = Operation::Concat { target: "a/x".into(), source: "y".into() };
    let mut history = history();
    history.abandon_lease(LEASE);
    assert!(run(&mut history, vec![(put(5), DONE)]));
    assert!(overlap(&mut history, vec![(concat, Outcome::Refused(ErrorCode::KeyChanged)), (put(7), DONE)]));
    assert!(run(&mut history, vec![read("01256")]));
}
