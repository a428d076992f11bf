//! The trash. A deleted entry moves to `.Trash/USER/Current` in its bucket and keeps its old path below that directory,
//! as with Hadoop's `TrashPolicyDefault`.
//!
//! ```text
//!  delete ──▶ .Trash/USER/Current/… ── one interval ──▶ .Trash/USER/261217123000/… ── one interval ──▶ removed
//!                                                       (a checkpoint, named by its time)
//! ```
//!
//! A purged Iceberg table moves straight to a checkpoint in `.Trash/.purged`. That belongs to the bucket's owner, and
//! is emptied even if the trash is not enabled.

use std::ops::Bound;
use std::sync::Arc;

use ozone_common::id::{BucketId, DirectoryId};
use ozone_common::limits::KEY_LENGTH_MAX;
use ozone_common::name::{BucketName, KeyName, PURGED_HOME, VolumeName, trash_home};
use ozone_common::time::Utc;
use ozone_common::{Error, ErrorCode};
use ozone_consensus::group::GroupTime;
use ozone_iam::{TrashPath, may_contain_trash};
use ozone_kvstore::{Direction, Read};

use super::inherit::{self, NewAttributes, NewEntry};
use super::path::{Directory, Entry, entry_path};
use super::tree::{Arrival, find_file_or_directory};
use super::{children, original, stat};
use crate::core::buckets::quota::is_nearly_full;
use crate::core::command::{Address, Caller, Command, Rename};
use crate::core::identity::acl::owner_of;
use crate::core::maintenance::time_repair::SLACK_MS;
use crate::core::snapshots::history::AsOf;
use crate::core::transaction::Tx;
use crate::core::{CoreError, NamespaceView};
use crate::tables::bucket::{self, BucketRow, Layout};
use crate::tables::decode;
use crate::tables::key::{self, KeyRow};

const TRASH: &str = ".Trash";
pub(crate) const CURRENT: &str = "Current";
/// LIMIT: suffixes that one move to the trash tries.
const SUFFIXES_MAX: usize = 1000;
/// LIMIT: users' directories in a trash that [`is_hidden`] examines.
const HOMES_MAX: usize = 100;
/// How long a purged table is kept if the cluster has no trash interval.
const PURGED_INTERVAL_MS: u64 = 7 * 24 * 3_600_000;

/// Returns whether `path` is the bucket's `.Trash` or is inside it. Deletes of such paths are permanent.
pub(crate) fn is_shared(path: &[u8]) -> bool {
    TrashPath::parse(path).is_some_and(|trash| trash.is_shared())
}

/// Returns whether the directory `row` at `path` is a trash of which the view skips a part. The listing of its parent
/// leaves it out, or tools that copy a tree directory by directory would fail there.
pub(crate) fn is_hidden(
    view: &NamespaceView<'_>,
    bucket: BucketId,
    (path, row): (&[u8], &KeyRow),
    as_of: AsOf,
) -> Result<bool, CoreError> {
    let Some(trash) = TrashPath::inside(path).filter(|trash| trash.root.len() + 1 == path.len()) else {
        return Ok(false);
    };
    let is_hidden = !view.may_enter(path, row);
    if is_hidden || !trash.is_shared() || !view.is_filtered() {
        return Ok(is_hidden);
    }
    for (name, home) in children::page(view, (bucket, DirectoryId(row.identity.directory)), b"", HOMES_MAX, as_of)?.rows
    {
        let home: KeyRow = decode(key::TABLE, home)?;
        if home.is_subdirectory() && !view.may_enter(&[path, &name[size_of::<DirectoryId>()..]].concat(), &home) {
            return Ok(true);
        }
    }
    Ok(false)
}

/// Fails if a move of `row` to `path` puts a directory with snapshots into a trash, which could then not be emptied. A
/// directory that becomes `user` or `user/USER` can bring a whole trash with it.
pub(crate) fn keep_snapshots_out(
    tx: &mut Tx<'_>,
    bucket: BucketId,
    row: &KeyRow,
    path: &[u8],
) -> Result<(), CoreError> {
    if !row.is_subdirectory() || TrashPath::parse(path).is_some() {
        return tx.require_no_snapshots(bucket, row);
    }
    let id = DirectoryId(row.identity.directory);
    let directory = [path.strip_suffix(b"/").unwrap_or(path), b"/"].concat();
    if !may_contain_trash(&directory) || tx.usage(bucket, id)?.snapshots == 0 {
        return Ok(());
    }
    let trash = [&directory, TRASH.as_bytes(), b"/"].concat();
    let page = match TrashPath::parse(&trash) {
        Some(_) => children::named(tx.view, (bucket, id), (b"", 1), &[trash.clone().into()])?,
        None => children::page(tx.view, (bucket, id), b"", tx.view.limits.tree_paths, None)?,
    };
    if page.truncated {
        return tx.require_no_snapshots(bucket, row);
    }
    page.rows.into_iter().try_for_each(|(name, child)| {
        let path = [&directory[..], &entry_path(&[], &name)].concat();
        keep_snapshots_out(tx, bucket, &decode(key::TABLE, child)?, &path)
    })
}

