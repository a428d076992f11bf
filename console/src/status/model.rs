//! The status of a cluster. Its JSON form is the output of `ozone admin status --json` and of the API.

use serde::Serialize;
use utoipa::ToSchema;

use super::problem::Problem;
use crate::time::Time;

/// The health of a cluster. A part that could not be determined is null.
#[derive(Clone, Debug, Serialize, ToSchema)]
#[schema(as = ClusterStatus)]
pub struct Status {
    /// When the cluster was queried.
    pub time: Time,
    /// The severity of the worst problem.
    pub level: Level,
    /// The failures that the cluster survives now.
    pub survives: Survival,
    /// Whether the data is readable and has the redundancy that was requested.
    pub data: DataVerdict,
    /// The problems, worst first.
    pub problems: Vec<Problem>,
    /// The containers by health, as of their last check.
    #[schema(required = true)]
    pub containers: Option<ContainerTotals>,
    /// The repair of under-replicated containers. Null if there are none.
    #[schema(required = true)]
    pub repair: Option<RepairStatus>,
    /// The datanodes that are being decommissioned or are entering maintenance.
    pub drains: Vec<DrainStatus>,
    /// The moves that spread data over more disks, hosts or racks. Null if there are none.
    #[schema(required = true)]
    pub spreading: Option<SpreadStatus>,
    /// The buckets that are being converted to another replication, at most 100.
    pub conversions: Vec<ConversionStatus>,
    /// The buckets that are replicated to or from another site.
    pub sites: Vec<super::SiteStatus>,
    /// The space of the datanodes.
    #[schema(required = true)]
    pub capacity: Option<CapacityStatus>,
    /// What the used space is used for.
    #[schema(required = true)]
    pub space: Option<SpaceStatus>,
    /// The hosts by state.
    #[schema(required = true)]
    pub hosts: Option<HostTotals>,
    /// The datanodes by health.
    #[schema(required = true)]
    pub datanodes: Option<DatanodeTotals>,
    /// The Ozone Managers.
    pub om: GroupStatus,
    /// The Storage Container Managers.
    pub scm: GroupStatus,
    /// The gateways that have reported in the last 10 seconds.
    pub gateways: Vec<GatewayStatus>,
}

/// The overall result, with the meanings of a Nagios check.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, ToSchema)]
#[serde(rename_all = "SCREAMING_SNAKE_CASE")]
#[schema(as = StatusLevel)]
pub enum Level {
    /// Nothing needs action. Any problems have the severity `INFO`.
    Ok,
    /// Redundancy is reduced, or a component needs attention.
    Warning,
    /// Data or service is unavailable, or is about to be.
    Critical,
    /// Nothing is known to be critical, but something could not be determined.
    Unknown,
}

/// The widest failure after which all data stays readable and both groups of managers keep a quorum. A value that
/// could not be determined is null.
#[derive(Clone, Debug, Serialize, ToSchema)]
pub struct Survival {
    /// The lower of the next two.
    #[schema(required = true)]
    pub overall: Option<FailureDomain>,
    /// For the stored data, or for new data if none is stored.
    #[schema(required = true)]
    pub data: Option<FailureDomain>,
    /// For the OM and the SCM.
    #[schema(required = true)]
    pub metadata: Option<FailureDomain>,
    /// How many domains of the kind `overall` may fail at once.
    #[schema(required = true)]
    pub count: Option<u32>,
    /// The same for people.
    pub summary: String,
}

/// Something that fails as a whole.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, ToSchema)]
#[serde(rename_all = "SCREAMING_SNAKE_CASE")]
pub enum FailureDomain {
    /// Not even one disk may fail.
    Nothing,
    /// Any disk.
    Disk,
    /// Any host.
    Host,
    /// Any rack.
    Rack,
}

/// Whether the data is readable and has the redundancy that was requested.
#[derive(Clone, Debug, Serialize, ToSchema)]
pub struct DataVerdict {
    /// The verdict.
    pub state: DataState,
    /// The verdict and its reason in one sentence.
    pub summary: String,
}

/// The state of the stored data.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, ToSchema)]
#[serde(rename_all = "SCREAMING_SNAKE_CASE")]
pub enum DataState {
    /// All data is readable and has the redundancy that was requested for it.
    Safe,
    /// All data is readable, but some has less redundancy.
    Degraded,
    /// Some data cannot be read.
    Unavailable,
    /// The available knowledge is incomplete or outdated.
    Unknown,
}

