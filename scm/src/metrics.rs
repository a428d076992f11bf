//! The SCM's metrics: handles that are looked up once at startup, and values that are collected at each scrape.

use std::collections::BTreeMap;
use std::sync::Arc;

use metrics::{Counter, Gauge, counter, gauge};
use ozone_common::Result;
use ozone_common::telemetry::Collector;
use ozone_proto::scm::v1::DiskVolumeReport;
use ozone_proto::space::Space;
use tokio_util::sync::CancellationToken;

use crate::observe::node_health::{self, NodeHealth};
use crate::observe::usage::Usage;
use crate::plan::replication::ContainerHealth;
use crate::scm::{Scm, storage_error};
use crate::tables::node;
use crate::tables::operational_state::{self, OperationalState};

/// The SCM's metrics.
pub struct Metrics {
    /// Number of allocation requests that failed.
    pub allocations_refused: Counter,
    /// Number of failed replicas that writers reported.
    pub replicas_failed: Counter,
    /// Number of containers that the SCM decided to move from OPEN to CLOSING.
    pub containers_closed: Counter,
    /// Number of corrupt blocks that datanodes reported.
    pub corrupt_blocks: Counter,
    /// Number of reported replicas whose container has no record.
    pub unknown_replicas: Counter,
    /// Number of completed delete transactions.
    pub deletes_finished: Counter,
    /// Number of delete transactions that were sent and are not acknowledged yet.
    pub deletes_in_flight: Gauge,
    /// Number of containers that are OPEN, CLOSING or DELETING.
    pub containers_active: Gauge,
    /// Number of containers that are UNDER_REPLICATED or worse.
    pub containers_under_replicated: Gauge,
    /// Number of MISSING containers.
    pub containers_missing: Gauge,
    /// Number of UNHEALTHY containers.
    pub containers_unhealthy: Gauge,
    /// Number of containers whose replicas hold different blocks or deletes.
    pub containers_divergent: Gauge,
    /// Number of replicas that were instructed to fetch only the blocks and deletes that their datanode missed.
    pub catch_ups: Counter,
    /// Number of replication tasks sent to datanodes.
    pub replications_started: Counter,
    /// 1 while the SCM is in safe mode, otherwise 0.
    pub safe_mode: Gauge,
    /// For how many seconds the repacking of a container has been overdue.
    pub repack_lag: Gauge,
}

impl Default for Metrics {
    fn default() -> Self {
        Self {
            allocations_refused: counter!("ozone_scm_allocations_refused_total"),
            replicas_failed: counter!("ozone_scm_replicas_failed_total"),
            containers_closed: counter!("ozone_scm_containers_closed_total"),
            corrupt_blocks: counter!("ozone_scm_corrupt_blocks_total"),
            unknown_replicas: counter!("ozone_scm_unknown_replicas_total"),
            deletes_finished: counter!("ozone_scm_delete_transactions_finished_total"),
            deletes_in_flight: gauge!("ozone_scm_delete_transactions_in_flight"),
            containers_active: gauge!("ozone_scm_containers_active"),
            containers_under_replicated: gauge!("ozone_scm_containers_under_replicated"),
            containers_missing: gauge!("ozone_scm_containers_missing"),
            containers_unhealthy: gauge!("ozone_scm_containers_unhealthy"),
            containers_divergent: gauge!("ozone_scm_containers_divergent"),
            catch_ups: counter!("ozone_scm_replica_catch_ups_total"),
            replications_started: counter!("ozone_scm_container_copies_total"),
            safe_mode: gauge!("ozone_scm_safe_mode"),
            repack_lag: gauge!("ozone_scm_repack_lag_seconds"),
        }
    }
}

/// Exports the state of the datanodes and the containers until shutdown.
pub(crate) async fn export(scm: Arc<Scm>, shutdown: CancellationToken) {
    let _collector = Collector::register(move || {
        let is_leader = scm.leadership.current().is_some();
        let (datanodes, containers) = if is_leader { scm.witnesses.rolled_back_counts() } else { (0, 0) };
        gauge!("ozone_scm_datanodes_rolled_back").set(datanodes as f64);
        gauge!("ozone_scm_containers_rolled_back").set(containers as f64);
        if is_leader {
            collect_containers(&scm);
        }
        if let Err(error) = collect_datanodes(&scm, is_leader) {
            tracing::warn!(%error, "failed to collect the metrics of the datanodes");
        }
    });
    shutdown.cancelled().await;
}

