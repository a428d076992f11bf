//! The state that all parts of a running SCM share: the log, the observed state of datanodes, and the command queues.

use std::collections::{BTreeSet, HashSet};
use std::sync::Arc;
use std::time::Duration;

use ozone_common::env::Env;
use ozone_common::id::{ClusterId, DatanodeId};
use ozone_common::replication::Replication;
use ozone_common::{Error, ErrorCode, Result, RetryClass};
use parking_lot::Mutex;
use tokio::sync::Semaphore;

use crate::config::Config;
use crate::execute::delete_tracker::DeleteTracker;
use crate::execute::queue::Queues;
use crate::execute::survey::Report;
use crate::leading::Leadership;
use crate::leading::Leading;
use crate::log::{SharedLog, Wakeups};
use crate::metrics::Metrics;
use crate::observe::node_health::{Health, Intervals};
use crate::observe::nodes::Nodes;
use crate::observe::replica_map::ReplicaMap;
use crate::observe::safe_mode::SafeMode;
use crate::observe::topology::Topology;
use crate::plan::placement::{Candidate, Insufficient, usable};
use crate::plan::safemode::{self, Limits};
use crate::rollback::Witnesses;
use crate::tables::container;
use crate::tables::node::{self, Node};
use crate::tables::operation;
use crate::tables::switch::Work;

/// Maximum time that safe mode waits for the containers of datanodes that have not reported.
const SAFE_MODE_PATIENCE: Duration = Duration::from_secs(30 * 60);

/// Soft state that is rebuilt from datanode reports after every start. Each member of the group builds its own from its
/// own heartbeat streams, so that any member can take over as leader immediately.
pub(crate) struct Seen {
    pub nodes: Nodes,
    pub replicas: ReplicaMap,
    pub safe_mode: SafeMode,
}

/// The effective settings of the replication manager and the balancer. An admin's latest command overrides the
/// configuration.
#[derive(Clone, Copy, PartialEq, Debug)]
pub(crate) struct Steering {
    /// Whether the replication manager runs. If it does not, no replica is created, removed or moved.
    pub repairs: bool,
    /// Whether the balancer moves replicas off datanodes that are too full.
    pub balances: bool,
    /// A datanode is too full if its disk utilization exceeds the cluster's mean by this fraction.
    pub threshold: f64,
}

/// The shared state of a running SCM.
pub(crate) struct Scm {
    pub config: Config,
    pub cluster: ClusterId,
    pub env: Env,
    pub log: SharedLog,
    pub leadership: Leadership,
    pub witnesses: Witnesses,
    pub wakeups: Arc<Wakeups>,
    /// Hold this lock only briefly, and never across an await.
    pub seen: Mutex<Seen>,
    /// LIMIT: only one part of a full report is processed at a time.
    pub full_reports: Semaphore,
    pub deletes: Mutex<DeleteTracker>,
    pub queues: Queues,
    /// The most recently loaded topology. Lock it before `observed`.
    pub topology: Mutex<Topology>,
    /// The result of the replication manager's latest scan. Lock it before `topology` and `observed`.
    pub replication: Mutex<Report>,
    pub metrics: Metrics,
    /// The boot time at which this process started. Safe mode and the wait for datanodes count from here rather than
    /// from an election, because they depend only on the reports that this process has received.
    pub started: Duration,
}

/// Converts a failed read of the SCM's tables to an error for callers. A `Corrupt` error must also be passed to
/// [`crate::log::ReplicatedLog::report_corruption`].
pub(crate) fn storage(error: ozone_kvstore::Error) -> Error {
    let code = match error {
        ozone_kvstore::Error::Corrupt { .. } => ErrorCode::Corrupt,
        _ => ErrorCode::Unavailable,
    };
    Error::new(code, format!("failed to read the SCM's tables: {error}")).with_retry(RetryClass::Same)
}

impl Scm {
    /// Returns the group's time in UTC milliseconds. Compare stored timestamps with this, not with the machine's clock.
    pub(crate) fn now_ms(&self) -> u64 {
        self.log.now_ms().unwrap_or_else(|| self.env.clock.now_ms())
    }

    pub(crate) fn new(
        config: Config,
        cluster: ClusterId,
        env: Env,
        log: SharedLog,
        wakeups: Arc<Wakeups>,
    ) -> Result<Arc<Self>> {
        let mut expected = HashSet::new();
        for container in container::scan(&*log.store(), 0).map_err(storage)? {
            let container = container.map_err(storage)?;
            if safemode::expects(&container) {
                expected.insert(container.id);
            }
        }
        let limits =
            Limits { datanodes_min: config.safemode_min_datanodes, reported_min: config.safemode_container_threshold };
        let started = env.clock.boot();
        let seen = Seen {
            nodes: Nodes::default(),
            replicas: ReplicaMap::default(),
            safe_mode: SafeMode::new(limits, expected),
        };
        let scm = Arc::new(Self {
            config,
            cluster,
            env,
            log,
            leadership: Leadership::default(),
            witnesses: Witnesses::default(),
            wakeups,
            seen: Mutex::new(seen),
            full_reports: Semaphore::new(1),
            deletes: Mutex::default(),
            queues: Queues::default(),
            topology: Mutex::default(),
            replication: Mutex::default(),
            metrics: Metrics::default(),
            started,
        });
        scm.review_safe_mode();
        Ok(scm)
    }

