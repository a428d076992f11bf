//! Admin calls for containers, safe mode and status. Records are read linearizably, and observed state is as recent as
//! the last datanode reports.

use std::collections::BTreeMap;

use bytes::Bytes;
use ozone_common::id::DatanodeId;
use ozone_common::replication::{Redundancy, Replication};
use ozone_common::{Error, ErrorCode, Result};
use ozone_proto::convert::container_id;
use ozone_proto::scm::v1 as wire;

use crate::core::Command;
use crate::execute::reconcile::{accept_loss, reconcile};
use crate::executor::{address, container_info};
use crate::observe::node_health;
use crate::observe::replica_map::SeenReplica;
use crate::plan::availability::Cause;
use crate::plan::replication::Health;
use crate::scm::{Scm, storage};
use crate::tables::container::{self, Container, ContainerState, Phase};
use crate::tables::node::{self, Node};
use crate::tables::packing;

/// LIMIT: maximum number of containers in one response.
pub(super) const CONTAINERS_MAX: usize = 1000;
/// LIMIT: maximum number of containers scanned for one response.
const LOOKED_AT_MAX: usize = 10_000;

pub(super) fn nodes(scm: &Scm) -> Result<BTreeMap<DatanodeId, Node>> {
    let all = node::all(&*scm.log.store()).map_err(storage)?;
    Ok(all.into_iter().map(|node| (node.id, node)).collect())
}

pub(super) fn info(
    scm: &Scm,
    nodes: &BTreeMap<DatanodeId, Node>,
    container: &Container,
) -> Result<wire::ContainerInfo> {
    let members: Vec<Node> = container.members.iter().filter_map(|id| nodes.get(id).cloned()).collect();
    let mut info = container_info(container, &members);
    let seen = scm.seen.lock();
    for (id, replica) in seen.replicas.get(container.id) {
        let member = container.has(id);
        if member {
            info.used_bytes = info.used_bytes.max(replica.used);
            info.block_count = info.block_count.max(replica.blocks());
        }
        let shard = container.replication.scheme().map_or(0, |_| replica.place());
        info.replicas.push(wire::ReplicaInfo { member, shard, ..replica_info(nodes, id, replica) });
    }
    drop(seen);
    info.replicas.sort_by(|a, b| a.address.as_ref().map(|a| &a.datanode).cmp(&b.address.as_ref().map(|b| &b.datanode)));
    let store = scm.log.store();
    if container.state >= ContainerState::Deleting
        && let Some(packed) = packing::get(&*store, container.id).map_err(storage)?.and_then(|packing| packing.packed)
        && let Some(packed) = container::get(&*store, packed).map_err(storage)?
    {
        info.packed = Some(Box::new(self::info(scm, nodes, &packed)?));
    }
    Ok(info)
}

pub(super) async fn get_containers(scm: &Scm, request: &wire::GetContainers) -> Result<wire::ContainerList> {
    check_count(&request.containers)?;
    scm.log.read_barrier().await?;
    let nodes = nodes(scm)?;
    let mut list = wire::ContainerList::default();
    for id in &request.containers {
        let id = container_id(*id)?;
        let found = container::get(&*scm.log.store(), id).map_err(storage)?;
        let missing = || Error::new(ErrorCode::ContainerNotFound, format!("container {id} does not exist"));
        list.containers.push(info(scm, &nodes, &found.ok_or_else(missing)?)?);
    }
    Ok(list)
}

/// Returns the reported replicas of containers. It needs no record of them, so it works after a rollback of the SCM.
pub(super) fn get_replicas(scm: &Scm, request: &wire::GetReplicas) -> Result<wire::ContainerList> {
    check_count(&request.containers)?;
    let nodes = nodes(scm)?;
    let seen = scm.seen.lock();
    let mut list = wire::ContainerList::default();
    for id in &request.containers {
        let replicas = seen.replicas.get(container_id(*id)?).map(|(node, replica)| replica_info(&nodes, node, replica));
        list.containers.push(wire::ContainerInfo { id: *id, replicas: replicas.collect(), ..Default::default() });
    }
    Ok(list)
}

