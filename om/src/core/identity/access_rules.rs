//! The levels of strict access rules. Each level changes behavior that an earlier release has documented.
//!
//! A new cluster has the highest level from its first change. An upgraded cluster keeps its level until an admin opts
//! in. The level is a row, so all members agree on it and a backup contains it.

use ozone_kvstore::Read;
use ozone_proto::om::v1::{self as om, om_response::Op};

use crate::core::CoreError;
use crate::core::transaction::Tx;
use crate::tables::Feature;
use crate::tables::meta::{self, GlobalCounter};

/// A level of the strict access rules, which includes the lower ones.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(crate) enum StrictLevel {
    /// The rules of release 0.1.1.
    Off = 0,
    /// The rules of a cluster that began with release 0.2.0.
    One = 1,
    /// Background work has its author's permissions, and the removal of a policy restores none.
    Two = 2,
}

impl StrictLevel {
    const HIGHEST: Self = Self::Two;

    /// Reads the cluster's level. A request asks its [`NamespaceView`](crate::core::NamespaceView) instead.
    pub fn read(view: &dyn Read) -> Result<Self, CoreError> {
        Ok(match meta::get(view, GlobalCounter::StrictAccess)? {
            0 => Self::Off,
            1 => Self::One,
            _ => Self::Two,
        })
    }

    pub fn to_wire(self) -> om::StrictAccess {
        om::StrictAccess { enabled: self != Self::Off, level: self as u32, highest_level: Self::HIGHEST as u32 }
    }
}

/// Enables the highest level that the layout version allows. No command lowers the level.
pub(crate) fn enable(tx: &mut Tx<'_>) -> Result<Op, CoreError> {
    tx.require(Feature::StrictAccess, "enabling strict access rules")?;
    let allowed = if tx.has(Feature::StrictLevelTwo) { StrictLevel::Two } else { StrictLevel::One };
    let level = allowed.max(StrictLevel::read(tx.view)?);
    meta::put(&mut tx.batch, GlobalCounter::StrictAccess, level as u64);
    Ok(Op::StrictAccess(level.to_wire()))
}

/// Adds the level to the first change of a group. A command without rows does not use up its sequence number.
///
/// The layout version is not checked, because a new group may execute this command before it has raised the version.
pub(crate) fn enable_in_new_cluster(tx: &mut Tx<'_>) {
    if tx.stamp.sequence == 1 && !tx.batch.is_empty() {
        meta::put(&mut tx.batch, GlobalCounter::StrictAccess, StrictLevel::HIGHEST as u64);
    }
}
