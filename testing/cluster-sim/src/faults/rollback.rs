//! Faults that start several managers on older copies. No other fault overlaps them.

use std::sync::atomic::Ordering;
use std::time::Duration;

use anyhow::{Context as _, Result, ensure};
use ozone_client::proto::{om::v1 as om, scm::v1 as scm};
use tokio::time::sleep;

use super::damage::{Backup, Victim};
use super::network::Hosts;
use super::{Context, Tier, admin};
use crate::cluster::{Group, Node};

/// How long the other roles may take to store a manager's high-water mark.
const MARK_DELAY: Duration = Duration::from_secs(3);

/// What happens after a whole group has run on older copies.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Outcome {
    /// The group is started on its newer directories again.
    NewerStateReturns,
    /// The operator accepts the older state. This loses keys unless the group is the SCM.
    Accepted,
}

pub(super) async fn random_older_majority(context: &Context) -> Result<()> {
    let group = context.any_group();
    if Tier::from(group).nodes(&context.cluster).len() != 3 || !context.await_calm().await {
        return Ok(());
    }
    older_majority(context, group, context.duration() + Duration::from_secs(1)).await
}

/// Starts a majority of a group of three without its latest entries: one member was stopped `age` ago, and another is
/// restored from a copy of that time. The only member that has the entries starts a few seconds later.
///
/// # Errors
/// Fails if the cluster does not recover.
pub async fn older_majority(context: &Context, group: Group, age: Duration) -> Result<()> {
    let mut nodes = Tier::from(group).nodes(&context.cluster);
    context.random.shuffle(&mut nodes);
    let [newest, restored, stopped] = &nodes[..] else { return Ok(()) };
    let Some(victim) = Victim::new(context, restored) else { return Ok(()) };
    let backup = Backup::of(restored);
    stopped.kill();
    context.sleep(age).await;
    context.record("older majority", format_args!("{restored} is restored, {stopped} is behind"));
    newest.kill();
    restored.power_off();
    backup.restore();
    restored.start();
    stopped.start();
    // The members wait 5 s for a member with a newer state.
    sleep(context.random.duration(Duration::from_secs(2)..=Duration::from_secs(4))).await;
    newest.start();
    drop(victim);
    context.await_recovery().await
}

pub(super) async fn random_older_group(context: &Context) -> Result<()> {
    if !context.await_calm().await {
        return Ok(());
    }
    let (group, outcome) = context.random.weighted(&[
        (2, (Group::Om, Outcome::NewerStateReturns)),
        (1, (Group::Scm, Outcome::NewerStateReturns)),
        (1, (Group::Scm, Outcome::Accepted)),
    ]);
    let is_long = group == Group::Om && context.random.chance(0.7);
    let duration = if is_long { grant_expiry(context) } else { context.duration() + Duration::from_secs(5) };
    older_group(context, group, context.duration() + Duration::from_secs(3), duration, outcome).await
}

/// Returns how long the grants in an older copy take to expire, and their blocks to be freed.
pub fn grant_expiry(context: &Context) -> Duration {
    let om = context.cluster.oms()[0].settings().om;
    om.grant_ttl.duration() + om.read_token_ttl.duration() + Duration::from_secs(40)
}

/// Runs all members of a group for `duration` on copies that are older by `age`, and requires that they notice.
///
/// # Errors
/// Fails if the group does not notice, or if the cluster does not recover.
pub async fn older_group(
    context: &Context,
    group: Group,
    age: Duration,
    duration: Duration,
    outcome: Outcome,
) -> Result<()> {
    let cluster = &context.cluster;
    let nodes = Tier::from(group).nodes(cluster);
    tracing::info!("copying all members of the {group:?} group");
    let older: Vec<Backup> = nodes.iter().map(Backup::of).collect();
    context.sleep(age).await;
    context.persist("change the group's state", || change_state(context, group)).await?;
    sleep(MARK_DELAY).await;

    context.record(&format!("older {group:?} group"), format_args!("{outcome:?}"));
    crate::checks::allow_rollback(group);
    nodes.iter().for_each(Node::power_off);
    let newer: Vec<Backup> = nodes.iter().map(Backup::of).collect();
    // An OM on older state serves reads, which are then not linearizable.
    let firewall =
        (group == Group::Om).then(|| context.network.cut(Hosts::of(&nodes), Hosts::clients(&context.cluster)));
    restart_on(&nodes, &older);
    context.persist("notice the older state", || require_behind(context, group)).await?;
    // The run waits for this, because the harm that an older group could do comes late.
    sleep(duration).await;

    if outcome == Outcome::Accepted {
        return accept_scm_state(context).await;
    }
    tracing::info!("starting the {group:?} group on its newer state");
    nodes.iter().for_each(Node::power_off);
    restart_on(&nodes, &newer);
    drop(firewall);
    context.await_recovery().await
}

/// Starts all SCMs on the copies `older`, and waits until the operator has accepted that state.
///
/// # Errors
/// Fails if the SCM does not notice, or if the cluster does not recover.
pub async fn lose_scm_state(context: &Context, older: &[Backup]) -> Result<()> {
    context.record("older Scm group", "Accepted");
    crate::checks::allow_rollback(Group::Scm);
    let nodes = context.cluster.scms();
    nodes.iter().for_each(Node::power_off);
    restart_on(&nodes, older);
    context.persist("notice the older state", || require_behind(context, Group::Scm)).await?;
    accept_scm_state(context).await
}

/// Lets the operator accept the SCM's older state, and waits until the cluster has recovered.
async fn accept_scm_state(context: &Context) -> Result<()> {
    context.scm_state_is_lost.store(true, Ordering::Relaxed);
    context.await_recovery().await?;
    context.scm_state_is_lost.store(false, Ordering::Relaxed);
    Ok(())
}

fn restart_on(nodes: &[Node], backups: &[Backup]) {
    backups.iter().for_each(Backup::restore);
    nodes.iter().for_each(Node::start);
}

/// Logs a command without lasting effect, so that the copies are older even if the workload is idle.
async fn change_state(context: &Context, group: Group) -> Result<()> {
    let (client, call) = (context.cluster.admin(), context.cluster.context(admin::TIMEOUT));
    match group {
        Group::Om => {
            let volume = format!("rollback-{}", context.random.next_u64());
            client.create_volume(&call, om::CreateVolume { volume: volume.clone(), ..Default::default() }).await?;
            client.delete_volume(&call, om::DeleteVolume { volume }).await?;
        }
        Group::Scm => {
            let node = context.cluster.datanodes().pop().context("the cluster has no datanode")?;
            let id = admin::id_of(&admin::datanode(&context.cluster, &node).await?);
            admin::set_operation(&context.cluster, &id, "ENTERING_MAINTENANCE", 0).await?;
            admin::set_operation(&context.cluster, &id, "IN_SERVICE", 0).await?;
        }
    }
    Ok(())
}

async fn require_behind(context: &Context, group: Group) -> Result<()> {
    let (client, call) = (context.cluster.admin(), context.cluster.context(admin::TIMEOUT));
    let cause = match group {
        Group::Om => client.rollback_status(&call, om::RollbackStatus {}).await?.behind,
        Group::Scm => client.scm()?.rollback_status(&call, scm::RollbackStatus {}).await?.scm_behind,
    };
    ensure!(!cause.is_empty(), "the {group:?} group considers its state current");
    Ok(())
}
