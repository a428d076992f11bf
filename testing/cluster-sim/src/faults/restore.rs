//! Loses the managers and restores them from a backup, with the steps of docs/operations/backup.md.

use std::sync::Arc;
use std::sync::atomic::Ordering;

use anyhow::{Context as _, Result, ensure};
use ozone_backup::BackupId;
use ozone_client::proto::{om::v1 as om, scm::v1 as scm};
use ozone_server::{Rejoin, Role};

use super::backup::Taken;
use super::{Context, Tier, admin};
use crate::checks::{self, pins};
use crate::cluster::{Command, Group, Node};
use crate::plan::{Loss, Restore};
use crate::report;
use crate::workload::LostKeys;

/// The most disk operations that a restore performs before a power loss interrupts it.
const CHANGES_BEFORE_INTERRUPTION_MAX: u64 = 80;

/// Restores the chosen backup, and waits until the cluster serves again. Returns that backup.
///
/// # Errors
/// Fails if a step does.
pub async fn restore(context: &Context, plan: Restore) -> Result<Arc<Taken>> {
    let backup = context.backups.chosen().context("no backup was made")?;
    context.record(&format!("restore of {:?}", plan.groups), format_args!("{plan:?} from {}", backup.id));
    let mut groups = Vec::from_iter(plan.groups.iter().map(|group| Tier::from(*group).nodes(&context.cluster)));
    for node in groups.iter().flatten() {
        lose(node, plan.loss).await;
        context.budget.set_latent(node, false);
    }
    if plan.groups.contains(&Group::Om) {
        // The restored OM does not know of later backups, and may not know that an earlier one is complete.
        pins::ids().into_iter().filter(|id| *id != backup.id).for_each(pins::remove);
        if !plan.is_pinned {
            checks::allow_loss(&backup.blocks)?;
        }
    }
    for (group, nodes) in plan.groups.iter().zip(&mut groups) {
        context.random.shuffle(nodes);
        let first = &nodes[0];
        if plan.is_interrupted {
            interrupt(context, *group, first, backup.id).await?;
        }
        run_restore(context, *group, first, backup.id).await.context("`ozone restore` was killed")??;
    }
    context.scm_is_restored.store(plan.groups.contains(&Group::Scm), Ordering::Relaxed);
    groups.iter().for_each(|nodes| nodes[0].start());
    for node in groups.iter().flat_map(|nodes| &nodes[1..]) {
        if plan.loss == Loss::Nothing {
            rejoin(node).await.with_context(|| format!("`ozone recover rejoin` failed on {node}"))?;
        }
        node.start();
    }
    context.persist("serve the restored state", || require_serving(context)).await?;
    Ok(backup)
}

async fn lose(node: &Node, loss: Loss) {
    match loss {
        Loss::Nothing => node.stop().await,
        Loss::DataDisks => {
            node.power_off();
            node.disk().device(&node.data_directory()).wipe();
        }
        Loss::Hosts => node.wipe(),
    }
}

/// Runs `ozone restore` on a node. Returns `None` if the command was killed.
async fn run_restore(context: &Context, group: Group, node: &Node, id: BackupId) -> Option<Result<()>> {
    checks::expect_restore(group);
    let (context, settings, env) = (context.clone(), node.settings(), node.env());
    let role = if group == Group::Om { Role::Om(1) } else { Role::Scm(1) };
    let main = async move || {
        let backup = context.backups.open(id).await?;
        let mut restore = ozone_server::Restore::plan(&settings, &backup, &[role], &env).await?;
        restore.run().await.with_context(|| format!("failed to restore the {role}"))
    };
    Command::spawn(node.host(), "restore", main).wait().await
}

/// Runs `ozone restore`, and cuts the host's power during one of its writes or after its end.
async fn interrupt(context: &Context, group: Group, node: &Node, id: BackupId) -> Result<()> {
    let (device, victim) = (node.disk().device(&node.data_directory()), node.clone());
    device.on_change(context.random.below(CHANGES_BEFORE_INTERRUPTION_MAX), move || victim.power_off());
    let outcome = run_restore(context, group, node, id).await;
    report::add("fault: power loss during a restore", u64::from(outcome.is_none()));
    device.heal();
    node.power_off();
    outcome.unwrap_or(Ok(()))
}

/// Runs `ozone recover rejoin`.
async fn rejoin(node: &Node) -> Result<()> {
    let (settings, env) = (node.settings(), node.env());
    let main = async move || {
        let rejoin = Rejoin::check(None, &settings, &env).await?;
        ensure!(rejoin.effect.is_some(), "it has nothing to do: {:?}", rejoin.notes);
        Ok(rejoin.run().map(drop)?)
    };
    Command::spawn(node.host(), "rejoin", main).wait().await.context("the command was killed")?
}

/// Fails with the problems of managers and datanodes. Containers may be missing until they are pruned.
async fn require_serving(context: &Context) -> Result<()> {
    let cluster = &context.cluster;
    // A restored SCM has forgotten that maintenance or decommissioning has ended.
    for node in cluster.datanodes() {
        let info = admin::datanode(cluster, &node).await?;
        if info.operation != "IN_SERVICE" {
            admin::set_operation(cluster, &admin::id_of(&info), "IN_SERVICE", 0).await?;
        }
    }
    let status = context.status().await;
    let problems = [status.problems(Tier::Om), status.problems(Tier::Scm), status.node_problems()].concat();
    ensure!(problems.is_empty(), "{}", problems.join("; "));
    Ok(())
}

/// Returns the keys that `ozone admin restore report` lists.
///
/// # Errors
/// Fails if it lists any although the OM was not restored or the backup has a pin.
pub async fn review(context: &Context, plan: Restore) -> Result<LostKeys> {
    let lost = context.persist("get a complete report", || checks::restore_report(&context.cluster)).await?;
    let may_lose_keys = plan.groups.contains(&Group::Om) && !plan.is_pinned;
    ensure!(lost.is_empty() || may_lose_keys, "I1: the report lists the keys {lost:?}");
    report::add("backups: keys lost without a pin", lost.len() as u64);
    Ok(lost)
}

/// Releases the blocks of the restore, and prunes containers until the status shows no problem.
///
/// # Errors
/// Fails if a problem remains.
pub async fn release(context: &Context, plan: Restore) -> Result<()> {
    let cluster = &context.cluster;
    if plan.groups.contains(&Group::Om) {
        checks::release_restore(cluster).await.context("`ozone admin restore release` failed")?;
    }
    let clear = || async {
        checks::prune(cluster).await?;
        let (client, call) = (cluster.admin(), cluster.context(admin::TIMEOUT));
        let restore = client.rollback_status(&call, om::RollbackStatus {}).await?.restore;
        ensure!(restore.is_none(), "the OM still reports {restore:?}");
        let unadoptable = client.scm()?.rollback_status(&call, scm::RollbackStatus {}).await?.unadoptable;
        ensure!(unadoptable.is_empty(), "the containers {unadoptable:?} are not adopted");
        context.require_recovered().await
    };
    context.persist("clear the alarms of the restore", clear).await
}
