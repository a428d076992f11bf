//! Admin calls that ask whether the containers can do without datanodes: `ok-to-stop`, and the removal of a datanode.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use ozone_common::id::{ContainerId, DatanodeId};
use ozone_common::replication::{Redundancy, Replication};
use ozone_common::{Error, ErrorCode, Result};
use ozone_proto::convert::datanode_id;
use ozone_proto::scm::v1 as wire;

use crate::core::Command;
use crate::execute::reconcile::observed_replicas;
use crate::observe::nodes::ObservedNode;
use crate::plan::compare::Comparison;
use crate::plan::container_close::elapsed_ms;
use crate::plan::placement::select_usable;
use crate::plan::stop::{self, NodeStatus, Obstacle};
use crate::scm::{Scm, storage_error};
use crate::tables::container::{self, ContainerState};
use crate::tables::node;
use crate::tables::operational_state::{self, OperationalState};
use crate::tables::security::Binding;

/// LIMIT: maximum number of container IDs in a sample.
const SAMPLE_MAX: usize = 20;
/// A datanode is not relied on once it has missed this many heartbeats, which is long before it is STALE.
const MISSED_HEARTBEATS: u32 = 3;
/// The least time without heartbeats that counts, so that a short interval does not make busy datanodes look silent.
const SILENCE_MIN: Duration = Duration::from_secs(3);

/// Adds a container to a sample.
pub(crate) fn add(sample: &mut wire::ContainerSample, id: ContainerId) {
    sample.count += 1;
    if sample.first.len() < SAMPLE_MAX {
        sample.first.push(id.get());
    }
}

/// Formats a sample, as in `2 containers (#7, #9)`.
pub(crate) fn describe(sample: &wire::ContainerSample) -> String {
    let ids: Vec<String> = sample.first.iter().map(|id| format!("#{id}")).collect();
    let more = if sample.count > ids.len() as u64 { ", ..." } else { "" };
    format!("{} container{} ({}{more})", sample.count, if sample.count == 1 { "" } else { "s" }, ids.join(", "))
}

/// Returns the ID of a datanode that has registered.
pub(super) fn registered(scm: &Scm, id: &[u8]) -> Result<DatanodeId> {
    let id = datanode_id(id)?;
    let not_found =
        || Error::new(ErrorCode::EntityNotFound, format!("datanode {id} not found: it has never registered"));
    node::get(&scm.log.view(), id).map_err(storage_error)?.map(|_| id).ok_or_else(not_found)
}

/// Returns the datanodes whose reports are up to date, each with how long this SCM has seen it running.
pub(crate) fn responsive(scm: &Scm) -> BTreeMap<DatanodeId, Duration> {
    let now = scm.env.clock.boot();
    let silence = (scm.config.heartbeat.duration() * MISSED_HEARTBEATS).max(SILENCE_MIN);
    let silence = silence.min(scm.config.stale_after.duration());
    let is_current = |node: &ObservedNode| node.is_report_current && now.saturating_sub(node.last_heartbeat) < silence;
    let observed = scm.observed.lock();
    let current = observed.nodes.iter().filter(|(_, node)| is_current(node));
    current.map(|(id, node)| (id, now.saturating_sub(node.running_since))).collect()
}

/// Calls `visit` for each container that is not deleted, with its replicas and the status of each datanode. Returns the
/// state that the calls have accumulated.
pub(crate) async fn scan<T: Default + Send + 'static>(
    scm: &Arc<Scm>,
    visit: impl Fn(&mut T, Comparison<'_>, &dyn Fn(DatanodeId) -> NodeStatus) + Send + 'static,
) -> Result<T> {
    scm.log.read_barrier().await?;
    let scm = scm.clone();
    let task = tokio::task::spawn_blocking(move || {
        let view = scm.log.view();
        let uptimes = responsive(&scm);
        let now_ms = scm.now_ms();
        let stale = scm.stale_datanodes(scm.env.clock.boot())?;
        let mut state = T::default();
        for container in container::scan(&view, 0).map_err(storage_error)? {
            let container = container.map_err(storage_error)?;
            if container.state >= ContainerState::Deleting {
                continue;
            }
            let age = Duration::from_millis(elapsed_ms(container.opened_ms, now_ms));
            let status = |node: DatanodeId| match uptimes.get(&node) {
                None => NodeStatus::Silent,
                Some(uptime) if *uptime < age => NodeStatus::Restarted,
                Some(_) => NodeStatus::Steady,
            };
            let replicas = observed_replicas(&scm.observed.lock(), container.id, &stale);
            visit(&mut state, Comparison { container: &container, replicas: &replicas }, &status);
        }
        Ok(state)
    });
    task.await.map_err(|error| Error::internal(format!("failed to check the containers: {error}")))?
}

#[derive(Default)]
struct StopScan {
    obstacles: BTreeMap<Obstacle, wire::ContainerSample>,
    /// The replications that writers need, by number.
    replications: BTreeMap<u32, Replication>,
    /// The [`stop::machine_share`] of each replication, by number.
    shares: BTreeMap<u32, usize>,
}