fn collect_containers(scm: &Scm) {
    use ContainerHealth as H;
    let report = scm.replication_report.lock();
    for health in [H::Missing, H::Unhealthy, H::UnderReplicated, H::OverReplicated, H::Healthy] {
        gauge!("ozone_scm_containers", "health" => health.name()).set(report.count(health) as f64);
    }
    gauge!("ozone_scm_containers_misplaced").set(report.misplaced as f64);
    gauge!("ozone_scm_containers_unchecked").set(report.unchecked as f64);
    gauge!("ozone_scm_under_replicated_bytes").set(report.under_replicated_bytes as f64);
    gauge!("ozone_scm_datanodes_in_offline_racks").set(report.outages.datanode_count() as f64);
    gauge!("ozone_scm_replication_tasks").set(report.replicating as f64);
    gauge!("ozone_scm_drain_remaining_bytes").set(report.blocking.values().map(|left| left.bytes as f64).sum::<f64>());
}

fn collect_datanodes(scm: &Scm, is_leader: bool) -> Result<()> {
    let view = scm.log.view();
    let removed = scm.removed_datanodes()?;
    let mut nodes = node::all(&view).map_err(storage_error)?;
    nodes.retain(|node| !removed.contains(&node.id));
    let states: BTreeMap<_, _> = operational_state::all(&view).map_err(storage_error)?.into_iter().collect();
    let now = scm.env.clock.boot();
    let timeouts = scm.health_timeouts();
    // A datanode that has not connected since this process started has been silent for at least that long.
    let absent = node_health::health(now.saturating_sub(scm.started), &timeouts).max(NodeHealth::Stale);
    let observations: Vec<(NodeHealth, Vec<DiskVolumeReport>)> = {
        let observed = scm.observed.lock();
        let observe = |node: &node::Node| match observed.nodes.get(node.id) {
            Some(seen) if is_leader => (seen.health(now, &timeouts), seen.volumes.clone()),
            Some(seen) => (seen.health(now, &timeouts), Vec::new()),
            None => (absent, Vec::new()),
        };
        nodes.iter().map(observe).collect()
    };
    for health in [NodeHealth::Healthy, NodeHealth::Stale, NodeHealth::Dead] {
        let count = observations.iter().filter(|(observed, _)| *observed == health).count();
        gauge!("ozone_scm_nodes", "health" => health.name()).set(count as f64);
    }
    if !is_leader {
        return Ok(());
    }
    let mut counted = Vec::new();
    for (node, &(health, ref volumes)) in nodes.iter().zip(&observations) {
        let state = states.get(&node.id).copied().unwrap_or_default();
        let id = node.id.to_string();
        let address = format!("{}:{}", node.host, node.data_port);
        gauge!("ozone_scm_datanode_up", "id" => id, "address" => address, "state" => state.name())
            .set(u8::from(health == NodeHealth::Healthy));
        // A datanode that is briefly down or in maintenance still counts, so that a restart does not look like a trend.
        let is_leaving = matches!(state, OperationalState::Decommissioning | OperationalState::Decommissioned);
        if health != NodeHealth::Dead && !is_leaving {
            counted.push((node.host.as_str(), &volumes[..]));
        }
    }
    let dead: f64 = counted.iter().fold(0.0, |sum, (_, volumes)| sum + Usage::from_volumes(volumes).dead as f64);
    let space = Space::of_reports(counted);
    gauge!("ozone_scm_capacity_bytes").set(space.capacity as f64);
    gauge!("ozone_scm_used_bytes").set(space.used as f64);
    gauge!("ozone_scm_dead_bytes").set(dead);
    gauge!("ozone_scm_available_bytes").set(space.available as f64);
    Ok(())
}
