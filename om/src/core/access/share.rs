//! What a [`Share`] does beyond an ordinary `Allow`: at its path, it takes the place of the modes, and perhaps of the
//! volume's ACL.

use std::sync::Arc;

use ozone_common::acl::Right;
use ozone_iam::{BucketAccess, Place, Policy, Share};

use super::policy::BucketRulesCache;
use super::{Caller, EXECUTE, Operation, READ, RequiredAccess, WRITE};
use crate::core::command::Address;
use crate::core::directories::tree::find_file_or_directory;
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
    let names_folder = shares.iter().any(|share| share.path.as_bytes() == directory)
        && match find_file_or_directory(view, bucket, path, None) {
            Ok(Some(entry)) => entry.row.is_directory(),
            Ok(None) => required.makes_directory(),
            Err(CoreError::Rejected(_)) => false,
            Err(stop) => return Err(stop),
        };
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
