//! Settings of a datanode; the default is a working development node.

use std::path::{Path, PathBuf};

use ozone_common::config::{ByteSize, TimeSpan};
use ozone_common::limits::FRAME_PAYLOAD_MAX;
use ozone_common::{Error, Result};
use serde::{Deserialize, Serialize};

use crate::volume::VolumeFolder;

/// LIMIT: disk volumes of one datanode.
const VOLUMES_MAX: usize = 64;
/// LIMIT: length of the name under which it is reached.
const HOST_MAX: usize = 253;
/// What the disk balancer's threshold may be, as a part of a disk volume.
const BALANCER_THRESHOLDS: std::ops::RangeInclusive<f64> = 0.01..=1.0;
/// Bytes of a block on their way that a writer needs to keep a disk busy: two whole frames.
const WINDOW_MIN: u64 = 2 * FRAME_PAYLOAD_MAX as u64;

/// The section `datanode`.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct Config {
    /// Where clients read and write blocks; port 0 = any free one.
    pub data_bind: String,
    /// Where metrics and health are served.
    pub http_bind: String,
    /// Name or address under which clients reach it; empty = the address it listens on.
    pub host: String,
    /// This role's own folder: identity and the SCM's term.
    pub data: PathBuf,
    /// Folders of the disk volumes, one a disk; none = `volume` in `data`. `[SSD]/data1` and `[HDD]/data2` say what they are on where the kernel does not know.
    pub volumes: Vec<VolumeFolder>,
    /// The container manager's members.
    pub scm_addresses: Vec<String>,
    /// Space of each disk volume that stays free.
    pub reserved: ByteSize,
    /// Connections of clients.
    pub connections: usize,
    /// A connection without a request for one to two times this long is closed, which ends its open blocks.
    pub idle_timeout: TimeSpan,
    /// Blocks that one connection may have open.
    pub open_blocks_per_connection: usize,
    /// Bytes of one connection that may be on their way into the store.
    pub in_flight_per_connection: ByteSize,
    /// Bytes of answers that may wait for one connection's reader.
    pub queued_per_connection: ByteSize,
    /// Bytes of open blocks that may be on their way into the store, all connections together.
    pub open_blocks_memory: ByteSize,
    /// Whether clients and datanodes on this host reach it by a Unix socket and shared memory, rather than by TCP.
    pub local: bool,
    /// Bytes a second that copies of containers to this node may take, and as much those from it.
    pub copy_bandwidth: ByteSize,
    /// A disk volume is taken out of use once a write or read of it has gone on for so long.
    pub disk_timeout: TimeSpan,
    /// Bytes a second of each disk volume that are read to find damage before a reader does; 0 = none.
    pub scan_bandwidth: ByteSize,
    /// How often all of a disk volume is read so, where the bandwidth allows it.
    pub scan_interval: TimeSpan,
    /// From the begin of one scan of metadata to that of the next, at least: whether the block index says what the disk volume holds.
    pub metadata_scan_interval: TimeSpan,
    /// Bytes a second that are moved from fuller to emptier disk volumes of this node, where there are several; 0 = none.
    pub balancer_bandwidth: ByteSize,
    /// How much fuller or emptier than all together a disk volume may be before replicas are moved, as a part of it.
    pub balancer_threshold: f64,
    /// Whether connections are authenticated in full; without it only loopback addresses are bound.
    #[serde(skip)] // `security.enabled`, which all roles share
    pub security_enabled: bool,
}

impl Default for Config {
    fn default() -> Self {
        Self {
            data_bind: "127.0.0.1:9859".into(),
            http_bind: "127.0.0.1:9882".into(),
            host: String::new(),
            data: PathBuf::from("datanode"),
            volumes: Vec::new(),
            scm_addresses: vec!["127.0.0.1:9860".into()],
            reserved: ByteSize::mib(64),
            connections: 16_384,
            idle_timeout: TimeSpan::hours(1),
            open_blocks_per_connection: 16_384,
            in_flight_per_connection: ByteSize::mib(32),
            queued_per_connection: ByteSize::mib(8),
            open_blocks_memory: ByteSize::mib(128),
            local: true,
            copy_bandwidth: ByteSize::mib(100),
            disk_timeout: TimeSpan::secs(60),
            scan_bandwidth: ByteSize::mib(10),
            scan_interval: TimeSpan::hours(7 * 24),
            metadata_scan_interval: TimeSpan::hours(3),
            balancer_bandwidth: ByteSize::mib(10),
            balancer_threshold: 0.1,
            security_enabled: false,
        }
    }
}

