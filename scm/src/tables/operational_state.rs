//! The operational states of datanodes, which admins change to decommission a datanode or put it into maintenance.

use ozone_common::id::DatanodeId;
use ozone_kvstore::{Batch, Read, Result, Table};
use prost::Message;

use super::corrupt;

/// Datanode ID (16 bytes) → [`OperationalState`]. A datanode that is IN_SERVICE has no row.
pub const OPERATIONAL_STATES: Table = Table("node_operation");

/// Whether a datanode is in service, being decommissioned or in maintenance.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Default)]
pub enum OperationalState {
    /// The datanode stores replicas and accepts new ones.
    #[default]
    InService,
    /// The datanode accepts no new replicas, and its replicas are being copied to other datanodes.
    Decommissioning,
    /// No container needs the datanode any more.
    Decommissioned,
    /// The datanode accepts no new replicas, and containers with too few other replicas are being replicated. The value
    /// is the end of the maintenance in UTC milliseconds, or 0 if it has no end.
    EnteringMaintenance(u64),
    /// The datanode may be offline, and its replicas do not count as lost. The value is the end of the maintenance, as
    /// above.
    InMaintenance(u64),
}

#[derive(Clone, PartialEq, Message)]
struct Stored {
    /// 1 DECOMMISSIONING, 2 DECOMMISSIONED, 3 ENTERING_MAINTENANCE, 4 IN_MAINTENANCE.
    #[prost(uint32, tag = "1")]
    operation: u32,
    #[prost(uint64, tag = "2")]
    until_ms: u64,
}

impl OperationalState {
    /// Returns Ozone's name for the state.
    pub const fn name(self) -> &'static str {
        match self {
            Self::InService => "IN_SERVICE",
            Self::Decommissioning => "DECOMMISSIONING",
            Self::Decommissioned => "DECOMMISSIONED",
            Self::EnteringMaintenance(_) => "ENTERING_MAINTENANCE",
            Self::InMaintenance(_) => "IN_MAINTENANCE",
        }
    }

    /// Returns whether the datanode is in maintenance or entering it.
    pub const fn is_maintenance(self) -> bool {
        matches!(self, Self::EnteringMaintenance(_) | Self::InMaintenance(_))
    }

    pub(crate) fn put(self, node: DatanodeId, batch: &mut Batch) {
        let key = node.as_bytes().to_vec();
        match self.encode() {
            None => batch.delete(OPERATIONAL_STATES, key),
            Some(value) => batch.put(OPERATIONAL_STATES, key, value),
        }
    }

    /// Returns the encoded row, or `None` for IN_SERVICE, which has no row.
    pub(super) fn encode(self) -> Option<Vec<u8>> {
        let (operation, until_ms) = match self {
            Self::InService => return None,
            Self::Decommissioning => (1, 0),
            Self::Decommissioned => (2, 0),
            Self::EnteringMaintenance(until) => (3, until),
            Self::InMaintenance(until) => (4, until),
        };
        Some(Stored { operation, until_ms }.encode_to_vec())
    }

    pub(super) fn decode(value: &[u8]) -> Result<Self> {
        let Stored { operation, until_ms } = Stored::decode(value).map_err(|e| corrupt(OPERATIONAL_STATES, e))?;
        Ok(match operation {
            1 => Self::Decommissioning,
            2 => Self::Decommissioned,
            3 => Self::EnteringMaintenance(until_ms),
            4 => Self::InMaintenance(until_ms),
            other => return Err(corrupt(OPERATIONAL_STATES, format!("unknown operational state {other}"))),
        })
    }
}

/// Returns the operational state of a datanode.
pub fn get(view: &dyn Read, node: DatanodeId) -> Result<OperationalState> {
    view.get(OPERATIONAL_STATES, node.as_bytes())?
        .map_or(Ok(OperationalState::InService), |value| OperationalState::decode(&value))
}

/// Returns the states of all datanodes that are not IN_SERVICE.
pub fn all(view: &dyn Read) -> Result<Vec<(DatanodeId, OperationalState)>> {
    let rows = view.scan_prefix(OPERATIONAL_STATES, b"", std::ops::Bound::Unbounded)?;
    let row = |row: Result<ozone_kvstore::Row>| {
        let (key, value) = row?;
        let node = DatanodeId::from_slice(&key).map_err(|e| corrupt(OPERATIONAL_STATES, e))?;
        Ok((node, OperationalState::decode(&value)?))
    };
    rows.map(row).collect()
}
