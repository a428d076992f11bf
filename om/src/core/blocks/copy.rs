//! Gives a commit its blocks: new ones from its writer's grants, and those that it shares with the source of a copy.
//!
//! ORDER: a command takes its blocks before it frees any, because a copy may replace its own source.

use std::ops::Range;

use ozone_common::id::{BucketId, ClientId, GrantId};
use ozone_common::name::KeyName;
use ozone_common::replication::Replication;
use ozone_common::{Error, ErrorCode};
use ozone_proto::common::v1::Block;

use super::claim::{BLOCKS_PER_COMMIT_MAX, claim};
use crate::core::CoreError;
use crate::core::access::{self, Caller, Extent, Question, RequiredAccess};
use crate::core::command::{Address, VersionId};
use crate::core::queries::contents::slices_in;
use crate::core::queries::read::{FoundKey, KeySelector, find_key};
use crate::core::transaction::Tx;
use crate::migrate;
use crate::tables::bucket::BucketRow;
use crate::tables::key::{KeyRow, Slice};

/// Consecutive blocks of an existing object, which a commit shares.
#[derive(Clone, PartialEq, Debug)]
pub struct SharedBlocks {
    /// The caller, as a lookup of the object would see her.
    pub reader: Caller,
    /// The permissions that such a lookup needs.
    pub required: Vec<RequiredAccess>,
    /// The object's bucket.
    pub address: Address,
    /// The object's key, which may be a path in a snapshot.
    pub key: KeyName,
    /// The object's version, or `None` for the latest.
    pub version: Option<VersionId>,
    /// The range of the object that the blocks contain.
    pub range: Range<u64>,
    /// The IDs of the blocks. There is at least one.
    pub blocks: Vec<u64>,
    /// The number of the commit's new blocks that precede them.
    pub position: usize,
}

/// The blocks that a commit names.
pub(crate) struct NamedBlocks {
    /// The client that holds `grants`.
    pub holder: ClientId,
    pub new: Vec<Block>,
    pub grants: Vec<GrantId>,
    pub shared: Option<Box<SharedBlocks>>,
    /// The stored length of all blocks.
    pub length: u64,
    /// The first command after which a row may have referred to a new block.
    pub born: u64,
}

/// How the row that gets blocks stores its data.
#[derive(Clone, Copy)]
pub(crate) struct Storage<'a> {
    pub bucket: &'a BucketRow,
    pub replication: Replication,
    pub is_encrypted: bool,
}

impl<'a> Storage<'a> {
    /// Returns the storage of an existing row.
    pub fn of(bucket: &'a BucketRow, row: &KeyRow) -> Self {
        Self { bucket, replication: row.replication(), is_encrypted: row.encryption().is_some() }
    }

    /// Returns the reason why a row with this storage cannot own the blocks of `source`, if there is one.
    pub fn obstacle(&self, source: &Self) -> Option<&'static str> {
        if self.replication != source.replication {
            Some("it has another replication")
        } else if is_less_durable(source.bucket, self.bucket) {
            Some("its bucket has the durability `memory`")
        } else {
            (self.is_encrypted != source.is_encrypted).then_some("only one of it and its copy is encrypted")
        }
    }
}

/// Returns whether the blocks of the bucket `source` may lack the durability that `target` promises.
pub(crate) const fn is_less_durable(source: &BucketRow, target: &BucketRow) -> bool {
    source.has_memory_durability() && !target.has_memory_durability()
}

/// Slices that are counted as owners, and that the command must store. Each has its length and its birth.
#[derive(Default)]
pub(crate) struct OwnedSlices {
    pub slices: Vec<Slice>,
    /// The sum of their lengths. A dry run has no slices, but the length that was announced.
    pub length: u64,
    /// Whether one may be a fallback block.
    pub has_fallback: bool,
}

