//! Resolves a request to a source and to paths, and refuses what cannot be restored.

use bytes::Bytes;
use ozone_common::id::BucketId;
use ozone_common::limits::PATH_LENGTH_MAX;
use ozone_common::time::Utc;
use ozone_common::{Error, ErrorCode};
use ozone_kvstore::Read;
use ozone_proto::om::v1::{self as om, RestorePath, om_request::Op};
use prost::Message;

use super::other_bucket::OtherBucket;
use super::rights::{Readers, Rights};
use super::sides::{Pair, Shape, Sides};
use super::source::{Finder, Found, Wanted};
use super::{Restore, lossy, record, rights, without_slash};
use crate::core::access::{self, Extent, Question};
use crate::core::buckets::link;
use crate::core::command::{Address, Caller};
use crate::core::directories::path::Path;
use crate::core::directories::tree::find_file_or_directory;
use crate::core::keys::encryption::default_kms_key;
use crate::core::snapshots::snapshot::{check_name, check_writable, snapshot_not_found};
use crate::core::versions::periods;
use crate::core::{CoreError, NamespaceView, Settings, find_bucket};
use crate::tables::snapshot_restore::{Confirmation, RestoreRow};

/// LIMIT: paths of one restore.
pub(crate) const PATHS_MAX: usize = 100;

/// A `StartRestore` whose names are valid.
#[derive(Clone, Debug)]
pub struct Request {
    address: Address,
    /// The source's bucket, if it is another one.
    other: Option<Address>,
    wanted: Wanted,
    /// The requested time, or 0.
    pub(super) as_of_ms: u64,
    paths: Vec<RestorePath>,
    confirmed: Option<Confirmation>,
    requires_all: bool,
    /// For an undo by a user who is no admin, the user with the access that she has to its paths.
    undoer: Option<Caller>,
    /// The user with the access that she has to the paths in `other`.
    source_reader: Option<Caller>,
}

pub(super) fn is_in(directory: &[u8], path: &[u8]) -> bool {
    path.starts_with(directory) || path == without_slash(directory)
}

/// Returns whether a path starts with `/` or with `SCHEME://`.
fn is_address(path: &[u8]) -> bool {
    let scheme = path.iter().take_while(|byte| byte.is_ascii_alphanumeric()).count();
    path.starts_with(b"/") || path[scheme..].starts_with(b"://")
}

impl Request {
    /// Checks what does not depend on the buckets. `other` is the address in the request's `other_bucket`.
    pub(crate) fn new(address: Address, other: Option<Address>, wire: om::StartRestore) -> Result<Self, Error> {
        let om::StartRestore { snapshot, as_of_ms, paths, undo, confirmation, requires_all, other_bucket, .. } = wire;
        let (snapshot, as_of_ms) = match other_bucket {
            None => (snapshot, as_of_ms),
            Some(other) if snapshot.is_empty() && as_of_ms == 0 && undo == 0 => (other.snapshot, other.as_of_ms),
            Some(_) => return Err(Error::invalid("a restore from another bucket takes no other source")),
        };
        let longest = paths.iter().map(|it| it.path.len().max(it.to.len())).fold(snapshot.len(), usize::max);
        if longest > PATH_LENGTH_MAX {
            return Err(Error::invalid(format!("a name of {longest} bytes exceeds the maximum of {PATH_LENGTH_MAX}")));
        }
        let wanted = match (snapshot.is_empty(), as_of_ms, undo) {
            (false, 0, 0) => Wanted::Named(snapshot),
            (true, 1.., 0) => Wanted::Time(as_of_ms),
            (true, 0, 1..) if paths.is_empty() => Wanted::Undo(undo),
            (_, _, 1..) => return Err(Error::invalid("an undo takes only the restore's ID, and no source or paths")),
            _ => return Err(Error::invalid("a restore needs either a snapshot or a time")),
        };
        let confirmed = (!confirmation.is_empty()).then(|| Confirmation::decode(confirmation)).transpose();
        let confirmed = confirmed.map_err(|_| Error::invalid("invalid confirmation: it is not from a dry run"))?;
        Ok(Self { address, other, wanted, as_of_ms, paths, confirmed, requires_all, undoer: None, source_reader: None })
    }

    pub(super) const fn address(&self) -> &Address {
        &self.address
    }

    fn source_address(&self) -> &Address {
        self.other.as_ref().unwrap_or(&self.address)
    }

