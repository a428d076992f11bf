//! Tests of per-directory quotas and snapshots, and of ACLs in snapshots and in the trash.

use ozone_common::acl::Right;
use ozone_common::env::{Rng, SeededRng};
use ozone_common::id::DirectoryId;
use ozone_common::{Error, ErrorCode};
use ozone_proto::om::v1 as om;

use super::stat;
use crate::core::command::{
    AclChange, AclTarget, Address, Caller, Command, CommandRequest, Layout, Rename, RequiredAccess, UpdateDirectory,
};
use crate::core::invariants;
use crate::core::queries::{list, read};
use crate::core::snapshots::snapshottable;
use crate::core::test_support::{CoreFixture, address, bucket, check_access, delete, directory, name, put};

fn test_address() -> Address {
    address(&("vol".into(), "buc".into()))
}

/// Creates an FSO bucket owned by alice with the given files. Each file's content is its own path.
fn fixture_with_files(files: &[&str]) -> CoreFixture {
    let mut fixture = CoreFixture::new(1);
    assert_succeeds(&mut fixture, Command::CreateBucket(bucket(test_address(), "alice", Layout::FileSystemOptimized)));
    for path in files {
        assert_succeeds(&mut fixture, write(path, path));
    }
    fixture
}

#[track_caller]
fn assert_succeeds(fixture: &mut CoreFixture, request: impl Into<CommandRequest>) {
    fixture.run(request).unwrap();
    fixture.apply(0);
    assert_eq!(invariants::check(&fixture.store).unwrap(), Vec::<String>::new());
}

#[track_caller]
fn assert_rejected(fixture: &mut CoreFixture, request: impl Into<CommandRequest>, code: ErrorCode) {
    assert_eq!(fixture.run(request).err(), Some(code));
}

fn user(user: &str) -> Caller {
    Caller { user: user.into(), ..Caller::default() }
}

fn as_user(user_name: &str, command: Command) -> CommandRequest {
    CommandRequest { caller: user(user_name), acl_checks: Vec::new(), command }
}

fn write(path: &str, text: &str) -> Command {
    Command::CommitKey(put(test_address(), path.as_bytes(), "alice", text.to_owned()))
}

fn rename(from: &str, to: &str) -> Command {
    Command::Rename(Rename::unconditional(test_address(), name(from.as_bytes()), name(to.as_bytes()), true))
}

fn remove(path: &str, to_trash: bool) -> Command {
    Command::DeletePath {
        address: test_address(),
        path: name(path.as_bytes()),
        recursive: true,
        to_trash,
        condition: None,
    }
}

fn empty_update(path: &str) -> UpdateDirectory {
    UpdateDirectory {
        address: test_address(),
        path: name(path.as_bytes()),
        quota_bytes: None,
        quota_names: None,
        snapshottable: None,
    }
}

fn quota(path: &str, quota_names: Option<u64>, quota_bytes: Option<u64>) -> Command {
    Command::UpdateDirectory(UpdateDirectory { quota_names, quota_bytes, ..empty_update(path) })
}

#[test]
fn enforces_directory_quota_on_write_rename_and_mkdir() {
    let fixture = &mut fixture_with_files(&["d/a", "out/b"]);
    assert_rejected(fixture, as_user("bob", quota("d", Some(4), None)), ErrorCode::PermissionDenied);
    assert_rejected(fixture, quota("d/a", Some(4), None), ErrorCode::NotADirectory);
    assert_succeeds(fixture, as_user("alice", quota("d", Some(4), Some(7))));
    assert_rejected(fixture, rename("out", "d/in"), ErrorCode::QuotaExceeded);
    assert_rejected(fixture, write("d/e/f", "12345"), ErrorCode::QuotaExceeded);
    assert_rejected(fixture, write("d/e/f/g", ""), ErrorCode::NameQuotaExceeded);
    assert_succeeds(fixture, write("d/e/f", "1234"));
    assert_rejected(fixture, directory(test_address(), b"d/e/g"), ErrorCode::NameQuotaExceeded);
    // Commands that do not increase usage succeed even while the quota is exceeded.
    assert_succeeds(fixture, quota("d", Some(1), Some(1)));
    assert_succeeds(fixture, rename("d/a", "d/e/a"));
    assert_succeeds(fixture, write("d/e/f", "123"));
    assert_succeeds(fixture, remove("d/e/a", true));
    assert_succeeds(fixture, quota("d", Some(0), Some(0)));
    assert_succeeds(fixture, rename("out", "d/in"));
}

