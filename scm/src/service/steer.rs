//! Admin calls that start, stop and inspect the replication manager and the container balancer.

use std::sync::Arc;

use ozone_common::id::ContainerId;
use ozone_common::{Error, Result};
use ozone_proto::scm::v1 as wire;

use crate::config::BALANCER_THRESHOLDS;
use crate::core::Command;
use crate::execute::relocation::rehearse;
use crate::execute::survey::{Move, Moves, Reason};
use crate::executor::address;
use crate::plan::placement::{fullness, mean_fullness};
use crate::scm::{Scm, storage};
use crate::tables::node;
use crate::tables::switch::{Switch, Work};

pub(super) async fn replication_manager(scm: &Scm, request: &wire::SetReplicationManager) -> Result<()> {
    let switch = Switch { runs: request.running, threshold: None };
    scm.log.propose(None, Command::SetSwitch { work: Work::ReplicationManager, switch }).await.map(|_| ())
}

pub(super) async fn container_balancer(scm: &Scm, request: &wire::SetContainerBalancer) -> Result<()> {
    let switch = Switch { runs: request.running, threshold: threshold(request.threshold)? };
    scm.log.propose(None, Command::SetSwitch { work: Work::ContainerBalancer, switch }).await.map(|_| ())
}

/// Validates a balancer threshold that an admin requested.
fn threshold(wanted: Option<f64>) -> Result<Option<f64>> {
    match wanted {
        Some(part) if !BALANCER_THRESHOLDS.contains(&part) => {
            let (least, most) = (BALANCER_THRESHOLDS.start() * 100.0, BALANCER_THRESHOLDS.end() * 100.0);
            Err(Error::invalid(format!("the balancer's threshold must be between {least} and {most} %")))
        }
        _ => Ok(wanted),
    }
}

pub(super) async fn balancer_status(
    scm: &Arc<Scm>,
    request: &wire::ContainerBalancerStatus,
) -> Result<wire::ContainerBalancerReport> {
    let wanted = threshold(request.threshold)?;
    let steering = scm.steering().await?;
    let threshold = wanted.unwrap_or(steering.threshold);
    let planned = if request.plan { rehearse(scm, threshold).await? } else { Moves::new() };
    let (mut moving, (moved, moved_bytes)) = {
        let report = scm.replication.lock();
        (report.moving.clone(), report.moved)
    };
    moving.retain(|_, moved| moved.reason == Reason::Full);
    let candidates = scm.candidates(&[])?;
    Ok(wire::ContainerBalancerReport {
        running: steering.balances,
        threshold,
        moving: describe(scm, &moving)?,
        planned: describe(scm, &planned)?,
        datanodes: fullness(&candidates).count() as u32,
        fullest: fullness(&candidates).reduce(f64::max).unwrap_or_default(),
        emptiest: fullness(&candidates).reduce(f64::min).unwrap_or_default(),
        mean: mean_fullness(&candidates),
        replication_stopped: !steering.repairs,
        moved,
        moved_bytes,
    })
}

fn describe(scm: &Scm, moves: &Moves) -> Result<Vec<wire::ReplicaMove>> {
    let store = scm.log.store();
    let place = |id| node::get(&*store, id).map_err(storage).map(|node| node.as_ref().map(address));
    let one = |(container, moved): (&ContainerId, &Move)| {
        let (from, to) = (place(moved.from)?, place(moved.to)?);
        Ok(wire::ReplicaMove { container: container.get(), bytes: moved.bytes, from, to })
    };
    moves.iter().map(one).collect()
}
