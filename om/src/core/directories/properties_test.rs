//! Tests of per-directory quotas and snapshots, and of ACLs in snapshots and in the trash.

use ozone_common::acl::Right;
use ozone_common::env::{Rng, SeededRng};
use ozone_common::id::DirectoryId;
use ozone_common::{Error, ErrorCode};
use ozone_proto::om::v1 as om;

use super::stat;
use crate::core::command::{
    AclChange, Address, Caller, Change, Command, Layout, Need, Object, Rename, UpdateDirectory,
};
use crate::core::identity::acl;
use crate::core::invariants;
use crate::core::queries::{list, read};
use crate::core::snapshots::{snapshot, snapshottable};
use crate::core::test_support::{World, address, bucket, delete, directory, name, put};

fn at() -> Address {
    address(&("vol".into(), "buc".into()))
}

/// Creates an FSO bucket owned by alice with the given files. Each file's content is its own path.
fn world(files: &[&str]) -> World {
    let mut world = World::new(1);
    done(&mut world, Command::CreateBucket(bucket(at(), "alice", Layout::FileSystemOptimized)));
    for path in files {
        done(&mut world, write(path, path));
    }
    world
}

#[track_caller]
fn done(world: &mut World, change: impl Into<Change>) {
    world.run(change).unwrap();
    world.apply(0);
    assert_eq!(invariants::check(&world.store).unwrap(), Vec::<String>::new());
}

#[track_caller]
fn refused(world: &mut World, change: impl Into<Change>, code: ErrorCode) {
    assert_eq!(world.run(change).err(), Some(code));
}

fn user(user: &str) -> Caller {
    Caller { user: user.into(), ..Caller::default() }
}

fn by(who: &str, command: Command) -> Change {
    Change { by: user(who), needs: Vec::new(), command }
}

fn write(path: &str, text: &str) -> Command {
    Command::CommitKey(put(at(), path.as_bytes(), "alice", text.to_owned()))
}

fn rename(from: &str, to: &str) -> Command {
    Command::Rename(Rename::plain(at(), name(from.as_bytes()), name(to.as_bytes()), true))
}

fn remove(path: &str, to_trash: bool) -> Command {
    Command::DeletePath { address: at(), path: name(path.as_bytes()), recursive: true, to_trash, if_closed_at: 0 }
}

fn unchanged(path: &str) -> UpdateDirectory {
    UpdateDirectory {
        address: at(),
        path: name(path.as_bytes()),
        quota_bytes: None,
        quota_names: None,
        snapshottable: None,
    }
}

fn quota(path: &str, quota_names: Option<u64>, quota_bytes: Option<u64>) -> Command {
    Command::UpdateDirectory(UpdateDirectory { quota_names, quota_bytes, ..unchanged(path) })
}

#[test]
fn a_quota_is_exact_however_something_comes_in() {
    let world = &mut world(&["d/a", "out/b"]);
    refused(world, by("bob", quota("d", Some(4), None)), ErrorCode::PermissionDenied);
    refused(world, quota("d/a", Some(4), None), ErrorCode::NotADirectory);
    done(world, by("alice", quota("d", Some(4), Some(7))));
    refused(world, rename("out", "d/in"), ErrorCode::QuotaExceeded);
    refused(world, write("d/e/f", "12345"), ErrorCode::QuotaExceeded);
    refused(world, write("d/e/f/g", ""), ErrorCode::NameQuotaExceeded);
    done(world, write("d/e/f", "1234"));
    refused(world, directory(at(), b"d/e/g"), ErrorCode::NameQuotaExceeded);
    // Commands that do not increase usage succeed even while the quota is exceeded.
    done(world, quota("d", Some(1), Some(1)));
    done(world, rename("d/a", "d/e/a"));
    done(world, write("d/e/f", "123"));
    done(world, remove("d/e/a", true));
    done(world, quota("d", Some(0), Some(0)));
    done(world, rename("out", "d/in"));
}

