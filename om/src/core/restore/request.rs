//! Resolves a request to a source and to paths, and refuses what cannot be restored.

use std::ops::Bound;

use bytes::Bytes;
use ozone_common::id::BucketId;
use ozone_common::limits::PATH_LENGTH_MAX;
use ozone_common::time::Utc;
use ozone_common::{Error, ErrorCode};
use ozone_kvstore::Read;
use ozone_proto::om::v1::{self as om, RestorePath, SnapshotOrigin};
use ozone_proto::schedule::DAY_MS;

use super::sides::{Shape, Sides};
use super::{Restore, lossy, record, rights, without_slash};
use crate::core::buckets::link;
use crate::core::command::{Address, Caller};
use crate::core::directories::path::Path;
use crate::core::directories::tree::find_file_or_directory;
use crate::core::site::rounds;
use crate::core::snapshots::snapshot::{check_name, check_writable, snapshot_not_found};
use crate::core::snapshots::snapshottable::Snapshottable;
use crate::core::{CoreError, NamespaceView, Settings, find_bucket, lifecycle};
use crate::tables::bucket::{BucketRow, Layout, Versioning};
use crate::tables::decode;
use crate::tables::snapshot::{Scope, SnapshotRow};
use crate::tables::snapshot_restore::RestoreRow;
use crate::tables::time_range::TimeRange;

/// LIMIT: paths of one restore.
pub(crate) const PATHS_MAX: usize = 100;
/// How far a client's "now" may be ahead of the cluster's.
const CLOCK_SKEW_MS: u64 = 60_000;

/// A `StartRestore` whose names are valid.
#[derive(Clone, Debug)]
pub struct Request {
    address: Address,
    /// The snapshot that the user has named, or that [`Request::choose_snapshot`] has found.
    snapshot: Option<String>,
    as_of_ms: Option<u64>,
    /// Whether the bucket has all versions of that time.
    uses_versions: bool,
    paths: Vec<RestorePath>,
}

/// A snapshot, with the current path of its directory.
struct Found {
    directory: Vec<u8>,
    scope: Scope,
    name: String,
    row: SnapshotRow,
}

impl Found {
    fn full_name(&self) -> String {
        format!("{}{}", lossy(&self.directory), self.name)
    }

    /// A mirror's snapshots last only for a round, which must be able to delete them.
    fn is_of_mirror(&self, bucket: &BucketRow) -> bool {
        bucket.site.is_some() && self.name.starts_with(rounds::PREFIX)
    }
}

fn is_in(directory: &[u8], path: &[u8]) -> bool {
    path.starts_with(directory) || path == without_slash(directory)
}

impl Request {
    /// Checks what does not depend on the bucket.
    pub(crate) fn new(address: Address, wire: om::StartRestore) -> Result<Self, Error> {
        let om::StartRestore { snapshot, as_of_ms, paths, .. } = wire;
        if snapshot.is_empty() == (as_of_ms == 0) {
            return Err(Error::invalid("a restore needs either a snapshot or a time"));
        }
        let longest = paths.iter().map(|it| it.path.len().max(it.to.len())).fold(snapshot.len(), usize::max);
        if longest > PATH_LENGTH_MAX {
            return Err(Error::invalid(format!("a name of {longest} bytes exceeds the maximum of {PATH_LENGTH_MAX}")));
        }
        let snapshot = Some(snapshot).filter(|name| !name.is_empty());
        Ok(Self { address, snapshot, as_of_ms: Some(as_of_ms).filter(|time| *time != 0), uses_versions: false, paths })
    }

    pub(super) const fn address(&self) -> &Address {
        &self.address
    }

    /// Returns the snapshottable directories that contain all paths, innermost first. The last is the bucket's root.
    fn directories(&self, view: &NamespaceView<'_>, bucket: &BucketRow) -> Result<Vec<(Vec<u8>, Scope)>, CoreError> {
        let mut found = Vec::new();
        let first = self.paths.first().map_or(&[][..], |first| without_slash(&first.path));
        if bucket.layout() == Layout::FileSystemOptimized && !first.is_empty() {
            let first = [first, b"/"].concat();
            for end in (0..first.len()).rev().filter(|end| first[*end] == b'/') {
                let directory = &first[..=end];
                if self.paths.iter().all(|it| is_in(directory, &it.path))
                    && let Some(Snapshottable { scope, .. }) = Snapshottable::find(view, bucket, directory)?
                {
                    found.push((directory.to_vec(), scope));
                }
            }
        }
        found.push((Vec::new(), Scope::root(BucketId(bucket.id))));
        Ok(found)
    }

