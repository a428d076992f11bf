//! Bindings to Ranger. A binding belongs to a name, `/VOLUME/BUCKET` or `/VOLUME`, whether or not that exists.
//!
//! The access check reads only [`BucketRow::ranger`], which is the binding of the bucket's name, or else that of its
//! volume. This module sets it when a bucket is created, and when a name is bound or unbound.

use std::collections::BTreeMap;
use std::fmt;
use std::ops::Bound;

use ozone_common::id::BucketId;
use ozone_common::name::{BucketName, VolumeName};
use ozone_common::{Error, ErrorCode};
use ozone_kvstore::Read;
use ozone_proto::om::v1::RangerBinding;

use crate::core::command::Address;
use crate::core::identity::tenant;
use crate::core::transaction::{Tx, find_bucket_or_link};
use crate::core::{CoreError, cluster_pair};
use crate::migrate;
use crate::tables::bucket::{self, BucketRow};
use crate::tables::ranger::{self, BINDINGS, ServiceRow};
use crate::tables::{decode, encode};

/// The name of a bucket, or of a volume for all its buckets.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct BoundName {
    /// The volume.
    pub volume: VolumeName,
    /// The bucket, or `None` for the whole volume.
    pub bucket: Option<BucketName>,
}

impl BoundName {
    /// Parses the two parts of a name. An empty `bucket` stands for the whole volume.
    ///
    /// # Errors
    /// Fails if a part is invalid.
    pub fn new(volume: &str, bucket: &str) -> Result<Self, Error> {
        let bucket = (!bucket.is_empty()).then(|| BucketName::new(bucket)).transpose()?;
        Ok(Self { volume: VolumeName::new(volume)?, bucket })
    }

    fn address(&self) -> Option<Address> {
        Some(Address { volume: self.volume.clone(), bucket: self.bucket.clone()? })
    }
}

impl fmt::Display for BoundName {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "/{}", self.volume)?;
        self.bucket.iter().try_for_each(|bucket| write!(f, "/{bucket}"))
    }
}

fn refusal(text: String) -> CoreError {
    Error::new(ErrorCode::PreconditionFailed, text).into()
}

/// Returns all bindings by name.
pub(crate) fn all(view: &dyn Read) -> Result<BTreeMap<String, RangerBinding>, CoreError> {
    let mut found = migrate::unnamed_bindings(view)?;
    for entry in view.scan_prefix(BINDINGS, &[], Bound::Unbounded)? {
        let (name, value) = entry?;
        found.insert(String::from_utf8_lossy(&name).into_owned(), decode(BINDINGS, value)?);
    }
    Ok(found)
}

fn of_volume(view: &dyn Read, volume: &VolumeName) -> Result<Option<RangerBinding>, CoreError> {
    Ok(ranger::binding(view, &format!("/{volume}"))?)
}

/// Returns the binding that a bucket has if its name has `own` and its volume has `shared`. Under an `hdfs` service, the
/// buckets of a volume are the directories in its path.
fn in_force(
    (address, row): (&Address, &BucketRow),
    own: Option<RangerBinding>,
    shared: Option<RangerBinding>,
) -> Result<Option<RangerBinding>, CoreError> {
    let inherit = |shared: RangerBinding| match shared.path.is_empty() {
        true => shared,
        false => RangerBinding { path: format!("{}/{}", shared.path.trim_end_matches('/'), address.bucket), ..shared },
    };
    let Some(binding) = own.or_else(|| shared.filter(|_| row.link.is_none()).map(inherit)) else { return Ok(None) };
    let reason = if row.link.is_some() {
        "it is a link, for which the binding of its source applies"
    } else if !binding.path.is_empty() && !row.posix_permissions {
        "a service of type `hdfs` needs a bucket with directories and POSIX permissions"
    } else {
        return Ok(Some(binding));
    };
    Err(refusal(format!("`{address}` cannot be bound to the Ranger service `{}`: {reason}", binding.service)))
}

/// Returns the binding that the names of a new bucket give it.
///
/// # Errors
/// `PreconditionFailed` if the bucket could not enforce it.
pub(crate) fn of_new_bucket(
    view: &dyn Read,
    address: &Address,
    row: &BucketRow,
) -> Result<Option<RangerBinding>, CoreError> {
    in_force((address, row), ranger::binding(view, &address.to_string())?, of_volume(view, &address.volume)?)
}

