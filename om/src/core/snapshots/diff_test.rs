//! Tests the cursors, limits and permission checks of diffs. `directories::tree_test` compares diffs with a model.

use ozone_common::ErrorCode;
use ozone_proto::om::v1 as om;

use crate::core::command::{Caller, Command, Layout, SetAttributes, Versioning};
use crate::core::metered_bucket::{MeteredBucket, admin};
use crate::core::test_support::{diff_by_cursor, name};
use crate::core::{DirectoryCache, Limits};
use crate::tables::LAYOUT;

fn request(from: &str, to: &str, limit: u32) -> om::DiffSnapshots {
    om::DiffSnapshots { from: from.into(), to: to.into(), limit, cursor: Some(String::new()), ..Default::default() }
}

fn describe(entries: &[om::DiffEntry]) -> String {
    let text = |bytes: &[u8]| String::from_utf8_lossy(bytes).into_owned();
    let line = |entry: &om::DiffEntry| format!("{:?} {}>{}", entry.kind(), text(&entry.path), text(&entry.target));
    entries.iter().map(line).collect::<Vec<_>>().join(", ")
}

fn changes(test: &MeteredBucket, from: &str, to: &str) -> String {
    describe(&test.read(|view, address| diff_by_cursor(view, address, request(from, to, 1))))
}

#[test]
fn follows_renames_across_other_snapshots_and_their_deletion() {
    for layout_version in [crate::migrate::test_support::WITHOUT_WORK, LAYOUT] {
        let mut test = MeteredBucket::new(Layout::ObjectStore);
        test.fixture.layout = layout_version;
        for key in ["a", "b", "back", "gone"] {
            test.put(key);
        }
        test.snapshot("s");
        for (from, to) in [("a", "swap"), ("b", "a"), ("back", "away"), ("gone", "going")] {
            test.rename(from, to);
        }
        test.snapshot("t");
        assert_eq!(changes(&test, "s", ""), "Renamed a>swap, Renamed b>a, Renamed back>away, Renamed gone>going");
        test.fixture.layout = LAYOUT;
        for (from, to) in [("swap", "step"), ("step", "b"), ("away", "back")] {
            test.rename(from, to);
        }
        test.delete("going", "");
        test.put("swap");
        assert_eq!(changes(&test, "t", ""), "Deleted going>, Renamed away>back, Renamed swap>b, Created swap>");
        test.delete_snapshot("t");
        test.reclaim();
        assert_eq!(changes(&test, "s", ""), "Deleted gone>, Renamed a>b, Renamed b>a, Created swap>");
        test.check_invariants();
    }
}

#[test]
fn version_that_becomes_current_again_is_compared_with_the_version_in_the_snapshot() {
    let mut test = MeteredBucket::new(Layout::ObjectStore);
    test.set_versioning(Versioning::Enabled);
    test.put("same");
    test.put("hidden");
    let newer = test.put("hidden");
    test.snapshot("s");
    let replacement = test.put("same");
    test.delete("same", &replacement);
    test.delete("hidden", &newer);
    assert_eq!(changes(&test, "s", ""), "Modified hidden>hidden");
}

#[test]
fn cursor_needs_no_state_and_belongs_to_its_snapshots() {
    let mut test = MeteredBucket::new(Layout::ObjectStore);
    test.snapshot("s");
    test.put("b");
    test.put("a");
    let first = test.diff(&admin(), &request("s", "", 1)).unwrap();
    let continued = om::DiffSnapshots { cursor: first.next, ..request("s", "", 1) };
    test.cache = DirectoryCache::default();
    let second = test.diff(&admin(), &continued).unwrap();
    assert_eq!((describe(&first.entries), first.truncated), ("Created b>".into(), true));
    assert_eq!(
        (describe(&second.entries), second.truncated, second.next),
        ("Created a>".into(), false, Some(String::new()))
    );

    let malformed = om::DiffSnapshots { cursor: Some("7".into()), ..continued.clone() };
    assert_eq!(test.diff(&admin(), &malformed), Err(ErrorCode::InvalidArgument));
    test.delete_snapshot("s");
    assert_eq!(test.diff(&admin(), &continued), Err(ErrorCode::SnapshotNotFound));
    test.snapshot("s");
    assert_eq!(test.diff(&admin(), &continued), Err(ErrorCode::InvalidArgument));
}

#[test]
fn only_a_diff_without_a_cursor_has_a_limit_on_its_size() {
    let mut test = MeteredBucket::new(Layout::ObjectStore);
    test.snapshot("s");
    (0..Limits::SMALL.sorted_diff_names).rev().for_each(|number| drop(test.put(&format!("{number:04}"))));
    let by_skip = om::DiffSnapshots { cursor: None, skip: 7, ..request("s", "", 2) };
    let page = test.diff(&admin(), &by_skip).unwrap();
    assert_eq!(
        (describe(&page.entries), page.truncated, page.next),
        ("Created 0007>, Created 0008>".into(), true, None)
    );
    test.put("one more");
    assert_eq!(test.diff(&admin(), &by_skip), Err(ErrorCode::TooLarge));
    assert_eq!(
        test.read(|view, address| diff_by_cursor(view, address, request("s", "", 0))).len(),
        Limits::SMALL.sorted_diff_names + 1
    );
}

#[test]
fn only_a_snapshot_from_before_the_upgrade_has_a_limit_on_renames() {
    let mut test = MeteredBucket::new(Layout::ObjectStore);
    (0..=Limits::SMALL.collected_moves).for_each(|number| drop(test.put(&number.to_string())));
    test.fixture.layout = crate::migrate::test_support::WITHOUT_WORK;
    test.snapshot("old");
    test.fixture.layout = LAYOUT;
    test.snapshot("new");
    for number in 0..=Limits::SMALL.collected_moves {
        if number == Limits::SMALL.collected_moves {
            assert_eq!(changes(&test, "old", ""), changes(&test, "new", ""));
        }
        test.rename(&number.to_string(), &format!("renamed {number}"));
    }
    assert_eq!(test.diff(&admin(), &request("old", "", 0)), Err(ErrorCode::TooLarge));
    assert_eq!(changes(&test, "new", "").matches("Renamed").count(), Limits::SMALL.collected_moves + 1);
}

#[test]
fn later_page_reveals_nothing_under_an_unreadable_directory() {
    let mut test = MeteredBucket::new(Layout::FileSystemOptimized);
    test.put("private/open/old");
    test.run(Command::SetAttributes(SetAttributes {
        address: test.address.clone(),
        path: Some(name(b"private")),
        mode: Some(0o700),
        owner: Some("alice".into()),
        group: None,
        modified_ms: None,
        accessed_ms: None,
        extended: Vec::new(),
        removed: Vec::new(),
        expected_mode: None,
        expected_extended: Vec::new(),
        requires_enforcement: false,
    }));
    test.snapshot("s");
    test.put("public");
    test.put("private/open/secret");
    let [alice, bob] = ["alice", "bob"].map(|user| Caller { user: user.into(), ..Caller::default() });
    let first = request("s", "", 1);
    assert_eq!(test.diff(&bob, &first), Err(ErrorCode::PermissionDenied));
    let second = om::DiffSnapshots { cursor: test.diff(&alice, &first).unwrap().next, ..first };
    assert_eq!(describe(&test.diff(&alice, &second).unwrap().entries), "Created private/open/secret>");
    assert_eq!(test.diff(&bob, &second), Err(ErrorCode::PermissionDenied));
}
