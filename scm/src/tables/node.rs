//! Records of all datanodes that have ever registered, with their addresses and current incarnations.

use std::collections::BTreeSet;

use bytes::Bytes;
use ozone_common::id::DatanodeId;
use ozone_kvstore::{Batch, Read, Result, Table};
use prost::Message;

use super::corrupt;
use super::security::NamedRow;

/// Datanode ID (16 bytes) → [`Node`].
pub const NODES: Table = Table("node");

/// The host of a datanode that a replica names as a member, until that datanode registers.
///
/// Clients reject a location with port 0 as a whole. A TCP connection to this address fails without sending a packet,
/// so they try the next replica.
const UNKNOWN_HOST: &str = "255.255.255.255";

/// A datanode's record.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Node {
    /// The datanode's ID.
    pub id: DatanodeId,
    /// The host to which clients connect.
    pub host: String,
    /// Port of the block transport.
    pub data_port: u16,
    /// Port of the HTTP status server.
    pub http_port: u16,
    /// Identifies one run of the process. A new value means that the datanode has restarted.
    pub incarnation: [u8; 16],
    /// The datanode's software version.
    pub version: String,
    /// Time of the first registration, in UTC milliseconds.
    pub registered_ms: u64,
}

#[derive(Clone, PartialEq, Message)]
struct Stored {
    #[prost(string, tag = "1")]
    host: String,
    #[prost(uint32, tag = "2")]
    data_port: u32,
    #[prost(uint32, tag = "3")]
    http_port: u32,
    #[prost(bytes = "bytes", tag = "4")]
    incarnation: Bytes,
    #[prost(string, tag = "5")]
    version: String,
    #[prost(uint64, tag = "6")]
    registered_ms: u64,
}

impl Node {
    /// Returns the record of a datanode that is known only because an adopted replica names it.
    pub(crate) fn unregistered(id: DatanodeId, now_ms: u64) -> Self {
        let host = UNKNOWN_HOST.to_owned();
        let version = String::new();
        Self { id, host, data_port: 1, http_port: 0, incarnation: [0; 16], version, registered_ms: now_ms }
    }

    pub(crate) fn has_registered(&self) -> bool {
        self.host != UNKNOWN_HOST
    }

    pub(crate) fn encode(&self) -> Vec<u8> {
        Stored {
            host: self.host.clone(),
            data_port: self.data_port.into(),
            http_port: self.http_port.into(),
            incarnation: Bytes::copy_from_slice(&self.incarnation),
            version: self.version.clone(),
            registered_ms: self.registered_ms,
        }
        .encode_to_vec()
    }

    pub(crate) fn decode(key: &[u8], value: &[u8]) -> Result<Self> {
        let stored = Stored::decode(value).map_err(|e| corrupt(NODES, e))?;
        let port = |port: u32| u16::try_from(port).map_err(|_| corrupt(NODES, format!("invalid port {port}")));
        Ok(Self {
            id: DatanodeId::from_slice(key).map_err(|e| corrupt(NODES, e))?,
            host: stored.host,
            data_port: port(stored.data_port)?,
            http_port: port(stored.http_port)?,
            incarnation: stored.incarnation[..]
                .try_into()
                .map_err(|_| corrupt(NODES, "the incarnation is not 16 bytes long"))?,
            version: stored.version,
            registered_ms: stored.registered_ms,
        })
    }

    pub(crate) fn put(&self, batch: &mut Batch) {
        batch.put(NODES, self.id.as_bytes().to_vec(), self.encode());
    }
}

/// Marks a datanode that an admin has removed, until it registers again. The row's name is the datanode's ID in its text
/// form. The datanode keeps its [`Node`] record, because the records of deleted containers still refer to it.
#[derive(Clone, PartialEq, Eq, Message)]
pub struct Removal {
    /// When the datanode was removed, in UTC milliseconds.
    #[prost(uint64, tag = "1")]
    pub removed_ms: u64,
}

impl NamedRow for Removal {
    const PREFIX: &'static str = "removed_datanode/";
}

/// Returns whether an admin has removed the datanode.
pub fn is_removed(view: &dyn Read, id: DatanodeId) -> Result<bool> {
    Ok(Removal::get(view, &id.to_string())?.is_some())
}

/// Returns the datanodes that an admin has removed.
pub fn removed(view: &dyn Read) -> Result<BTreeSet<DatanodeId>> {
    Removal::all(view)?.into_iter().map(|(name, _)| name.parse().map_err(|error| corrupt(NODES, error))).collect()
}

/// Returns a datanode's record.
pub fn get(view: &dyn Read, id: DatanodeId) -> Result<Option<Node>> {
    view.get(NODES, id.as_bytes())?.map(|value| Node::decode(id.as_bytes(), &value)).transpose()
}

/// Returns the records of all datanodes, in ID order.
pub fn all(view: &dyn Read) -> Result<Vec<Node>> {
    let rows = view.scan_prefix(NODES, b"", std::ops::Bound::Unbounded)?;
    rows.map(|row| row.and_then(|(key, value)| Node::decode(&key, &value))).collect()
}