impl OwnedSlices {
    /// Wraps slices that are already counted as owners.
    pub fn new(slices: Vec<Slice>, has_fallback: bool) -> Self {
        Self { length: slices.iter().map(|slice| slice.sealed_length).sum(), slices, has_fallback }
    }
}

impl Tx<'_> {
    /// Claims a commit's new blocks, and shares the others.
    ///
    /// # Errors
    /// - The errors of [`claim`].
    /// - `PermissionDenied` if the caller may not read the source.
    /// - `SourceChanged` if the source does not have the blocks, or `storage` cannot own them.
    pub fn take_blocks(&mut self, storage: Storage<'_>, named: NamedBlocks) -> Result<OwnedSlices, CoreError> {
        let NamedBlocks { holder, new, grants, shared, length, born } = named;
        let position = shared.as_ref().map_or(0, |shared| shared.position);
        let count = new.len() + shared.as_ref().map_or(0, |shared| shared.blocks.len());
        if shared.is_some() && count > BLOCKS_PER_COMMIT_MAX {
            let text = format!("commit has {count} blocks; the maximum is {BLOCKS_PER_COMMIT_MAX}");
            return Err(Error::new(ErrorCode::TooLarge, text).into());
        }
        let old = shared.map(|shared| self.share_named(storage, *shared)).transpose()?.unwrap_or_default();
        let new_length = length.checked_sub(old.length).filter(|_| position <= new.len());
        let new_length = new_length.ok_or_else(|| Error::invalid("the shared blocks do not fit into the commit"))?;
        let has_fallback = claim(self, holder, storage.replication, &grants, &new, new_length)? || old.has_fallback;
        let mut slices: Vec<_> = new.iter().map(|block| Slice { committed: born, ..Slice::of(block) }).collect();
        slices.splice(position..position, old.slices);
        Ok(OwnedSlices { slices, length, has_fallback })
    }

    /// Finds the blocks as a lookup would, and adds an owner to each.
    fn share_named(&mut self, storage: Storage<'_>, shared: SharedBlocks) -> Result<OwnedSlices, CoreError> {
        let SharedBlocks { mut reader, required, address, key, version, range, blocks, .. } = shared;
        let question = Question { required: &required, item: None, extent: Extent::Limited, term: self.stamp.term };
        access::require(self.view, self.settings, &mut reader, question)?;
        let changed = |reason: &str| {
            Error::new(ErrorCode::SourceChanged, format!("cannot share the blocks of `{key}` in `{address}`: {reason}"))
        };
        if !migrate::shares_copies(self.stamp.layout) {
            return Err(changed("the upgrade is not finalized").into());
        }
        let selector = KeySelector { version, ..KeySelector::default() };
        let FoundKey { bucket, row, .. } = match find_key(self.view, &address, &key, selector) {
            Err(CoreError::Rejected(error)) => return Err(changed(&error.message).into()),
            found => found?,
        };
        if let Some(obstacle) = storage.obstacle(&Storage::of(&bucket, &row)) {
            return Err(changed(obstacle).into());
        }
        // A search for the whole run would take quadratic time in a source that repeats one block. Gaps do no harm,
        // because blocks never change, and the caller may read them all.
        let mut rest = slices_in(self.view, BucketId(bucket.id), &row, range)?.into_iter();
        let named: Option<Vec<_>> = blocks.iter().map(|block| rest.find(|slice| slice.block == *block)).collect();
        let mut slices = named.ok_or_else(|| changed("it has other blocks now"))?;
        self.add_copies(&mut slices, storage.replication)?;
        Ok(OwnedSlices::new(slices, row.content.has_fallback))
    }

    /// Turns slices that another row keeps into further owners of their blocks. Each must have its length and birth.
    pub fn add_copies(&mut self, slices: &mut [Slice], replication: Replication) -> Result<(), CoreError> {
        for slice in slices {
            let bytes = replication.stored(slice.sealed_length);
            slice.lineage = self.owners.add_copy(self.view, slice.block, bytes, self.stamp.sequence)?;
        }
        Ok(())
    }
}