    /// Finds the snapshot for a time. This reads all snapshots, so it runs before the command.
    pub(crate) fn choose_snapshot(mut self, view: &NamespaceView<'_>, now_ms: u64) -> Result<Self, CoreError> {
        let Some(as_of_ms) = self.as_of_ms else { return Ok(self) };
        let address = &self.address;
        let time = Utc::from_ms(as_of_ms);
        if as_of_ms > now_ms.saturating_add(CLOCK_SKEW_MS) {
            return Err(Error::invalid(format!("{time} is in the future; it is now {}", Utc::from_ms(now_ms))).into());
        }
        let bucket = find_bucket(view, address)?;
        let (mut latest, mut oldest) = (None::<Found>, None::<Found>);
        for (directory, scope) in self.directories(view, &bucket)? {
            let prefix = scope.prefix();
            for entry in view.scan_prefix(scope.table(), &prefix, Bound::Unbounded)? {
                let (key, value) = entry?;
                let name = lossy(&key[prefix.len()..]).into_owned();
                let found = Found { directory: directory.clone(), scope, name, row: decode(scope.table(), value)? };
                let SnapshotRow { sequence, created_ms, .. } = found.row;
                if found.is_of_mirror(&bucket) {
                } else if created_ms > as_of_ms {
                    oldest = oldest.filter(|it| it.row.created_ms <= created_ms).or(Some(found));
                } else {
                    latest = latest.filter(|it| it.row.sequence > sequence).or(Some(found));
                }
            }
        }
        let gap = self.gap_in_versions(view, &bucket, as_of_ms, now_ms)?;
        self.uses_versions = bucket.versioning() != Versioning::Off && gap.is_none();
        if latest.is_some() || self.uses_versions {
            // A leading slash stands for the root, whatever the directories above the paths have.
            self.snapshot = latest.map(|it| format!("{}/{}", lossy(without_slash(&it.directory)), it.name));
            return Ok(self);
        }
        let oldest = oldest
            .map(|it| format!("its oldest snapshot is `{}`, from {}", it.full_name(), Utc::from_ms(it.row.created_ms)));
        let reason = match (oldest, gap) {
            (Some(oldest), None) => oldest,
            (None, None) => "it has neither snapshots nor versions".to_owned(),
            (oldest, Some(gap)) => format!("{}, and {gap}", oldest.as_deref().unwrap_or("it has no snapshots")),
        };
        let text = format!("cannot restore `{address}` as of {time}: {reason}");
        Err(Error::new(ErrorCode::SnapshotNotFound, text).into())
    }

    /// Returns why a versioned bucket may lack the versions of a time. A key would then seem not to have existed.
    fn gap_in_versions(
        &self,
        view: &dyn Read,
        bucket: &BucketRow,
        as_of_ms: u64,
        now_ms: u64,
    ) -> Result<Option<String>, CoreError> {
        // Versions that were copied from another store can be older than their bucket.
        let is_recorded =
            |range: &TimeRange| range.contains(as_of_ms) && !(range.from_ms == 0 && bucket.has_foreign_ids);
        let is_unversioned = bucket.unversioned.iter().any(is_recorded)
            || bucket.versioning() == Versioning::Suspended && bucket.unversioned.is_empty()
            || as_of_ms < bucket.created_ms && !bucket.has_foreign_ids;
        Ok(match bucket.versioning() {
            Versioning::Off => None,
            _ if is_unversioned => Some("its versioning was not enabled at that time".to_owned()),
            _ => {
                let applies = |prefix: &[u8]| {
                    let overlaps = |it: &RestorePath| it.path.starts_with(prefix) || prefix.starts_with(&it.path);
                    self.paths.is_empty() || self.paths.iter().any(overlaps)
                };
                let rules = lifecycle::rules::read(view, BucketId(bucket.id))?.into_iter();
                let expiring = rules.filter(|rule| rule.noncurrent_days != 0 && applies(rule.prefix.as_bytes()));
                let days = expiring.map(|rule| u64::from(rule.noncurrent_days)).min();
                days.filter(|days| as_of_ms + days * DAY_MS < now_ms)
                    .map(|days| format!("a lifecycle rule deletes its versions after {days} days"))
            }
        })
    }

    fn find_snapshot(&self, view: &NamespaceView<'_>, bucket: &BucketRow, full: &str) -> Result<Found, CoreError> {
        let (directories, name) = match full.contains('/') {
            true => {
                let full = full.strip_prefix('/').unwrap_or(full);
                let (root, name) = Snapshottable::from_snapshot_name(view, bucket, full)?;
                (vec![(full.as_bytes()[..full.len() - name.len()].to_vec(), root.scope)], name)
            }
            false => (self.directories(view, bucket)?, full),
        };
        for (directory, scope) in directories {
            let row = scope.get(view, name)?.filter(|row| self.as_of_ms.is_none_or(|time| row.created_ms <= time));
            let Some(found) = row.map(|row| Found { directory, scope, name: name.to_owned(), row }) else { continue };
            if found.is_of_mirror(bucket) {
                let text = format!("snapshot `{full}` belongs to the bucket's mirror; restore from another one");
                return Err(Error::new(ErrorCode::InvalidBucketState, text).into());
            }
            return Ok(found);
        }
        Err(snapshot_not_found(&self.address, full))
    }

