//! Histories that the check must accept, and histories that it must reject.

use std::time::Duration;

use super::history::{History, Record, Stamp};
use super::key::{Condition, Lock, ObjectId, Operation, VersionId, Versioning};

/// An operation with the times of its call and its return, in milliseconds. A return of 0 means an unknown outcome.
type Entry = (u64, u64, Operation);

fn stamp(tick: u64) -> Stamp {
    Stamp { tick, time: Duration::from_millis(tick) }
}

fn is_linearizable(versioning: Versioning, expiry_ms: Option<u64>, entries: &[Entry]) -> bool {
    accepts(&mut History::new(versioning, expiry_ms), entries)
}

fn accepts(history: &mut History, entries: &[Entry]) -> bool {
    for (start, end, operation) in entries.iter().cloned() {
        history.add(Record {
            label: "test".into(),
            operation,
            start: stamp(start),
            end: (end != 0).then(|| stamp(end)),
        });
    }
    history.check(u64::MAX, 0).is_ok()
}

fn put(object: u64, condition: Condition) -> Operation {
    Operation::Put { object: ObjectId(object), condition, version: VersionId::Unknown, lock: None }
}

fn read(object: u64) -> Operation {
    Operation::Read(Condition::exactly((object != 0).then_some(ObjectId(object))))
}

#[test]
fn checks_a_register() {
    let write = |object| put(object, Condition::Any);
    let create = |object| put(object, Condition::Absent);
    let delete = Operation::Delete { condition: Condition::Any, marker: VersionId::Null };
    let cases: [(&str, bool, &[Entry]); 9] = [
        ("concurrent writes", true, &[(1, 4, write(1)), (2, 3, write(2)), (5, 6, read(2))]),
        ("lost write", false, &[(1, 2, write(1)), (3, 4, read(0))]),
        ("stale read", false, &[(1, 2, write(1)), (3, 4, write(2)), (5, 6, read(1))]),
        ("read goes back", false, &[(1, 9, write(1)), (2, 3, read(1)), (4, 5, read(0))]),
        ("deleted object returns", false, &[(1, 2, write(1)), (3, 4, delete.clone()), (5, 6, read(1))]),
        ("two creators succeed", false, &[(1, 3, create(1)), (2, 4, create(2))]),
        ("unknown write is late", true, &[(1, 0, write(1)), (2, 3, write(2)), (4, 5, read(2)), (6, 7, read(1))]),
        ("unknown write is early", false, &[(1, 2, read(1)), (3, 0, write(1))]),
        ("unknown write repeats", false, &[(1, 0, write(1)), (2, 3, read(1)), (4, 5, delete), (6, 7, read(1))]),
    ];
    for (name, expected, entries) in cases {
        assert_eq!(is_linearizable(Versioning::Off, None, entries), expected, "{name}");
    }
}

#[test]
fn a_restored_key_is_as_it_was_at_some_instant_of_the_backup() {
    let mut history = History::new(Versioning::Off, None);
    let times = [(1, 2), (3, 4), (11, 12), (13, 14), (19, 22), (23, 24)];
    let writes = (1..).zip(times).map(|(object, (start, end))| (start, end, put(object, Condition::Any)));
    assert!(accepts(&mut history, &Vec::from_iter(writes)));
    let is_possible =
        |object: &u64| accepts(&mut history.rewind(10, stamp(20), 0).unwrap(), &[(30, 31, read(*object))]);
    assert_eq!(Vec::from_iter((0..=6).filter(is_possible)), [2, 3, 4, 5]);
}

#[test]
fn a_key_expires_only_when_it_is_due() {
    let entries = [(1, 2, put(1, Condition::Any)), (3, 4, read(0))];
    assert!(is_linearizable(Versioning::Off, Some(4), &entries));
    assert!(!is_linearizable(Versioning::Off, Some(5), &entries));
}

#[test]
fn checks_versions_and_locks() {
    let version = |id: u64| (VersionId::parse(&id.to_string()), Some(ObjectId(id)));
    let lock = Some(Lock { until_ms: 20, is_compliance: true, is_held: false });
    let locked = Operation::Put { object: ObjectId(1), condition: Condition::Any, version: version(1).0, lock };
    let list = |ids: &[u64]| Operation::ListVersions(ids.iter().copied().map(version).collect());
    let delete = |id| Operation::DeleteVersion { version: version(id).0, bypass: true };
    let cases: [(&str, bool, &[Entry]); 5] = [
        ("earlier version becomes current", true, &[(5, 6, list(&[1, 2])), (7, 8, delete(2)), (9, 10, read(1))]),
        ("lost version", false, &[(5, 6, list(&[2]))]),
        ("wrong order", false, &[(5, 6, list(&[2, 1]))]),
        ("delete during retention", false, &[(5, 6, delete(1))]),
        ("delete after retention", true, &[(21, 22, delete(1))]),
    ];
    for (name, expected, rest) in cases {
        let entries = [&[(1, 2, locked.clone()), (3, 0, put(2, Condition::Any))][..], rest].concat();
        assert_eq!(is_linearizable(Versioning::Enabled, None, &entries), expected, "{name}");
    }
}
