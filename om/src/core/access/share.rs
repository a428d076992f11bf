//! What a [`Share`] does beyond an ordinary `Allow`: at its path, it takes the place of the modes, and perhaps of the
//! volume's ACL.

use std::sync::Arc;

use ozone_common::acl::Right;
use ozone_common::name::split_snapshot;
use ozone_iam::{BucketAccess, Original, Place, Policy, Share, TrashPath, allow_both, may_contain_trash};

use super::mode::Inode;
use super::policy::BucketRulesCache;
use super::{Caller, EXECUTE, Operation, READ, RequiredAccess, WRITE};
use crate::core::command::Address;
use crate::core::directories::original;
use crate::core::directories::path::{Directory, Entry, entry_path};
use crate::core::directories::tree::find_file_or_directory;
use crate::core::identity::acl::owner_of;
use crate::core::transaction::Tx;
use crate::core::{CoreError, NamespaceView};
use crate::tables::bucket::{self, BucketRow, Layout};

/// The shares of one bucket.
pub(crate) struct Shares(Option<Arc<BucketAccess>>);

impl Shares {
    /// Reads those of a bucket that is no link. In a bucket that is bound to Ranger, they are ordinary statements.
    pub fn of(view: &NamespaceView<'_>, address: &Address, bucket: &BucketRow) -> Result<Self, CoreError> {
        if bucket.settings_revision == 0 || bucket.ranger.is_some() {
            return Ok(Self(None));
        }
        let read = |cache: &BucketRulesCache| cache.get(view, 0, address.bucket.as_str(), bucket);
        let access = view.cache().map_or_else(|| read(&BucketRulesCache::default()), |it| read(it.bucket_rules()))?;
        Ok(Self(Some(access)))
    }

    pub fn all(&self) -> impl Iterator<Item = &Share> {
        self.0.iter().filter_map(|access| access.policy.as_ref()).flat_map(Policy::shares)
    }

    /// Returns those that name the caller.
    pub fn held_by<'a>(&'a self, caller: &Caller) -> impl Iterator<Item = &'a Share> {
        self.all().filter(move |share| if share.is_group { caller.is_in(&share.name) } else { caller.is(&share.name) })
    }

    /// Returns whether a move lets a share's holder read what she could not. The paths of directories end in `/`.
    pub(super) fn reveal(&self, from: &[u8], to: &[u8]) -> bool {
        self.all().any(|share| share.read && (share.covers(to) || share.is_within(to)) && !share.covers(from))
    }
}

/// Returns the path of the widest share for writing that covers `path`, or that is the folder of that name.
pub(super) fn widest_written<'a>(shares: impl Iterator<Item = &'a Share>, path: &[u8]) -> Option<String> {
    let directory = [path, b"/"].concat();
    let covering = shares.filter(|share| share.write && (share.covers(path) || share.covers(&directory)));
    covering.map(|share| &share.path).min_by_key(|path| path.len()).cloned()
}

/// What the caller's shares give her for one request.
#[derive(Default)]
pub(super) struct Loan {
    /// The permission bits that she has on every entry.
    pub bits: u32,
    /// The path of her widest share for writing, if the request writes there.
    pub path: Option<String>,
}

/// Returns what the caller's shares give her for `required`, or `None` if none concerns it. Only those count that
/// `selects` accepts.
pub(super) fn loan(
    view: &NamespaceView<'_>,
    caller: &Caller,
    (address, bucket): (&Address, &BucketRow),
    required: &RequiredAccess,
    selects: fn(&Share) -> bool,
) -> Result<Option<Loan>, CoreError> {
    let Some((path, operations)) = required.posix.as_ref().filter(|_| caller.is_allowed_by_policy()) else {
        return Ok(None);
    };
    let all = Shares::of(view, address, bucket)?;
    let shares = Vec::from_iter(all.held_by(caller).filter(|share| selects(share)));
    if shares.is_empty() {
        return Ok(None);
    }
    let lend = |bits| Loan { bits, path: None };
    let is_past = |path: &[u8]| Place::parse(path, bucket.layout() == Layout::FileSystemOptimized).is_past();
    if is_past(path) {
        return Ok(bits_in_trash(view, caller, (address, bucket), (path, required.right), &shares)?.map(lend));
    }
    if let [Operation::StatAll(paths)] = &operations[..] {
        let is_readable = |path: &[u8]| !is_past(path) && shares.iter().any(|share| share.read && share.covers(path));
        return Ok(paths.iter().all(|path| is_readable(path)).then(|| lend(READ | EXECUTE)));
    }
    // A request can name a shared folder without its slash, but a file of that name is not shared.
    let directory = [path, &b"/"[..]].concat();
    let is_directory = || match find_file_or_directory(view, bucket, path, None) {
        Ok(Some(entry)) => Ok(entry.row.is_directory()),
        Ok(None) => Ok(required.makes_directory()),
        Err(CoreError::Rejected(_)) => Ok(false),
        Err(stop) => Err(stop),
    };
    let name = if path.ends_with(b"/") { &path[..] } else { &directory[..] };
    if required.right == Right::Delete && may_contain_trash(name) && is_directory()? {
        return Ok(None);
    }
    let names_folder = shares.iter().any(|share| share.path.as_bytes() == directory) && is_directory()?;
    let covering = || shares.iter().filter(|share| share.covers(if names_folder { &directory } else { path }));
    let is_passage = matches!(operations[..], [Operation::Stat | Operation::Access(EXECUTE)]);
    let written = |bits| Loan { bits, path: widest_written(shares.iter().copied(), path) };
    Ok(match required.right {
        // The permissions of a request on the root also serve for other paths.
        _ if is_passage && path.is_empty() => Some(lend(0)),
        Right::Read | Right::List if covering().any(|share| share.read) => Some(lend(READ | EXECUTE)),
        Right::Delete if covering().any(|share| share.write) => Some(written(READ | WRITE | EXECUTE)),
        Right::Write | Right::Create if covering().any(|share| share.write) => Some(written(WRITE | EXECUTE)),
        _ if required.is_destination() => Some(written(0)).filter(|loan| loan.path.is_some()),
        _ if is_passage && (covering().next().is_some() || shares.iter().any(|it| it.is_within(path))) => {
            Some(lend(EXECUTE))
        }
        _ => None,
    })
}

