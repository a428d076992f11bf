//! The SCM's timeline, and its high-water marks of the OM and of each datanode (docs/operations/recovery.md).
//!
//! These rows share the `sequence` table, so that a member that runs an older build can still apply them.

use std::ops::Bound;

use bytes::Bytes;
use ozone_common::id::DatanodeId;
use ozone_consensus::timeline::{Mark, Timeline};
use ozone_kvstore::{Batch, Read, Result};
use prost::Message;

use super::corrupt;
use super::sequence::SEQUENCES;

/// The SCM's own history.
pub const TIMELINE: Timeline = Timeline(SEQUENCES);

const OM_MARK: &[u8] = b"om_mark";
/// Key prefix of a datanode's mark, followed by the datanode's ID.
const DATANODE_PREFIX: &[u8] = b"datanode/";

/// Returns the latest mark of the OM that the SCM has stored.
pub fn om(view: &dyn Read) -> Result<Mark> {
    Mark::read(view, SEQUENCES, OM_MARK)
}

pub(crate) fn put_om(batch: &mut Batch, mark: Mark) {
    mark.put(batch, SEQUENCES, OM_MARK);
}

/// The high-water mark of a datanode's files.
#[derive(Clone, PartialEq, Eq, Message)]
pub struct NodeMark {
    /// Identifies the run of the datanode's process that reported `saves`.
    #[prost(bytes = "bytes", tag = "1")]
    pub incarnation: Bytes,
    /// Number of times that the datanode had stored marks.
    #[prost(uint64, tag = "2")]
    pub saves: u64,
    /// When the datanode was found to have started on older files, in UTC milliseconds; 0 if it was not.
    #[prost(uint64, tag = "3")]
    pub rolled_back_ms: u64,
    /// The last container that may predate that start. Later containers are not affected.
    #[prost(uint64, tag = "4")]
    pub last_container: u64,
    /// Whether the datanode had no marks at all, as after a reinstallation, and has never had older ones since. Stored
    /// from layout version 3 on.
    #[prost(bool, tag = "5")]
    pub has_only_lost_marks: bool,
}

impl NodeMark {
    /// Returns the mark of a datanode whose files count as current again.
    pub(crate) fn cleared(self) -> Self {
        Self { incarnation: self.incarnation, saves: self.saves, ..Self::default() }
    }

    pub(crate) fn put(&self, batch: &mut Batch, node: DatanodeId) {
        batch.put(SEQUENCES, node_key(node), self.encode_to_vec());
    }
}

/// Returns a datanode's mark, or the default if the datanode never reported one.
pub fn node(view: &dyn Read, node: DatanodeId) -> Result<NodeMark> {
    view.get(SEQUENCES, &node_key(node))?.map_or_else(|| Ok(NodeMark::default()), decode)
}

/// Returns the datanodes that started on older files, until an admin clears them.
pub fn rolled_back(view: &dyn Read) -> Result<Vec<(DatanodeId, NodeMark)>> {
    let mut nodes = Vec::new();
    for row in view.scan_prefix(SEQUENCES, DATANODE_PREFIX, Bound::Unbounded)? {
        let (key, value) = row?;
        let mark = decode(value)?;
        if mark.rolled_back_ms != 0 {
            let id = DatanodeId::from_slice(&key[DATANODE_PREFIX.len()..]).map_err(|e| corrupt(SEQUENCES, e))?;
            nodes.push((id, mark));
        }
    }
    Ok(nodes)
}

fn node_key(node: DatanodeId) -> Vec<u8> {
    [DATANODE_PREFIX, node.as_bytes()].concat()
}

fn decode(value: Bytes) -> Result<NodeMark> {
    NodeMark::decode(value).map_err(|error| corrupt(SEQUENCES, error))
}