    pub(crate) fn intervals(&self) -> Intervals {
        Intervals { stale: self.config.stale_after.duration(), dead: self.config.dead_after.duration() }
    }

    /// Returns the datanodes that have sent no heartbeat for `dead_after` while this member was the leader.
    ///
    /// Time as a follower does not count. Otherwise, a member that the datanodes could not reach would drop all of them
    /// as soon as it became the leader.
    pub(crate) fn lost(&self, leading: Leading, now: Duration) -> Result<BTreeSet<DatanodeId>> {
        let known = node::all(&*self.log.store()).map_err(storage)?;
        let seen = self.seen.lock();
        let last_beat = |id| seen.nodes.get(id).map_or(leading.since, |node| node.last_beat.max(leading.since));
        let dead = self.intervals().dead;
        Ok(known.into_iter().map(|node| node.id).filter(|id| now.saturating_sub(last_beat(*id)) >= dead).collect())
    }

    /// Returns the datanodes that are STALE or DEAD. For a datanode that has not connected, the time without heartbeats
    /// counts from the start of this process.
    pub(crate) fn stale(&self, now: Duration) -> Result<BTreeSet<DatanodeId>> {
        let known = node::all(&*self.log.store()).map_err(storage)?;
        let seen = self.seen.lock();
        let last_beat = |id| seen.nodes.get(id).map_or(self.started, |node| node.last_beat);
        let all = known.into_iter().map(|node| node.id).chain(seen.nodes.iter().map(|(id, _)| id));
        Ok(all.filter(|id| now.saturating_sub(last_beat(*id)) >= self.intervals().stale).collect())
    }

    /// Returns the current repair settings. The read is linearizable, so it includes admin commands to earlier leaders.
    pub(crate) async fn steering(&self) -> Result<Steering> {
        self.log.read_barrier().await?;
        let store = self.log.store();
        let repair = Work::ReplicationManager.switch(&*store).map_err(storage)?;
        let balance = Work::ContainerBalancer.switch(&*store).map_err(storage)?;
        Ok(Steering {
            repairs: repair.is_none_or(|switch| switch.runs),
            balances: balance.map_or(self.config.balancer, |switch| switch.runs),
            threshold: balance.and_then(|switch| switch.threshold).unwrap_or(self.config.balancer_threshold),
        })
    }

    /// Stops safe mode from waiting for unreported containers once all datanodes have reported, or after
    /// [`SAFE_MODE_WAIT_MAX`].
    ///
    /// # Errors
    /// Fails if the tables cannot be read.
    pub(crate) fn give_up_lost_containers(&self) -> Result<()> {
        if !self.seen.lock().safe_mode.is_on() {
            return Ok(());
        }
        let is_patient = self.env.clock.boot().saturating_sub(self.started) < SAFE_MODE_PATIENCE;
        let nodes = node::all(&*self.log.store()).map_err(storage)?;
        let mut seen = self.seen.lock();
        let has_reported = |node: &Node| seen.nodes.get(node.id).is_some_and(|seen| seen.reported);
        if !is_patient || nodes.iter().all(has_reported) {
            seen.safe_mode.give_up();
        }
        Ok(())
    }

    /// Leaves safe mode if all its rules are satisfied.
    pub(crate) fn review_safe_mode(&self) {
        let now = self.env.clock.boot();
        let mut seen = self.seen.lock();
        let healthy = seen.nodes.count(Health::Healthy, now, &self.intervals());
        if seen.safe_mode.ends_now(healthy) {
            let after_ms = now.saturating_sub(self.started).as_millis() as u64;
            tracing::info!(after_ms, datanodes = healthy, "safe mode ended");
        }
        self.metrics.safe_mode.set(if seen.safe_mode.is_on() { 1.0 } else { 0.0 });
    }

    /// Returns the placement candidates: all datanodes that are in service and have registered with this process.
    pub(crate) fn candidates(&self, exclude: &[DatanodeId]) -> Result<Vec<Candidate>> {
        // Placement ignores datanodes that are being decommissioned or are in maintenance.
        let away = operation::all(&*self.log.store()).map_err(storage)?;
        let away: BTreeSet<DatanodeId> = away.into_iter().map(|(node, _)| node).collect();
        let now = self.env.clock.boot();
        let Seen { nodes, replicas, .. } = &*self.seen.lock();
        let open = |id| replicas.writable(id).len();
        let mut candidates = nodes.candidates(now, &self.intervals(), exclude, open);
        candidates.retain(|candidate| !away.contains(&candidate.id));
        Ok(candidates)
    }

    /// Returns the datanodes on which blocks can be placed now.
    ///
    /// Shortly after startup, this requires enough datanodes for all replicas, because more are probably about to
    /// register.
    pub(crate) fn usable(
        &self,
        replication: Replication,
        exclude: &[DatanodeId],
    ) -> Result<std::result::Result<Vec<Candidate>, Insufficient>> {
        let settled = self.env.clock.boot().saturating_sub(self.started) >= self.config.degraded_after.duration();
        let needed = if settled { replication.min_replicas() } else { replication.replicas() };
        let candidates = self.candidates(exclude)?;
        Ok(usable(replication, needed, self.config.min_free_space.get(), &candidates))
    }
}
