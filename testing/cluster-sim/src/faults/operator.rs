//! The operator, who performs only the actions that the cluster's status or a node's error names.
//!
//! An action that gives up data is performed only if a fault has really destroyed that data. If the product asks for it
//! otherwise, or needs an action that it does not name, the problem remains and the run fails.

use std::collections::BTreeMap;
use std::path::Path;
use std::sync::atomic::Ordering;
use std::time::Duration;

use anyhow::Result;
use ozone_client::proto::consensus::v1::Group as Description;
use ozone_client::proto::consensus::v1::group_command::Command;
use ozone_client::proto::scm::v1 as scm;
use ozone_common::ErrorCode;
use tokio::time::Instant;

use super::claims::Aspect;
use super::status::Status;
use super::{Context, Tier, admin, damage};
use crate::cluster::Node;
use crate::{checks, report};

/// The least time between two looks at the status.
const INTERVAL: Duration = Duration::from_secs(3);
/// An error that lasts this long without a fault has outlived a restart by the supervisor.
const PERSISTENT_AFTER: Duration = Duration::from_secs(35);
/// The words with which a manager and a datanode advise giving up their files.
const START_EMPTY_ADVICE: [&str; 2] = ["move the directory away and start with --bootstrap", "as a new datanode"];
/// The words with which a datanode says that a failed disk volume needs no command.
const RETURNS_BY_ITSELF: &str = "returns by itself";
const FORCED_REPLACE: &str = "operator: disk replace --force";

/// Operates the cluster until the task is aborted.
pub(super) async fn run(context: Context) {
    let mut advised = BTreeMap::new();
    loop {
        tokio::time::sleep(INTERVAL).await;
        if !(context.budget.is_spent() || context.is_ending() && context.budget.has_latent_damage()) {
            context.waiting.notified().await;
        }
        let status = context.status().await;
        for node in context.cluster.nodes() {
            log_refusal(delete_corrupt_file(&context, &node));
            if !should_start_empty(&context, &status, &node) {
                advised.remove(&node.host());
            } else if advised.entry(node.host()).or_insert_with(Instant::now).elapsed() > PERSISTENT_AFTER {
                record("start on empty directories", &node);
                damage::erase(&context, &node);
                node.start();
            }
        }
        for (node, group) in &status.members {
            if let Ok(group) = group {
                log_refusal(correct_time(&context, node, group).await);
            }
        }
        let Ok(overview) = &status.overview else { continue };
        log_refusal(accept_older_state(&context, overview).await);
        let has_missing = overview.containers.as_ref().is_some_and(|report| report.missing > 0);
        let has_given_up = context.scm_state_is_lost.load(Ordering::Relaxed) || report::counted(FORCED_REPLACE) > 0;
        if has_missing && has_given_up {
            log_refusal(checks::prune(&context.cluster).await);
        }
        for info in &overview.nodes {
            log_refusal(remove_if_gone(&context, overview, info).await);
            log_refusal(restore_disks(&context, info, has_missing).await);
        }
    }
}

/// Logs a failed action. It is repeated as long as the status names it.
fn log_refusal(outcome: Result<()>) {
    if let Err(error) = outcome {
        tracing::info!("an action of the operator failed: {error:#}");
    }
}

fn record(action: &str, target: impl std::fmt::Display) {
    tracing::info!("OPERATOR {action}: {target}");
    report::count(&format!("operator: {action}"));
}

/// Deletes a corrupt file of a damaged node, if the node's error advises that. The supervisor then restarts the node.
fn delete_corrupt_file(context: &Context, node: &Node) -> Result<()> {
    let Some(error) = node.last_error().filter(|error| error.contains("then delete the file")) else { return Ok(()) };
    let (Some(path), disk) = (error.split('`').nth(1).map(Path::new), node.env().disk) else { return Ok(()) };
    if context.budget.is_damaged(node) && !context.claims.is_claimed(node.host(), Aspect::Disks) && disk.exists(path) {
        disk.remove_file(path)?;
        record("delete a corrupt file", format_args!("{} of {node}", path.display()));
    }
    Ok(())
}

/// Returns whether a damaged node's error, or the other members' report about it, advises giving up its files.
fn should_start_empty(context: &Context, status: &Status, node: &Node) -> bool {
    let is_in_fault = [Aspect::Identity, Aspect::Disks, Aspect::Process]
        .into_iter()
        .any(|aspect| context.claims.is_claimed(node.host(), aspect));
    let groups = status.members.iter().filter_map(|(_, group)| group.as_ref().ok());
    let reports = groups.flat_map(|group| &group.problems).filter(|problem| problem.contains(&node.address()));
    let error = node.last_error();
    let is_advised = reports.chain(&error).any(|text| START_EMPTY_ADVICE.iter().any(|advice| text.contains(advice)));
    is_advised && !is_in_fault && context.budget.is_damaged(node)
}

