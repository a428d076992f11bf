//! The problems that a status can have. docs/operations/monitoring.md describes each code.

use serde::Serialize;
use utoipa::ToSchema;

/// How bad a problem or an event is, in ascending order.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Serialize, ToSchema)]
#[serde(rename_all = "SCREAMING_SNAKE_CASE")]
#[schema(as = StatusSeverity)]
pub enum Severity {
    /// Nothing needs action.
    Info,
    /// Redundancy is reduced, or a component needs attention.
    Warning,
    /// Something could not be determined, and may be critical.
    Unknown,
    /// Data or service is unavailable, or is about to be.
    Critical,
}

/// A problem of the cluster.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, ToSchema)]
#[serde(rename_all = "camelCase")]
#[schema(as = StatusProblem)]
pub struct Problem {
    /// A stable code, such as `DATANODE_DEAD`.
    #[schema(value_type = String)]
    pub code: &'static str,
    /// How bad the problem is.
    pub severity: Severity,
    /// A description for people.
    pub message: String,
    /// The command that shows more.
    #[schema(value_type = String)]
    pub command: &'static str,
    /// Whether the problem lasts until a person acts.
    pub needs_action: bool,
    /// The code of the problem that explains this one, such as `HOST_DOWN`. If it is set, the severity is `INFO`.
    #[schema(value_type = Option<String>, required = true)]
    pub caused_by: Option<&'static str>,
}

impl Problem {
    /// Lowers the problem to information that needs no action, if `condition` holds.
    pub(super) fn informational_if(self, condition: bool) -> Self {
        if condition { Self { severity: Severity::Info, needs_action: false, ..self } } else { self }
    }

    /// Marks the problem as a consequence of another. It stays in the list for programs that look for its code.
    pub(super) const fn attribute_to(&mut self, cause: &'static str) {
        self.severity = Severity::Info;
        self.needs_action = false;
        self.caused_by = Some(cause);
    }
}

/// Whether a problem lasts until a person acts. Such a problem is never `Info`, which leaves the level OK.
const ACT: bool = true;
const WAIT: bool = false;

macro_rules! codes {
    ($($name:ident $code:literal $severity:ident $needs_action:ident $command:literal;)*) => {
        /// The kind of a problem.
        #[derive(Clone, Copy, PartialEq, Eq, Debug)]
        pub enum ProblemCode {
            $(#[doc = concat!("The code `", $code, "`.")] $name,)*
        }

        impl ProblemCode {
            /// All kinds.
            pub const ALL: &'static [Self] = &[$(Self::$name),*];

            /// Returns the stable code.
            pub const fn name(self) -> &'static str {
                match self {
                    $(Self::$name => $code,)*
                }
            }

            /// Returns a problem of this kind.
            pub fn with(self, message: impl Into<String>) -> Problem {
                let (severity, needs_action, command) = match self {
                    $(Self::$name => (Severity::$severity, $needs_action, $command),)*
                };
                Problem { code: self.name(), severity, message: message.into(), command, needs_action, caused_by: None }
            }
        }
    };
}

