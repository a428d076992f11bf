//! The storage of a path: a file's number of replicas, and the policies that files inherit from their directories.
//!
//! A file that is opened is written as its policies say. Any other file records the *target* replication in its row,
//! from which the [work table](crate::core::work) derives its conversion.

use std::sync::Arc;

use ozone_common::id::BucketId;
use ozone_common::name::KeyName;
use ozone_common::replication::{Redundancy, Replication};
use ozone_common::{Error, ErrorCode};
use ozone_proto::om::v1::{self as om, StoragePolicy, om_response::Op};

use crate::core::CoreError;
use crate::core::buckets::quota;
use crate::core::command::{Address, ObjectMetadata};
use crate::core::directories::path::{Directory, Entry, EntryLocation};
use crate::core::directories::tree::{find_file_or_directory, require_fso_layout};
use crate::core::keys::condition::key_not_found;
use crate::core::transaction::{Tx, empty_response};
use crate::tables::bucket::BucketRow;
use crate::tables::key::{AttributesRow, Content, KeyRow, MetaRow, Metadata, replication_of};

/// LIMIT: the number of replicas that can be requested, as in HDFS.
const REPLICAS_MAX: u32 = 512;

/// Arguments of [`Command::SetStorage`](crate::core::command::Command::SetStorage).
#[derive(Clone, Debug)]
pub struct SetStorage {
    /// The bucket that contains the path.
    pub address: Address,
    /// The file or directory, or `None` for the bucket's root.
    pub path: Option<KeyName>,
    /// The change to make.
    pub change: StorageChange,
}

/// A change of the storage of a path.
#[derive(Clone, Copy, Debug)]
pub enum StorageChange {
    /// Sets a file's number of replicas.
    Replicas(u32),
    /// Sets or removes the storage policy of a file or directory.
    Policy(StoragePolicy),
    /// Sets or removes a directory's erasure coding.
    ErasureCoding(Option<Replication>),
    /// Applies the policies of its directories to a file.
    Follow(om::FollowDirectories),
}

/// The policies that apply to an entry. Each is that of the innermost entry on its path that has one.
#[derive(Clone, Copy, Default)]
pub(crate) struct PathPolicies {
    storage: StoragePolicy,
    erasure_coding: Option<Replication>,
}

impl PathPolicies {
    /// Returns the policies that an entry inherits.
    pub fn inherited(bucket: &BucketRow, ancestors: &[Arc<Directory>]) -> Self {
        let root = Self::default().with(bucket.root_attributes.as_ref());
        ancestors.iter().fold(root, |policies, directory| policies.with(directory.row.metadata.attributes.as_ref()))
    }

    /// Overrides the policies with those of an entry.
    pub fn with(mut self, attributes: Option<&AttributesRow>) -> Self {
        let Some(own) = attributes else { return self };
        if own.storage_policy() != StoragePolicy::Unspecified {
            self.storage = own.storage_policy();
        }
        if let Some(number) = own.erasure_coding {
            self.erasure_coding = (number != 0).then(|| replication_of(number));
        }
        self
    }

    /// Returns the replication of a new file, if that is not the bucket's.
    fn replication(self, bucket: &BucketRow) -> Option<Replication> {
        let default = replication_of(bucket.replication);
        let coding = self.erasure_coding.filter(|coding| coding.scheme() != default.scheme());
        let own = Replication { media: self.storage.media(default), ..coding.unwrap_or(default) };
        (own != default).then_some(own)
    }

    /// Returns the erasure coding of a file, or of the new files in a directory, that inherits these policies.
    pub fn erasure_coding_of(self, row: &KeyRow) -> Option<Replication> {
        let coding = if row.is_directory() {
            self.with(row.metadata.attributes.as_ref()).erasure_coding
        } else {
            Some(row.replication())
        };
        coding.filter(|coding| coding.scheme().is_some())
    }

