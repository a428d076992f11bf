//! What the SCM collects for `ozone admin status` and the console (docs/operations/monitoring.md).
//!
//! `overview` answers from the last health check and the datanodes' reports. `activity` keeps the roles' request rates
//! in memory. `recorder` stores events, which `events` derives, and capacity samples in the replicated tables.

pub(crate) mod activity;
pub(crate) mod audit;
pub(crate) mod audit_logs;
mod backups;
mod events;
pub(crate) mod overview;
pub(crate) mod progress;
pub(crate) mod recorder;
pub(crate) mod refusals;
pub(crate) mod settings;
pub(crate) mod tasks;
pub(crate) mod tolerance;

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::time::Duration;

use ozone_common::id::DatanodeId;
use ozone_common::replication::Replication;
use parking_lot::Mutex;

use crate::scm::Scm;

/// Observations that serve only the status. They are soft state, and each lock is held only briefly.
#[derive(Default)]
pub(crate) struct Observations {
    pub activity: Mutex<activity::Reports>,
    pub audit: Mutex<audit::Relay>,
    /// The term and the address of the last OM that called as the leader.
    pub om_leader: Mutex<(u64, Option<IpAddr>)>,
    /// The boot time of the last failed allocation for each bucket replication. LIMIT: there are about 50 of those.
    pub refused_allocations: Mutex<BTreeMap<Replication, Duration>>,
    /// The setting `om.replication` of the last OM that called as the leader.
    pub default_replication: Mutex<Option<Replication>>,
    /// See [`ozone_proto::scm::v1::Overview::repack_obstacles`].
    pub repack_obstacles: Mutex<Vec<String>>,
    pub refusals: Mutex<refusals::Refusals>,
    /// What the backup schedule beside this SCM knows.
    pub backups: Mutex<ozone_proto::scm::v1::BackupList>,
}

impl Observations {
    /// Records that the OM at `address` leads in `term`. A follower passes 0.
    pub fn saw_om_leader(&self, term: u64, address: Option<IpAddr>) {
        if term != 0 {
            *self.om_leader.lock() = (term, address);
        }
    }
}

/// The state that a health check was based on. The check's report is outdated once that state changes.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) struct CheckBasis {
    pub term: u64,
    /// The boot time at which the check began.
    pub at: Duration,
    /// The datanodes that were STALE or DEAD.
    pub stale: BTreeSet<DatanodeId>,
    /// The result of [`reporting_datanodes`].
    pub reporting: BTreeSet<DatanodeId>,
}

/// Returns the datanodes that are connected and have reported all their replicas.
pub(crate) fn reporting_datanodes(scm: &Scm) -> BTreeSet<DatanodeId> {
    scm.observed.lock().nodes.iter().filter(|(_, node)| node.is_report_current).map(|(id, _)| id).collect()
}