    /// If the source is in another bucket, returns the request that its user must be allowed to make there.
    pub(crate) fn source_request(&self) -> Option<Op> {
        self.other.as_ref().map(|address| rights::source_request(address, &self.paths))
    }

    /// Records the caller of the allowed [`Self::source_request`].
    pub(crate) fn with_source_reader(self, caller: Caller) -> Self {
        Self { source_reader: Some(caller), ..self }
    }

    /// Checks an undo as a request that names the paths of its restore.
    pub(super) fn authorize_undo(
        mut self,
        view: &NamespaceView<'_>,
        settings: &Settings,
        (caller, user): (&Caller, Option<&dyn Rights>),
    ) -> Result<Self, CoreError> {
        if let (Wanted::Undo(id), Some(user)) = (&self.wanted, user) {
            let bucket = find_bucket(view, &self.address)?;
            record::visible(view, caller, (&self.address, &bucket), *id)?;
            let paths = record::targets(view, BucketId(bucket.id), *id)?.unwrap_or_default();
            let start = om::StartRestore { bucket: Some(self.address.to_wire()), paths, ..Default::default() };
            let (mut undoer, required) = user.of(view, &Op::StartRestore(start))?;
            access::require(view, settings, &mut undoer, Question::new(&required, Extent::Limited))?;
            self.undoer = Some(undoer);
        }
        Ok(self)
    }

    /// Returns the callers whose permissions limit the directories that the restore reads.
    pub(super) fn readers(&self, caller: &Caller) -> Readers {
        let own = rights::in_restore(self.undoer.as_ref().unwrap_or(caller).clone());
        Readers { own, other: self.source_reader.clone() }
    }

    /// Finds the source for a time. This reads all snapshots, so it runs before the command.
    pub(crate) fn choose_snapshot(mut self, view: &NamespaceView<'_>, now_ms: u64) -> Result<Self, CoreError> {
        if let Wanted::Time(as_of_ms) = self.wanted {
            let bucket = find_bucket(view, self.source_address())?;
            let finder = Finder { view, address: self.source_address(), bucket: &bucket, paths: &self.paths };
            self.wanted = finder.for_time(as_of_ms, now_ms)?;
        }
        Ok(match self.confirmed {
            Some(confirmed) => self.with_time_of(&confirmed),
            None => self,
        })
    }

    /// Returns the request with the time of an earlier dry run, which differs if the user has asked for the future.
    pub(super) fn with_time_of(mut self, earlier: &Confirmation) -> Self {
        if let Wanted::Versions { time_ms, .. } = self.wanted
            && earlier.requested_ms == self.as_of_ms
            && (1..time_ms).contains(&earlier.versions_as_of_ms)
        {
            self.wanted = Wanted::Versions { time_ms: earlier.versions_as_of_ms, journal: 0 };
        }
        self
    }

