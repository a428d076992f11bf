//! Answers `GetOverview`, and decides whether the last health check still describes the cluster.

use std::sync::Arc;
use std::time::Duration;

use ozone_common::Result;
use ozone_common::id::DatanodeId;
use ozone_proto::common::v1::NodeAddress;
use ozone_proto::scm::v1 as wire;
use ozone_proto::space::Space;
use ozone_rpc::pki::{BACKDATE_MS, CertificateRole};

use super::{events, reporting_datanodes};
use crate::execute::decommission_status::repair_blockers;
use crate::executor::address;
use crate::observe::node_health::NodeHealth;
use crate::scm::{Scm, storage_error};
use crate::service::{admin, nodes};
use crate::tables::history::{Condition, Numbered, Sample};
use crate::tables::node::{self, Node};
use crate::tables::operational_state::{self, OperationalState};
use crate::tables::security::{Holder, Issued, NamedRow, Revocation};
use crate::{rollback, tables};

/// A health check is outdated if the next one is this much overdue.
const CHECK_DELAY_MAX: Duration = Duration::from_secs(10);
/// How long a datanode's corrupt blocks are reported after it found the last one.
const CORRUPT_BLOCKS_TTL: Duration = Duration::from_secs(24 * 3600);
/// The number of hourly samples from which the growth is estimated.
const TREND_SAMPLES: usize = 7 * 24;
/// LIMIT: maximum number of expiring certificates in an overview.
const EXPIRING_MAX: usize = 100;
const DAY_MS: u64 = 24 * 3_600_000;

/// The datanodes, and how far the health report can be relied on.
pub(super) struct Knowledge {
    /// The datanodes that have not been removed.
    pub nodes: Vec<(Node, OperationalState)>,
    /// See [`wire::Overview::is_checked`].
    is_checked: bool,
    /// See [`wire::Overview::unconfirmed`].
    unconfirmed: Vec<NodeAddress>,
}

impl Knowledge {
    /// Reads the current state. ORDER: call this before reading the health report, which may then only be newer.
    pub fn read(scm: &Scm) -> Result<Self> {
        let view = scm.log.view();
        let removed = scm.removed_datanodes()?;
        let mut nodes = Vec::new();
        for node in node::all(&view).map_err(storage_error)?.into_iter().filter(|node| !removed.contains(&node.id)) {
            let operation = operational_state::get(&view, node.id).map_err(storage_error)?;
            nodes.push((node, operation));
        }
        let now = scm.env.clock.boot();
        let stale = scm.stale_datanodes(now)?;
        let reporting = reporting_datanodes(scm);
        let term = scm.leadership.current().map(|leading| leading.term);
        let age_max = scm.config.replication_interval.duration() + CHECK_DELAY_MAX;
        let is_checked = {
            let report = scm.replication_report.lock();
            report.is_complete
                && report.basis.as_ref().is_some_and(|basis| {
                    let is_recent = Some(basis.term) == term && now.saturating_sub(basis.at) <= age_max;
                    is_recent && basis.stale == stale && basis.reporting == reporting
                })
        };
        // A datanode that hangs or is cut off keeps its stream open.
        let silence_max = (scm.config.heartbeat.duration() * 3).max(scm.health_timeouts().stale / 3);
        let observed = scm.observed.lock();
        let is_unconfirmed = |(node, operation): &&(Node, OperationalState)| {
            let last_heartbeat = observed.nodes.get(node.id).map_or(Duration::ZERO, |seen| seen.last_heartbeat);
            let is_responding = reporting.contains(&node.id) && now.saturating_sub(last_heartbeat) <= silence_max;
            let may_be_off = matches!(operation, OperationalState::Decommissioned | OperationalState::InMaintenance(_));
            !(is_responding || may_be_off || stale.contains(&node.id))
        };
        let unconfirmed = nodes.iter().filter(is_unconfirmed).map(|(node, _)| address(node)).collect();
        Ok(Self { nodes, is_checked, unconfirmed })
    }

    /// Returns whether a container that the health report counts as healthy is known to be so.
    pub const fn is_confirmed(&self) -> bool {
        self.is_checked && self.unconfirmed.is_empty()
    }
}

