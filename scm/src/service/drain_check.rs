//! Checks whether the decommission of datanodes can finish, and leaves their data as well protected as it is now.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use ozone_common::Result;
use ozone_common::id::DatanodeId;
use ozone_common::replication::Replication;
use ozone_proto::scm::v1 as wire;
use ozone_proto::space::Space;

use super::node_checks::{add, describe, registered, scan};
use crate::observe::node_health::NodeHealth;
use crate::observe::usage::Usage;
use crate::plan::drain::{self, Obstacle};
use crate::plan::stop;
use crate::scm::{Scm, storage_error};
use crate::tables::node;
use crate::tables::operational_state::{self, OperationalState};

pub(super) async fn check(scm: &Arc<Scm>, request: &wire::CheckDrain) -> Result<wire::StopReport> {
    let leaving = request.nodes.iter().map(|id| registered(scm, id)).collect::<Result<BTreeSet<DatanodeId>>>()?;
    let nodes = leaving.clone();
    let found = scan(scm, move |found: &mut BTreeMap<u32, (Replication, wire::ContainerSample)>, comparison, _| {
        let container = comparison.container;
        if container.members.iter().any(|id| nodes.contains(id) && stop::needs_member(comparison, *id)) {
            let empty = || (container.replication, wire::ContainerSample::default());
            add(&mut found.entry(container.replication.number()).or_insert_with(empty).1, container.id);
        }
    });
    let found = found.await?;

    let view = scm.log.view();
    let removed = scm.removed_datanodes()?;
    let now = scm.env.clock.boot();
    let timeouts = scm.health_timeouts();
    let mut hosts = BTreeMap::<String, [usize; 2]>::new();
    let mut to_move = 0_u64;
    let mut staying = Vec::new();
    for node in node::all(&view).map_err(storage_error)?.into_iter().filter(|node| !removed.contains(&node.id)) {
        let state = operational_state::get(&view, node.id).map_err(storage_error)?;
        let observed = scm.observed.lock();
        let seen = observed.nodes.get(node.id);
        let usage = seen.map(|seen| Usage::from_volumes(&seen.volumes));
        let is_dead = seen.map_or(now.saturating_sub(scm.started) >= timeouts.dead, |seen| {
            seen.health(now, &timeouts) == NodeHealth::Dead
        });
        let [before, after] = hosts.entry(node.host.clone()).or_default();
        if leaving.contains(&node.id) && state != OperationalState::Decommissioned {
            let dead_bytes: u64 = seen.iter().flat_map(|seen| &seen.volumes).map(|volume| volume.dead_bytes).sum();
            *before += 1;
            to_move += usage.map_or(0, |usage| usage.used.saturating_sub(dead_bytes));
        } else if state == OperationalState::InService && !is_dead {
            (*before, *after) = (*before + 1, *after + 1);
            staying.push((node.host, seen.map(|seen| seen.volumes.clone())));
        }
    }
    // The free space is unknown until each of these datanodes has reported to this SCM.
    let reports: Option<Vec<_>> =
        staying.iter().map(|(host, volumes)| Some((host.as_str(), volumes.as_deref()?))).collect();
    let free = reports.map(|reports| Space::of_reports(reports).available);
    let [before, after] = [0, 1].map(|index| hosts.values().map(|counts| counts[index]).collect::<Vec<_>>());

    let mut obstacles = Vec::new();
    for (replication, sample) in found.values() {
        let (reason, text) = match drain::obstacle(*replication, &before, &after) {
            None => continue,
            Some(Obstacle::TooFewDatanodes) => {
                let needed = replication.replicas();
                let left = after.iter().sum::<usize>();
                ("NO_DATANODE", format!("{replication} needs {needed} datanodes, but {left} would stay in service"))
            }
            Some(Obstacle::TooFewHosts) => {
                ("NO_HOST", format!("{replication} would no longer survive the loss of a host"))
            }
        };
        let text = format!("{}: {text}", describe(sample));
        let containers = Some(sample.clone());
        obstacles.push(wire::StopObstacle { reason: reason.to_owned(), text, containers });
    }
    if let Some(free) = free.filter(|free| *free < to_move && !found.is_empty() && obstacles.is_empty()) {
        let text = format!("{} MiB must move, but the other datanodes have {} MiB free", to_move >> 20, free >> 20);
        obstacles.push(wire::StopObstacle { reason: "NO_ROOM".to_owned(), text, containers: None });
    }
    Ok(wire::StopReport { obstacles })
}