    /// Fills in the source of `row`, and returns its snapshot if it is one.
    fn find_source(
        &self,
        finder: &Finder<'_>,
        caller: &Caller,
        row: &mut RestoreRow,
    ) -> Result<Option<Found>, CoreError> {
        let found = match &self.wanted {
            Wanted::Time(_) => return Err(Error::internal("no source was chosen for the time").into()),
            Wanted::Versions { time_ms, journal } => {
                let covered = periods::covered(finder.view, BucketId(finder.bucket.id), *time_ms)?;
                row.history_ms = covered.map_err(|gap| finder.refusal(*time_ms, &gap.reason))?;
                row.source.versions_as_of_ms = *time_ms;
                row.snapshot = finder.at(*journal)?.map_or(0, |it| it.row.sequence);
                return Ok(None);
            }
            Wanted::Named(name) => finder.named(name)?,
            Wanted::Preceding { name, sequence, gap } => {
                row.source.history_gap.clone_from(gap);
                let found = Some(finder.named(name)?).filter(|it| it.row.sequence == *sequence);
                found.ok_or_else(|| snapshot_not_found(finder.address, name))?
            }
            Wanted::Undo(id) => {
                record::visible(finder.view, caller, (&self.address, finder.bucket), *id)?;
                let text = format!("restore {id} has changed nothing, or its undo snapshot was deleted");
                row.source.undone = *id;
                finder.at(*id)?.ok_or_else(|| Error::new(ErrorCode::SnapshotNotFound, text))?
            }
        };
        row.source.snapshot = found.full_name();
        row.source.snapshot_created_ms = found.row.created_ms;
        row.snapshot = found.row.sequence;
        row.directory = found.scope.directory.get();
        row.directory_length = found.directory.len() as u32;
        row.is_indexed = found.row.is_indexed;
        row.has_properties = found.row.has_properties;
        Ok(Some(found))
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
        let other = self.other.as_ref().map(|other| OtherBucket::find(view, other, (&self.address, &bucket)));
        let other = other.transpose()?;
        let mut row = RestoreRow {
            source: om::RestoreSource { bucket: self.other.as_ref().map(Address::to_wire), ..Default::default() },
            source_bucket: other.as_ref().map_or(0, |other| other.bucket.id),
            author: caller.as_author(),
            always_checks_acls: caller.always_checks_acls,
            new_owner: (!rights::controls(caller, &bucket)).then(|| caller.owner_name().to_owned()),
            confirmed: self.confirmed,
            requires_all: self.requires_all,
            ..RestoreRow::default()
        };
        let source_bucket = other.as_ref().map_or(&bucket, |other| &other.bucket);
        let finder = Finder { view, address: self.source_address(), bucket: source_bucket, paths: &self.paths };
        let found = self.find_source(&finder, caller, &mut row)?;
        let address = source.unwrap_or_else(|| self.address.clone());
        let kms_key = default_kms_key(view, source_bucket)?;
        let mut restore = Restore { address, bucket, other, row, before: None, until: u64::MAX, kms_key };
        if self.confirmed.is_some_and(|confirmed| !restore.has_source_of(&confirmed)) {
            let text = "the restore's source is not that of the dry run; repeat the dry run";
            return Err(Error::new(ErrorCode::PreconditionFailed, text).into());
        }

        let directory = found.as_ref().map_or(&[][..], |found| &found.directory);
        let shown = found.as_ref().map_or(&[][..], |found| found.row.restored_paths());
        let undone = match found.as_ref().filter(|found| found.row.is_undo()) {
            Some(found) => {
                record::targets(view, restore.source_id(), found.row.sequence)?.unwrap_or_else(|| shown.into())
            }
            None => Vec::new(),
        };
        let whole = [RestorePath { path: Bytes::copy_from_slice(directory), ..RestorePath::default() }];
        let requested = match self.paths.is_empty() {
            false => &self.paths,
            true if restore.row.source.undone != 0 || !shown.is_empty() => &undone,
            true => &whole[..],
        };
        let readers = self.readers(caller);
        let listing = readers.listing(view, settings, &self.address, &restore)?;
        let resolver = Resolver { sides: listing.sides(view, &restore), directory, shown, undone: &undone };
        let paths = requested.iter().map(|path| resolver.resolve(path)).collect::<Result<Vec<_>, _>>()?;
        restore.row.paths = paths;
        check_disjoint(&restore)?;
        check_not_busy(view, &restore)?;
        Ok(restore)
    }
}

/// Returns whether the target of `outer` is, or contains, the path `inner`.
fn covers(restore: &Restore, outer: &RestorePath, inner: &[u8]) -> bool {
    match Shape::of(restore, outer) {
        Shape::Key => outer.target() == inner,
        Shape::Prefix => inner.starts_with(outer.target()),
        Shape::Tree => outer.target().is_empty() || is_in(&[without_slash(outer.target()), b"/"].concat(), inner),
    }
}

/// Returns whether one of two targets contains the other.
fn overlap(restore: &Restore, one: &RestorePath, other: &RestorePath) -> bool {
    covers(restore, one, other.target()) || covers(restore, other, one.target())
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

/// Returns the error for a path that the source lacks.
pub(super) fn missing(restore: &Restore, path: &[u8]) -> CoreError {
    let (om::RestoreSource { snapshot, versions_as_of_ms, .. }, path) = (&restore.row.source, lossy(path));
    let text = match versions_as_of_ms {
        0 => format!("snapshot `{snapshot}` has no `{path}`"),
        time => format!("`{path}` did not exist at {}", Utc::from_ms(*time)),
    };
    Error::new(ErrorCode::KeyNotFound, text).into()
}

struct Resolver<'a> {
    sides: Sides<'a>,
    /// The current path of the snapshot's directory.
    directory: &'a [u8],
    /// The paths to which the snapshot is limited, if any.
    shown: &'a [RestorePath],
    /// If the source is an undo snapshot, the targets of its restore. It lacks those that the restore has created.
    undone: &'a [RestorePath],
}