/// Checks that an entry stays protected if it moves to `path` below `ancestors`, and that is in a trash.
pub(crate) fn check_destination(
    tx: &Tx<'_>,
    bucket: &BucketRow,
    path: &KeyName,
    ancestors: &[Arc<Directory>],
) -> Result<(), Error> {
    let Some((trash, home)) = TrashPath::parse(path.as_bytes()).zip(ancestors.get(1)) else { return Ok(()) };
    let Some((user, original)) = trash.user.zip(trash.typed) else { return Ok(()) };
    if original.strip_prefix(b".reserved/raw/").unwrap_or(original).starts_with(b".reserved/.inodes/") {
        let text = "cannot move an inode path to the trash, where it would not show its original path; use that path";
        return Err(Error::new(ErrorCode::InvalidPath, text));
    }
    // Any user can create a directory in `.Trash`, with any name and mode.
    let user = String::from_utf8_lossy(user);
    let is_callers = trash.is_shared() && user == home_name(&tx.caller);
    let owner = owner_of(&home.row, bucket);
    if bucket.posix_permissions
        && is_callers
        && owner != bucket.owner
        && (tx.caller.cleans_table || !tx.caller.is(owner))
    {
        let text = format!("cannot move to the trash: `{TRASH}/{user}` belongs to `{owner}`");
        return Err(Error::new(ErrorCode::PermissionDenied, text));
    }
    Ok(())
}

fn home_name(caller: &Caller) -> String {
    if caller.cleans_table { PURGED_HOME.to_owned() } else { trash_home(&caller.user) }
}

/// Returns the path of the caller's trash, with a trailing slash.
pub(crate) fn home(caller: &Caller) -> Vec<u8> {
    format!("{TRASH}/{}/", home_name(caller)).into_bytes()
}

/// Sets the permissions of a missing parent in the trash of a bucket with POSIX permissions.
///
/// `.Trash` is for all users, so it belongs to the bucket's owner and gets the root's mode with the sticky bit. A user's
/// directory in it is private, because a deleted file leaves the directories that protected it.
pub(crate) fn protect_new_directory(
    bucket: &BucketRow,
    path: &KeyName,
    ancestors: &[Arc<Directory>],
    row: &mut KeyRow,
) {
    let is_purged = TrashPath::parse(path.as_bytes())
        .is_some_and(|trash| trash.typed.is_some() && trash.user == Some(PURGED_HOME.as_bytes()));
    if ancestors.is_empty() || is_purged {
        row.metadata.owner.clear();
    }
    let mode = match ancestors.len() {
        0 => bucket.root_attributes.as_ref().and_then(|root| root.mode.checked_sub(1)).map(|mode| mode | 0o1000),
        1 => Some(0o700),
        _ => return,
    };
    row.metadata.attributes = inherit::for_directory(bucket, ancestors, mode.map(NewAttributes::with_mode));
}