    /// Describes an entry that inherits these policies.
    pub fn describe(self, row: &KeyRow) -> Option<om::Storage> {
        let own = self.with(row.metadata.attributes.as_ref());
        let text = |replication: Option<Replication>| replication.map(|it| it.to_string()).unwrap_or_default();
        // A rewrite or a conversion may have overridden the request.
        let is_current = |count: &u32| *count != 0 && redundancy_of(*count) == planned(row).redundancy;
        let storage = om::Storage {
            policy: own.storage.into(),
            erasure_coding: text(own.erasure_coding.filter(|_| row.is_directory())),
            replicas: row
                .metadata
                .attributes
                .as_ref()
                .map(|attributes| attributes.replicas)
                .filter(is_current)
                .unwrap_or(0),
            target: text(row.target()),
        };
        (storage != om::Storage::default()).then_some(storage)
    }
}

const fn redundancy_of(replicas: u32) -> Redundancy {
    match replicas {
        1 => Redundancy::One,
        2 => Redundancy::TWO,
        _ => Redundancy::Three,
    }
}

/// Returns the replication that a file has after its pending conversion.
fn planned(row: &KeyRow) -> Replication {
    row.target().unwrap_or_else(|| row.replication())
}

fn has_storage_class(row: &KeyRow) -> bool {
    row.metadata.meta.as_ref().and_then(MetaRow::storage_class).is_some()
}

/// Gives a file that is being created and opened the replication of its policies, unless its writer has chosen one.
pub(super) fn choose(bucket: &BucketRow, location: &EntryLocation, new: &mut ObjectMetadata) {
    let own = new.attributes.as_ref().map(|attributes| &attributes.requested);
    if let Some(replication) = PathPolicies::inherited(bucket, &location.ancestors).with(own).replication(bucket) {
        new.replication.get_or_insert(replication);
    }
}

/// Requests the conversion of a new object that was written with its bucket's replication, if its policies need one.
pub(crate) fn inherit(bucket: &BucketRow, location: &EntryLocation, row: &mut KeyRow) {
    let is_chosen =
        has_storage_class(row) || row.metadata.meta.as_ref().is_some_and(|meta| meta.replication_chosen != 0);
    let policies = PathPolicies::inherited(bucket, &location.ancestors).with(row.metadata.attributes.as_ref());
    if let Some(target) = policies.replication(bucket).filter(|_| !is_chosen) {
        row.set_target(target);
    }
}

/// Changes the storage of one file or directory.
pub(crate) fn set(tx: &mut Tx<'_>, SetStorage { address, path, change }: &SetStorage) -> Result<Op, CoreError> {
    let bucket = tx.bucket(address)?;
    let Some(path) = path else {
        require_fso_layout(&bucket, address)?;
        let root_attributes = changed_attributes(&bucket.root(), *change)?;
        tx.put_bucket(&BucketRow { root_attributes, ..bucket })?;
        return Ok(empty_response());
    };
    let Entry { location, row: old } =
        find_file_or_directory(tx.view, &bucket, path.as_bytes(), None)?.ok_or_else(|| key_not_found(path))?;
    let mut new = old.clone();
    new.metadata.attributes = changed_attributes(&old, *change)?;
    if !old.is_directory() {
        new.set_target(changed_target(&bucket, &location, &new, *change));
    }
    // While a file waits for erasure coding, nothing shows any more that a conversion has overridden its request.
    if planned(&new).scheme().is_some()
        && planned(&old).scheme().is_none()
        && let Some(attributes) = &mut new.metadata.attributes
        && redundancy_of(attributes.replicas) != planned(&old).redundancy
    {
        attributes.replicas = 0;
        new.metadata.attributes.take_if(|attributes| *attributes == AttributesRow::default());
    }
    if new.target().is_some() {
        new.metadata.meta.get_or_insert_default().replication_chosen = tx.stamp.sequence;
    }
    if new == old {
        return Ok(empty_response());
    }
    let id = BucketId(bucket.id);
    let needed = new.due_target().map_or(0, |target| target.stored(old.content.length));
    let growth = match needed.saturating_sub(old.replicated_bytes()) {
        1.. if tx.holder(id, &location.name, &old, 0)?.is_some() => needed,
        growth => growth,
    };
    if let Some(left) = quota::space_left(tx, &bucket, &location)?.filter(|left| *left < growth) {
        let text =
            format!("`{path}` would use {growth} more bytes after replication, but its quotas allow only {left}");
        return Err(Error::new(ErrorCode::QuotaExceeded, text).into());
    }
    let KeyRow { content: Content { target_replication, .. }, metadata: Metadata { attributes, meta, .. }, .. } = new;
    // An implicit directory would be removed with its last key and lose its policies.
    let mut row = tx.supersede(id, &location.name, &old)?;
    row.metadata.attributes = attributes;
    row.metadata.meta = meta;
    row.content.target_replication = target_replication;
    row.identity.implicit = false;
    tx.put_row(id, &location.name, &row)?;
    Ok(empty_response())
}