#[test]
fn a_quota_moves_and_ends_with_its_directory() {
    let world = &mut world(&["d/a", "up/b"]);
    done(world, quota("d", Some(2), None));
    done(world, quota("d", None, Some(9)));
    done(world, delete(at(), b"d/a"));
    done(world, rename("d", "up/d"));
    for (path, quotas) in [("up/d", (2, 9)), ("up", (0, 0))] {
        let summary = stat::summary(&world.view(), &at(), Some(&name(path.as_bytes()))).unwrap();
        assert_eq!((summary.quota_names, summary.quota_bytes), quotas);
    }
    done(world, remove("up/d", false));
    done(world, write("up/d/e/f", "more than nine"));
}

fn allow(path: &str, is_allowed: bool) -> Command {
    Command::UpdateDirectory(UpdateDirectory { snapshottable: Some(is_allowed), ..unchanged(path) })
}

fn take(name: &str) -> Command {
    Command::CreateSnapshot { address: at(), by: user("alice"), name: name.into() }
}

fn give_up(name: &str) -> Command {
    Command::DeleteSnapshot { address: at(), by: user("alice"), name: name.into() }
}

fn reclaim(world: &mut World) {
    for _ in 0..5 {
        done(world, Command::ReclaimDirectory { limit: 100 });
        done(world, Command::ReclaimSnapshot { limit: 100 });
    }
}

fn text(bytes: &[u8]) -> String {
    String::from_utf8_lossy(bytes).into_owned()
}

fn cat(world: &World, path: &str) -> Result<String, ErrorCode> {
    let key = name(path.as_bytes());
    let found = read::find_key(&world.view(), &at(), &key, read::Wanted::default());
    let found = found.map_err(|stop| Error::from(stop).code)?;
    Ok(text(&read::describe_key(&world.store, &key, &found, true).unwrap().inline.unwrap()))
}

fn names(page: om::KeyList) -> Vec<String> {
    page.keys.iter().map(|info| text(&info.key)).collect()
}

#[test]
fn a_snapshot_shows_its_directory_alone_wherever_that_goes() {
    let world = &mut world(&["up/d/a", "up/d/e/b", "up/d2/c"]);
    refused(world, take("up/d/s1"), ErrorCode::NotSnapshottable);
    refused(world, by("bob", allow("up/d", true)), ErrorCode::PermissionDenied);
    done(world, allow("up/d", true));
    let bobs = Command::CreateSnapshot { address: at(), by: user("bob"), name: "up/d/s1".into() };
    refused(world, bobs, ErrorCode::PermissionDenied);
    for command in [take("s1"), take("up/d/s1"), write("up/d/a", "new"), rename("up/d", "n"), take("n/s2")] {
        done(world, command);
    }
    refused(world, take("n/s1"), ErrorCode::SnapshotAlreadyExists);
    for command in [remove("up", false), remove("n/e", false), give_up("s1")] {
        done(world, command);
    }
    reclaim(world);
    assert_eq!(cat(world, "n/.snapshot/s1/a").unwrap(), "up/d/a");
    assert_eq!(cat(world, "n/.snapshot/s1/e/b").unwrap(), "up/d/e/b");
    assert_eq!(cat(world, "n/.snapshot/s2/a").unwrap(), "new");
    for path in [".snapshot/s1/up/d2/c", "n/.snapshot/s1", "n/.snapshot/s3/a"] {
        assert_eq!(cat(world, path), Err(ErrorCode::KeyNotFound), "{path}");
    }
    for command in [write("n/.snapshot/s1/a", ""), remove("n/.snapshot/s1", false), rename("n/a", "n/.snapshot")] {
        refused(world, command, ErrorCode::InvalidPath);
    }
    let ls = |path: &str, after: &str| {
        names(stat::list(&world.view(), &at(), Some(&name(path.as_bytes())), after.as_bytes(), 0).unwrap())
    };
    assert_eq!(ls("n/.snapshot", ""), ["s1/", "s2/"]);
    assert_eq!(ls("n/.snapshot", "s1/"), ["s2/"]);
    assert_eq!(ls("n/.snapshot/s1", ""), ["a", "e/"]);
    let keys = |prefix: &'static str, after: &'static str| {
        let request = om::ListKeys { prefix: prefix.into(), start_after: after.into(), ..Default::default() };
        names(list::keys(&world.view(), &at(), &request).unwrap())
    };
    assert_eq!(keys("n/.snapshot/s1/", "n/.snapshot/s1/"), ["n/.snapshot/s1/a", "n/.snapshot/s1/e/b"]);
    assert!(keys("n/.snapshot/s1", "").is_empty());
}

