//! What all parts of a running SCM share: the log, what was seen, the queues.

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

/// After so long in safe mode datanodes that were not heard of are not waited for any more.
const SAFE_MODE_PATIENCE: Duration = Duration::from_secs(30 * 60);

/// Soft state: rebuilt from reports after every start. Every member of the group has its own, from its own streams, so that each can lead at once.
pub(crate) struct Seen {
    pub nodes: Nodes,
    pub replicas: ReplicaMap,
    pub safe_mode: SafeMode,
}

/// What the leader does by itself, as admins said last and otherwise the settings.
#[derive(Clone, Copy, PartialEq, Debug)]
pub(crate) struct Steering {
    /// Whether replicas are copied, removed and moved at all.
    pub repairs: bool,
    /// Whether some are moved because their node is too full,
    pub balances: bool,
    /// which it is where more than the mean and this part of its disks is taken.
    pub threshold: f64,
}

pub(crate) struct Scm {
    pub config: Config,
    pub cluster: ClusterId,
    pub env: Env,
    pub log: SharedLog,
    pub leadership: Leadership,
    pub witnesses: Witnesses,
    pub wakeups: Arc<Wakeups>,
    /// Short critical sections; never held across an await.
    pub seen: Mutex<Seen>,
    /// LIMIT: one part of a full report is taken in at a time.
    pub full_reports: Semaphore,
    pub deletes: Mutex<DeleteTracker>,
    pub queues: Queues,
    /// As admins said last. Locked before `seen` by whoever takes both.
    pub topology: Mutex<Topology>,
    /// As of the last look at all containers. Locked before both.
    pub replication: Mutex<Report>,
    pub metrics: Metrics,
    /// Boot time of the start of this process: safe mode and the wait for datanodes are about what it has heard of, whoever led meanwhile.
    pub started: Duration,
}

/// The state machine's storage failed under a read. `Corrupt` is to be told to the log ([`crate::log::ReplicatedLog::report_damage`]).
pub(crate) fn storage(error: ozone_kvstore::Error) -> Error {
    let code = match error {
        ozone_kvstore::Error::Corrupt { .. } => ErrorCode::Corrupt,
        _ => ErrorCode::Unavailable,
    };
    Error::new(code, format!("the SCM's tables: {error}")).with_retry(RetryClass::Same)
}

impl Scm {
    /// Returns the group's date. Whatever is compared with a time in the rows uses it, not the machine's clock.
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

    /// Nodes that this member, while it led, heard nothing of for as long as makes them DEAD. What it missed as a follower does not count: a member that
    /// datanodes could not reach must not take the lead and drop them all.
    pub(crate) fn lost(&self, leading: Leading, now: Duration) -> Result<BTreeSet<DatanodeId>> {
        let known = node::all(&*self.log.store()).map_err(storage)?;
        let seen = self.seen.lock();
        let last_beat = |id| seen.nodes.get(id).map_or(leading.since, |node| node.last_beat.max(leading.since));
        let dead = self.intervals().dead;
        Ok(known.into_iter().map(|node| node.id).filter(|id| now.saturating_sub(last_beat(*id)) >= dead).collect())
    }

    /// Returns the datanodes that are STALE or DEAD. One that has not connected is silent since this process started.
    pub(crate) fn stale(&self, now: Duration) -> Result<BTreeSet<DatanodeId>> {
        let known = node::all(&*self.log.store()).map_err(storage)?;
        let seen = self.seen.lock();
        let last_beat = |id| seen.nodes.get(id).map_or(self.started, |node| node.last_beat);
        let all = known.into_iter().map(|node| node.id).chain(seen.nodes.iter().map(|(id, _)| id));
        Ok(all.filter(|id| now.saturating_sub(last_beat(*id)) >= self.intervals().stale).collect())
    }

    /// As of now, whoever led when an admin last spoke.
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

    /// In safe mode, waits no longer for containers that no datanode is left to report.
    ///
    /// # Errors
    /// Of the storage.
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

    /// Leaves safe mode where the rules allow it.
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

    /// Every node as placement sees it.
    pub(crate) fn candidates(&self, exclude: &[DatanodeId]) -> Result<Vec<Candidate>> {
        // These are as if they were not there.
        let away = operation::all(&*self.log.store()).map_err(storage)?;
        let away: BTreeSet<DatanodeId> = away.into_iter().map(|(node, _)| node).collect();
        let now = self.env.clock.boot();
        let Seen { nodes, replicas, .. } = &*self.seen.lock();
        let open = |id| replicas.writable(id).len();
        let mut candidates = nodes.candidates(now, &self.intervals(), exclude, open);
        candidates.retain(|candidate| !away.contains(&candidate.id));
        Ok(candidates)
    }

    /// Nodes on which blocks may be placed now. Shortly after a start only with all replicas: other nodes are about to register.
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