codes! {
    OmUnreachable "OM_UNREACHABLE" Critical ACT "ozone getconf ozonemanagers";
    ScmUnreachable "SCM_UNREACHABLE" Critical ACT "ozone getconf storagecontainermanagers";
    OmNoQuorum "OM_NO_QUORUM" Critical ACT "ozone admin om roles";
    ScmNoQuorum "SCM_NO_QUORUM" Critical ACT "ozone admin scm roles";
    OmOlderState "OM_OLDER_STATE" Critical ACT "ozone admin rollback status";
    ScmOlderState "SCM_OLDER_STATE" Critical ACT "ozone admin rollback status";
    ContainersMissing "CONTAINERS_MISSING" Critical ACT "ozone admin container report";
    ContainersUnhealthy "CONTAINERS_UNHEALTHY" Critical ACT "ozone admin container report";
    SafeMode "SAFE_MODE" Critical WAIT "ozone admin safemode status";
    ClusterFull "CLUSTER_FULL" Critical ACT "ozone admin datanode usageinfo --most-used";
    ManagerDiskFull "MANAGER_DISK_FULL" Critical ACT "ozone admin status --json";
    WritesRefused "WRITES_REFUSED" Critical ACT "ozone admin datanode list";
    LdapUnavailable "LDAP_UNAVAILABLE" Critical ACT "ozone admin task list --role om";
    KmsUnavailable "KMS_UNAVAILABLE" Critical ACT "ozone admin task list";

    OmUnknown "OM_UNKNOWN" Unknown WAIT "ozone admin om roles";
    ScmUnknown "SCM_UNKNOWN" Unknown WAIT "ozone admin scm roles";
    DatanodeUnconfirmed "DATANODE_UNCONFIRMED" Unknown WAIT "ozone admin datanode list";
    CheckIncomplete "CHECK_INCOMPLETE" Unknown WAIT "ozone admin container report";

    HostDown "HOST_DOWN" Warning ACT "ozone admin host list";
    HostReplacing "HOST_REPLACING" Warning ACT "ozone admin host list";
    GatewayDown "GATEWAY_DOWN" Warning ACT "ozone admin host list";
    RoleNotStarted "ROLE_NOT_STARTED" Warning ACT "ozone admin host list";
    RoleRestarting "ROLE_RESTARTING" Warning ACT "ozone admin host list";
    ManagerOutsideGroup "MANAGER_OUTSIDE_GROUP" Warning ACT "ozone admin host list";
    UnusedDisk "UNUSED_DISK" Warning ACT "ozone config check";
    DeviceShared "DEVICE_SHARED" Warning ACT "ozone admin datanode list --json";
    DataBelowReplication "DATA_BELOW_REPLICATION" Warning ACT "ozone admin status --json";
    ReplicationUnchecked "REPLICATION_UNCHECKED" Warning WAIT "ozone admin status --json";
    ConversionFailing "CONVERSION_FAILING" Warning ACT "ozone admin status --json";
    DataUnencrypted "DATA_UNENCRYPTED" Warning ACT "ozone admin status --json";
    ConversionStalled "CONVERSION_STALLED" Warning ACT "ozone admin status --json";
    JobStopped "JOB_STOPPED" Warning ACT "ozone s3 user list";
    SnapshotMissed "SNAPSHOT_MISSED" Warning ACT "ozone admin task list";
    SiteFailing "SITE_FAILING" Warning ACT "ozone site status";
    SiteLagging "SITE_LAGGING" Warning WAIT "ozone site status";
    SiteFenced "SITE_FENCED" Warning ACT "ozone site status";
    SiteChangesKept "SITE_CHANGES_KEPT" Warning ACT "ozone site status";
    ReplicationUnwritable "REPLICATION_UNWRITABLE" Warning ACT "ozone admin datanode list";
    SettingsDiffer "SETTINGS_DIFFER" Warning ACT "ozone admin config list";
    RestartNeeded "RESTART_NEEDED" Warning ACT "ozone admin config list";
    VersionsDiffer "VERSIONS_DIFFER" Warning ACT "ozone admin upgrade status";
    UpgradeNotFinalized "UPGRADE_NOT_FINALIZED" Warning ACT "ozone admin upgrade status";
    AccessNotAccepted "ACCESS_NOT_ACCEPTED" Warning ACT "ozone admin upgrade check";
    ContainersUnderReplicated "CONTAINERS_UNDER_REPLICATED" Warning WAIT "ozone admin container report";
    ContainersMisReplicated "CONTAINERS_MIS_REPLICATED" Warning WAIT "ozone admin container report";
    RepairStopped "REPAIR_STOPPED" Warning ACT "ozone admin replicationmanager status";
    RepairBlocked "REPAIR_BLOCKED" Warning ACT "ozone admin container report";
    RepackingBlocked "REPACKING_BLOCKED" Warning ACT "ozone admin datanode usageinfo --most-used";
    DatanodeDead "DATANODE_DEAD" Warning ACT "ozone admin datanode list --node-state DEAD";
    DatanodeStale "DATANODE_STALE" Warning ACT "ozone admin datanode list --node-state STALE";
    DatanodeRefused "DATANODE_REFUSED" Warning ACT "ozone admin datanode list";
    DatanodeOlderState "DATANODE_OLDER_STATE" Warning ACT "ozone admin rollback status";
    DatanodeInMaintenance "DATANODE_IN_MAINTENANCE" Warning ACT "ozone admin datanode status maintenance";
    DiskFailed "DISK_FAILED" Warning ACT "ozone admin datanode list --nodes-with-failed-volumes";
    ScanBehind "SCAN_BEHIND" Warning ACT "ozone config show --all";
    DiskNearlyFull "DISK_NEARLY_FULL" Warning ACT "ozone admin datanode usageinfo --most-used";
    ClusterNearlyFull "CLUSTER_NEARLY_FULL" Warning ACT "ozone admin datanode usageinfo --most-used";
    ClusterFillingUp "CLUSTER_FILLING_UP" Warning ACT "ozone admin datanode usageinfo --most-used";
    PinsHoldSpace "PINS_HOLD_SPACE" Warning ACT "ozone admin backup pins";
    ManagerDiskNearlyFull "MANAGER_DISK_NEARLY_FULL" Warning ACT "ozone admin status --json";
    TaskFailing "TASK_FAILING" Warning ACT "ozone admin task list";
    LdapServerFailing "LDAP_SERVER_FAILING" Warning ACT "ozone admin task list --role om";
    RangerUnavailable "RANGER_UNAVAILABLE" Warning ACT "ozone admin task list --role om";
    OidcUnavailable "OIDC_UNAVAILABLE" Warning ACT "ozone admin task list";
    RoleDiskFull "ROLE_DISK_FULL" Warning ACT "ozone config show";
    DrainBlocked "DRAIN_BLOCKED" Warning ACT "ozone admin datanode status";
    OmMemberUnreachable "OM_MEMBER_UNREACHABLE" Warning ACT "ozone admin om roles";
    ScmMemberUnreachable "SCM_MEMBER_UNREACHABLE" Warning ACT "ozone admin scm roles";
    OmMemberLagging "OM_MEMBER_LAGGING" Warning WAIT "ozone admin om roles";
    ScmMemberLagging "SCM_MEMBER_LAGGING" Warning WAIT "ozone admin scm roles";
    OmTime "OM_TIME" Warning ACT "ozone admin om time";
    ScmTime "SCM_TIME" Warning ACT "ozone admin scm time";
    RestoreHold "RESTORE_HOLD" Warning ACT "ozone admin restore status";
    RevocationReview "REVOCATION_REVIEW" Warning ACT "ozone admin restore confirm";
    BackupOverdue "BACKUP_OVERDUE" Warning ACT "ozone admin backup list";
    BackupFailing "BACKUP_FAILING" Warning ACT "ozone admin backup list";
    BackupMissing "BACKUP_MISSING" Warning ACT "ozone config show --all";
    HttpsCertificateExpiring "HTTPS_CERTIFICATE_EXPIRING" Warning ACT "ozone config check";
    CertificateExpiring "CERTIFICATE_EXPIRING" Warning ACT "ozone admin cert list";
    GatewayCertificateBroken "GATEWAY_CERTIFICATE_BROKEN" Warning ACT "ozone config check";
    TopologyOutdated "TOPOLOGY_OUTDATED" Warning ACT "ozone admin topology";
    RequestsFailing "REQUESTS_FAILING" Warning ACT "ozone admin om status";
    NotificationsStuck "NOTIFICATIONS_STUCK" Warning ACT "ozone config show";
    NotificationsDropped "NOTIFICATIONS_DROPPED" Warning ACT "ozone config show";

    NoRedundancy "NO_REDUNDANCY" Info WAIT "ozone admin host list";
    DevicesInMemory "DEVICES_IN_MEMORY" Info WAIT "ozone admin datanode list --json";
    DevicesUnknown "DEVICES_UNKNOWN" Info WAIT "ozone admin datanode list --json";
    CorruptBlocks "CORRUPT_BLOCKS" Info WAIT "ozone admin datanode list --json";
    PlaintextClients "PLAINTEXT_CLIENTS" Info WAIT "ozone config check";
}