#[test]
fn nothing_deletes_a_directory_that_has_snapshots() {
    let world = &mut world(&["up/d/a", "other/b", ".Trash/c"]);
    // The S3 deletes first make the directory implicit and then remove its last key.
    for command in [allow("up/d", true), take("up/d/s1"), delete(at(), b"up/d/"), delete(at(), b"up/d/a")] {
        done(world, command);
    }
    for command in [
        remove("up/d", false),
        remove("up", false),
        remove("up", true),
        rename("up", ".Trash/up"),
        rename("other", "up/d"),
        delete(at(), b"up/d/"),
        allow("up/d", false),
    ] {
        refused(world, command, ErrorCode::ContainsSnapshot);
    }
    let keys = vec![Ok((name(b"up/d/"), None)), Ok((name(b"other/b"), None))];
    done(world, Command::DeleteKeys { address: at(), keys, bypass: false });
    assert_eq!(cat(world, "other/b"), Err(ErrorCode::KeyNotFound));
    assert_eq!(cat(world, "up/d/.snapshot/s1/a").unwrap(), "up/d/a");
    let counts = |world: &World| -> Vec<u32> {
        let page = snapshottable::list(&world.view(), &at(), DirectoryId::ROOT).unwrap();
        page.directories.iter().map(|directory| directory.snapshots).collect()
    };
    assert_eq!(counts(world), [0, 1]);
    done(world, give_up("up/d/s1"));
    done(world, remove("up", false));
    assert_eq!(counts(world), [0]);
    reclaim(world);
}

#[test]
fn a_comparison_ends_at_the_directory() {
    let world = &mut world(&["d/a", "d/b", "d/e/c", "out/x"]);
    for command in [
        allow("d", true),
        take("d/s1"),
        write("d/a", "new"),
        rename("d/b", "d/r"),
        rename("d/e", "out/e"),
        write("out/e/c", "new"),
        rename("out/x", "d/x"),
        rename("d", "n"),
    ] {
        done(world, command);
    }
    let request = om::DiffSnapshots { from: "n/s1".into(), ..Default::default() };
    let entries = snapshot::diff(&world.view(), &at(), &request).unwrap().entries;
    let tell = |entry: &om::DiffEntry| format!("{:?} {}>{}", entry.kind(), text(&entry.path), text(&entry.target));
    assert_eq!(
        entries.iter().map(tell).collect::<Vec<_>>(),
        ["Deleted e>", "Renamed b>r", "Created x>", "Modified a>"]
    );
}

#[test]
fn a_snapshot_is_no_way_round_the_lists_of_rights() {
    let world = &mut world(&["d/open", "d/private", "d/secret/f"]);
    for (object, entry) in [
        (Object::Volume(at().volume), "user:bob:r"),
        (Object::Bucket(at()), "user:bob:r"),
        (Object::Key(at(), name(b"d/open"), None), "user:bob:r"),
        (Object::Key(at(), name(b"d/secret/f"), None), "user:bob:r"),
        (Object::Prefix(at(), name(b"d/secret/")), "user:carol:r"),
    ] {
        done(world, Command::ChangeAcl { object, change: AclChange::Add(vec![entry.parse().unwrap()]) });
    }
    done(world, allow("d", true));
    done(world, take("d/s1"));
    for rest in ["", "/s1", "/s1/open", "/s1/private", "/s1/secret/f"] {
        let object = Object::Key(at(), name(format!("d/.snapshot{rest}").as_bytes()), None);
        let outcome = acl::require(&world.view(), &user("bob"), &Need { object, right: Right::Read });
        assert_eq!(outcome.is_ok(), rest == "/s1/open", "{rest}");
    }
}

