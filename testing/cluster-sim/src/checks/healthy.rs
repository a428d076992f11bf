//! Finds out why a cluster is not healthy (I7), both from the product's reports and from the datanodes' indexes.

use std::collections::BTreeMap;
use std::path::PathBuf;

use anyhow::Context;
use ozone_client::proto::scm::v1::{GetOverview, NodeInfo, ReplicationReport};
use ozone_common::id::{BlockId, DatanodeId};
use ozone_common::replication::Redundancy;
use ozone_om::core::invariants::needed_blocks;
use ozone_scm::tables::container::Container;

use super::volumes::{self, Volume, block_name};
use super::{CALL_TIMEOUT, deletes, listed, members, pins};
use crate::cluster::{Cluster, Group, Node};
use crate::disk::Device;

pub(super) async fn problems(cluster: &Cluster) -> Vec<String> {
    let mut found = Vec::new();
    for node in cluster.nodes() {
        match node.last_error() {
            Some(error) => found.push(format!("{node} exited: {error}")),
            None if !node.is_running() => found.push(format!("{node} is not running")),
            None => {}
        }
    }
    for group in [Group::Scm, Group::Om] {
        found.extend(listed(group_problems(cluster, group).await));
    }
    found.extend(listed(scm_problems(cluster).await));
    found.extend(listed(missing_replicas(cluster)));
    found.extend(cluster.nodes().iter().flat_map(volatile_files));
    found
}

/// Finds segments and Raft logs that are in use although a failed sync has left a part of them in the page cache.
pub fn volatile_files(node: &Node) -> Vec<String> {
    let holds_data = |file: &PathBuf| {
        file.iter().any(|part| part == "containers" || part == "log") && file.extension().is_none_or(|it| it != "tmp")
    };
    let mut files: Vec<PathBuf> = node.disk().devices().iter().flat_map(Device::files).filter(holds_data).collect();
    files.retain(|file| node.disk().device(file).has_abandoned_data(file));
    files.iter().map(|file| format!("{node} would lose a part of `{}` at a power loss", file.display())).collect()
}

async fn group_problems(cluster: &Cluster, group: Group) -> anyhow::Result<Vec<String>> {
    let described = cluster.describe(group).await.with_context(|| format!("the {group:?} group does not respond"))?;
    let mut found = described.problems;
    for node in if group == Group::Om { cluster.oms() } else { cluster.scms() } {
        match described.members.iter().find(|member| member.address == node.address()) {
            None => found.push(format!("{node} is not a member")),
            Some(member) if !member.voter => found.push(format!("{node} is not a voter")),
            Some(member) if member.health != "HEALTHY" => found.push(format!("{node} is {}", member.health)),
            Some(_) => {}
        }
    }
    Ok(found.into_iter().map(|problem| format!("{group:?} group: {problem}")).collect())
}

async fn scm_problems(cluster: &Cluster) -> anyhow::Result<Vec<String>> {
    let (scm, context) = (cluster.admin().scm()?, cluster.context(CALL_TIMEOUT));
    let overview = scm.get_overview(&context, GetOverview {}).await.context("the SCM does not respond")?;
    let mut found: Vec<String> = overview.safe_mode.iter().map(|reason| format!("safe mode: {reason}")).collect();
    found.extend((!overview.behind.is_empty()).then(|| overview.behind.clone()));
    found.extend((!overview.is_checked).then(|| "the SCM has not checked all containers".to_owned()));
    for node in cluster.datanodes() {
        // A wiped datanode has a second record with the same address.
        let ip = node.host().ip().to_string();
        let records = overview.nodes.iter().filter(|info| info.address.as_ref().is_some_and(|at| at.host == ip));
        match records.min_by_key(|info| info.last_heartbeat_ms) {
            None => found.push(format!("{node} is not registered")),
            Some(info) => found.extend(datanode_problems(info).into_iter().map(|text| format!("{node} {text}"))),
        }
    }
    found.extend(overview.containers.as_ref().and_then(container_problem));
    let waits = overview.repair_waits.iter();
    found.extend(waits.map(|wait| format!("the repair of containers {:?} waits: {}", wait.some, wait.text)));
    Ok(found)
}

