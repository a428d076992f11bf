//! The bindings to Ranger of layout version 4, which only their buckets' rows store.
//!
//! Such a binding is *unnamed* until the table of names has it. That table is empty before the upgrade is finalized.

use std::collections::BTreeMap;
use std::ops::Bound;

use ozone_common::id::BucketId;
use ozone_common::{Error, ErrorCode};
use ozone_kvstore::Read;
use ozone_proto::om::v1::RangerBinding;

use crate::core::command::{Address, BoundName};
use crate::core::transaction::Tx;
use crate::core::{CoreError, bucket_address};
use crate::tables::bucket::{self, BucketRow};
use crate::tables::ranger::{self, BINDINGS};
use crate::tables::{decode, encode};

/// The first layout version with the table of names.
const NAMES_LAYOUT: u32 = 5;

/// Returns a bucket's binding if it is unnamed.
pub(super) fn unnamed(view: &dyn Read, row: &BucketRow) -> Result<Option<(Address, RangerBinding)>, CoreError> {
    let Some(binding) = &row.ranger else { return Ok(None) };
    let Some(address) = bucket_address(view, BucketId(row.id))? else { return Ok(None) };
    let is_named = ranger::binding(view, &address.to_string())?.is_some()
        || ranger::binding(view, &format!("/{}", address.volume))?.is_some();
    Ok((!is_named).then(|| (address, binding.clone())))
}

/// Returns the unnamed bindings by the names of their buckets.
pub(crate) fn unnamed_bindings(view: &dyn Read) -> Result<BTreeMap<String, RangerBinding>, CoreError> {
    let mut found = BTreeMap::new();
    for entry in view.scan_prefix(bucket::TABLE, &[], Bound::Unbounded)? {
        let binding = unnamed(view, &decode(bucket::TABLE, entry?.1)?)?;
        found.extend(binding.map(|(address, binding)| (address.to_string(), binding)));
    }
    Ok(found)
}

fn refusal(what: String) -> CoreError {
    let text = format!("cannot {what} before the upgrade is finalized; run `ozone admin upgrade finalize`");
    Error::new(ErrorCode::PreconditionFailed, text).into()
}

/// Gives a bucket's unnamed binding to its name, and returns whether it had one.
///
/// # Errors
/// `PreconditionFailed` if it has one, and the layout version has no place for it.
pub(crate) fn name_binding(tx: &mut Tx<'_>, row: &BucketRow) -> Result<bool, CoreError> {
    let Some((address, binding)) = unnamed(tx.view, row)? else { return Ok(false) };
    if tx.stamp.layout < NAMES_LAYOUT {
        return Err(refusal(format!("keep the name `{address}` bound to Ranger without its bucket")));
    }
    tx.batch.put(BINDINGS, address.to_string(), encode(&binding));
    Ok(true)
}

/// Returns whether the binding of `name` goes into the table of names.
///
/// # Errors
/// `PreconditionFailed` if it does not, and `name` is not that of an existing bucket, whose row could store it.
pub(crate) fn stores_bound_names(tx: &Tx<'_>, name: &BoundName) -> Result<bool, CoreError> {
    let row = name.bucket.as_ref().map(|it| bucket::get(tx.view, name.volume.as_str(), it.as_str())).transpose()?;
    match (tx.stamp.layout >= NAMES_LAYOUT, row.flatten()) {
        (false, None) => Err(refusal(format!("bind or unbind `{name}`, which is not an existing bucket,"))),
        (has_names, _) => Ok(has_names),
    }
}

/// Makes a bucket's name, if it is bound, follow a new binding in the bucket's row. A primary of layout version 4 sends
/// no names.
pub(crate) fn update_bound_name(tx: &mut Tx<'_>, name: &str, binding: Option<&RangerBinding>) -> Result<(), CoreError> {
    match (ranger::binding(tx.view, name)?, binding) {
        (None, _) => {}
        (Some(_), Some(binding)) => tx.batch.put(BINDINGS, name.to_owned(), encode(binding)),
        (Some(_), None) => tx.batch.delete(BINDINGS, name.to_owned()),
    }
    Ok(())
}