fn changed_attributes(row: &KeyRow, change: StorageChange) -> Result<Option<AttributesRow>, Error> {
    let mut attributes = row.metadata.attributes.clone().unwrap_or_default();
    match change {
        StorageChange::Replicas(count) if !(1..=REPLICAS_MAX).contains(&count) => {
            return Err(Error::invalid(format!("the replication factor must be 1 to {REPLICAS_MAX}, not {count}")));
        }
        StorageChange::Replicas(_) | StorageChange::Follow(_) if row.is_directory() => {
            return Err(Error::new(ErrorCode::NotAFile, "a directory has no replicas"));
        }
        StorageChange::Replicas(_) if row.replication().scheme().is_some() => {
            return Err(Error::new(ErrorCode::PreconditionFailed, "an erasure-coded file has no replication factor"));
        }
        StorageChange::ErasureCoding(_) if !row.is_directory() => {
            return Err(Error::new(ErrorCode::NotADirectory, "only a directory can have an erasure coding policy"));
        }
        StorageChange::ErasureCoding(None) if attributes.erasure_coding.is_none() => {
            return Err(Error::new(
                ErrorCode::AttributeNotFound,
                "the directory has no erasure coding policy of its own",
            ));
        }
        StorageChange::Replicas(count) if count as usize == row.replication().replicas() => attributes.replicas = 0,
        StorageChange::Replicas(count) => attributes.replicas = count,
        StorageChange::Policy(policy) => attributes.set_storage_policy(policy),
        StorageChange::ErasureCoding(coding) => attributes.erasure_coding = coding.map(Replication::number),
        StorageChange::Follow(_) => {}
    }
    Ok((attributes != AttributesRow::default()).then_some(attributes))
}

/// Returns the replication that a file must get. `row` already has the changed attributes.
fn changed_target(bucket: &BucketRow, location: &EntryLocation, row: &KeyRow, change: StorageChange) -> Replication {
    let policies = PathPolicies::inherited(bucket, &location.ancestors).with(row.metadata.attributes.as_ref());
    let mut target = planned(row);
    let media = policies.storage.media(replication_of(bucket.replication));
    match change {
        StorageChange::Replicas(count) => target.redundancy = redundancy_of(count),
        StorageChange::Policy(_) => target.media = media,
        StorageChange::Follow(follow) if !has_storage_class(row) => {
            if follow.policy {
                target.media = media;
            }
            match policies.erasure_coding.filter(|coding| coding.scheme().is_some()) {
                Some(coding) if follow.erasure_coding => target.redundancy = coding.redundancy,
                None if follow.erasure_coding && target.scheme().is_some() => {
                    // A request for fewer replicas does not return, because a conversion may have overridden it.
                    let requested = row.metadata.attributes.as_ref().map_or(0, |attributes| attributes.replicas);
                    let stored = row.replication();
                    let adds_replicas = stored.scheme().is_none() && requested as usize > stored.replicas();
                    target.redundancy = if adds_replicas { redundancy_of(requested) } else { stored.redundancy };
                }
                _ => {}
            }
        }
        StorageChange::Follow(_) | StorageChange::ErasureCoding(_) => {}
    }
    target
}