/// The number of containers by health.
#[derive(Clone, Debug, Serialize, ToSchema)]
#[serde(rename_all = "camelCase")]
pub struct ContainerTotals {
    /// All containers, except deleted ones. It is the sum of the next five numbers.
    pub total: u64,
    /// Containers with all their replicas.
    pub healthy: u64,
    /// Readable containers with too few replicas.
    pub under_replicated: u64,
    /// Containers with too many replicas.
    pub over_replicated: u64,
    /// Containers that may have lost blocks.
    pub unhealthy: u64,
    /// Containers that cannot be read.
    pub missing: u64,
    /// Containers with too many replicas in one rack or on one machine.
    pub mis_replicated: u64,
    /// Containers that are not closed yet.
    pub open: u64,
}

/// The repair of all under-replicated containers.
#[derive(Clone, Debug, Serialize, ToSchema)]
#[serde(rename_all = "camelCase")]
pub struct RepairStatus {
    /// Whether the repair makes progress.
    pub state: RepairState,
    /// The state and its reason in one sentence.
    pub summary: String,
    /// Since when containers have been under-replicated.
    pub since: Time,
    /// The number of under-replicated containers.
    pub containers_left: u64,
    /// The size of one replica of each, in total.
    pub bytes_left: u64,
    /// The highest value of `containersLeft` that the SCM's leader has seen during this repair.
    pub containers_at_peak: u64,
    /// The highest value of `bytesLeft`.
    pub bytes_at_peak: u64,
    /// The number of replicas that are being copied.
    pub copying: u32,
    /// An estimate from the speed so far. Null unless the repair is running and has made progress.
    #[schema(required = true)]
    pub seconds_left: Option<u64>,
}

/// Whether a repair makes progress.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, ToSchema)]
#[serde(rename_all = "SCREAMING_SNAKE_CASE")]
pub enum RepairState {
    /// Replicas are being copied.
    Running,
    /// The repair will continue without help.
    Waiting,
    /// The repair cannot continue until an admin acts.
    Blocked,
    /// An admin has stopped the replication manager.
    Stopped,
}

/// A datanode that is leaving service.
#[derive(Clone, Debug, Serialize, ToSchema)]
#[serde(rename_all = "camelCase")]
pub struct DrainStatus {
    /// The datanode's ID.
    pub id: String,
    /// Its host and port.
    pub address: String,
    /// `DECOMMISSIONING` or `ENTERING_MAINTENANCE`.
    pub operation: String,
    /// The number of containers that still need the datanode.
    pub containers_left: u32,
    /// The highest value of `containersLeft`.
    pub containers_at_peak: u32,
    /// The size of those containers.
    pub bytes_left: u64,
    /// The highest value of `bytesLeft`.
    pub bytes_at_peak: u64,
}

/// The containers that wait for a move to other disks, hosts, racks or media.
#[derive(Clone, Copy, Debug, Serialize, ToSchema)]
#[serde(rename_all = "camelCase")]
pub struct SpreadStatus {
    /// Their number.
    pub containers_left: u64,
    /// The size of the replicas that have to move.
    pub bytes_left: u64,
    /// The highest value of `bytesLeft`.
    pub bytes_at_peak: u64,
}

/// The conversion of a bucket's objects and their versions. Sizes are before replication.
#[derive(Clone, Debug, Serialize, ToSchema)]
#[serde(rename_all = "camelCase")]
pub struct ConversionStatus {
    /// The bucket, as `/VOLUME/BUCKET`.
    pub bucket: String,
    /// The new replication.
    pub replication: String,
    /// The number of converted objects.
    pub objects_done: u64,
    /// The number of objects that are not converted yet.
    pub objects_left: u64,
    /// The size of the converted objects.
    pub bytes_done: u64,
    /// The size of the others.
    pub bytes_left: u64,
}

/// The space for objects that have the default replication.
#[derive(Clone, Debug, Serialize, ToSchema)]
pub struct UsableSpace {
    /// That replication.
    pub replication: String,
    /// The size of the objects that empty disks would hold.
    pub total: u64,
    /// The size of the objects that still fit.
    pub available: u64,
}

/// The number of hosts by state.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, ToSchema)]
pub struct HostTotals {
    /// All hosts, including those that may be off because they are drained, in maintenance or being replaced.
    pub total: u64,
    /// Hosts on which a role runs.
    pub up: u64,
    /// Hosts that should run, but on which no role does.
    pub down: u64,
}