#[test]
fn quota_is_renamed_and_deleted_with_its_directory() {
    let fixture = &mut fixture_with_files(&["d/a", "up/b"]);
    assert_succeeds(fixture, quota("d", Some(2), None));
    assert_succeeds(fixture, quota("d", None, Some(9)));
    assert_succeeds(fixture, delete(test_address(), b"d/a"));
    assert_succeeds(fixture, rename("d", "up/d"));
    for (path, quotas) in [("up/d", (2, 9)), ("up", (0, 0))] {
        let summary = stat::summary(&fixture.view(), &test_address(), Some(&name(path.as_bytes()))).unwrap();
        assert_eq!((summary.quota_names, summary.quota_bytes), quotas);
    }
    assert_succeeds(fixture, remove("up/d", false));
    assert_succeeds(fixture, write("up/d/e/f", "more than nine"));
}

fn set_snapshottable(path: &str, is_allowed: bool) -> Command {
    Command::UpdateDirectory(UpdateDirectory { snapshottable: Some(is_allowed), ..empty_update(path) })
}

fn create_snapshot(name: &str) -> Command {
    Command::CreateSnapshot { address: test_address(), caller: user("alice"), name: name.into() }
}

fn delete_snapshot(name: &str) -> Command {
    Command::DeleteSnapshot { address: test_address(), caller: user("alice"), name: name.into() }
}

fn reclaim(fixture: &mut CoreFixture) {
    for _ in 0..5 {
        assert_succeeds(fixture, Command::ReclaimDirectory { limit: 100 });
        assert_succeeds(fixture, Command::ReclaimSnapshot { limit: 100 });
    }
}

fn text(bytes: &[u8]) -> String {
    String::from_utf8_lossy(bytes).into_owned()
}

fn cat(fixture: &CoreFixture, path: &str) -> Result<String, ErrorCode> {
    let key = name(path.as_bytes());
    let found = read::find_key(&fixture.view(), &test_address(), &key, read::KeySelector::default());
    let found = found.map_err(|error| Error::from(error).code)?;
    Ok(text(&read::describe_key(&fixture.store, &key, &found, true).unwrap().inline.unwrap()))
}

fn names(page: om::KeyList) -> Vec<String> {
    page.keys.iter().map(|info| text(&info.key)).collect()
}

#[test]
fn snapshot_covers_only_its_directory_and_follows_renames() {
    let fixture = &mut fixture_with_files(&["up/d/a", "up/d/e/b", "up/d2/c"]);
    assert_rejected(fixture, create_snapshot("up/d/s1"), ErrorCode::NotSnapshottable);
    assert_rejected(fixture, as_user("bob", set_snapshottable("up/d", true)), ErrorCode::PermissionDenied);
    assert_succeeds(fixture, set_snapshottable("up/d", true));
    let snapshot_by_bob =
        Command::CreateSnapshot { address: test_address(), caller: user("bob"), name: "up/d/s1".into() };
    assert_rejected(fixture, snapshot_by_bob, ErrorCode::PermissionDenied);
    for command in [
        create_snapshot("s1"),
        create_snapshot("up/d/s1"),
        write("up/d/a", "new"),
        rename("up/d", "n"),
        create_snapshot("n/s2"),
    ] {
        assert_succeeds(fixture, command);
    }
    assert_rejected(fixture, create_snapshot("n/s1"), ErrorCode::SnapshotAlreadyExists);
    for command in [remove("up", false), remove("n/e", false), delete_snapshot("s1")] {
        assert_succeeds(fixture, command);
    }
    reclaim(fixture);
    assert_eq!(cat(fixture, "n/.snapshot/s1/a").unwrap(), "up/d/a");
    assert_eq!(cat(fixture, "n/.snapshot/s1/e/b").unwrap(), "up/d/e/b");
    assert_eq!(cat(fixture, "n/.snapshot/s2/a").unwrap(), "new");
    for path in [".snapshot/s1/up/d2/c", "n/.snapshot/s1", "n/.snapshot/s3/a"] {
        assert_eq!(cat(fixture, path), Err(ErrorCode::KeyNotFound), "{path}");
    }
    for command in [write("n/.snapshot/s1/a", ""), remove("n/.snapshot/s1", false), rename("n/a", "n/.snapshot")] {
        assert_rejected(fixture, command, ErrorCode::InvalidPath);
    }
    let ls = |path: &str, after: &str| {
        names(stat::list(&fixture.view(), &test_address(), Some(&name(path.as_bytes())), after.as_bytes(), 0).unwrap())
    };
    assert_eq!(ls("n/.snapshot", ""), ["s1/", "s2/"]);
    assert_eq!(ls("n/.snapshot", "s1/"), ["s2/"]);
    assert_eq!(ls("n/.snapshot/s1", ""), ["a", "e/"]);
    let keys = |prefix: &'static str, after: &'static str| {
        let request = om::ListKeys { prefix: prefix.into(), start_after: after.into(), ..Default::default() };
        names(list::keys(&fixture.view(), &test_address(), &request).unwrap())
    };
    assert_eq!(keys("n/.snapshot/s1/", "n/.snapshot/s1/"), ["n/.snapshot/s1/a", "n/.snapshot/s1/e/b"]);
    assert!(keys("n/.snapshot/s1", "").is_empty());
}

