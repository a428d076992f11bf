//! Settings of the SCM.

use std::ops::RangeInclusive;
use std::path::PathBuf;

use ozone_common::config::{ByteSize, TimeSpan, Updates};
use ozone_common::{Error, Result, check_ranges};
use ozone_consensus::network::{StartMode, check_address};
use ozone_proto::scm::v1::AuthoritySeed;
use ozone_rpc::address::MemberAddress;
use ozone_rpc::background::TaskList;
use ozone_rpc::local_trust::LocalTrust;
use serde::{Deserialize, Serialize};

/// Valid range of the balancer's threshold, as a fraction of disk capacity.
pub const BALANCER_THRESHOLDS: RangeInclusive<f64> = 0.01..=1.0;

/// Settings of the SCM.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct Config {
    /// Data directory of the SCM. It contains the SCM's identity, Raft log and tables.
    pub data: PathBuf,
    /// Users who may run admin commands that change the SCM's state or the membership of its group.
    #[serde(deserialize_with = "ozone_common::config::list::names")]
    pub admins: Vec<String>,
    /// Advertised addresses of the SCMs in the group, which they use to find each other. A single SCM needs none.
    #[serde(deserialize_with = "ozone_common::config::list::scm_addresses")]
    pub members: Vec<String>,
    /// gRPC listen address for the OM, datanodes and admins. Port 0 selects a free port.
    pub rpc_bind: String,
    /// Host name or IP address at which other hosts reach this SCM. If empty, the host of `rpc_bind` is used.
    pub host: String,
    /// HTTP listen address for metrics and health checks.
    pub http_bind: String,
    /// Whether an SCM with an empty data directory creates a new group or joins an existing one.
    #[serde(skip)] // set by a command-line flag
    pub beginning: StartMode,
    /// Whether all connections are authenticated. If false, the SCM listens only on loopback addresses.
    #[serde(skip)] // set from `security.enabled`, which all roles share
    pub security_enabled: bool,
    /// The Unix users and host names that are trusted without a credential.
    #[serde(skip)] // Set from the section `security` when the role starts.
    pub local_trust: LocalTrust,
    /// The initial roots and keys, if the cluster uses certificates. The leader imports what its tables lack.
    #[serde(skip)] // read from the certificate directory
    pub seed: Option<AuthoritySeed>,
    /// The names that the HTTPS certificates of each role may have on any host.
    #[serde(skip)] // Set from the other sections when the role starts.
    pub https_names: Vec<(ozone_rpc::pki::CertificateRole, String)>,
    /// Directory with the private files `datanode` and `host`, each with a random text of at least 32 characters. A
    /// host that has one in `--join-secret-file` joins as it would with a join token for that role, at any time.
    pub join_secrets: Option<PathBuf>,
    /// Lifetime of a node's certificate. Nodes renew their certificates after a third of this time.
    pub certificate_lifetime: TimeSpan,
    /// Default lifetime of an admin's certificate.
    pub admin_certificate_lifetime: TimeSpan,
    /// Interval at which the keys that sign tokens and sessions are rotated.
    pub key_rotation_interval: TimeSpan,
    /// How long such a key still verifies after its rotation. It must exceed the lifetime of every token and session,
    /// including `om.grant_ttl`.
    pub key_retention: TimeSpan,
    /// Maximum time that a rotation waits for a node to acknowledge the new key or root.
    pub rotation_grace: TimeSpan,
    /// Total memory for the block cache and write buffers of the SCM's tables.
    pub cache: ByteSize,
    /// Disk space that is reserved so that deletes still work when the disk is full.
    pub disk_reserve: ByteSize,
    /// Interval between two heartbeats of a datanode.
    pub heartbeat: TimeSpan,
    /// Time without heartbeats after which a datanode is STALE and receives no new containers or blocks.
    pub stale_after: TimeSpan,
    /// Time without heartbeats after which a datanode is DEAD and its replicas count as lost.
    pub dead_after: TimeSpan,
    /// How long repair waits for a rack, or a host with several datanodes, of which most datanodes are offline. It does
    /// not wait with a container that could not survive another failure. A time up to `dead_after` turns the wait off.
    pub rack_dead_after: TimeSpan,
    /// How long placement avoids a datanode after a writer reported a failure on it, if enough others are available.
    pub suspect_for: TimeSpan,
    /// Size at which a container is full and accepts no more blocks.
    pub container_size: ByteSize,
    /// Minimum number of open containers for each replication setting. Clusters with many disks open more.
    pub open_containers: usize,
    /// Time after a container's last block was allocated at which the container is closed, even if some of its blocks
    /// are still unwritten. Must be longer than the TTL of the OM's grants.
    pub allocated_close_after: TimeSpan,
    /// Minimum free space that a datanode needs to receive a new container.
    pub min_free_space: ByteSize,
    /// How long the SCM waits after startup for enough datanodes to place all replicas. After this time, it opens
    /// containers with fewer replicas if necessary.
    pub degraded_after: TimeSpan,
    /// File that maps datanodes to racks, with one `NAME /RACK [MACHINE]` entry per line. It is reloaded when it
    /// changes.
    pub topology_table: Option<PathBuf>,
    /// Alternative to `topology_table`: a program that takes datanode names as arguments and prints `/RACK [MACHINE]`
    /// for each.
    pub topology_script: Option<PathBuf>,
    /// Whether the container balancer moves replicas from fuller to emptier datanodes. `ozone admin containerbalancer`
    /// overrides this setting.
    pub balancer: bool,
    /// The balancer moves replicas off a datanode whose disk utilization exceeds the cluster's mean by this fraction
    /// (0.01 to 1).
    pub balancer_threshold: f64,
    /// Delay before a closed container with small keys of erasure-coded buckets is packed. Until then the keys are
    /// stored as full replicas. Afterwards they have the same storage overhead as the bucket's other keys.
    pub pack_after: TimeSpan,
    /// Maximum time until a packed container with a deleted block is packed again, which removes the block's bytes. A
    /// shorter time rewrites more data.
    pub repack_after: TimeSpan,
    /// Interval between two runs of the replication manager. Each run checks the replicas of the containers that
    /// changed, and of the next 10,000 containers in rotation.
    pub replication_interval: TimeSpan,
    /// Maximum number of concurrent replication tasks in the cluster.
    pub replication_tasks_max: usize,
    /// Maximum number of concurrent replication tasks between one rack and the other racks.
    pub rack_replication_tasks_max: usize,
    /// Minimum number of registered datanodes for the SCM to leave safe mode.
    pub safemode_min_datanodes: usize,
    /// Fraction of the containers (0 to 1) that must have a reported replica for the SCM to leave safe mode.
    pub safemode_container_threshold: f64,
    /// Validates the changes of the cluster settings.
    #[serde(skip)]
    pub settings_check: crate::SettingsCheck,
    /// The settings of later reloads.
    #[serde(skip)]
    pub updates: Updates<Config>,
    /// The list to which the role adds its background tasks.
    #[serde(skip)]
    pub tasks: TaskList,
}