/// The raw space of the datanodes that are in service and not dead.
#[derive(Clone, Debug, Serialize, ToSchema)]
#[serde(rename_all = "camelCase")]
pub struct CapacityStatus {
    /// The size of their working disks.
    pub total: u64,
    /// The space that replicas use. Other files on the same disks are not included.
    pub used: u64,
    /// The free space.
    pub available: u64,
    /// The space before replication.
    #[schema(required = true)]
    pub usable: Option<UsableSpace>,
    /// The datanode with the smallest share of free space.
    #[schema(required = true)]
    pub fullest: Option<FullestDatanode>,
    /// When the cluster is full at the growth of the last week. Null if that is unknown or over ten years away.
    #[schema(required = true)]
    pub full_in_days: Option<u64>,
}

/// The used space by what it is used for, in bytes with all replicas and parity. Apart from `saved`, the figures add up
/// to the capacity's `used`, or to more if objects are stored inline or replicas are missing.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, ToSchema)]
pub struct SpaceStatus {
    /// Current keys.
    pub live: u64,
    /// Noncurrent versions.
    pub versions: u64,
    /// Data that only snapshots retain.
    pub snapshots: u64,
    /// Deleted data that only the pins of backups retain.
    pub pins: u64,
    /// The parts of unfinished multipart uploads.
    pub uploads: u64,
    /// Deleted data that waits for its deletion from the datanodes, or for compaction.
    pub reclaimable: u64,
    /// The rest, such as writes in progress, surplus replicas, and small blocks that wait for packing or repacking.
    pub other: u64,
    /// The space that copies and restores would take in addition if they did not share the blocks of their sources.
    pub saved: u64,
}

/// A datanode and its space.
#[derive(Clone, Debug, Serialize, ToSchema)]
pub struct FullestDatanode {
    /// The datanode's ID.
    pub id: String,
    /// Its host and port.
    pub address: String,
    /// The size of its working disks.
    pub total: u64,
    /// Their free space.
    pub available: u64,
}

/// The number of datanodes by health.
#[derive(Clone, Debug, Serialize, ToSchema)]
#[serde(rename_all = "camelCase")]
pub struct DatanodeTotals {
    /// All datanodes. It is the sum of the next four numbers.
    pub total: u64,
    /// Datanodes whose heartbeats arrive.
    pub healthy: u64,
    /// Datanodes that have missed heartbeats.
    pub stale: u64,
    /// Datanodes whose replicas count as lost.
    pub dead: u64,
    /// Datanodes that are decommissioned or in maintenance, whatever their health.
    pub out_of_service: u64,
    /// The healthy datanodes that store nothing, because all their disks have failed or are missing.
    pub without_disk: u64,
    /// The disks of the datanodes that are not out of service.
    pub disks: u64,
    /// Those of them that have failed or are missing.
    pub failed_disks: u64,
}

/// A group of managers.
#[derive(Clone, Debug, Serialize, ToSchema)]
#[serde(rename_all = "camelCase")]
#[schema(as = ManagerGroupStatus)]
pub struct GroupStatus {
    /// Whether the group is known to have a leader with a quorum.
    pub has_quorum: bool,
    /// The members, or the configured addresses if no member responded.
    pub members: Vec<ManagerStatus>,
}

/// A member of a group of managers.
#[derive(Clone, Debug, Serialize, ToSchema)]
#[schema(as = ManagerMemberStatus)]
pub struct ManagerStatus {
    /// Its host and port.
    pub address: String,
    /// `LEADER`, `FOLLOWER`, `LISTENER` or `UNKNOWN`.
    #[schema(value_type = String)]
    pub role: &'static str,
    /// `HEALTHY`, `LAGGING` or `UNREACHABLE`.
    pub health: String,
    /// The software version that it last reported.
    #[schema(required = true)]
    pub version: Option<String>,
    /// The file system that holds its state.
    #[schema(required = true)]
    pub disk: Option<DiskSpace>,
}

/// The space of a file system.
#[derive(Clone, Copy, Debug, Serialize, ToSchema)]
#[schema(as = ManagerDiskSpace)]
pub struct DiskSpace {
    /// Its size.
    pub total: u64,
    /// Its free space.
    pub available: u64,
}

/// A running gateway.
#[derive(Clone, Debug, Serialize, ToSchema)]
pub struct GatewayStatus {
    /// `s3` or `fs`.
    pub role: String,
    /// The IP address from which it reports, and the port on which it serves clients.
    pub address: String,
    /// Its software version.
    pub version: String,
}
