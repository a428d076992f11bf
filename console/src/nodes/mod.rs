//! Figures and checks of datanodes, which the console and `ozone admin datanode` share.

pub mod hosts;
mod stop;

use bytes::Bytes;
use ozone_client::proto::common::v1::NodeAddress;
use ozone_client::proto::scm::v1::{DiskHardware, NodeInfo};
pub use ozone_client::proto::space::Space;
use ozone_common::id::DatanodeId;
use serde::Serialize;
use utoipa::ToSchema;

pub use self::stop::StopCheck;

/// Returns the percentage of bytes that no longer depend on a datanode that leaves service, or `None` if no bytes ever
/// did.
pub fn percent_done(node: &NodeInfo) -> Option<u64> {
    let total = node.bytes_at_first.max(node.bytes_left);
    (total > 0).then(|| (total - node.bytes_left) * 100 / total)
}

/// Names the disks below a volume, as in `sdb (serial number Z1), sdc`. Returns `None` if they are unknown.
pub fn describe_hardware(hardware: &[DiskHardware]) -> Option<String> {
    let describe = |DiskHardware { name, serial }: &DiskHardware| match serial.is_empty() {
        true => name.clone(),
        false => format!("{name} (serial number {serial})"),
    };
    (!hardware.is_empty()).then(|| hardware.iter().map(describe).collect::<Vec<_>>().join(", "))
}

/// A whole disk that stores a disk volume, or stored it when the volume was last in use.
#[derive(Serialize, ToSchema)]
pub struct DiskDevice {
    /// The kernel's name, such as `sda`. Another disk may have it after a reboot.
    name: String,
    /// The serial number, if it is known.
    #[schema(required = true)]
    serial: Option<String>,
}

impl From<&DiskHardware> for DiskDevice {
    fn from(DiskHardware { name, serial }: &DiskHardware) -> Self {
        Self { name: name.clone(), serial: (!serial.is_empty()).then(|| serial.clone()) }
    }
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
