//! The switch for strict access rules, which differ from the documented behavior of release 0.1.1.
//!
//! A new cluster has them from its first change. An upgraded cluster keeps the earlier rules until an admin opts in.
//! The switch is a row, so all members agree on it and a backup contains it.

use ozone_common::{Error, ErrorCode};
use ozone_kvstore::Read;
use ozone_proto::om::v1::{self as om, om_response::Op};

use crate::core::CoreError;
use crate::core::transaction::Tx;
use crate::tables::Feature;
use crate::tables::meta::{self, GlobalCounter};

/// Returns whether the cluster has strict access rules.
pub(crate) fn is_strict(view: &dyn Read) -> Result<bool, CoreError> {
    Ok(meta::get(view, GlobalCounter::StrictAccess)? != 0)
}

/// Enables strict access rules. No command disables them.
pub(crate) fn enable(tx: &mut Tx<'_>) -> Result<Op, CoreError> {
    tx.require(Feature::StrictAccess, "enabling strict access rules")?;
    meta::put(&mut tx.batch, GlobalCounter::StrictAccess, 1);
    Ok(Op::StrictAccess(om::StrictAccess { enabled: true }))
}

/// Adds the switch to the first change of a group. A command without rows does not use up its sequence number.
///
/// The layout version is not checked, because a new group may execute this command before it has raised the version.
pub(crate) fn enable_in_new_cluster(tx: &mut Tx<'_>) {
    if tx.stamp.sequence == 1 && !tx.batch.is_empty() {
        meta::put(&mut tx.batch, GlobalCounter::StrictAccess, 1);
    }
}