    /// Returns the restore that the request describes, as a dry run against the current state.
    pub(super) fn resolve(
        &self,
        view: &NamespaceView<'_>,
        settings: &Settings,
        caller: &Caller,
    ) -> Result<Restore, CoreError> {
        let caller = &rights::in_restore(caller.clone());
        let (source, bucket) = link::follow(view, &self.address)?;
        let found = self.snapshot.as_deref().map(|name| self.find_snapshot(view, &bucket, name)).transpose()?;
        let mut row = RestoreRow {
            author: caller.as_author(),
            always_checks_acls: caller.always_checks_acls,
            new_owner: (!rights::controls(caller, &bucket)).then(|| caller.owner_name().to_owned()),
            ..RestoreRow::default()
        };
        row.source.versions_as_of_ms = self.as_of_ms.filter(|_| self.uses_versions).unwrap_or(0);
        if let Some(found) = &found {
            row.source.snapshot = found.full_name();
            row.source.snapshot_created_ms = found.row.created_ms;
            row.snapshot = found.row.sequence;
            row.directory = found.scope.directory.get();
            row.directory_length = found.directory.len() as u32;
            row.is_indexed = found.row.is_indexed;
        }
        let address = source.unwrap_or_else(|| self.address.clone());
        let mut restore = Restore { address, bucket, row, before: None, until: u64::MAX };

        let directory = found.as_ref().map_or(&[][..], |found| &found.directory);
        let whole = [RestorePath { path: Bytes::copy_from_slice(directory), ..RestorePath::default() }];
        let permissions = rights::listing(view, settings, caller, (&self.address, &restore.bucket))?;
        let resolver = Resolver {
            sides: Sides { view, restore: &restore, permissions: permissions.as_ref() },
            directory,
            is_undo: found.as_ref().is_some_and(|found| found.row.origin() == SnapshotOrigin::Restore),
        };
        let requested = if self.paths.is_empty() { &whole[..] } else { &self.paths };
        let paths = requested.iter().map(|path| resolver.resolve(path)).collect::<Result<Vec<_>, _>>()?;
        restore.row.paths = paths;
        check_disjoint(&restore)?;
        check_not_busy(view, &restore)?;
        Ok(restore)
    }
}

/// Returns whether one of two targets contains the other.
fn overlap(restore: &Restore, one: &RestorePath, other: &RestorePath) -> bool {
    let covers = |outer: &RestorePath, inner: &[u8]| match Shape::of(restore, outer) {
        Shape::Key => outer.target() == inner,
        Shape::Prefix => inner.starts_with(outer.target()),
        Shape::Tree => outer.target().is_empty() || is_in(&[without_slash(outer.target()), b"/"].concat(), inner),
    };
    covers(one, other.target()) || covers(other, one.target())
}

fn check_disjoint(restore: &Restore) -> Result<(), Error> {
    let paths = &restore.row.paths;
    for (index, one) in paths.iter().enumerate() {
        if let Some(other) = paths[..index].iter().find(|other| overlap(restore, one, other)) {
            let (one, other) = (lossy(one.target()), lossy(other.target()));
            return Err(Error::invalid(format!("the paths `{other}` and `{one}` overlap; restore only the outer one")));
        }
    }
    Ok(())
}

/// Refuses to change a path beside an earlier restore. Its changes would be missing from the new undo snapshot, and so
/// from the comparison.
fn check_not_busy(view: &dyn Read, restore: &Restore) -> Result<(), CoreError> {
    for (id, active) in record::all_active(view, restore.bucket_id())? {
        let is_busy = |path: &&RestorePath| active.paths.iter().any(|other| overlap(restore, path, other));
        if let Some(path) = restore.row.paths.iter().find(is_busy) {
            let path = format!("{}/{}", restore.address, lossy(path.target()));
            let text = format!("restore {id} is still changing `{path}`; wait for its end, or cancel it");
            return Err(Error::new(ErrorCode::InvalidBucketState, text).into());
        }
    }
    Ok(())
}

struct Resolver<'a> {
    sides: Sides<'a>,
    /// The current path of the snapshot's directory.
    directory: &'a [u8],
    /// Whether the source may lack a path. That is how a restore that has created the path is undone.
    is_undo: bool,
}