#[test]
fn rejects_deleting_directory_with_snapshots() {
    let fixture = &mut fixture_with_files(&["up/d/a", "other/b", ".Trash/c"]);
    for command in [
        set_snapshottable("up/d", true),
        create_snapshot("up/d/s1"),
        delete(test_address(), b"up/d/"),
        delete(test_address(), b"up/d/a"),
    ] {
        assert_succeeds(fixture, command);
    }
    for command in [
        remove("up/d", false),
        remove("up", false),
        remove("up", true),
        rename("up", ".Trash/up"),
        rename("other", "up/d"),
        delete(test_address(), b"up/d/"),
        set_snapshottable("up/d", false),
    ] {
        assert_rejected(fixture, command, ErrorCode::ContainsSnapshot);
    }
    let keys = vec![Ok((name(b"up/d/"), None)), Ok((name(b"other/b"), None))];
    assert_succeeds(fixture, Command::DeleteKeys { address: test_address(), keys, bypass: false });
    assert_eq!(cat(fixture, "other/b"), Err(ErrorCode::KeyNotFound));
    assert_eq!(cat(fixture, "up/d/.snapshot/s1/a").unwrap(), "up/d/a");
    let counts = |fixture: &CoreFixture| -> Vec<u32> {
        let page = snapshottable::list(&fixture.view(), &test_address(), DirectoryId::ROOT).unwrap();
        page.directories.iter().map(|directory| directory.snapshots).collect()
    };
    assert_eq!(counts(fixture), [0, 1]);
    assert_succeeds(fixture, delete_snapshot("up/d/s1"));
    assert_succeeds(fixture, remove("up", false));
    assert_eq!(counts(fixture), [0]);
    reclaim(fixture);
}

#[test]
fn snapshot_diff_covers_only_its_directory() {
    let fixture = &mut fixture_with_files(&["d/a", "d/b", "d/e/c", "out/x"]);
    for command in [
        set_snapshottable("d", true),
        create_snapshot("d/s1"),
        write("d/a", "new"),
        rename("d/b", "d/r"),
        rename("d/e", "out/e"),
        write("out/e/c", "new"),
        rename("out/x", "d/x"),
        rename("d", "n"),
    ] {
        assert_succeeds(fixture, command);
    }
    let request = om::DiffSnapshots { from: "n/s1".into(), ..Default::default() };
    let entries = crate::core::diff_snapshots(&fixture.view(), &test_address(), &request).unwrap().entries;
    let format_entry =
        |entry: &om::DiffEntry| format!("{:?} {}>{}", entry.kind(), text(&entry.path), text(&entry.target));
    assert_eq!(
        entries.iter().map(format_entry).collect::<Vec<_>>(),
        ["Deleted e>", "Renamed b>r", "Created x>", "Modified a>a"]
    );
}

#[test]
fn snapshot_paths_do_not_bypass_acls() {
    let fixture = &mut fixture_with_files(&["d/open", "d/private", "d/secret/f"]);
    for (object, entry) in [
        (AclTarget::Volume(test_address().volume), "user:bob:r"),
        (AclTarget::Bucket(test_address()), "user:bob:r"),
        (AclTarget::Key(test_address(), name(b"d/open"), None), "user:bob:r"),
        (AclTarget::Key(test_address(), name(b"d/secret/f"), None), "user:bob:r"),
        (AclTarget::Prefix(test_address(), name(b"d/secret/")), "user:carol:r"),
    ] {
        assert_succeeds(fixture, Command::ChangeAcl { object, change: AclChange::Add(vec![entry.parse().unwrap()]) });
    }
    assert_succeeds(fixture, set_snapshottable("d", true));
    assert_succeeds(fixture, create_snapshot("d/s1"));
    for rest in ["", "/s1", "/s1/open", "/s1/private", "/s1/secret/f"] {
        let object = AclTarget::Key(test_address(), name(format!("d/.snapshot{rest}").as_bytes()), None);
        let outcome = check_access(&fixture.view(), &user("bob"), &RequiredAccess::new(object, Right::Read));
        assert_eq!(outcome.is_ok(), rest == "/s1/open", "{rest}");
    }
}

