//! What a [`Share`] does beyond an ordinary `Allow`: at its path, it takes the place of the modes, and perhaps of the
//! volume's ACL.

use std::sync::Arc;

use ozone_common::acl::Right;
use ozone_iam::{BucketAccess, Place, Policy, Share, may_contain_trash};

use super::mode::Inode;
use super::policy::BucketRulesCache;
use super::{Caller, EXECUTE, Operation, READ, RequiredAccess, WRITE};
use crate::core::command::Address;
use crate::core::directories::path::Directory;
use crate::core::directories::tree::find_file_or_directory;
use crate::core::identity::acl::owner_of;
use crate::core::transaction::Tx;
use crate::core::{CoreError, NamespaceView};
use crate::tables::bucket::{self, BucketRow, Layout};
use crate::tables::key::KeyRow;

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

    /// Returns the path of the caller's widest share for writing that covers `path`, or that is the folder of that name.
    pub(super) fn written_by(&self, caller: &Caller, path: &[u8]) -> Option<String> {
        let directory = [path, b"/"].concat();
        let covering = self.held_by(caller).filter(|it| it.write && (it.covers(path) || it.covers(&directory)));
        covering.map(|share| &share.path).min_by_key(|path| path.len()).cloned()
    }

    /// Returns whether a move lets a share's holder read what she could not. The paths of directories end in `/`.
    pub(super) fn reveal(&self, from: &[u8], to: &[u8]) -> bool {
        self.all().any(|share| share.read && (share.covers(to) || share.is_within(to)) && !share.covers(from))
    }
}

/// Returns the permission bits that the caller's shares give her for `required`, or `None` if none concerns it. Only
/// those count that `selects` accepts.
pub(super) fn lent_bits(
    view: &NamespaceView<'_>,
    caller: &Caller,
    (address, bucket): (&Address, &BucketRow),
    required: &RequiredAccess,
    selects: fn(&Share) -> bool,
) -> Result<Option<u32>, CoreError> {
    let Some((path, operations)) = required.posix.as_ref().filter(|_| caller.is_allowed_by_policy()) else {
        return Ok(None);
    };
    let shares = Shares::of(view, address, bucket)?;
    let shares = Vec::from_iter(shares.held_by(caller).filter(|share| selects(share)));
    let is_past = |path: &[u8]| Place::parse(path, bucket.layout() == Layout::FileSystemOptimized).is_past();
    if shares.is_empty() || is_past(path) {
        return Ok(None);
    }
    if let [Operation::StatAll(paths)] = &operations[..] {
        let is_readable = |path: &[u8]| !is_past(path) && shares.iter().any(|share| share.read && share.covers(path));
        return Ok(paths.iter().all(|path| is_readable(path)).then_some(READ | EXECUTE));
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
    Ok(match required.right {
        // The permissions of a request on the root also serve for other paths.
        _ if is_passage && path.is_empty() => Some(0),
        Right::Read | Right::List if covering().any(|share| share.read) => Some(READ | EXECUTE),
        Right::Delete if covering().any(|share| share.write) => Some(READ | WRITE | EXECUTE),
        Right::Write | Right::Create if covering().any(|share| share.write) => Some(WRITE | EXECUTE),
        _ if is_passage && (covering().next().is_some() || shares.iter().any(|it| it.is_within(path))) => Some(EXECUTE),
        _ => None,
    })
}

impl Tx<'_> {
    /// Returns the row for the new directory `name` below `ancestors`, if only a share lets the caller create it and it
    /// is the shared folder or is above it. Such a directory has its parent's owner and no mode, or she would control it.
    pub fn new_directory_on_way(
        &mut self,
        bucket: &BucketRow,
        ancestors: &[Arc<Directory>],
        name: &[u8],
    ) -> Result<Option<KeyRow>, CoreError> {
        let Some(shared) = &self.shared_path else { return Ok(None) };
        let names = ancestors.iter().map(|directory| &directory.name[..]).chain([name]);
        let path = Vec::from_iter(names.flat_map(|name| &name[size_of::<u64>()..]).copied());
        let root = bucket.root();
        let parent = ancestors.last().map_or(&root, |parent| &parent.row);
        let may_write = Inode::new(owner_of(parent, bucket), parent).allows(&self.caller, false, WRITE);
        if may_write || !shared.as_bytes().starts_with(&path) {
            return Ok(None);
        }
        Ok(Some(KeyRow { owner: parent.owner.clone(), ..self.new_directory(bucket, ancestors, None)? }))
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
    Ok(lent_bits(view, caller, (address, &bucket), required, |share| share.enters_volume)?.is_some())
}
