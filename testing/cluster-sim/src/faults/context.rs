//! The state that all faults share, and the steps that they have in common.

use std::fmt::Display;
use std::ops::Deref;
use std::sync::Arc;
use std::sync::atomic::AtomicBool;
use std::time::Duration;

use anyhow::{Result, bail};
use parking_lot::Mutex;
use tokio::sync::Notify;
use tokio::time::sleep;
use tokio_util::sync::CancellationToken;

use super::backup::Backups;
use super::budget::{Budget, Tier};
use super::claims::{Aspect, Claim, Claims};
use super::network::Network;
use super::plan::Plan;
use super::status::Status;
use crate::cluster::{Cluster, Group, Node};
use crate::random::Random;
use crate::report;

/// How long the cluster may take to recover, or to complete an admin's request, once it has no faults and has declared
/// lost datanodes dead. Supervisors and clients back off for up to 30 s.
const RECOVERY_MAX: Duration = Duration::from_secs(150);
/// How long after that the nemesis waits for the cluster to recover, before it continues anyway.
const CALM_MAX: Duration = Duration::from_secs(40);

/// A handle to the state that all faults share.
#[derive(Clone)]
pub struct Context(Arc<Shared>);

/// See [`Context`].
pub struct Shared {
    /// The cluster under test.
    pub cluster: Cluster,
    /// The source of the faults' choices.
    pub random: Random,
    /// The faults of the network.
    pub network: Network,
    /// The backups that the admin has made.
    pub backups: Backups,
    pub(super) plan: Plan,
    pub(super) claims: Claims,
    pub(super) budget: Budget,
    /// Held while a clock is far off, because the product promises to survive only one wrong clock.
    pub(super) wrong_clock: tokio::sync::Mutex<()>,
    /// Whether the SCM group has lost its newer state, so that the operator may accept the older one.
    pub(super) scm_state_is_lost: AtomicBool,
    /// Whether the SCM was restored, so that it may list datanodes that were removed since.
    pub(super) scm_is_restored: AtomicBool,
    /// Notified whenever a task waits for the cluster, so that the operator looks at its status.
    pub(super) waiting: Notify,
    /// The setting `scm.dead_after`.
    dead_after: Duration,
    ending: CancellationToken,
    ended_at: Mutex<Option<Duration>>,
}

impl Deref for Context {
    type Target = Shared;

    fn deref(&self) -> &Shared {
        &self.0
    }
}

impl Context {
    pub(super) fn new(cluster: &Cluster, plan: Plan, backups: Backups) -> Self {
        Self(Arc::new(Shared {
            cluster: cluster.clone(),
            random: cluster.random(),
            network: Network::new(cluster),
            backups,
            plan,
            claims: Claims::default(),
            budget: Budget::new(cluster.damage_log().clone()),
            wrong_clock: tokio::sync::Mutex::default(),
            scm_state_is_lost: AtomicBool::new(false),
            scm_is_restored: AtomicBool::new(false),
            waiting: Notify::new(),
            dead_after: cluster.scms()[0].settings().scm.dead_after.duration(),
            ending: CancellationToken::new(),
            ended_at: Mutex::default(),
        }))
    }

    /// Makes all faults end as soon as they can.
    pub(super) fn end_faults(&self) {
        *self.ended_at.lock() = Some(ozone_sim_os::now());
        self.ending.cancel();
    }

    pub(super) fn is_ending(&self) -> bool {
        self.ending.is_cancelled()
    }

    /// Logs and counts a fault.
    pub(super) fn record(&self, fault: &str, target: impl Display) {
        tracing::info!("FAULT {fault}: {target}");
        report::count(&format!("fault: {fault}"));
    }

    /// Sleeps for `duration`. Returns `false` early if the faults are ending.
    pub(super) async fn sleep(&self, duration: Duration) -> bool {
        self.ending.run_until_cancelled(sleep(duration)).await.is_some()
    }

    /// Returns a random duration for a fault.
    pub(super) fn duration(&self) -> Duration {
        self.random.log_duration(self.plan.duration.clone())
    }

    /// Sleeps for the duration of a fault.
    pub(super) async fn hold(&self) {
        self.sleep(self.duration()).await;
    }