impl Resolver<'_> {
    fn resolve(&self, requested: &RestorePath) -> Result<RestorePath, CoreError> {
        let Sides { restore, view, .. } = self.sides;
        let path = lossy(&requested.path);
        check_writable(&restore.bucket, &requested.path)?;
        if !is_in(self.directory, &requested.path) {
            let text = format!("`{path}` is not in the directory of snapshot `{}`", restore.row.source.snapshot);
            return Err(Error::invalid(text).into());
        }
        let (shown, exists) = if restore.has_directories() { self.in_tree(requested)? } else { self.flat(requested)? };
        if !exists && !self.is_undo {
            let om::RestoreSource { snapshot, versions_as_of_ms, .. } = &restore.row.source;
            let text = match versions_as_of_ms {
                0 => format!("snapshot `{snapshot}` has no `{path}`"),
                time => format!("`{path}` did not exist at {}", Utc::from_ms(*time)),
            };
            return Err(Error::new(ErrorCode::KeyNotFound, text).into());
        }
        let to = self.target_of(&shown, &requested.to)?;
        let resolved = RestorePath { to: if to == shown.path { Bytes::new() } else { to }, ..shown };
        let top = self.sides.top(&resolved)?;
        let is_occupied = match (Shape::of(restore, &resolved), &top.pair.before) {
            (Shape::Prefix, _) => self.sides.has_keys(&resolved.to, None)?,
            (_, Some(entry)) => !entry.row.is_directory() || !self.sides.usage(&entry.row)?.is_empty(),
            (_, None) => false,
        };
        if is_occupied && !resolved.to.is_empty() && !resolved.overwrite {
            let text =
                format!("`{}` already exists; choose another path, or use the overwrite option", lossy(&resolved.to));
            return Err(Error::new(ErrorCode::KeyAlreadyExists, text).into());
        }
        if let Some(missing) = top.first_missing
            && find_file_or_directory(view, &restore.bucket, &missing, None)?.is_some()
        {
            let text = format!("cannot restore `{path}`: `{}` is a file, not a directory", lossy(&missing));
            return Err(Error::new(ErrorCode::NotADirectory, text).into());
        }
        Ok(resolved)
    }

    /// Returns the request with a slash after a directory, and whether the source has the path.
    fn in_tree(&self, requested: &RestorePath) -> Result<(RestorePath, bool), CoreError> {
        if requested.is_prefix {
            return Err(Error::invalid("the bucket has directories; name a directory instead of a prefix").into());
        }
        if requested.path.is_empty() {
            return Ok((requested.clone(), true));
        }
        Path::parse(&requested.path)?;
        let pair = self.sides.top(&RestorePath { to: Bytes::new(), ..requested.clone() })?.pair;
        let is_directory = pair.source.as_ref().or(pair.before.as_ref()).is_some_and(|it| it.row.is_directory());
        let path = [without_slash(&requested.path), if is_directory { b"/" } else { b"" }].concat().into();
        Ok((RestorePath { path, ..requested.clone() }, pair.source.is_some()))
    }

    /// Returns the request with a slash after a name that is no key, and whether the source has the key or prefix.
    fn flat(&self, requested: &RestorePath) -> Result<(RestorePath, bool), CoreError> {
        let mut path = requested.path.clone();
        if Shape::of(self.sides.restore, requested) == Shape::Key {
            let pair = self.sides.top(&RestorePath { to: Bytes::new(), ..requested.clone() })?.pair;
            if pair.source.is_some() || self.is_undo && pair.before.is_some() {
                return Ok((requested.clone(), pair.source.is_some()));
            }
            path = [&path[..], b"/"].concat().into();
        }
        let exists = path.is_empty() || self.sides.source_may_have(&path)?;
        Ok((RestorePath { path, ..requested.clone() }, exists))
    }

    /// Returns `to` in the form of its source. As with `cp`, a file keeps its name if `to` ends in a slash.
    fn target_of(&self, source: &RestorePath, to: &Bytes) -> Result<Bytes, CoreError> {
        let restore = self.sides.restore;
        let is_file = !source.path.is_empty() && !source.path.ends_with(b"/");
        let to: Bytes = match to.ends_with(b"/") {
            _ if to.is_empty() => return Ok(Bytes::new()),
            true if is_file && !source.is_prefix => {
                [to, source.path.rsplit(|byte| *byte == b'/').next().unwrap_or_default()].concat().into()
            }
            false if !is_file && !source.is_prefix => [&to[..], b"/"].concat().into(),
            _ => to.clone(),
        };
        check_name(&restore.bucket, &to)?;
        if restore.has_directories() {
            Path::parse(&to)?;
        }
        Ok(to)
    }
}