pub(crate) async fn get(scm: &Arc<Scm>) -> Result<wire::Overview> {
    scm.log.read_barrier().await?;
    let behind = rollback::check_behind(scm).await?.unwrap_or_default();
    let knowledge = Knowledge::read(scm)?;
    let containers = admin::replication_status(scm).await?;
    let mut datanodes = nodes::list(scm, &wire::ListNodes { waits: true }).await?.nodes;
    drop_old_corruption(scm, &mut datanodes);
    let mut repair = None;
    let mut repair_waits = Vec::new();
    if containers.under_replicated > 0 {
        repair_waits = nodes::describe_waits(repair_blockers(scm).await?, &admin::registered_nodes(scm)?);
        repair = Some(repair_progress(scm)?);
    }
    let rolled_back = rolled_back_datanodes(scm, &knowledge, containers.rolled_back > 0)?;
    let repack_obstacles = scm.observations.repack_obstacles.lock().clone();
    let now = scm.env.clock.boot();
    let backup_warning = super::backups::warning(scm)?.unwrap_or_default();
    let backups = scm.observations.backups.lock().schedule.clone();
    let topology_warning = scm.topology_error.lock().clone().unwrap_or_default();
    let activity = scm.observations.activity.lock().summarize(now);
    let (tolerance, allocation_error) = super::tolerance::overview(scm)?;
    Ok(wire::Overview {
        now_ms: scm.now_ms(),
        containers: Some(containers),
        is_checked: knowledge.is_checked,
        unconfirmed: knowledge.unconfirmed.clone(),
        nodes: datanodes,
        repair,
        repair_waits,
        safe_mode: scm.safe_mode_reasons(),
        behind,
        rolled_back,
        refused: super::refusals::list(scm, knowledge.nodes.iter().map(|(node, _)| node)),
        repack_obstacles,
        allocation_error,
        tolerance: Some(tolerance),
        backup_warning,
        backups,
        setting_differences: super::settings::differences(scm, &crate::service::settings::read(scm)?),
        topology_warning,
        expiring: expiring_certificates(scm)?,
        capacity: capacity_samples(scm, &knowledge, TREND_SAMPLES)?,
        activity: Some(activity),
        hosts: crate::hosts::list::all(scm)?,
        dead_after_ms: scm.config.dead_after.as_millis(),
    })
}

/// Clears the count of each datanode that has not found a corrupt block recently.
fn drop_old_corruption(scm: &Scm, datanodes: &mut [wire::NodeInfo]) {
    let now = scm.env.clock.boot();
    let observed = scm.observed.lock();
    for info in datanodes {
        let id = info.address.as_ref().and_then(|address| DatanodeId::from_slice(&address.datanode).ok());
        let node = id.and_then(|id| observed.nodes.get(id));
        if node.is_some_and(|node| now.saturating_sub(node.corrupt_at) >= CORRUPT_BLOCKS_TTL) {
            info.corrupt_blocks = 0;
        }
    }
}

/// Returns the datanodes that started on older state. Removed ones count only while containers are affected, because
/// nothing else would then explain the verdict.
fn rolled_back_datanodes(scm: &Scm, knowledge: &Knowledge, affects_containers: bool) -> Result<Vec<NodeAddress>> {
    let view = scm.log.view();
    let mut addresses = Vec::new();
    for (id, _) in tables::marks::rolled_back(&view).map_err(storage_error)? {
        if affects_containers || knowledge.nodes.iter().any(|(node, _)| node.id == id) {
            addresses.extend(node::get(&view, id).map_err(storage_error)?.as_ref().map(address));
        }
    }
    Ok(addresses)
}

fn repair_progress(scm: &Scm) -> Result<wire::RepairProgress> {
    let condition = Condition::get(&scm.log.view(), events::REPAIR).map_err(storage_error)?;
    let (progress, rack_deadline) = {
        let report = scm.replication_report.lock();
        (report.progress, report.outages.first_deadline())
    };
    Ok(wire::RepairProgress {
        since_ms: condition.filter(|repair| repair.state == events::ON).map_or(0, |repair| repair.since_ms),
        bytes_left: progress.bytes_left,
        containers_at_peak: progress.containers_at_peak,
        bytes_at_peak: progress.bytes_at_peak,
        left_ms: progress.left_ms(),
        rack_wait_ms: rack_deadline.map(|deadline| deadline.saturating_sub(scm.env.clock.boot()).as_millis() as u64),
    })
}

/// Returns the space of the datanodes that are in service and not DEAD.
pub(super) fn current_capacity(scm: &Scm, knowledge: &Knowledge) -> Sample {
    let now = scm.env.clock.boot();
    let timeouts = scm.health_timeouts();
    let time_ms = scm.now_ms();
    let observed = scm.observed.lock();
    let in_service = knowledge.nodes.iter().filter(|(_, operation)| *operation == OperationalState::InService);
    let live = in_service.filter_map(|(node, _)| {
        let seen = observed.nodes.get(node.id).filter(|seen| seen.health(now, &timeouts) != NodeHealth::Dead)?;
        Some((node.host.as_str(), &seen.volumes[..]))
    });
    let Space { capacity, used, available, .. } = Space::of_reports(live);
    Sample { time_ms, capacity, used, available }
}

/// Returns the last `limit` stored samples, oldest first, and then the current values.
pub(super) fn capacity_samples(scm: &Scm, knowledge: &Knowledge, limit: usize) -> Result<Vec<wire::CapacitySample>> {
    let stored = Sample::latest(&scm.log.view(), u64::MAX, limit).map_err(storage_error)?;
    let mut samples = vec![current_capacity(scm, knowledge)];
    for (_, sample) in stored {
        // A repair of the group's time can leave samples that are out of order.
        if samples.last().is_some_and(|later| sample.time_ms < later.time_ms) {
            samples.push(sample);
        }
    }
    let to_wire = |Sample { time_ms, capacity, used, available }: Sample| wire::CapacitySample {
        time_ms,
        capacity,
        used,
        available,
    };
    Ok(samples.into_iter().rev().map(to_wire).collect())
}