/// Moves a file or directory to the caller's trash and returns its new path.
pub(crate) fn move_to_trash(
    tx: &mut Tx<'_>,
    bucket: &BucketRow,
    path: &KeyName,
    source: &Entry,
) -> Result<KeyName, CoreError> {
    let own_trash = home(&tx.caller);
    let path = path.as_bytes().strip_suffix(b"/").unwrap_or(path.as_bytes());
    let directory = if tx.caller.cleans_table { &checkpoint_name(tx.stamp.now_ms) } else { CURRENT };
    let mut target = [&own_trash, directory.as_bytes(), b"/"].concat();
    let mut parts = path.split(|byte| *byte == b'/').peekable();
    let mut is_unique = false;
    while let Some(part) = parts.next() {
        target.extend_from_slice(part);
        // Append a suffix to the first component that conflicts: either the last component already exists, or an
        // earlier one is a file.
        if !is_unique {
            let existing = find_file_or_directory(tx.view, bucket, &target, None)?;
            is_unique = match existing {
                Some(existing) if parts.peek().is_some() && existing.row.is_subdirectory() => false,
                Some(_) => {
                    target = with_unused_suffix(tx, bucket, &target)?;
                    true
                }
                None => true,
            };
        }
        if parts.peek().is_some() || source.row.is_subdirectory() {
            target.push(b'/');
        }
    }
    if target.len() > KEY_LENGTH_MAX {
        let text = "the path is too long to move to the trash: delete it permanently instead";
        return Err(Error::new(ErrorCode::InvalidPath, text).into());
    }
    let target = KeyName::new(target)?;
    // The move can create directories in the trash, but a quota must never prevent a delete.
    tx.enforces_quotas = false;
    let (location, existing) = tx.prepare_location(bucket, &target, false, NewEntry::File)?;
    check_destination(tx, bucket, &target, &location.ancestors)?;
    if existing.is_some() {
        return Err(Error::new(ErrorCode::KeyAlreadyExists, format!("`{target}` already exists in the trash")).into());
    }
    let deletion = original::record(tx, bucket, source, &location)?;
    tx.move_entry(BucketId(bucket.id), source, location, Arrival { renamed_by: 0, deletion })?;
    Ok(target)
}

/// Appends a time in milliseconds to `path`, as Hadoop does.
fn with_unused_suffix(tx: &Tx<'_>, bucket: &BucketRow, path: &[u8]) -> Result<Vec<u8>, CoreError> {
    // Commands can share a time, or have an earlier one than their predecessors.
    for ms in (tx.stamp.now_ms..).take(SUFFIXES_MAX) {
        let candidate = [path, format!("{ms:013}").as_bytes()].concat();
        if find_file_or_directory(tx.view, bucket, &candidate, None)?.is_none() {
            return Ok(candidate);
        }
    }
    let text = format!("`{}` was moved to the trash too often; try again", String::from_utf8_lossy(path));
    Err(Error::new(ErrorCode::Overloaded, text).into())
}

/// Returns at most `limit` commands that checkpoint the trash and delete old checkpoints at `time`. Entries stay in a
/// user's trash for at least `interval_ms`, or for good if that is 0.
pub(crate) fn plan(
    view: &NamespaceView<'_>,
    time: GroupTime,
    interval_ms: u64,
    limit: usize,
) -> Result<Vec<Command>, CoreError> {
    let mut commands = Vec::new();
    for entry in view.scan(bucket::TABLE, Bound::Unbounded, Bound::Unbounded, Direction::Forward)? {
        let (row_key, value) = entry?;
        let row: BucketRow = decode(bucket::TABLE, value)?;
        if row.layout() != Layout::FileSystemOptimized || row.link.is_some() || row.is_read_only() {
            continue;
        }
        let (volume, name) = bucket::split(&row_key)?;
        let address = Address { volume: VolumeName::new(volume)?, bucket: BucketName::new(name)? };
        let trash = KeyName::new(TRASH)?;
        if is_directory(view, &row, &trash)? {
            plan_bucket(view, (&address, &row), &trash, (time, interval_ms), limit, &mut commands)?;
        }
        if commands.len() >= limit {
            break;
        }
    }
    Ok(commands)
}