/// What a path in her own trash is to a user who may read and write a share, and so take back her deletes.
pub(super) enum Undo {
    /// An entry that came from her shares, with all that is in it.
    Entry,
    /// A directory on the way to such entries.
    Way,
}

impl Undo {
    pub fn at<'a>(
        path: &[u8],
        original: Option<&Original>,
        shares: impl Iterator<Item = &'a Share>,
        is_deleter: impl FnOnce(&TrashPath<'_>) -> bool,
    ) -> Option<Self> {
        let trash = TrashPath::parse(path).filter(|trash| split_snapshot(path).is_none() && is_deleter(trash))?;
        let leads_to = |share: &Share| trash.typed.is_none_or(|typed| share.is_within(typed) || share.covers(typed));
        match original.filter(|original| original.alternatives.is_none()) {
            Some(original) => allow_both(shares, |share| share.covers(&original.region)).then_some(Self::Entry),
            None => allow_both(shares, leads_to).then_some(Self::Way),
        }
    }
}

/// Returns the permission bits with which the caller finds and takes back what she has deleted from one of `shares`.
fn bits_in_trash(
    view: &NamespaceView<'_>,
    caller: &Caller,
    bucket: (&Address, &BucketRow),
    (path, right): (&[u8], Right),
    shares: &[&Share],
) -> Result<Option<u32>, CoreError> {
    let path = match find_file_or_directory(view, bucket.1, path, None) {
        Ok(Some(Entry { location, .. })) => entry_path(&location.ancestors, &location.name),
        Ok(None) | Err(CoreError::Rejected(_)) => path.to_vec(),
        Err(stop) => return Err(stop),
    };
    let original = original::of(view, bucket, &path, |_| true)?;
    let undo = Undo::at(&path, original.as_ref(), shares.iter().copied(), |trash| original::is_deleter(caller, trash));
    Ok(match (right, undo) {
        (Right::Read | Right::List, Some(Undo::Entry)) => Some(READ | EXECUTE),
        (Right::Delete, Some(Undo::Entry)) => Some(READ | WRITE | EXECUTE),
        (Right::Write | Right::Create, Some(Undo::Entry)) => Some(WRITE | EXECUTE),
        // The directories on the way are her own.
        (Right::Read | Right::List, Some(Undo::Way)) => Some(EXECUTE),
        _ => None,
    })
}

/// If `required` deletes a part of the caller's own trash that is no deleted entry itself, returns her shares. What
/// came from them is hers to erase, whatever its modes.
pub(super) fn erasable(
    view: &NamespaceView<'_>,
    caller: &Caller,
    (address, bucket): (&Address, &BucketRow),
    required: &RequiredAccess,
) -> Result<Vec<Share>, CoreError> {
    let is_own = |path: &[u8]| TrashPath::parse(path).is_some_and(|trash| original::is_deleter(caller, &trash));
    let Some((path, _)) = required.posix.as_ref().filter(|(path, _)| required.right == Right::Delete && is_own(path))
    else {
        return Ok(Vec::new());
    };
    let directory = [path.strip_suffix(b"/").unwrap_or(path), b"/"].concat();
    if original::of(view, (address, bucket), &directory, |_| true)?.is_some_and(|it| it.alternatives.is_none()) {
        return Ok(Vec::new());
    }
    Ok(Shares::of(view, address, bucket)?.held_by(caller).cloned().collect())
}

impl Tx<'_> {
    /// If the directory `name` below `ancestors` is a shared folder or is above it, and only the share lets the caller
    /// create it, returns its parent's owner. She must not control such a directory.
    pub fn owner_on_way(&self, bucket: &BucketRow, ancestors: &[Arc<Directory>], name: &[u8]) -> Option<String> {
        let shared = self.shared_path.as_ref()?;
        let root = bucket.root();
        let parent = ancestors.last().map_or(&root, |parent| &parent.row);
        let may_write = Inode::new(owner_of(parent, bucket), parent).allows(&self.caller, false, WRITE);
        (!may_write && shared.as_bytes().starts_with(&entry_path(ancestors, name)))
            .then(|| parent.metadata.owner.clone())
    }
}

/// Returns whether a share in the bucket at `address` admits the caller to its volume for `required`.
pub(super) fn enters_volume(
    view: &NamespaceView<'_>,
    caller: &Caller,
    address: &Address,
    required: &RequiredAccess,
) -> Result<bool, CoreError> {
    let bucket = bucket::get(view, address.volume.as_str(), address.bucket.as_str())?;
    let Some(bucket) = bucket.filter(|bucket| bucket.link.is_none()) else { return Ok(false) };
    Ok(loan(view, caller, (address, &bucket), required, |share| share.enters_volume)?.is_some())
}
