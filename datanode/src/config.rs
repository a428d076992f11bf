//! Datanode settings. The defaults run a working development node.

use std::num::NonZeroUsize;
use std::path::{Path, PathBuf};

use ozone_common::config::{ByteSize, TimeSpan, Updates, check_range, list};
use ozone_common::limits::FRAME_PAYLOAD_MAX;
use ozone_common::{Error, Result, check_ranges};
use ozone_rpc::background::TaskList;
use serde::{Deserialize, Deserializer, Serialize};

use crate::types::INDEX_BYTES_MIN;
use crate::volume::VolumeFolder;

/// LIMIT: maximum number of disk volumes per datanode.
pub(crate) const VOLUMES_MAX: usize = 64;
/// LIMIT: maximum length of the advertised host name, in bytes.
const HOST_MAX: usize = 253;
/// Valid range of the disk balancer's threshold, as a fraction of a disk volume's capacity.
const BALANCER_THRESHOLDS: std::ops::RangeInclusive<f64> = 0.01..=1.0;
/// Minimum number of in-flight bytes that a block's writer needs to keep a disk busy: two full frames.
const WINDOW_MIN: ByteSize = ByteSize(2 * FRAME_PAYLOAD_MAX as u64);

/// The `datanode` section of the settings.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct Config {
    /// Address on which clients read and write blocks. Port 0 picks a free port.
    pub data_bind: String,
    /// Address of the metrics and health endpoints.
    pub http_bind: String,
    /// Host name or IP address that clients use to reach this datanode. If empty, the IP address of `data_bind` is
    /// used, or for a wildcard address the name or address under which the SCMs reach this host.
    pub host: String,
    /// Directory for the datanode's own state, such as its identity and the SCM's latest term.
    pub data: PathBuf,
    /// Directories of the disk volumes, one per disk. If empty, the subdirectory `volume` of `data` is used. If the
    /// kernel does not report the media type, give it as a prefix: `[SSD]/data1` or `[HDD]/data2`. A disk volume that
    /// is no longer listed stays in use until `ozone admin datanode disk remove`.
    #[serde(deserialize_with = "deserialize_volumes")]
    pub volumes: Vec<VolumeFolder>,
    /// Addresses of the SCMs.
    #[serde(deserialize_with = "ozone_common::config::list::scm_addresses")]
    pub scm_addresses: Vec<String>,
    /// Space to keep free on each disk volume.
    pub reserved: ByteSize,
    /// Maximum number of client connections.
    pub connections: usize,
    /// A connection is closed after it has been idle for one to two times this duration. That ends its open blocks.
    pub idle_timeout: TimeSpan,
    /// Maximum number of open blocks per connection.
    pub open_blocks_per_connection: usize,
    /// Maximum number of received bytes per connection that are not yet written to the store.
    pub in_flight_per_connection: ByteSize,
    /// Maximum number of response bytes queued per connection until the client reads them.
    pub queued_per_connection: ByteSize,
    /// Memory for data of open blocks that is not yet written to the store, shared by all connections.
    pub open_blocks_memory: ByteSize,
    /// Memory for the block indexes of all disk volumes.
    pub index_memory: ByteSize,
    /// Whether clients and datanodes on the same host connect through a Unix socket and shared memory instead of TCP.
    pub local: bool,
    /// Maximum bandwidth for container replication, in bytes per second. Applies separately to inbound and outbound
    /// traffic. Unless it is set, it is 40MiB for each HDD and 200MiB for each SSD, but from 100MiB to 800MiB in total.
    /// With `cluster.disks`, the host's datanodes share it.
    pub copy_bandwidth: Option<ByteSize>,
    /// A disk volume is marked as failed if a read or write takes this long. It returns by itself if that access
    /// ends without an error.
    pub disk_timeout: TimeSpan,
    /// Read bandwidth per disk volume, in bytes per second, for the background scan that detects corruption. 0 disables
    /// the scan. Unless it is set, it is as high as `scan_interval` requires: from 10MiB to 100MiB on an HDD, or to
    /// 500MiB on an SSD.
    pub scan_bandwidth: Option<ByteSize>,
    /// How often each disk volume is scanned in full. The datanode reports a disk volume whose scan takes longer.
    pub scan_interval: TimeSpan,
    /// Minimum time between the starts of two metadata scans, which check the block index against the disk volume's
    /// contents.
    pub metadata_scan_interval: TimeSpan,
    /// Maximum time until compaction starts to remove the bytes of a deleted small block from its segment. A shorter
    /// time rewrites more data.
    pub compact_after: TimeSpan,
    /// Bandwidth, in bytes per second, at which the disk balancer moves replicas from fuller to emptier disk volumes of
    /// this datanode. 0 disables the disk balancer.
    pub balancer_bandwidth: ByteSize,
    /// How far a disk volume's utilization may differ from the datanode's overall utilization before the disk balancer
    /// moves replicas, as a fraction of the volume's capacity.
    pub balancer_threshold: f64,
    /// Whether connections are fully authenticated. If false, the datanode binds only to loopback addresses.
    #[serde(skip)] // Set from `security.enabled`, which all roles share.
    pub security_enabled: bool,
    /// The number of datanodes on this host, if it runs one per disk.
    #[serde(skip)] // Set from `cluster.disks`.
    pub datanodes_per_host: Option<NonZeroUsize>,
    /// The directories in which this host may have an OM or an SCM, except those inside a disk volume.
    #[serde(skip)] // Set from `om.data` and `scm.data`.
    pub manager_directories: Vec<PathBuf>,
    /// The settings of later reloads.
    #[serde(skip)]
    pub updates: Updates<Config>,
    /// The list to which the role adds its background tasks.
    #[serde(skip)]
    pub tasks: TaskList,
}