/// Adds the checkpoint and delete commands for one bucket's trash to `commands`.
fn plan_bucket(
    view: &NamespaceView<'_>,
    (address, bucket): (&Address, &BucketRow),
    trash: &KeyName,
    (GroupTime { now_ms, expiry_ms, .. }, interval_ms): (GroupTime, u64),
    limit: usize,
    commands: &mut Vec<Command>,
) -> Result<(), CoreError> {
    let purged = PURGED_HOME.as_bytes();
    let users = match interval_ms {
        0 => Vec::new(),
        _ => subdirectories(view, address, trash)?,
    };
    for user in users.iter().map(|(name, _)| &name[..]).filter(|name| *name != purged).chain([purged]) {
        let home = KeyName::new([trash.as_bytes(), b"/", user].concat())?;
        let mut needs_space = false;
        if user == purged {
            if !is_directory(view, bucket, &home)? {
                continue;
            }
            needs_space = is_nearly_full(view, address.volume.as_str(), bucket)?;
        }
        let interval_ms = if interval_ms == 0 { PURGED_INTERVAL_MS } else { interval_ms };
        for (name, created_ms) in subdirectories(view, address, &home)? {
            let path = KeyName::new([home.as_bytes(), b"/", &name].concat())?;
            let is_current = name == CURRENT.as_bytes();
            // If a wrong clock dated a directory in the future, restart its interval now.
            let is_future =
                if is_current { Some(created_ms) } else { parse_checkpoint_name(&name) } > Some(now_ms + SLACK_MS);
            let command = if is_current || is_future {
                let to = KeyName::new([home.as_bytes(), b"/", checkpoint_name(now_ms).as_bytes()].concat())?;
                let rename = Rename::unconditional(address.clone(), path, to, false);
                (is_future || created_ms.saturating_add(interval_ms) <= now_ms).then_some(Command::Rename(rename))
            } else {
                let is_old =
                    parse_checkpoint_name(&name).is_some_and(|since| since.saturating_add(interval_ms) <= expiry_ms);
                let delete = Command::DeletePath {
                    address: address.clone(),
                    path,
                    recursive: true,
                    to_trash: false,
                    condition: None,
                };
                // Only the oldest goes, because that may free enough.
                (std::mem::take(&mut needs_space) || is_old).then_some(delete)
            };
            commands.extend(command);
            if commands.len() >= limit {
                return Ok(());
            }
        }
    }
    Ok(())
}

fn is_directory(view: &NamespaceView<'_>, bucket: &BucketRow, path: &KeyName) -> Result<bool, CoreError> {
    Ok(find_file_or_directory(view, bucket, path.as_bytes(), None)?.is_some_and(|entry| entry.row.is_subdirectory()))
}

/// Returns the name, without trailing slash, and the creation time of each subdirectory of `path`.
fn subdirectories(
    view: &NamespaceView<'_>,
    address: &Address,
    path: &KeyName,
) -> Result<Vec<(Vec<u8>, u64)>, CoreError> {
    let mut found = Vec::new();
    let mut after = bytes::Bytes::new();
    loop {
        let page = stat::list(view, address, Some(path), &after, 0)?;
        let directories = page.keys.iter().filter(|info| info.is_directory);
        found.extend(
            directories.map(|info| (info.key.strip_suffix(b"/").unwrap_or(&info.key).to_vec(), info.created_ms)),
        );
        if !page.truncated {
            return Ok(found);
        }
        after = page.last;
    }
}

/// The name of a checkpoint, preceded by its century.
const CHECKPOINT_FORMAT: &str = "%Y%m%d%H%M%S";

/// Formats a time as the name of a Hadoop trash checkpoint: `yyMMddHHmmss`.
fn checkpoint_name(ms: u64) -> String {
    // `%y` ends with the year 2068.
    Utc::from_ms(ms).format(CHECKPOINT_FORMAT).to_string().split_off(2)
}

/// Parses the name of a checkpoint into milliseconds since the Unix epoch.
fn parse_checkpoint_name(name: &[u8]) -> Option<u64> {
    Utc::parse(CHECKPOINT_FORMAT, &format!("20{}", std::str::from_utf8(name).ok()?)).map(Utc::to_ms)
}

#[cfg(test)]
mod tests {
    use ozone_proto::om::v1 as om;

    use super::*;
    use crate::core::queries::list;
    use crate::core::test_support::{CoreFixture, address, bucket, name, put};