impl Default for Config {
    fn default() -> Self {
        Self {
            data: PathBuf::from("scm"),
            admins: vec!["root".into()],
            members: Vec::new(),
            rpc_bind: "127.0.0.1:9860".into(),
            host: String::new(),
            http_bind: "127.0.0.1:9876".into(),
            beginning: StartMode::default(),
            security_enabled: false,
            local_trust: LocalTrust::default(),
            seed: None,
            https_names: Vec::new(),
            join_secrets: None,
            certificate_lifetime: TimeSpan::hours(30 * 24),
            admin_certificate_lifetime: TimeSpan::hours(365 * 24),
            key_rotation_interval: TimeSpan::hours(24),
            key_retention: TimeSpan::hours(13),
            rotation_grace: TimeSpan::mins(1),
            cache: ByteSize::mib(32),
            disk_reserve: ByteSize::mib(32),
            heartbeat: TimeSpan::secs(1),
            stale_after: TimeSpan::secs(15),
            dead_after: TimeSpan::mins(5),
            rack_dead_after: TimeSpan::mins(30),
            suspect_for: TimeSpan::secs(10),
            container_size: ByteSize::gib(5),
            open_containers: 2,
            allocated_close_after: TimeSpan::mins(30),
            min_free_space: ByteSize::mib(64),
            degraded_after: TimeSpan::secs(3),
            topology_table: None,
            topology_script: None,
            balancer: true,
            balancer_threshold: 0.1,
            pack_after: TimeSpan::mins(60),
            repack_after: TimeSpan::hours(14 * 24),
            replication_interval: TimeSpan::secs(1),
            replication_tasks_max: 10_000,
            rack_replication_tasks_max: 500,
            safemode_min_datanodes: 1,
            safemode_container_threshold: 0.99,
            settings_check: crate::SettingsCheck::default(),
            updates: Updates::default(),
            tasks: TaskList::default(),
        }
    }
}

