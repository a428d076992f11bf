//! The nemesis, which injects overlapping faults, and the operator, which does what the cluster's status asks for.
//!
//! Each fault is an async function that injects, waits and undoes. The [`Plan`] selects the kinds and their frequency.
//! Faults that destroy stored data take the [`budget`] of their role first, so that a run never loses more than the
//! product promises to survive. Meanwhile an admin makes a [`backup`] now and then, which the run may [`restore`].

pub mod admin;
pub mod backup;
mod budget;
mod claims;
mod clock;
mod context;
pub mod damage;
pub mod disk;
pub mod membership;
pub mod network;
mod operator;
mod plan;
mod process;
pub mod restore;
pub mod rollback;
mod status;

use anyhow::Result;
pub use budget::Tier;
pub use context::Context;
use plan::Kind;
pub use plan::Plan;
use tokio::task::{JoinHandle, JoinSet};
use tokio_util::task::AbortOnDropHandle;

use crate::cluster::Cluster;
use crate::report;
use crate::workload::Timeline;

/// The tasks that inject faults and operate the cluster.
pub struct Nemesis {
    context: Context,
    injector: JoinHandle<()>,
    backups: JoinHandle<()>,
    _operator: AbortOnDropHandle<()>,
}

impl Nemesis {
    /// Starts to inject the faults of `plan`, and to make backups, which are recorded in `timeline`.
    ///
    /// # Errors
    /// Fails if the directory for the backups cannot be created.
    pub fn start(cluster: &Cluster, plan: Plan, timeline: Timeline) -> Result<Self> {
        let context = Context::new(cluster, plan, backup::Backups::new(cluster, timeline)?);
        let backups = tokio::task::spawn_local(backup::run(context.clone()));
        let _operator = AbortOnDropHandle::new(tokio::spawn(operator::run(context.clone())));
        Ok(Self { injector: tokio::spawn(inject(context.clone())), backups, context, _operator })
    }

    /// Returns the context with which a scenario injects faults of its own.
    pub fn context(&self) -> &Context {
        &self.context
    }

    /// Ends all faults, and waits until the cluster's status shows no problem. The operator stays, because the cluster
    /// may notice bit rot only later.
    ///
    /// # Errors
    /// Fails if problems remain although the operator has performed every action that the product names.
    pub async fn heal(&mut self) -> Result<()> {
        let Self { context, injector, backups, .. } = self;
        tracing::info!("ending all faults");
        context.end_faults();
        injector.await?;
        context.network.heal();
        for node in context.cluster.nodes() {
            node.start();
        }
        backups.await?;
        context.await_recovery().await?;
        if context.cluster.plan().restore.is_some() && context.backups.chosen().is_none() {
            context.persist("make a backup", || backup::take_for_restore(context)).await?;
        }
        context.backups.verify().await
    }
}

/// Starts random faults until the run heals, and then waits for them to end.
async fn inject(context: Context) {
    let (plan, random) = (&context.plan, &context.random);
    let mut running = JoinSet::new();
    while !plan.kinds.is_empty() && context.sleep(random.log_duration(plan.interval.clone())).await {
        while running.try_join_next().is_some() {}
        let kind = random.weighted(&plan.kinds);
        if kind.is_exclusive() {
            while running.join_next().await.is_some() {}
            run(context.clone(), kind).await;
        } else if running.len() < plan.concurrency {
            running.spawn(run(context.clone(), kind));
        }
        if random.chance(plan.calm_probability) {
            // The damage budget is renewed only while the cluster is healthy.
            context.await_calm().await;
        }
    }
    while running.join_next().await.is_some() {}
}

/// Runs one fault to its end. A fault does nothing if it finds no target.
async fn run(context: Context, kind: Kind) {
    let context = &context;
    let outcome = match kind {
        Kind::Kill => process::kill(context).await,
        Kind::Restart => process::restart(context).await,
        Kind::Pause => process::pause(context).await,
        Kind::CrashDuringWrite => process::crash_during_write(context).await,
        Kind::HostPowerLoss => process::host_power_loss(context).await,
        Kind::RackPowerLoss => process::rack_power_loss(context).await,
        Kind::ClusterPowerLoss => process::cluster_power_loss(context).await,
        Kind::Isolation => network::isolate(context).await,
        Kind::Partition => network::partition(context).await,
        Kind::PartialPartition => network::cut_links(context).await,
        Kind::BadLinks => network::degrade(context).await,
        Kind::Resets => network::reset(context).await,
        Kind::ClockSkew => clock::skew(context).await,
        Kind::ClockJump => clock::jump(context).await,
        Kind::SlowDisk => disk::slow(context).await,
        Kind::LateMount => disk::random_late_mount(context).await,
        Kind::FullDisk => disk::full(context).await,
        Kind::DiskErrors => disk::errors(context).await,
        Kind::LyingSync => damage::random_lying_sync(context).await,
        Kind::BitRot => damage::random_rot(context).await,
        Kind::LostDisk => damage::random_lost_disk(context).await,
        Kind::Wipe => damage::random_wipe(context).await,
        Kind::OlderCopy => damage::random_older_copy(context).await,
        Kind::OlderMajority => rollback::random_older_majority(context).await,
        Kind::OlderGroup => rollback::random_older_group(context).await,
        Kind::LeaderTransfer => membership::transfer_leadership(context).await,
        Kind::MemberReplacement => membership::replace_random_member(context).await,
        Kind::Decommission => membership::decommission_random(context).await,
        Kind::Maintenance => membership::maintenance(context).await,
        Kind::KeyRotation => membership::rotate_keys(context).await,
    };
    if let Err(error) = outcome {
        report::violation("liveness", format_args!("{kind:?}: {error:#}"));
    }
}