#[test]
fn trash_paths_do_not_bypass_prefix_acls() {
    let fixture = &mut fixture_with_files(&["secret/a", "secret/b", "d/secret/c"]);
    for (object, entry) in [
        (AclTarget::Volume(test_address().volume), "world::r"),
        (AclTarget::Bucket(test_address()), "world::r"),
        (AclTarget::Key(test_address(), name(b"secret/a"), None), "world::r"),
        (AclTarget::Key(test_address(), name(b"secret/b"), None), "world::r"),
        (AclTarget::Key(test_address(), name(b"d/secret/c"), None), "world::r"),
        (AclTarget::Prefix(test_address(), name(b"secret/")), "user:carol:r"),
        (AclTarget::Prefix(test_address(), name(b"d/secret/")), "user:dave:r"),
    ] {
        assert_succeeds(fixture, Command::ChangeAcl { object, change: AclChange::Add(vec![entry.parse().unwrap()]) });
    }
    // The second delete finds that its name already exists in the trash.
    for path in ["secret/a", "secret", "d"] {
        assert_succeeds(fixture, as_user("carol", remove(path, true)));
    }
    let mut files = names(list::keys(&fixture.view(), &test_address(), &om::ListKeys::default()).unwrap());
    files.retain(|path| !path.ends_with('/'));
    assert_eq!(files.len(), 3);
    for path in files {
        let permission = RequiredAccess::new(AclTarget::Key(test_address(), name(path.as_bytes()), None), Right::Read);
        let allowed = ["alice", "bob", "carol"]
            .map(|user_name| check_access(&fixture.view(), &user(user_name), &permission).is_ok());
        assert_eq!(allowed, [true, false, !path.ends_with("/c")], "{path}");
    }
}

/// Returns the relative path and the content of each file below `prefix`.
fn contents(fixture: &CoreFixture, prefix: &str) -> Vec<(String, String)> {
    let request = om::ListKeys { prefix: prefix.to_owned().into(), ..Default::default() };
    let paths = names(list::keys(&fixture.view(), &test_address(), &request).unwrap());
    let files = paths.iter().filter(|path| !path.ends_with('/'));
    files.map(|path| (path[prefix.len()..].to_owned(), cat(fixture, path).unwrap())).collect()
}

#[test]
fn snapshots_are_unaffected_by_random_changes() {
    const DIRECTORIES: [&str; 6] = ["a", "b", "c", "a/a", "a/b", "b/a"];
    for seed in 0..20 {
        let (fixture, rng) = (&mut fixture_with_files(&["a/a/f0", "b/f0"]), SeededRng::new(seed));
        let pick = || DIRECTORIES[rng.below(6) as usize];
        // The expected files of each snapshot, by `DIR/NAME`.
        let mut snapshots: Vec<(String, Vec<(String, String)>)> = Vec::new();
        for step in 0..150 {
            let (dir, other_dir) = (pick(), pick());
            let (file, snapshot_name) = (format!("{dir}/f{}", rng.below(2)), format!("{dir}/s{step}"));
            let command = match rng.below(14) {
                0 | 1 => create_snapshot(&snapshot_name),
                2 if !snapshots.is_empty() => {
                    delete_snapshot(&snapshots.remove(rng.below(snapshots.len() as u64) as usize).0)
                }
                3 => rename(dir, other_dir),
                4 | 5 => set_snapshottable(dir, rng.below(4) != 0),
                6 => quota(dir, Some(rng.below(8)), Some(rng.below(20))),
                7 => remove(dir, rng.below(2) == 0),
                8 => delete(test_address(), file.as_bytes()),
                9 => Command::ReclaimDirectory { limit: 2 },
                10 => Command::ReclaimSnapshot { limit: 5 },
                _ => write(&file, &format!("{step}")),
            };
            let is_snapshot = matches!(command, Command::CreateSnapshot { .. });
            let is_rename = matches!(command, Command::Rename(_));
            let succeeded = fixture.run(command).is_ok();
            fixture.apply(0);
            assert_eq!(invariants::check(&fixture.store).unwrap(), Vec::<String>::new(), "seed {seed}, step {step}");
            let prefix = format!("{dir}/");
            if succeeded && is_snapshot {
                snapshots.push((snapshot_name, contents(fixture, &prefix)));
            }
            for (full_name, files) in &mut snapshots {
                if succeeded && is_rename && full_name.starts_with(&prefix) {
                    *full_name = full_name.replacen(dir, other_dir, 1);
                }
                let (path, last) = full_name.rsplit_once('/').unwrap();
                assert_eq!(contents(fixture, &format!("{path}/.snapshot/{last}/")), *files, "seed {seed}, step {step}");
            }
        }
    }
}
