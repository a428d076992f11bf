//! What single directories can have of their own.

use ozone_common::ErrorCode;

use super::command::{Address, Caller, Change, Command, Layout, Rename, UpdateDirectory};
use super::test_support::{World, address, bucket, delete, directory, name, put};
use super::{invariants, stat};

fn at() -> Address {
    address(&("vol".into(), "buc".into()))
}

/// A bucket of alice's with these files, each of which holds its own path.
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
    Command::DeletePath { address: at(), path: name(path.as_bytes()), recursive: true, to_trash }
}

fn unchanged(path: &str) -> UpdateDirectory {
    UpdateDirectory { address: at(), path: name(path.as_bytes()), quota_bytes: None, quota_names: None }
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
    // What takes no more is done even beyond the quota.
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
        let summary = stat::summary(&world.store, &at(), Some(&name(path.as_bytes()))).unwrap();
        assert_eq!((summary.quota_names, summary.quota_bytes), quotas);
    }
    done(world, remove("up/d", false));
    done(world, write("up/d/e/f", "more than nine"));
}
