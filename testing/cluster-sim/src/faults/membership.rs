//! Routine operations that overlap the faults: leader transfers, new managers, decommissioning, maintenance and key
//! rotation. Each must complete once the faults have ended.

use std::time::Duration;

use anyhow::{Context as _, Result, ensure};
use bytes::Bytes;
use ozone_client::proto::consensus::v1::group_command::Command;

use super::claims::{Aspect, Claim};
use super::damage::Victim;
use super::{Context, Tier, admin};
use crate::cluster::{Group, Node};

/// The number of datanodes that decommissioning may add to a run.
const ADDED_DATANODES_MAX: usize = 2;

/// Moves the leadership of a group several times in quick succession.
pub(super) async fn transfer_leadership(context: &Context) -> Result<()> {
    let group = context.any_group();
    for _ in 0..context.random.log_range(1..=10) {
        let Some(node) = context.random.pick(&Tier::from(group).nodes(&context.cluster)).cloned() else { break };
        match admin::transfer(&context.cluster, group, &node).await {
            Ok(()) => context.record("leader transfer", &node),
            Err(error) => tracing::info!("the leadership was not transferred to {node}: {error:#}"),
        }
        if !context.sleep(context.random.duration(Duration::from_millis(100)..=Duration::from_secs(2))).await {
            break;
        }
    }
    Ok(())
}

pub(super) async fn replace_random_member(context: &Context) -> Result<()> {
    // The first member stays, because a client that is idle meanwhile learns no new address.
    let mut nodes = Tier::from(context.any_group()).nodes(&context.cluster).split_off(1);
    context.random.shuffle(&mut nodes);
    let Some(victim) = nodes.iter().find_map(|node| Victim::new(context, node)) else { return Ok(()) };
    replace_member(context, victim).await
}

/// Adds a manager on a new host, and removes `old` once the new one is a voter.
///
/// # Errors
/// Fails if a step does not complete.
pub async fn replace_member(context: &Context, old: Victim<'_>) -> Result<()> {
    let (cluster, tier) = (&context.cluster, Tier::of(&old.node));
    let group = tier.group().context("only managers are members")?;
    let id = context.persist("reach the old member", || admin::describe(cluster, &old.node)).await?.responder;
    let new = if group == Group::Om { cluster.add_om() } else { cluster.add_scm() };
    context.record("member replacement", format_args!("{} by {new}", old.node));
    let has_joined = || async {
        let view = admin::describe(cluster, &new).await?;
        ensure!(view.members.iter().any(|member| member.voter && member.id == view.responder), "{new} is no voter");
        Ok(())
    };
    context.persist("add the new member", has_joined).await?;
    context.persist("remove the old member", || admin::command(cluster, group, Command::Remove(id))).await?;
    retire(context, &old.node).await;
    Ok(())
}

pub(super) async fn decommission_random(context: &Context) -> Result<()> {
    let Some((node, id, _claim)) = claim_datanode(context).await else { return Ok(()) };
    let cluster = &context.cluster;
    let count = cluster.datanodes().len();
    if context.random.chance(0.7) && count < cluster.plan().datanodes as usize + ADDED_DATANODES_MAX {
        return decommission(context, &node, &id).await;
    }
    context.record("cancelled decommission", &node);
    context.persist("start decommissioning", || admin::set_operation(cluster, &id, "DECOMMISSIONING", 0)).await?;
    context.hold().await;
    context.persist("recommission", || admin::set_operation(cluster, &id, "IN_SERVICE", 0)).await
}

/// Adds a datanode, decommissions `node`, whose ID is `id`, and takes it away with its disks.
///
/// # Errors
/// Fails if a step does not complete.
pub async fn decommission(context: &Context, node: &Node, id: &Bytes) -> Result<()> {
    let cluster = &context.cluster;
    let new = cluster.add_datanode(node.rack());
    context.record("decommission", format_args!("{node} in favor of {new}"));
    context.persist("start decommissioning", || admin::set_operation(cluster, id, "DECOMMISSIONING", 0)).await?;
    context.persist("finish decommissioning", || require_operation(context, node, "DECOMMISSIONED")).await?;
    retire(context, node).await;
    Ok(())
}

/// Puts a datanode into maintenance, and powers it off if the SCM allows that in time.
pub(super) async fn maintenance(context: &Context) -> Result<()> {
    let Some((node, id, _claim)) = claim_datanode(context).await else { return Ok(()) };
    let cluster = &context.cluster;
    context.record("maintenance", &node);
    let duration = context.duration() + Duration::from_secs(5);
    // The maintenance may end while the datanode is down.
    let has_end = context.random.chance(0.3);
    let enter = || {
        let until_ms = if has_end { admin::now_ms() + duration.as_millis() as u64 } else { 0 };
        admin::set_operation(cluster, &id, "ENTERING_MAINTENANCE", until_ms)
    };
    context.persist("start maintenance", enter).await?;
    context.sleep(duration / 2).await;
    if require_operation(context, &node, "IN_MAINTENANCE").await.is_ok() {
        let _process = context.claims.claim_process(node.host()).await;
        context.record("power loss in maintenance", &node);
        node.power_off();
        context.sleep(duration).await;
        context.start(&node);
    }
    context.persist("end maintenance", || admin::set_operation(cluster, &id, "IN_SERVICE", 0)).await
}

/// Rotates the cluster's keys.
pub(super) async fn rotate_keys(context: &Context) -> Result<()> {
    context.record("key rotation", "all keys");
    if let Err(error) = context.cluster.rotate_keys().await {
        tracing::info!("the keys were not rotated: {error:#}");
    }
    Ok(())
}

/// Claims a datanode whose ID is certain, and returns that ID.
async fn claim_datanode(context: &Context) -> Option<(Node, Bytes, Claim)> {
    let mut nodes = context.cluster.datanodes();
    nodes.retain(|node| !context.budget.is_damaged(node));
    let node = context.random.pick(&nodes)?.clone();
    let claim = context.claims.try_claim(node.host(), Aspect::Identity)?;
    let info = admin::datanode(&context.cluster, &node).await.ok()?;
    Some((node, admin::id_of(&info), claim))
}

async fn require_operation(context: &Context, node: &Node, operation: &str) -> Result<()> {
    let info = admin::datanode(&context.cluster, node).await?;
    ensure!(info.operation == operation, "{node} is {}: {:?}", info.operation, info.waits);
    Ok(())
}

async fn retire(context: &Context, node: &Node) {
    let _process = context.claims.claim_process(node.host()).await;
    tracing::info!("retiring {node}");
    context.cluster.retire(node);
    context.budget.set_latent(node, false);
}