fn check_count(containers: &[u64]) -> Result<()> {
    if containers.len() > CONTAINERS_MAX {
        return Err(Error::invalid(format!(
            "the request names {} containers, which exceeds the maximum of {CONTAINERS_MAX}",
            containers.len()
        )));
    }
    Ok(())
}

fn replica_info(nodes: &BTreeMap<DatanodeId, Node>, node: DatanodeId, replica: &SeenReplica) -> wire::ReplicaInfo {
    wire::ReplicaInfo {
        address: nodes.get(&node).map(address),
        state: replica.state().as_str_name().trim_start_matches("REPLICA_STATE_").to_owned(),
        epoch: replica.epoch(),
        used: replica.used,
        blocks: replica.blocks(),
        digest: replica.digest().map(|digest| Bytes::copy_from_slice(digest)).unwrap_or_default(),
        member: false,
        shard: replica.place(),
    }
}

pub(super) async fn close_containers(scm: &Scm, request: &wire::CloseContainers) -> Result<wire::ContainerList> {
    let get = wire::GetContainers { containers: request.containers.clone() };
    // Check that all containers exist before closing any of them.
    get_containers(scm, &get).await?;
    let containers = request.containers.iter().map(|id| container_id(*id)).collect::<Result<_>>()?;
    scm.log.propose(None, Command::CloseContainers { containers }).await?;
    get_containers(scm, &get).await
}

/// Accepts the loss of the containers' missing blocks, so that their remaining blocks count as complete.
pub(super) async fn accept_container_loss(
    scm: &Scm,
    request: &wire::AcceptContainerLoss,
) -> Result<wire::ContainerList> {
    let list = get_containers(scm, &wire::GetContainers { containers: request.containers.clone() }).await?;
    for id in &request.containers {
        accept_loss(scm, container_id(*id)?).await?;
    }
    Ok(list)
}

/// Merges the replicas of containers, as the replicator does when they differ.
pub(super) async fn reconcile_containers(
    scm: &Scm,
    request: &wire::ReconcileContainers,
) -> Result<wire::ContainerList> {
    let list = get_containers(scm, &wire::GetContainers { containers: request.containers.clone() }).await?;
    for id in &request.containers {
        reconcile(scm, container_id(*id)?)?;
    }
    Ok(list)
}

/// Returns the index phases that together contain all containers in `state`, or none if the state is not indexed.
const fn phases(state: ContainerState) -> &'static [Phase] {
    match state {
        ContainerState::Open => &[Phase::Filling, Phase::Spent],
        ContainerState::Closing => &[Phase::Closing],
        ContainerState::Deleting => &[Phase::Deleting],
        ContainerState::Closed | ContainerState::Deleted => &[],
    }
}

pub(super) async fn list_containers(scm: &Scm, request: &wire::ListContainers) -> Result<wire::ContainerList> {
    let state = match &request.state[..] {
        "" => None,
        // These states exist in Apache Ozone, but no container in O3 has them.
        name if ["QUASI_CLOSED", "RECOVERING"].iter().any(|absent| name.eq_ignore_ascii_case(absent)) => {
            return Ok(wire::ContainerList::default());
        }
        name => {
            let known = ContainerState::ALL.into_iter().find(|state| state.name().eq_ignore_ascii_case(name));
            Some(known.ok_or_else(|| {
                Error::invalid(format!(
                    "unknown container state `{name}`; expected OPEN, CLOSING, CLOSED, DELETING or DELETED"
                ))
            })?)
        }
    };
    let of_type = match &request.r#type.to_ascii_uppercase()[..] {
        "" => None,
        "RATIS" => Some(false),
        "EC" => Some(true),
        other => return Err(Error::invalid(format!("unknown replication type `{other}`; expected RATIS or EC"))),
    };
    let scheme = match &request.replication[..] {
        "" => None,
        name => Some(name.parse::<Replication>()?),
    };
    let is_meant = |container: &Container| {
        let found = container.replication;
        let is_coded = !matches!(found.redundancy, Redundancy::One | Redundancy::Three);
        state.is_none_or(|state| state == container.state)
            && of_type.is_none_or(|wanted| wanted == is_coded)
            && scheme.is_none_or(|wanted| wanted.redundancy == found.redundancy)
    };
    let limit = match request.limit as usize {
        0 => CONTAINERS_MAX,
        limit => limit.min(CONTAINERS_MAX),
    };
    scm.log.read_barrier().await?;
    let nodes = nodes(scm)?;
    let mut list = wire::ContainerList { last_seen: request.after, ..Default::default() };
    let store = scm.log.store();
    let all: Box<dyn Iterator<Item = _> + '_> = match state.map(phases).unwrap_or_default() {
        [] => Box::new(container::scan(&*store, request.after).map_err(storage)?),
        phases => {
            let mut few = Vec::new();
            for phase in phases {
                few.extend(container::in_phase(&*store, *phase, None).map_err(storage)?);
            }
            few.retain(|container| container.id.get() > request.after);
            few.sort_unstable_by_key(|container| container.id);
            Box::new(few.into_iter().map(Ok))
        }
    };
    for (looked_at, container) in all.enumerate() {
        if list.containers.len() == limit || looked_at == LOOKED_AT_MAX {
            list.truncated = true;
            break;
        }
        let container = container.map_err(storage)?;
        list.last_seen = container.id.get();
        if is_meant(&container) {
            list.containers.push(info(scm, &nodes, &container)?);
        }
    }
    Ok(list)
}

