//! Tests the directories above a restored path, the names of targets, and restores that may skip nothing.

use ozone_common::ErrorCode;
use ozone_proto::om::v1::{self as om, RestoreState};

use super::test_support::{Bucket, from, path};
use crate::core::command::Layout;

/// Restores `paths` from the snapshot `s`, runs the steps `between`, and undoes the restore. Returns the paths that
/// remain, with implicit directories in parentheses.
fn after_undo(before: &str, paths: &[&str], between: &str) -> String {
    let mut bucket = Bucket::new(1, Layout::FileSystemOptimized);
    let restored = bucket.steps(before).restore(&from("s", Vec::from_iter(paths.iter().copied().map(path))));
    let undone = bucket.steps(between).restore(&om::StartRestore { undo: restored.id, ..Default::default() });
    assert_eq!([restored.state(), undone.state()], [RestoreState::Done; 2], "{before}; {between}");
    let entries = bucket.contents().into_iter().skip(1);
    Vec::from_iter(entries.map(|(path, seen)| if seen.metadata.identity.implicit { format!("({path})") } else { path }))
        .join(" ")
}

#[test]
fn an_undo_removes_only_the_implicit_parents_that_were_missing() {
    for (before, expected) in [
        ("put p/q/f 1, snap s, rm p", ""),
        ("mkdir p, put p/q/f 1, snap s, rm p", "p/"),
        ("mkdir p/q, put p/q/f 1, snap s, rm p", "p/ p/q/"),
        ("put p/q/f 1, snap s, rm p/q", "p/"),
        ("put p/q/f 1, put p/g 1, snap s, rm p/q", "(p/) p/g"),
        ("put p/q/f 1, snap s, rm p/q/f", "(p/) p/q/"),
        ("put p/q/f 1, put p/q/g 1, snap s, rm p/q/f", "(p/) (p/q/) p/q/g"),
        ("mkdir p/q, put p/q/f 1, snap s, rm p/q/f", "p/ p/q/"),
    ] {
        assert_eq!(after_undo(before, &["p/q/f"], ""), expected, "{before}");
    }
}

#[test]
fn an_undo_keeps_an_earlier_implicit_parent_that_it_empties() {
    assert_eq!(after_undo("put p/q/f 1, put p/g 1, snap s, rm p/q", &["p/q/f"], "rm p/g"), "p/");
    // The undo first deletes `p/f`, and then needs `p/` for `p/g`.
    assert_eq!(after_undo("put p/f 1, put p/g 1, snap s, rm p/f, put p/g 2", &["p/g", "p/f"], "rm p/g"), "p/ p/g");
}

#[test]
fn a_target_that_looks_like_an_address_is_refused() {
    for layout in [Layout::ObjectStore, Layout::FileSystemOptimized] {
        let mut bucket = Bucket::new(1, layout);
        bucket.steps("put d/f 1, snap s");
        for (source, to) in [("d/", "/check"), ("d/f", "/"), ("", "/vol/data/check/"), ("d/", "s3://data/check")] {
            let request = from("s", [om::RestorePath { to: to.into(), ..path(source) }]);
            assert!(bucket.plan(&request).unwrap_err().message.contains("leading slash"), "{to}");
            assert_eq!(bucket.start(&request), Err(ErrorCode::InvalidArgument));
        }
    }
    let mut bucket = Bucket::new(1, Layout::ObjectStore);
    bucket.steps("put /f 1, snap s").restore(&from("s", [om::RestorePath { to: "/g".into(), ..path("/f") }]));
    assert_eq!(bucket.listing(), "/f=1 /g=1");
}

#[test]
fn a_restore_that_requires_all_changes_makes_none_if_one_is_unconfirmed() {
    let mut bucket = Bucket::new(1, Layout::FileSystemOptimized);
    bucket.steps("mkdir t, put t/a 1, put t/b 1, put pointer 1, snap s, rm t/a, put pointer 2");
    let request = om::StartRestore { requires_all: true, ..from("s", [path("t"), path("pointer")]) };
    let confirmed = |bucket: &Bucket| om::StartRestore {
        confirmation: bucket.plan(&request).unwrap().confirmation,
        ..request.clone()
    };
    let stale = confirmed(&bucket);
    let status = bucket.steps("rm t/b").restore(&stale);
    let error = "nothing was restored: `t/b` would be skipped: it was changed after the dry run";
    assert_eq!((status.state(), &*status.error, &*bucket.listing()), (RestoreState::Failed, error, "pointer=2 t/"));

    let fresh = confirmed(&bucket);
    assert_eq!(bucket.steps("put other 1").restore(&fresh).state(), RestoreState::Done);
    assert_eq!(bucket.listing(), "other=1 pointer=1 t/ t/a=1 t/b=1");
}