/// Reads a list of directories, each with an optional media prefix.
///
/// # Errors
/// Fails if the value is not a list of strings, or if a prefix is unknown.
pub fn deserialize_volumes<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Vec<VolumeFolder>, D::Error> {
    let parse = |text: String| VolumeFolder::try_from(text).map_err(|error| serde::de::Error::custom(error.message));
    list::strings(deserializer)?.into_iter().map(parse).collect()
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
            index_memory: ByteSize(INDEX_BYTES_MIN as u64),
            local: true,
            copy_bandwidth: None,
            disk_timeout: TimeSpan::secs(60),
            scan_bandwidth: None,
            scan_interval: TimeSpan::hours(7 * 24),
            metadata_scan_interval: TimeSpan::hours(3),
            compact_after: TimeSpan::hours(14 * 24),
            balancer_bandwidth: ByteSize::mib(10),
            balancer_threshold: 0.1,
            security_enabled: false,
            datanodes_per_host: None,
            manager_directories: Vec::new(),
            updates: Updates::default(),
            tasks: TaskList::default(),
        }
    }
}

impl Config {
    /// Validates the settings.
    ///
    /// # Errors
    /// `InvalidArgument`, with a one-line message that names the setting and its valid values.
    pub fn validate(&self) -> Result<()> {
        let check = |is_valid: bool, text: &str| {
            if is_valid { Ok(()) } else { Err(Error::invalid(format!("datanode.{text}"))) }
        };
        check(!self.scm_addresses.is_empty(), "scm_addresses: must contain at least one address")?;
        check(self.host.len() <= HOST_MAX, "host: must be at most 253 bytes long")?;
        // An IPv6 address has at least two colons.
        let is_one_host =
            !self.host.contains(['/', ',', ' ']) && !self.host.contains("]:") && self.host.matches(':').count() != 1;
        check(is_one_host, "host: must be one host name or IP address, without a scheme or a port")?;
        let is_wildcard = !self.host.is_empty() && ozone_rpc::address::is_wildcard(&self.host);
        check(!is_wildcard, "host: clients cannot connect to a wildcard address")?;
        check(self.volumes.len() <= VOLUMES_MAX, "volumes: must contain at most 64 directories")?;
        let paths = || self.volumes.iter().map(|volume| volume.path.as_path());
        let mut sorted: Vec<&Path> = paths().collect();
        sorted.sort_unstable();
        check(sorted.windows(2).all(|pair| pair[0] != pair[1]), "volumes: must not contain a directory twice")?;
        check(paths().all(|path| path != self.data), "volumes: must not contain the `data` directory itself")?;
        let is_printable = |path: &Path| path.to_str().is_some_and(|text| !text.chars().any(char::is_control));
        check(paths().all(is_printable), "volumes: paths must be UTF-8 without control characters")?;
        if let Some(bandwidth) = &self.copy_bandwidth {
            check_range("datanode.copy_bandwidth", bandwidth, ByteSize::mib(1).., "")?;
        }
        check_ranges!("datanode.", self;
            reserved: ..=ByteSize::SETTING_MAX,
            connections: 3.. => "each client needs three",
            idle_timeout: TimeSpan::secs(1)..,
            open_blocks_per_connection: 1..=65_536,
            in_flight_per_connection: WINDOW_MIN..,
            queued_per_connection: ByteSize::kib(64)..,
            open_blocks_memory: WINDOW_MIN..=ByteSize::SETTING_MAX,
            index_memory: ByteSize(INDEX_BYTES_MIN as u64)..,
            disk_timeout: TimeSpan::secs(1)..,
            compact_after: TimeSpan::mins(1)..,
            balancer_threshold: BALANCER_THRESHOLDS,
        )
    }

    /// Returns the directories of the disk volumes, or the default directory if none is configured.
    pub(crate) fn volume_folders(&self) -> Vec<VolumeFolder> {
        if self.volumes.is_empty() { vec![self.default_volume().into()] } else { self.volumes.clone() }
    }

    /// Returns the directory that is used if no disk volume is configured.
    pub(crate) fn default_volume(&self) -> PathBuf {
        self.data.join("volume")
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn folder(path: &str) -> VolumeFolder {
        PathBuf::from(path).into()
    }

    #[test]
    fn accepts_defaults_and_rejects_invalid_settings() {
        Config::default().validate().unwrap();
        let invalid_changes: [fn(&mut Config); 16] = [
            |c| c.copy_bandwidth = Some(ByteSize::kib(0)),
            |c| c.compact_after = TimeSpan::secs(59),
            |c| c.host = "h1:9859".into(),
            |c| c.host = "http://h1".into(),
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
            |c| c.index_memory = ByteSize::mib(31),
            |c| c.balancer_threshold = 0.0,
        ];
        for change in invalid_changes {
            let mut config = Config::default();
            change(&mut config);
            assert!(config.validate().unwrap_err().message.starts_with("datanode."), "{config:?}");
        }
    }

    #[test]
    fn defaults_to_one_volume_in_the_data_directory() {
        let config = Config { data: "/o/dn1".into(), ..Config::default() };
        assert_eq!(config.volume_folders(), [folder("/o/dn1/volume")]);
        let config = Config { volumes: ["/disk1", "/disk2"].map(folder).to_vec(), ..config };
        assert_eq!(config.volume_folders().len(), 2);
    }
}