pub(super) fn safe_mode(scm: &Scm) -> wire::SafeModeReply {
    let behind = scm.witnesses.confirmed_behind();
    let behind = behind.map(|status| wire::SafeModeRule { name: "RollbackRule".into(), satisfied: false, status });
    let now = scm.env.clock.boot();
    let seen = scm.seen.lock();
    let healthy = seen.nodes.count(node_health::Health::Healthy, now, &scm.intervals());
    let rule = |rule: crate::plan::safemode::Rule| wire::SafeModeRule {
        name: rule.name.to_owned(),
        satisfied: rule.satisfied,
        status: rule.status,
    };
    wire::SafeModeReply {
        in_safe_mode: seen.safe_mode.is_on() || behind.is_some(),
        rules: seen.safe_mode.rules(healthy).into_iter().map(rule).chain(behind).collect(),
    }
}

pub(super) fn exit_safe_mode(scm: &Scm) -> wire::SafeModeReply {
    scm.seen.lock().safe_mode.exit();
    tracing::warn!("an admin forced the SCM out of safe mode");
    scm.review_safe_mode();
    safe_mode(scm)
}

pub(super) async fn replication(scm: &Scm) -> Result<wire::ReplicationReport> {
    let stopped = !scm.steering().await?.repairs;
    let in_phase = container::count_phases(&*scm.log.store()).map_err(storage)?;
    let of_state = |state| phases(state).iter().filter_map(|phase| in_phase.get(phase)).sum();
    let rolled_back = scm.witnesses.affected_containers();
    let report = scm.replication.lock();
    let count = |health| report.count(health);
    let worst = report.worst.iter().map(|(id, health, copies, cause)| wire::ContainerHealth {
        container: id.get(),
        health: health.name().to_owned(),
        copies: *copies as u32,
        cause: cause.map(|cause| cause.name().to_owned()).unwrap_or_default(),
    });
    Ok(wire::ReplicationReport {
        rolled_back,
        healthy: count(Health::Healthy),
        under_replicated: count(Health::UnderReplicated),
        over_replicated: count(Health::OverReplicated),
        missing: count(Health::Missing),
        unhealthy: count(Health::Unhealthy),
        copying: report.copying as u32,
        worst: worst.collect(),
        misplaced: report.misplaced,
        moving: report.moving.len() as u32,
        stopped,
        unclosed: report.unclosed,
        divergent: report.caused_by(Cause::ReplicasDiffer),
        to_look_at: report.to_look_at,
        open: of_state(ContainerState::Open),
        closing: of_state(ContainerState::Closing),
        deleting: of_state(ContainerState::Deleting),
    })
}

pub(super) fn status(scm: &Scm) -> wire::StatusReply {
    let status = scm.log.status();
    wire::StatusReply {
        cluster: Bytes::copy_from_slice(scm.cluster.as_bytes()),
        term: status.term,
        applied: status.applied,
        leader: status.leader,
        members: status.members,
    }
}
