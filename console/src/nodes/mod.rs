//! Figures and checks of datanodes, which the console and `ozone admin datanode` share.

pub mod hosts;
mod stop;

use bytes::Bytes;
use ozone_client::proto::common::v1::NodeAddress;
use ozone_client::proto::scm::v1::NodeInfo;
pub use ozone_client::proto::space::Space;
use ozone_common::id::DatanodeId;

pub use self::stop::StopCheck;

/// Returns the percentage of bytes that no longer depend on a datanode that leaves service, or `None` if no bytes ever
/// did.
pub fn percent_done(node: &NodeInfo) -> Option<u64> {
    let total = node.bytes_at_first.max(node.bytes_left);
    (total > 0).then(|| (total - node.bytes_left) * 100 / total)
}

/// Formats the ID of a datanode or a disk volume.
pub(crate) fn format_id(bytes: &[u8]) -> String {
    DatanodeId::from_slice(bytes).map_or_else(|_| hex::encode(bytes), |id| id.to_string())
}

/// Returns the ID of a datanode as text.
pub fn uuid(node: &NodeInfo) -> String {
    format_id(&wire_id(node))
}

/// Returns the ID of a datanode as requests carry it.
pub fn wire_id(node: &NodeInfo) -> Bytes {
    node.address.as_ref().map(|address| address.datanode.clone()).unwrap_or_default()
}

/// Returns the address of a datanode as `HOST:PORT`, or `-` if it is unknown.
pub fn node_address(node: &NodeInfo) -> String {
    node.address.as_ref().map_or_else(|| "-".into(), host_and_port)
}

/// Formats an address as `HOST:PORT`.
pub fn host_and_port(address: &NodeAddress) -> String {
    format!("{}:{}", address.host, address.data_port)
}