impl Resolver<'_> {
    fn resolve(&self, requested: &RestorePath) -> Result<RestorePath, CoreError> {
        let Sides { restore, view, .. } = self.sides;
        let path = lossy(&requested.path);
        check_writable(restore.source_bucket(), &requested.path)?;
        if !is_in(self.directory, &requested.path) {
            let text = format!("`{path}` is not in the directory of snapshot `{}`", restore.row.source.snapshot);
            return Err(Error::invalid(text).into());
        }
        let undone = self.undone_target(requested);
        let (shown, exists) = match undone {
            _ if restore.has_directories() => self.in_tree(requested)?,
            Some(target) => (RestorePath { keep_new: requested.keep_new, ..target.clone() }, true),
            None => self.flat(requested)?,
        };
        let is_shown = |outer| {
            covers(restore, outer, &shown.path) && (Shape::of(restore, outer) != Shape::Key || !shown.is_prefix)
        };
        if !self.shown.is_empty() && !self.shown.iter().any(is_shown) {
            let snapshot = &restore.row.source.snapshot;
            let text =
                format!("snapshot `{snapshot}` has only the paths that its restore has changed, and not `./{path}`");
            return Err(Error::new(ErrorCode::KeyNotFound, text).into());
        }
        if !exists && undone.is_none() {
            return Err(missing(restore, &requested.path));
        }
        let to = self.target_of(&shown, &requested.to)?;
        let resolved = RestorePath { to: if to == shown.path { Bytes::new() } else { to }, ..shown };
        let top = self.sides.top(&resolved)?;
        let is_occupied = match (Shape::of(restore, &resolved), &top.pair.before) {
            (Shape::Prefix, _) => self.sides.has_keys(resolved.target(), self.sides.before())?,
            (_, Some(entry)) => !entry.row.is_directory() || !self.sides.usage(&entry.row)?.is_empty(),
            (_, None) => false,
        };
        if is_occupied && !restore.is_in_place(&resolved) && !resolved.overwrite {
            let problem = match &resolved.target()[..] {
                [] => format!("bucket `{}` is not empty", restore.address),
                target => format!("`{}` already exists", lossy(target)),
            };
            let text = format!("{problem}; choose another path, or use the overwrite option");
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

    /// Returns the target of the undone restore that the request names, if it does.
    fn undone_target(&self, requested: &RestorePath) -> Option<&RestorePath> {
        let find = |path: &[u8]| {
            let is_same =
                |it: &&RestorePath| it.path == path && (it.is_prefix == requested.is_prefix || path.ends_with(b"/"));
            self.undone.iter().find(is_same).filter(|_| self.sides.restore.is_in_place(requested))
        };
        find(&requested.path).or_else(|| find(&[&requested.path[..], b"/"].concat()).filter(|_| !requested.is_prefix))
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
        let pair = match self.sides.restore.other {
            Some(_) => Pair { source: self.sides.find_source(requested)?.0, ..Pair::default() },
            None => self.sides.top(&RestorePath { to: Bytes::new(), ..requested.clone() })?.pair,
        };
        let is_directory = pair.source.as_ref().or(pair.before.as_ref()).is_some_and(|it| it.row.is_directory());
        let path = [without_slash(&requested.path), if is_directory { b"/" } else { b"" }].concat().into();
        Ok((RestorePath { path, ..requested.clone() }, pair.source.is_some()))
    }

    /// Returns the request with a slash after a name that is no key, and whether the source has the key or prefix.
    fn flat(&self, requested: &RestorePath) -> Result<(RestorePath, bool), CoreError> {
        let mut path = requested.path.clone();
        if Shape::of(self.sides.restore, requested) == Shape::Key {
            let pair = self.sides.top(&RestorePath { to: Bytes::new(), ..requested.clone() })?.pair;
            if pair.source.is_some() || pair.is_erased {
                return Ok((requested.clone(), true));
            }
            path = [&path[..], b"/"].concat().into();
        }
        // A prefix's versions can be many, so `plan` checks those before the command.
        let snapshot = self.sides.restore.snapshot();
        let exists = path.is_empty() || snapshot.is_none() || self.sides.has_keys(&path, self.sides.source())?;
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
        // Without directories, such a name is valid, but its user has hardly meant a folder named `/` or `s3:`.
        if is_address(&to) && !is_address(&source.path) {
            let text = format!("invalid target `{}`: give it without the bucket and a leading slash", lossy(&to));
            return Err(Error::invalid(text).into());
        }
        check_name(&restore.bucket, &to)?;
        if restore.has_directories() {
            Path::parse(&to)?;
        }
        Ok(to)
    }
}