#[test]
fn the_trash_is_no_way_round_the_list_of_a_prefix() {
    let world = &mut world(&["secret/a", "secret/b", "d/secret/c"]);
    for (object, entry) in [
        (Object::Volume(at().volume), "world::r"),
        (Object::Bucket(at()), "world::r"),
        (Object::Key(at(), name(b"secret/a"), None), "world::r"),
        (Object::Key(at(), name(b"secret/b"), None), "world::r"),
        (Object::Key(at(), name(b"d/secret/c"), None), "world::r"),
        (Object::Prefix(at(), name(b"secret/")), "user:carol:r"),
        (Object::Prefix(at(), name(b"d/secret/")), "user:dave:r"),
    ] {
        done(world, Command::ChangeAcl { object, change: AclChange::Add(vec![entry.parse().unwrap()]) });
    }
    // The second delete finds that its name already exists in the trash.
    for path in ["secret/a", "secret", "d"] {
        done(world, by("carol", remove(path, true)));
    }
    let mut files = names(list::keys(&world.view(), &at(), &om::ListKeys::default()).unwrap());
    files.retain(|path| !path.ends_with('/'));
    assert_eq!(files.len(), 3);
    for path in files {
        let need = Need { object: Object::Key(at(), name(path.as_bytes()), None), right: Right::Read };
        let may = ["alice", "bob", "carol"].map(|who| acl::require(&world.view(), &user(who), &need).is_ok());
        assert_eq!(may, [true, false, !path.ends_with("/c")], "{path}");
    }
}

/// Returns the relative path and the content of each file below `prefix`.
fn contents(world: &World, prefix: &str) -> Vec<(String, String)> {
    let request = om::ListKeys { prefix: prefix.to_owned().into(), ..Default::default() };
    let paths = names(list::keys(&world.view(), &at(), &request).unwrap());
    let files = paths.iter().filter(|path| !path.ends_with('/'));
    files.map(|path| (path[prefix.len()..].to_owned(), cat(world, path).unwrap())).collect()
}

#[test]
fn snapshots_stay_as_they_were_taken_through_random_changes() {
    const DIRECTORIES: [&str; 6] = ["a", "b", "c", "a/a", "a/b", "b/a"];
    for seed in 0..20 {
        let (world, rng) = (&mut world(&["a/a/f0", "b/f0"]), SeededRng::new(seed));
        let pick = || DIRECTORIES[rng.below(6) as usize];
        // The expected files of each snapshot, by `DIR/NAME`.
        let mut taken: Vec<(String, Vec<(String, String)>)> = Vec::new();
        for step in 0..150 {
            let (here, there) = (pick(), pick());
            let (file, new) = (format!("{here}/f{}", rng.below(2)), format!("{here}/s{step}"));
            let command = match rng.below(14) {
                0 | 1 => take(&new),
                2 if !taken.is_empty() => give_up(&taken.remove(rng.below(taken.len() as u64) as usize).0),
                3 => rename(here, there),
                4 | 5 => allow(here, rng.below(4) != 0),
                6 => quota(here, Some(rng.below(8)), Some(rng.below(20))),
                7 => remove(here, rng.below(2) == 0),
                8 => delete(at(), file.as_bytes()),
                9 => Command::ReclaimDirectory { limit: 2 },
                10 => Command::ReclaimSnapshot { limit: 5 },
                _ => write(&file, &format!("{step}")),
            };
            let takes = matches!(command, Command::CreateSnapshot { .. });
            let moves = matches!(command, Command::Rename(_));
            let is_done = world.run(command).is_ok();
            world.apply(0);
            assert_eq!(invariants::check(&world.store).unwrap(), Vec::<String>::new(), "seed {seed}, step {step}");
            let below = format!("{here}/");
            if is_done && takes {
                taken.push((new, contents(world, &below)));
            }
            for (whole, files) in &mut taken {
                if is_done && moves && whole.starts_with(&below) {
                    *whole = whole.replacen(here, there, 1);
                }
                let (path, last) = whole.rsplit_once('/').unwrap();
                assert_eq!(contents(world, &format!("{path}/.snapshot/{last}/")), *files, "seed {seed}, step {step}");
            }
        }
    }
}