/// Runs `time confirm` or `time repair` if a leader asks for it and all clocks are right.
async fn correct_time(context: &Context, node: &Node, description: &Description) -> Result<()> {
    let is_leader = description.members.iter().any(|member| member.leader && member.id == description.responder);
    let (Some(group), Some(time), true) = (Tier::of(node).group(), &description.time, is_leader) else { return Ok(()) };
    let Ok(_clocks_stay_right) = context.wrong_clock.try_lock() else { return Ok(()) };
    if time.clock_ms.abs_diff(admin::now_ms()) > 30_000 {
        return Ok(());
    }
    let (action, command) = if time.problem.contains("time confirm`") {
        ("time confirm", Command::ConfirmTime(admin::now_ms()))
    } else if time.problem.contains("time repair`") {
        ("time repair", Command::RepairTime(admin::now_ms()))
    } else {
        return Ok(());
    };
    admin::command(&context.cluster, group, command).await?;
    record(action, node);
    Ok(())
}

/// Runs `rollback accept` for the SCM or the datanodes if their newer state is really lost.
async fn accept_older_state(context: &Context, overview: &scm::Overview) -> Result<()> {
    // The documentation says to start all datanodes first.
    let is_listed =
        |node: &Node| overview.nodes.iter().any(|info| admin::is_at(info, node) && info.health == "HEALTHY");
    let all_run = context.cluster.datanodes().iter().all(Node::is_running);
    let scm =
        overview.behind.contains("ozone admin rollback accept") && context.scm_state_is_lost.load(Ordering::Relaxed);
    let datanodes = !overview.rolled_back.is_empty()
        && overview.rolled_back.iter().all(|node| context.budget.was_damaged(&node.host))
        && context.cluster.datanodes().iter().all(is_listed);
    if !all_run || !(scm || datanodes) {
        return Ok(());
    }
    let request = scm::AcceptRollback { scm, datanodes: !scm };
    context.cluster.admin().scm()?.accept_rollback(&context.cluster.context(admin::TIMEOUT), request).await?;
    record(if scm { "rollback accept scm" } else { "rollback accept datanodes" }, "done");
    Ok(())
}

/// Runs `datanode remove` for a dead or decommissioned datanode that no longer exists.
async fn remove_if_gone(context: &Context, overview: &scm::Overview, info: &scm::NodeInfo) -> Result<()> {
    let node = context.cluster.datanodes().into_iter().find(|node| admin::is_at(info, node));
    let is_replaced =
        |node: &Node| overview.nodes.iter().any(|other| admin::is_at(other, node) && other.health == "HEALTHY");
    let is_gone = match &node {
        Some(node) => info.health == "DEAD" && is_replaced(node),
        None => info.health == "DEAD" || info.operation == "DECOMMISSIONED",
    };
    if is_gone {
        // A restored SCM counts the datanode as a member of deleted containers, which no repair can replace.
        let force = context.scm_is_restored.load(Ordering::Relaxed);
        let request = scm::RemoveNode { datanode: admin::id_of(info), force, ..Default::default() };
        context.cluster.admin().scm()?.remove_node(&context.cluster.context(admin::TIMEOUT), request).await?;
        record("datanode remove", info.address.as_ref().map_or("", |address| &address.host));
    }
    Ok(())
}

/// Runs `disk enable` for each failed disk volume whose fault has ended, and `disk replace` if its data is unusable.
/// Leaves a volume alone that promises to return by itself, unless a fault may have destroyed it.
///
/// The SCM may take the block of a failed write for a container's last data. The replacement is then forced, and the
/// container pruned. If a key needs the container, it stays missing, and the run fails.
async fn restore_disks(context: &Context, info: &scm::NodeInfo, has_missing: bool) -> Result<()> {
    let cluster = &context.cluster;
    let node = cluster.datanodes().into_iter().find(|node| admin::is_at(info, node) && info.health == "HEALTHY");
    let Some(node) = node.filter(|_| info.volumes.iter().any(|volume| volume.failed)) else { return Ok(()) };
    let Some(_disks) = context.claims.try_claim(node.host(), Aspect::Disks) else { return Ok(()) };
    let is_damaged = context.budget.is_damaged(&node);
    for volume in info.volumes.iter().filter(|it| it.failed && (is_damaged || !it.failure.contains(RETURNS_BY_ITSELF)))
    {
        let manage = |action: scm::DiskAction, force: bool| async move {
            let (datanode, path) = (admin::id_of(info), volume.path.clone());
            let request = scm::ManageDisk { datanode, action: action.into(), path, force, ..Default::default() };
            cluster.admin().scm()?.manage_disk(&cluster.context(Duration::from_secs(30)), request).await
        };
        let target = format!("{} of {node}", volume.path);
        let Err(error) = manage(scm::DiskAction::Enable, false).await else {
            record("disk enable", target);
            continue;
        };
        let is_unusable =
            matches!(error.code, ErrorCode::InvalidArgument | ErrorCode::VolumeFailed | ErrorCode::Corrupt);
        if !is_unusable || !context.budget.is_damaged(&node) {
            return Err(error.into());
        }
        context.budget.spend(&node);
        node.disk().device(Path::new(&volume.path)).wipe();
        let force = has_missing && context.is_ending();
        manage(scm::DiskAction::Replace, force).await?;
        if force {
            report::count(FORCED_REPLACE);
        }
        record("disk replace", target);
    }
    Ok(())
}