    /// Returns a random group.
    pub(super) fn any_group(&self) -> Group {
        self.random.weighted(&[(1, Group::Om), (1, Group::Scm)])
    }

    /// Returns all nodes in random order, with a leader first as often as the plan says.
    pub(super) async fn candidates(&self) -> Vec<Node> {
        let leader = match self.random.chance(self.plan.leader_probability) {
            true => self.cluster.leader(self.any_group()).await,
            false => None,
        };
        let mut nodes = self.cluster.nodes();
        self.random.shuffle(&mut nodes);
        nodes.sort_by_key(|node| Some(node) != leader.as_ref());
        nodes
    }

    /// Claims an aspect of a random node, if any is free.
    pub(super) async fn claim_any(&self, aspect: Aspect) -> Option<(Node, Claim)> {
        let claim = |node: Node| self.claims.try_claim(node.host(), aspect).map(|claim| (node, claim));
        self.candidates().await.into_iter().find_map(claim)
    }

    /// Starts a node again, unless it has left the cluster.
    pub(super) fn start(&self, node: &Node) {
        if self.cluster.nodes().contains(node) {
            tracing::info!("starting {node}");
            node.start();
        }
    }

    /// Repeats `attempt` until it succeeds.
    ///
    /// # Errors
    /// Returns the last error if it still fails long after the faults have ended.
    pub async fn persist<T, F>(&self, goal: &str, mut attempt: impl FnMut() -> F) -> Result<T>
    where
        F: Future<Output = Result<T>>,
    {
        let (started, mut pause) = (ozone_sim_os::now(), Duration::from_millis(200));
        let limit = self.dead_after + RECOVERY_MAX;
        loop {
            let error = match attempt().await {
                Ok(value) => return Ok(value),
                Err(error) => error,
            };
            // A scenario's faults are its own, so the limit counts from the first attempt.
            let calm_since = if self.plan.kinds.is_empty() { Some(started) } else { *self.ended_at.lock() };
            if calm_since.is_some_and(|since| ozone_sim_os::now() > since.max(started) + limit) {
                bail!("failed to {goal} within {limit:?} without faults: {error:#}");
            }
            self.waiting.notify_one();
            tracing::debug!("waiting to {goal}: {error:#}");
            sleep(pause).await;
            pause = (pause * 3 / 2).min(Duration::from_secs(2));
        }
    }

    /// Fails with the problems that the cluster's status shows. Renews the budget of each tier that has none.
    pub(super) async fn require_recovered(&self) -> Result<()> {
        let status = self.status().await;
        let problems: Vec<String> = Tier::ALL.into_iter().flat_map(|tier| status.problems(tier)).collect();
        if !problems.is_empty() {
            bail!("{}", problems.join("; "));
        }
        if self.budget.is_spent() {
            bail!("the status may be older than the last damage");
        }
        Ok(())
    }

    /// Queries the cluster's status, and renews the budget of each tier that has no problem.
    pub(super) async fn status(&self) -> Status {
        let observed = ozone_sim_os::now();
        let status = Status::query(&self.cluster).await;
        for tier in Tier::ALL.into_iter().filter(|tier| status.problems(*tier).is_empty()) {
            self.budget.renew(tier, observed);
        }
        status
    }

    /// Waits until the cluster's status shows no problem.
    ///
    /// # Errors
    /// Fails with the problems that remain.
    pub async fn await_recovery(&self) -> Result<()> {
        self.persist("recover", || self.require_recovered()).await
    }

    /// Waits until no fault is active and the cluster has recovered. Returns `false` if that takes too long, or if the
    /// faults are ending.
    pub(super) async fn await_calm(&self) -> bool {
        let deadline = ozone_sim_os::now() + self.dead_after + CALM_MAX;
        while !self.is_ending() && ozone_sim_os::now() < deadline {
            if !self.claims.is_any_claimed() && self.network.is_healthy() && self.require_recovered().await.is_ok() {
                return true;
            }
            self.waiting.notify_one();
            self.sleep(Duration::from_secs(1)).await;
        }
        false
    }
}