pub(super) async fn check_stop(scm: &Arc<Scm>, request: &wire::CheckStop) -> Result<wire::StopReport> {
    let stopping = request.nodes.iter().map(|id| registered(scm, id)).collect::<Result<BTreeSet<_>>>()?;
    let stopping = Vec::from_iter(stopping);
    let obstacle =
        |reason: &str, text: String, containers| wire::StopObstacle { reason: reason.into(), text, containers };
    let mut obstacles = Vec::new();
    if scm.observed.lock().safe_mode.is_on() {
        obstacles.push(obstacle("SAFE_MODE", "the SCM is in safe mode".to_owned(), None));
    }
    let mut records = node::all(&scm.log.view()).map_err(storage_error)?;
    records.retain(|record| stopping.contains(&record.id));
    let nodes = stopping.clone();
    let cluster = scm.installed_domains()?;
    let domains = scm.failure_domains(&records);
    let found = scan(scm, move |found: &mut StopScan, comparison, status| {
        let container = comparison.container;
        let share = found.shares.entry(container.replication.number());
        let share = *share.or_insert_with(|| stop::machine_share(container.replication, &cluster, &domains));
        if let Some(obstacle) = stop::obstacle(comparison, &nodes, share, status) {
            add(found.obstacles.entry(obstacle).or_default(), container.id);
        }
        if !matches!(container.replication.redundancy, Redundancy::EcPacked(_)) {
            // Writers of erasure-coded buckets fall back to full replicas while too few datanodes are available.
            let replication = container.replication.small();
            found.replications.insert(replication.number(), replication);
        }
    });
    let found = found.await?;
    for (kind, sample) in found.obstacles {
        let (name, text) = kind.describe();
        obstacles.push(obstacle(name, format!("{}: {text}", describe(&sample)), Some(sample)));
    }
    let mut replications: Vec<Replication> = found.replications.into_values().collect();
    if replications.is_empty() {
        replications = vec![Replication::THREE, Replication::ONE];
    }
    let responsive = responsive(scm);
    let mut candidates = scm.candidates(&[])?;
    candidates.retain(|candidate| responsive.contains_key(&candidate.id));
    let remaining: Vec<_> = candidates.iter().filter(|candidate| !stopping.contains(&candidate.id)).copied().collect();
    for replication in replications {
        let needed = replication.min_replicas();
        let space = scm.config.min_free_space.get();
        let is_writable = |nodes: &[_]| select_usable(replication, needed, space, nodes).is_ok();
        if is_writable(&candidates) && !is_writable(&remaining) {
            let text =
                format!("writes with {replication} need {needed} datanodes with free space; fewer would be left");
            obstacles.push(obstacle("NO_WRITES", text, None));
        }
    }
    Ok(wire::StopReport { obstacles })
}

pub(super) async fn remove(scm: &Arc<Scm>, request: &wire::RemoveNode) -> Result<wire::RemovedNode> {
    scm.log.read_barrier().await?;
    let node = registered(scm, &request.datanode)?;
    let refuse = |reason: String| {
        Err(Error::new(
            ErrorCode::EntityInUse,
            format!("cannot remove datanode {}: {reason}", scm.datanode_address(node)),
        ))
    };
    let heard = scm.observed.lock().nodes.get(node).map(|seen| (seen.stream != 0, seen.last_heartbeat));
    let (is_connected, last_heartbeat) = heard.unwrap_or((false, scm.started));
    if is_connected {
        return refuse("it is running; decommission it and stop it first".to_owned());
    }
    let state = operational_state::get(&scm.log.view(), node).map_err(storage_error)?;
    let is_dead = scm.env.clock.boot().saturating_sub(last_heartbeat) >= scm.health_timeouts().dead;
    if !is_dead && state != OperationalState::Decommissioned {
        return refuse("it is neither DEAD nor DECOMMISSIONED, so it may only be restarting".to_owned());
    }
    let needed_by = scan(scm, move |sample: &mut wire::ContainerSample, comparison, _| {
        if stop::needs_member(comparison, node) {
            add(sample, comparison.container.id);
        }
    });
    let needed_by = needed_by.await?;
    if needed_by.count > 0 && !request.force {
        return refuse(format!(
            "it is still a member of {}; wait for their repair, which needs a spare datanode, or pass --force if their \
             data is lost",
            describe(&needed_by)
        ));
    }
    if !request.dry_run {
        scm.log.propose(None, Command::RemoveNode { node }).await?;
        tracing::info!(datanode = %node, address = %scm.datanode_address(node), "an admin removed a datanode");
    }
    let binding = Binding::current(&scm.log.view(), node).map_err(storage_error)?;
    // The admin is told to revoke this ID.
    let binding = binding.filter(|binding| !crate::hosts::has_running_sibling(scm, &binding.id));
    let record = node::get(&scm.log.view(), node).map_err(storage_error)?;
    let left = record.map(|record| crate::hosts::left_without(scm, &record)).transpose()?;
    let certificate_id = binding.map(|it| it.id).unwrap_or_default();
    let (host, host_certificates) = left.unwrap_or_default();
    Ok(wire::RemovedNode { certificate_id, needed_by: Some(needed_by), host, host_certificates })
}