    #[test]
    fn keeps_deleted_entries_for_an_interval() {
        const INTERVAL_MS: u64 = 3_600_000;
        let mut fixture = CoreFixture::new(1);
        fixture.now_ms = 1_797_510_645_123;
        let bucket_address = address(&("vol".into(), "buc".into()));
        fixture.run(Command::CreateBucket(bucket(bucket_address.clone(), "o", Layout::FileSystemOptimized))).unwrap();
        let delete = |path: &str, recursive| Command::DeletePath {
            address: bucket_address.clone(),
            path: name(path.as_bytes()),
            recursive,
            to_trash: true,
            condition: None,
        };
        let put = |path: &str| Command::CommitKey(put(bucket_address.clone(), path.as_bytes(), "o", path.to_owned()));
        let files = |fixture: &mut CoreFixture| -> Vec<String> {
            fixture.apply(0);
            let page = list::keys(&fixture.view(), &bucket_address, &om::ListKeys::default()).unwrap();
            let names = page.keys.iter().map(|info| String::from_utf8(info.key.to_vec()).unwrap());
            names.filter(|name| !name.ends_with('/')).collect()
        };
        for path in ["a", "d/x", "d/y"] {
            fixture.run(put(path)).unwrap();
        }
        assert_eq!(fixture.run(delete("d", false)).unwrap_err(), ErrorCode::DirectoryNotEmpty);
        // Also delete a path a second time, and a path below one that is a file in the trash.
        for path in ["a", "d", "a/b"] {
            fixture.run(delete(path, true)).unwrap_or_else(|code| panic!("{path}: {code:?}"));
            if path == "d" {
                fixture.run(put("d")).unwrap();
                fixture.run(delete("d", false)).unwrap();
                fixture.run(put("a/b")).unwrap();
            }
        }
        let trash = ".Trash/anonymous/Current";
        let numbered = files(&mut fixture).into_iter().map(|path| {
            let path = path.strip_prefix(trash).expect("every file should be in the trash").to_owned();
            path.replace(|c: char| c.is_ascii_digit(), "")
        });
        assert_eq!(numbered.collect::<Vec<_>>(), ["/a", "/a/b", "/d/x", "/d/y", "/d"]);

        let run_emptier = |fixture: &mut CoreFixture| {
            fixture.apply(0);
            let commands = plan(&fixture.view(), GroupTime::at(fixture.now_ms), INTERVAL_MS, 10).unwrap();
            let count = commands.len();
            commands.into_iter().for_each(|command| drop(fixture.run(command).unwrap()));
            count
        };
        fixture.now_ms += INTERVAL_MS - 1;
        assert_eq!(run_emptier(&mut fixture), 0);
        fixture.now_ms += 1;
        assert_eq!(run_emptier(&mut fixture), 1);
        assert!(files(&mut fixture)[0].starts_with(".Trash/anonymous/261217133045/"));
        assert_eq!(run_emptier(&mut fixture), 0);
        let unconfirmed = GroupTime { expiry_ms: fixture.now_ms, ..GroupTime::at(fixture.now_ms + 9 * INTERVAL_MS) };
        assert!(plan(&fixture.view(), unconfirmed, INTERVAL_MS, 10).unwrap().is_empty());
        // The clock that named the checkpoint is corrected.
        fixture.now_ms -= 9 * INTERVAL_MS;
        assert_eq!(run_emptier(&mut fixture), 1);
        assert!(files(&mut fixture)[0].starts_with(".Trash/anonymous/261217043045/"));
        fixture.now_ms += INTERVAL_MS;
        assert_eq!(run_emptier(&mut fixture), 1);
        assert!(files(&mut fixture).is_empty());
        fixture.run(put(".Trash/anonymous/x")).unwrap();
        fixture.run(delete(".Trash/anonymous/x", false)).unwrap();
        assert!(files(&mut fixture).is_empty(), "a delete inside the trash must be permanent");
    }

    #[test]
    fn a_name_that_exists_in_the_trash_gets_an_unused_time() {
        let mut fixture = CoreFixture::new(1);
        fixture.now_ms = 1_797_510_645_123;
        let address = address(&("vol".into(), "buc".into()));
        fixture.run(Command::CreateBucket(bucket(address.clone(), "o", Layout::FileSystemOptimized))).unwrap();
        for _ in 0..3 {
            fixture.run(Command::CommitKey(put(address.clone(), b"a", "o", "a".to_owned()))).unwrap();
            let (address, path) = (address.clone(), name(b"a"));
            fixture
                .run(Command::DeletePath { address, path, recursive: false, to_trash: true, condition: None })
                .unwrap();
        }
        fixture.apply(0);
        let keys = list::keys(&fixture.view(), &address, &om::ListKeys::default()).unwrap().keys;
        let names = keys.iter().filter_map(|info| info.key.strip_prefix(b".Trash/anonymous/Current/a"));
        assert_eq!(Vec::from_iter(names), [&b""[..], b"1797510645123", b"1797510645124"]);
    }

    #[test]
    fn checkpoint_names_match_hadoop() {
        assert_eq!(checkpoint_name(1_797_510_645_123), "261217123045");
        assert_eq!(parse_checkpoint_name(b"261217123045"), Some(1_797_510_645_000));
        for other in [&b"Current"[..], b"261217", b"261399111045", b"26121711104x"] {
            assert_eq!(parse_checkpoint_name(other), None);
        }
    }
}