/// Returns the certificates of admins, and of roles that this leader has seen, that expire soon.
fn expiring_certificates(scm: &Scm) -> Result<Vec<wire::ExpiringCertificate>> {
    let view = scm.log.view();
    let now_ms = scm.now_ms();
    let mut expiring = Vec::new();
    for (id, Holder { role, latest, .. }) in Holder::all(&view).map_err(storage_error)? {
        let is_admin = role == CertificateRole::Admin.name();
        if expires_soon(&latest, is_admin, now_ms)
            && (is_admin || scm.security.has_polled(&id))
            && Revocation::get(&view, &id).map_err(storage_error)?.is_none()
        {
            expiring.push(wire::ExpiringCertificate { id, role, not_after_ms: latest.not_after_ms });
        }
    }
    expiring.sort_by_key(|certificate| certificate.not_after_ms);
    expiring.truncate(EXPIRING_MAX);
    Ok(expiring)
}

/// Returns whether a certificate is in the last sixth of its lifetime and in its last 30 days. A role renews earlier.
/// An admin's certificate for less than a week is meant to expire.
fn expires_soon(certificate: &Issued, is_admin: bool, now_ms: u64) -> bool {
    let lifetime_ms = certificate.not_after_ms.saturating_sub(certificate.not_before_ms + BACKDATE_MS);
    let left_ms = certificate.not_after_ms.saturating_sub(now_ms);
    (1..(lifetime_ms / 6).min(30 * DAY_MS)).contains(&left_ms) && !(is_admin && lifetime_ms < 7 * DAY_MS)
}

#[cfg(test)]
mod tests {
    use ozone_common::env::{Env, ManualClock};
    use ozone_kvstore::Batch;

    use super::*;
    use crate::core::Command;
    use crate::log::Wakeups;
    use crate::log_test::LocalLog;
    use crate::tables::marks::NodeMark;
    use crate::test_support::{config, empty_report, secret};

    const NODE: DatanodeId = DatanodeId::from_bytes([1; 16]);

    /// Returns a leader with one datanode.
    async fn leader() -> (Arc<Scm>, Arc<ManualClock>) {
        let (wakeups, clock) = (Arc::new(Wakeups::default()), Arc::new(ManualClock::default()));
        let (log, env) = (Arc::new(LocalLog::new(wakeups.clone())), Env { clock: clock.clone(), ..Env::system() });
        let scm = Scm::new(config(), secret().cluster, env, log, wakeups).unwrap();
        assert!(crate::leadership::refresh(&scm).await);
        let (host, version) = ("datanode".to_owned(), String::new());
        let node = Node { id: NODE, host, data_port: 1, http_port: 1, incarnation: [1; 16], version, registered_ms: 0 };
        scm.log.propose(None, Command::RegisterNode { node }).await.unwrap();
        (scm, clock)
    }

    #[tokio::test]
    async fn corrupt_blocks_are_reported_for_a_day() {
        let (scm, clock) = leader().await;
        let stream = scm.observed.lock().nodes.register(NODE, [1; 16], scm.env.clock.boot());
        let block = ozone_common::id::ContainerId::new(1).unwrap().block(1).unwrap().get();
        for (elapsed_ms, expected) in [(DAY_MS, 1), (DAY_MS - 1, 1), (1, 0)] {
            clock.advance(elapsed_ms);
            // A datanode repeats its findings in each full report.
            let corrupt = vec![wire::CorruptBlock { block, what: String::new() }];
            assert!(scm.process_report(NODE, stream, wire::NodeReport { corrupt, ..empty_report() }));
            assert_eq!(get(&scm).await.unwrap().nodes[0].corrupt_blocks, expected);
        }
    }

    #[tokio::test]
    async fn a_removed_datanode_is_named_while_its_older_state_affects_containers() {
        let ((scm, _), mut rows) = (leader().await, Batch::new());
        NodeMark { rolled_back_ms: 1, ..NodeMark::default() }.put(&mut rows, NODE);
        scm.log.store().write(&rows).unwrap();
        let listed = |affects| rolled_back_datanodes(&scm, &Knowledge::read(&scm).unwrap(), affects).unwrap().len();
        assert_eq!([false, true].map(listed), [1, 1]);
        scm.log.propose(None, Command::RemoveNode { node: NODE }).await.unwrap();
        assert_eq!([false, true].map(listed), [0, 1]);
    }

    #[test]
    fn a_certificate_expires_soon_only_after_its_renewal_was_due() {
        for (lifetime_days, day, is_admin, expected) in [
            (30, 24, false, false),
            (30, 26, false, true),
            (30, 31, false, false),
            (365, 334, true, false),
            (365, 336, true, true),
            (6, 5, false, true),
            (6, 5, true, false),
        ] {
            let certificate = Issued { not_after_ms: BACKDATE_MS + lifetime_days * DAY_MS, ..Issued::default() };
            assert_eq!(
                expires_soon(&certificate, is_admin, BACKDATE_MS + day * DAY_MS + 1),
                expected,
                "day {day} of {lifetime_days}"
            );
        }
    }
}