/// Binds or unbinds a name for an admin.
pub(crate) fn bind(tx: &mut Tx<'_>, name: &BoundName, binding: Option<RangerBinding>) -> Result<(), CoreError> {
    let Some(binding) = binding else {
        if let Some(address) = name.address()
            && ranger::binding(tx.view, &name.to_string())?.is_none()
        {
            // A mistyped name must not look like a success.
            let row = find_bucket_or_link(tx.view, &address)?;
            if row.link.is_some() {
                return Err(refusal(format!("`{name}` is a link, for which the binding of its source applies")));
            } else if of_volume(tx.view, &name.volume)?.is_some() {
                return Err(refusal(format!("`{name}` has the binding of its volume; unbind `/{}`", name.volume)));
            }
        }
        return store(tx, name, None, |_, _, _| Ok(true));
    };
    store(tx, name, Some(complete(tx, name, binding)?), |_, _, _| Ok(true))
}

/// Gives a name the binding that it has in a paired cluster. The shared buckets get theirs with their own definitions.
pub(crate) fn follow(tx: &mut Tx<'_>, name: &BoundName, binding: Option<RangerBinding>) -> Result<(), CoreError> {
    store(tx, name, binding, |view, address, id| Ok(!cluster_pair::is_shared(view, address, id)?))
}

/// Stores the binding of a name, and updates those of its buckets that `is_updated` selects.
fn store(
    tx: &mut Tx<'_>,
    name: &BoundName,
    binding: Option<RangerBinding>,
    is_updated: fn(&dyn Read, &Address, BucketId) -> Result<bool, CoreError>,
) -> Result<(), CoreError> {
    if migrate::stores_bound_names(tx, name)? {
        match &binding {
            Some(binding) => tx.batch.put(BINDINGS, name.to_string(), encode(binding)),
            None => tx.batch.delete(BINDINGS, name.to_string()),
        }
    }
    let view = tx.view;
    let update = |tx: &mut Tx<'_>, address: &Address, row: BucketRow, own, shared| {
        let ranger = in_force((address, &row), own, shared)?;
        tx.put_bucket(&BucketRow { ranger, ..row })
    };
    if let Some(address) = name.address() {
        return match bucket::get(view, address.volume.as_str(), address.bucket.as_str())? {
            Some(row) if is_updated(view, &address, BucketId(row.id))? => {
                update(tx, &address, row, binding, of_volume(view, &name.volume)?)
            }
            _ => Ok(()),
        };
    }
    for entry in view.scan_prefix(bucket::TABLE, &bucket::key(name.volume.as_str(), ""), Bound::Unbounded)? {
        let (key, value) = entry?;
        let address = Address { volume: name.volume.clone(), bucket: BucketName::new(bucket::split(&key)?.1)? };
        let row: BucketRow = decode(bucket::TABLE, value)?;
        if is_updated(view, &address, BucketId(row.id))?
            && !migrate::name_binding(tx, &row)?
            && ranger::binding(view, &address.to_string())?.is_none()
        {
            update(tx, &address, row, None, binding.clone())?;
        }
    }
    Ok(())
}

/// Checks that a name can have a binding, and returns that in its stored form.
fn complete(tx: &Tx<'_>, name: &BoundName, mut binding: RangerBinding) -> Result<RangerBinding, CoreError> {
    let refuse = |reason: &str| refusal(format!("cannot bind `{name}` to `{}`: {reason}", binding.service));
    let Some(ServiceRow { is_hdfs, .. }) = ranger::get(tx.view, &binding.service)? else {
        return Err(refuse("the OM has no policies of that service; see `ozone ranger status`"));
    };
    if !migrate::is_accepted(tx.view)? {
        // The previous release can still return, and would then run the bucket's jobs with the cluster's permissions.
        return Err(refuse("the upgrade's changes of access are not accepted; see `ozone admin upgrade check`"));
    } else if tenant::is_tenant(tx.view, name.volume.as_str())? {
        return Err(refuse("it is a tenant's, and a tenant's admins choose the names of its users"));
    } else if !is_hdfs && (!binding.path.is_empty() || binding.ignores_modes) {
        return Err(refuse("a service of type `ozone` has no paths and never uses modes"));
    }
    if is_hdfs && binding.path.is_empty() {
        binding.path.push('/');
    }
    Ok(binding)
}