impl Config {
    /// Returns the address at which other hosts reach this SCM, as far as the settings determine it.
    pub fn advertised_address(&self) -> String {
        self.member_address().configured()
    }

    pub(crate) fn member_address(&self) -> MemberAddress<'_> {
        MemberAddress { host: &self.host, bind: &self.rpc_bind, members: &self.members }
    }

    /// Validates the settings and their combinations.
    ///
    /// # Errors
    /// `InvalidArgument` with a one-line message that names the invalid setting.
    pub fn validate(&self) -> Result<()> {
        check_address("scm", self.member_address())?;
        check_ranges!("scm.", self;
            certificate_lifetime: TimeSpan::secs(3)..,
            admin_certificate_lifetime: TimeSpan::secs(3)..,
            key_rotation_interval: TimeSpan::secs(1)..,
            key_retention: TimeSpan::mins(1)..,
            rotation_grace: TimeSpan::secs(1)..,
            cache: ByteSize::mib(4)..,
            disk_reserve: ..=ByteSize::SETTING_MAX,
            heartbeat: TimeSpan::millis(1)..,
            stale_after: TimeSpan::millis(60).. => "a datanode sends at most one heartbeat in 20ms",
            container_size: ByteSize::mib(1)..,
            open_containers: 1..=64,
            min_free_space: ..=ByteSize::SETTING_MAX,
            balancer_threshold: BALANCER_THRESHOLDS,
            replication_interval: TimeSpan::millis(1)..,
            replication_tasks_max: 1..,
            rack_replication_tasks_max: 1..,
            safemode_container_threshold: 0.0..=1.0,
        )?;
        let Self { heartbeat, stale_after, dead_after, .. } = *self;
        let conflict = if stale_after.as_millis() < 3 * heartbeat.as_millis() {
            format!("scm.stale_after: must be at least 3 times scm.heartbeat ({heartbeat})")
        } else if dead_after <= stale_after {
            format!("scm.dead_after: must be longer than scm.stale_after ({stale_after})")
        } else if self.topology_table.is_some() && self.topology_script.is_some() {
            "scm.topology_table and scm.topology_script cannot both be set".to_owned()
        } else {
            return Ok(());
        };
        Err(Error::invalid(conflict))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn accepts_defaults_and_rejects_invalid_settings() {
        Config::default().validate().unwrap();
        let invalid_changes: [fn(&mut Config); 14] = [
            |c| c.certificate_lifetime = TimeSpan::secs(2),
            |c| c.key_rotation_interval = TimeSpan::millis(0),
            |c| c.key_retention = TimeSpan::secs(59),
            |c| c.rotation_grace = TimeSpan::millis(0),
            |c| c.heartbeat = TimeSpan::millis(0),
            |c| c.stale_after = TimeSpan::millis(2_999),
            |c| c.dead_after = c.stale_after,
            |c| c.container_size = ByteSize::kib(1),
            |c| c.open_containers = 0,
            |c| c.rack_replication_tasks_max = 0,
            |c| c.safemode_container_threshold = f64::NAN,
            |c| c.balancer_threshold = 0.0,
            |c| (c.topology_table, c.topology_script) = (Some("a".into()), Some("b".into())),
            |c| c.cache = ByteSize::kib(1),
        ];
        for change in invalid_changes {
            let mut config = Config::default();
            change(&mut config);
            assert!(config.validate().unwrap_err().message.starts_with("scm."));
        }
    }
}