fn datanode_problems(info: &NodeInfo) -> Vec<String> {
    let failed = info.volumes.iter().filter(|volume| volume.failed);
    let mut found: Vec<String> = failed.map(|volume| format!("has the failed volume {}", volume.path)).collect();
    if info.health != "HEALTHY" {
        found.push(format!("is {}", info.health));
    }
    if ["DECOMMISSIONING", "ENTERING_MAINTENANCE"].contains(&info.operation.as_str()) {
        let waits: Vec<_> = info.waits.iter().map(|wait| (&wait.text, &wait.some)).collect();
        found.push(format!("is {} and waits for {waits:?}", info.operation));
    }
    found
}

fn container_problem(report: &ReplicationReport) -> Option<String> {
    let counts = [
        ("missing", report.missing),
        ("unhealthy", report.unhealthy),
        ("rolled back", report.rolled_back),
        ("under-replicated", report.under_replicated),
        ("divergent", report.divergent),
        ("over-replicated", report.over_replicated),
        ("misplaced", report.misplaced),
        ("closing", report.closing),
    ];
    let counts: Vec<String> = counts.iter().filter(|(_, n)| *n > 0).map(|(kind, n)| format!("{n} {kind}")).collect();
    let worst = report.worst.iter().take(4).map(|it| format!("{} is {} {}", it.container, it.health, it.cause));
    (!counts.is_empty()).then(|| format!("containers: {} {:?}", counts.join(", "), worst.collect::<Vec<_>>()))
}

/// Checks that every member of a container has every needed block. Returns one problem per container.
fn missing_replicas(cluster: &Cluster) -> anyhow::Result<Vec<String>> {
    let (om, scm) = (members::current(Group::Om)?, members::current(Group::Scm)?);
    let volumes = volumes::in_use(cluster);
    let mut volumes_of: BTreeMap<DatanodeId, Vec<&Volume>> = BTreeMap::new();
    let mut found = BTreeMap::new();
    let mut needed = needed_blocks(&om)?;
    pins::blocks().iter().for_each(|(_, blocks)| needed.extend(blocks.iter()));
    for block in needed {
        let id = BlockId::new(block).context("invalid block ID")?;
        let Some(holder) = deletes::holder(&scm, block)? else {
            found.insert(id.container(), format!("the SCM has no record for {}", block_name(block)));
            continue;
        };
        for &member in &holder.members {
            volumes_of.entry(member).or_insert_with(|| volumes.iter().filter(|it| it.belongs_to(member)).collect());
        }
        if let Some(problem) = missing_replica(&holder, id, &volumes_of)? {
            found.entry(id.container()).or_insert_with(|| format!("{}: {problem}", block_name(block)));
        }
    }
    Ok(found.into_values().collect())
}

fn missing_replica(
    holder: &Container,
    block: BlockId,
    volumes_of: &BTreeMap<DatanodeId, Vec<&Volume>>,
) -> anyhow::Result<Option<String>> {
    let (members, replication) = (&holder.members, holder.replication);
    let container = format!("{} container {} ({replication})", holder.state, holder.id);
    if members.len() < replication.replicas() {
        return Ok(Some(format!("the {container} has {} members", members.len())));
    }
    let block = holder.id.block(block.local()).context("invalid block ID")?;
    // A packed block is on one of the data members. The others store its parity under an equal or higher number.
    let columns =
        if matches!(replication.redundancy, Redundancy::EcPacked(_)) { replication.readable_from() } else { 0 };
    let mut is_in_a_column = columns == 0;
    for (position, member) in members.iter().enumerate() {
        let volumes = &volumes_of[member];
        let Some(first) = volumes.first() else {
            return Ok(Some(format!("member {member} of the {container} has no volume in use")));
        };
        let next = volumes.iter().map(|volume| volume.first_block_from(block)).collect::<Result<Vec<_>, _>>()?;
        let has_block = next.contains(&Some(block));
        if position < columns {
            is_in_a_column |= has_block;
        } else if !(has_block || columns > 0 && next.iter().any(Option::is_some)) {
            return Ok(Some(format!("it is not on {}, a member of the {container}", first.node)));
        }
    }
    Ok((!is_in_a_column).then(|| format!("it is in no column of the {container}")))
}