impl Config {
    /// Checks the settings as a whole.
    ///
    /// # Errors
    /// `InvalidArgument`: one line that names the setting and what would be right.
    pub fn validate(&self) -> Result<()> {
        let check =
            |holds: bool, text: &str| if holds { Ok(()) } else { Err(Error::invalid(format!("datanode.{text}"))) };
        check(!self.scm_addresses.is_empty(), "scm_addresses: at least one address is needed")?;
        check(self.host.len() <= HOST_MAX, "host: a name has at most 253 bytes")?;
        check(self.volumes.len() <= VOLUMES_MAX, "volumes: at most 64 are possible")?;
        let paths = || self.volumes.iter().map(|volume| volume.path.as_path());
        let mut sorted: Vec<&Path> = paths().collect();
        sorted.sort_unstable();
        check(sorted.windows(2).all(|pair| pair[0] != pair[1]), "volumes: each folder can be named once only")?;
        check(paths().all(|path| path != self.data), "volumes: `data` itself cannot be a disk volume")?;
        let printable = |path: &Path| path.to_str().is_some_and(|text| !text.chars().any(char::is_control));
        check(paths().all(printable), "volumes: a folder's name must be UTF-8 without control characters")?;
        check(self.copy_bandwidth.get() >= 1 << 20, "copy_bandwidth: at least 1MiB is needed")?;
        check(self.disk_timeout.as_millis() >= 1000, "disk_timeout: at least 1s is needed")?;
        check(BALANCER_THRESHOLDS.contains(&self.balancer_threshold), "balancer_threshold: 0.01 to 1")?;
        check(self.connections > 0, "connections: at least 1 is needed")?;
        check((1..=65_536).contains(&self.open_blocks_per_connection), "open_blocks_per_connection: 1 to 65536")?;
        check(self.idle_timeout.as_millis() >= 1000, "idle_timeout: at least 1s is needed")?;
        check(self.in_flight_per_connection.get() >= WINDOW_MIN, "in_flight_per_connection: at least 8MiB are needed")?;
        check(self.queued_per_connection.get() >= 64 << 10, "queued_per_connection: at least 64KiB are needed")?;
        check(self.open_blocks_memory.get() >= WINDOW_MIN, "open_blocks_memory: at least 8MiB are needed")
    }

    /// Folders of the disk volumes.
    pub(crate) fn volume_folders(&self) -> Vec<VolumeFolder> {
        if self.volumes.is_empty() { vec![self.data.join("volume").into()] } else { self.volumes.clone() }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn folder(path: &str) -> VolumeFolder {
        PathBuf::from(path).into()
    }

    #[test]
    fn the_default_is_valid_and_each_bound_is_checked() {
        Config::default().validate().unwrap();
        let broken: [fn(&mut Config); 11] = [
            |c| c.scm_addresses.clear(),
            |c| c.host = "x".repeat(254),
            |c| c.volumes = ["/a", "/b", "/a"].map(folder).to_vec(),
            |c| c.volumes = vec![c.data.clone().into()],
            |c| c.volumes = vec![folder("/a\nvolume")],
            |c| c.volumes = (0..65).map(|n| folder(&format!("/{n}"))).collect(),
            |c| c.open_blocks_per_connection = 0,
            |c| c.in_flight_per_connection = ByteSize::mib(4),
            |c| c.queued_per_connection = ByteSize::kib(1),
            |c| c.open_blocks_memory = ByteSize::mib(4),
            |c| c.balancer_threshold = 0.0,
        ];
        for change in broken {
            let mut config = Config::default();
            change(&mut config);
            assert!(config.validate().unwrap_err().message.starts_with("datanode."), "{config:?}");
        }
    }

    #[test]
    fn without_volumes_there_is_one_in_the_data_folder() {
        let config = Config { data: "/o/dn1".into(), ..Config::default() };
        assert_eq!(config.volume_folders(), [folder("/o/dn1/volume")]);
        let config = Config { volumes: ["/disk1", "/disk2"].map(folder).to_vec(), ..config };
        assert_eq!(config.volume_folders().len(), 2);
    }
}
