//! Assesses the datanodes, the containers, their repair and the capacity from the SCM's overview.

use std::collections::BTreeSet;

use ozone_client::proto::common::v1::NodeAddress;
use ozone_client::proto::scm::v1::{
    CapacitySample, DiskVolumeReport, NodeInfo, Overview, RefusedDatanode, ReplicationReport, Wait,
};
use ozone_client::proto::space::Space;
use ozone_common::id::DatanodeId;

use super::model::{
    CapacityStatus, ContainerTotals, DatanodeTotals, DrainStatus, FullestDatanode, RepairState, RepairStatus,
    SpreadStatus, UsableSpace,
};
use super::problem::{Problem, ProblemCode as Code};
use super::text::{count, duration, names, percent_full};
use crate::time::Time;

const NEARLY_FULL_PERCENT: u64 = 90;
const FULL_PERCENT: u64 = 97;
/// A cluster that is full in fewer days is filling up.
const FILLING_UP_DAYS: u64 = 14;
const FORECAST_DAYS_MAX: f64 = 3650.0;
const DAY_MS: f64 = 86_400_000.0;

pub(super) fn host_and_port(address: &NodeAddress) -> String {
    format!("{}:{}", address.host, address.data_port)
}

pub(super) fn address(node: &NodeInfo) -> String {
    node.address.as_ref().map(host_and_port).unwrap_or_default()
}

fn id(node: &NodeInfo) -> String {
    let id = node.address.as_ref().and_then(|address| DatanodeId::from_slice(&address.datanode).ok());
    id.map(|id| id.to_string()).unwrap_or_default()
}

/// Returns whether a datanode is expected to run.
pub(super) fn is_needed(node: &NodeInfo) -> bool {
    !matches!(node.operation.as_str(), "DECOMMISSIONED" | "IN_MAINTENANCE")
}

/// Returns whether a datanode's disks count toward the cluster's capacity.
pub(super) fn has_capacity(node: &NodeInfo) -> bool {
    node.operation == "IN_SERVICE" && node.health != "DEAD"
}

/// Returns the number of distinct devices that store data. A disk volume whose device is unknown counts as one.
pub(super) fn working_devices(overview: &Overview) -> usize {
    let mut devices = BTreeSet::new();
    for node in overview.nodes.iter().filter(|node| has_capacity(node)) {
        let host = node.address.as_ref().map(|address| &address.host);
        let disks = node.volumes.iter().filter(|disk| !disk.failed);
        devices.extend(disks.map(|disk| (host, disk.device, (disk.device == 0).then_some(&disk.volume))));
    }
    devices.len()
}

/// Adds a problem that lists `listed`, unless the list is empty.
pub(super) fn report(problems: &mut Vec<Problem>, code: Code, listed: &[String], noun: &str, predicate: &str) {
    if !listed.is_empty() {
        problems.push(code.with(format!("{} {predicate}: {}.", count(listed.len() as u64, noun), names(listed))));
    }
}

pub(super) fn datanodes(overview: &Overview, problems: &mut Vec<Problem>) -> DatanodeTotals {
    let needed = || overview.nodes.iter().filter(|node| is_needed(node));
    let with_health = |health: &str| needed().filter(|node| node.health == health).map(address).collect::<Vec<_>>();
    let stale = with_health("STALE");
    let dead = with_health("DEAD");
    report(problems, Code::DatanodeDead, &dead, "datanode", "stopped responding long ago");
    report(problems, Code::DatanodeStale, &stale, "datanode", "stopped sending heartbeats");
    let describe = |it: &RefusedDatanode| Some(format!("{} ({})", host_and_port(it.address.as_ref()?), it.reason));
    let refused: Vec<String> = overview.refused.iter().filter_map(describe).collect();
    report(problems, Code::DatanodeRefused, &refused, "running datanode", "cannot register with the SCM");
    let mut unscanned = Vec::new();
    for node in needed().filter(|node| node.health == "HEALTHY") {
        unscanned.extend(node.volumes.iter().filter(|disk| disk.scan_behind).map(|disk| disk_name(node, disk)));
    }
    report(problems, Code::ScanBehind, &unscanned, "disk", "cannot be scanned within `datanode.scan_interval`");
    let unconfirmed: Vec<String> = overview.unconfirmed.iter().map(host_and_port).collect();
    report(problems, Code::DatanodeUnconfirmed, &unconfirmed, "datanode", "just stopped or started reporting");
    // Until a datanode has a working disk, nothing shows how old its replicas are.
    let without_disk = needed().filter(|node| !node.volumes.is_empty() && node.volumes.iter().all(|disk| disk.failed));
    let without_disk: Vec<String> = without_disk.map(address).collect();
    let mut rolled_back: Vec<String> = overview.rolled_back.iter().map(host_and_port).collect();
    rolled_back.retain(|address| !without_disk.contains(address));
    report(problems, Code::DatanodeOlderState, &rolled_back, "datanode", "started on older state");
    let corrupt: Vec<String> = needed().filter(|node| node.corrupt_blocks > 0).map(address).collect();
    report(problems, Code::CorruptBlocks, &corrupt, "datanode", "found corrupt blocks in the last day");
    let paused: Vec<String> = overview.nodes.iter().filter(|n| n.operation == "IN_MAINTENANCE").map(address).collect();
    if !paused.is_empty() {
        let number = count(paused.len() as u64, "datanode");
        let listed = names(&paused);
        let ends = overview.nodes.iter().all(|node| node.operation != "IN_MAINTENANCE" || node.until_ms != 0);
        let end = if ends { "" } else { " It lasts until you run `ozone admin datanode recommission`." };
        let text = format!("{number} went into maintenance: {listed}.{end}");
        problems.push(Code::DatanodeInMaintenance.with(text).informational_if(ends));
    }
    DatanodeTotals {
        total: overview.nodes.len() as u64,
        healthy: (needed().count() - stale.len() - dead.len()) as u64,
        stale: stale.len() as u64,
        dead: dead.len() as u64,
        out_of_service: (overview.nodes.len() - needed().count()) as u64,
        without_disk: needed().filter(|node| node.health == "HEALTHY" && has_lost_all_disks(node)).count() as u64,
        disks: needed().map(|node| node.volumes.len() as u64).sum(),
        failed_disks: needed().flat_map(|node| &node.volumes).filter(|disk| disk.failed).count() as u64,
    }
}

fn has_lost_all_disks(node: &NodeInfo) -> bool {
    !node.volumes.is_empty() && node.volumes.iter().all(|disk| disk.failed)
}

fn disk_name(node: &NodeInfo, disk: &DiskVolumeReport) -> String {
    if disk.path.is_empty() { address(node) } else { format!("{} on {}", disk.path, address(node)) }
}

pub(super) fn drains(overview: &Overview, problems: &mut Vec<Problem>) -> Vec<DrainStatus> {
    let is_draining = |node: &&NodeInfo| matches!(node.operation.as_str(), "DECOMMISSIONING" | "ENTERING_MAINTENANCE");
    let draining = || overview.nodes.iter().filter(is_draining);
    let blocked = draining().filter_map(|node| {
        let wait = node.waits.iter().find(|wait| wait.needs_admin)?;
        Some(format!("{} ({})", address(node), wait.text))
    });
    report(problems, Code::DrainBlocked, &blocked.collect::<Vec<_>>(), "datanode", "cannot leave service");
    let describe = |node: &NodeInfo| DrainStatus {
        id: id(node),
        address: address(node),
        operation: node.operation.clone(),
        containers_left: node.containers_left,
        containers_at_peak: node.containers_at_first,
        bytes_left: node.bytes_left,
        bytes_at_peak: node.bytes_at_first,
    };
    draining().map(describe).collect()
}

pub(super) fn containers(report: &ReplicationReport, problems: &mut Vec<Problem>) -> ContainerTotals {
    for (code, number, predicate) in [
        (Code::ContainersMissing, report.missing, "cannot be read"),
        (Code::ContainersUnhealthy, report.unhealthy, "may have lost blocks"),
        (Code::ContainersUnderReplicated, report.under_replicated, "should have more replicas"),
        (Code::ContainersMisReplicated, report.misplaced, "should be spread over more racks or machines"),
    ] {
        if number > 0 {
            problems.push(code.with(format!("{} {predicate}.", count(number, "container"))));
        }
    }
    if report.stopped {
        problems.push(Code::RepairStopped.with("The replication manager is stopped, so nothing is repaired."));
    }
    let open = report.open + report.closing;
    let healthy = report.healthy + open.saturating_sub(report.unclosed);
    ContainerTotals {
        total: healthy + report.under_replicated + report.over_replicated + report.unhealthy + report.missing,
        healthy,
        under_replicated: report.under_replicated,
        over_replicated: report.over_replicated,
        unhealthy: report.unhealthy,
        missing: report.missing,
        mis_replicated: report.misplaced,
        open,
    }
}

pub(super) fn repair(overview: &Overview, problems: &mut Vec<Problem>) -> Option<RepairStatus> {
    let progress = overview.repair.as_ref()?;
    let report = overview.containers.as_ref()?;
    // Unreadable containers are a problem of their own.
    let is_blocker = |wait: &&Wait| wait.needs_admin && wait.reason != "UNREADABLE" && !report.stopped;
    let blocker =
        overview.repair_waits.iter().find(is_blocker).map(|wait| format!("Repair is blocked: {}.", wait.text));
    problems.extend(blocker.clone().map(|text| Code::RepairBlocked.with(text)));
    let stale = overview.nodes.iter().filter(|node| is_needed(node) && node.health == "STALE");
    let dead_in_ms = stale.map(|node| overview.dead_after_ms.saturating_sub(node.last_heartbeat_ms)).min();
    let is_passive = |wait: &&Wait| matches!(wait.reason.as_str(), "CLOSING" | "SILENT_DATANODE" | "UNREADABLE");
    let passive = overview.repair_waits.first().filter(|_| overview.repair_waits.iter().all(|wait| is_passive(&wait)));
    let rack_wait = progress.rack_wait_ms.map(|ms| duration(ms.div_ceil(1000)));
    let (state, summary) = if report.stopped {
        (RepairState::Stopped, "Repair is stopped by an admin.".to_owned())
    } else if report.copying > 0 {
        let rest = rack_wait.map(|time| format!(" The rest waits for an offline host or rack, for at most {time}."));
        let copying = count(report.copying.into(), "replica");
        (RepairState::Running, format!("Repair is copying {copying}.{}", rest.unwrap_or_default()))
    } else if !overview.safe_mode.is_empty() {
        (RepairState::Waiting, "Repair starts when the SCM leaves safe mode.".to_owned())
    } else if let Some(text) = blocker {
        (RepairState::Blocked, text)
    } else if lacks_spare_datanode(overview, report) {
        (RepairState::Blocked, "No datanode is spare, so nothing is repaired until one returns or is added.".to_owned())
    } else if let Some(time) = rack_wait {
        (RepairState::Waiting, format!("Repair starts in {time}, unless the offline host or rack returns."))
    } else if let Some(ms) = dead_in_ms {
        let text = format!("Repair starts in {}, unless the stale datanode returns.", duration(ms.div_ceil(1000)));
        (RepairState::Waiting, text)
    } else if let Some(wait) = passive {
        (RepairState::Waiting, format!("Repair is pending: {}.", wait.text))
    } else {
        (RepairState::Running, "Repair is running.".to_owned())
    };
    Some(RepairStatus {
        state,
        summary,
        since: Time(if progress.since_ms == 0 { overview.now_ms } else { progress.since_ms }),
        containers_left: report.under_replicated,
        bytes_left: progress.bytes_left,
        containers_at_peak: progress.containers_at_peak.max(report.under_replicated),
        bytes_at_peak: progress.bytes_at_peak,
        copying: report.copying,
        seconds_left: progress.left_ms.filter(|_| state == RepairState::Running).map(|ms| ms.div_ceil(1000)),
    })
}

/// Returns whether the least healthy containers already have a replica on every datanode that could take one.
fn lacks_spare_datanode(overview: &Overview, report: &ReplicationReport) -> bool {
    let works = |node: &&NodeInfo| node.health == "HEALTHY" && node.volumes.iter().any(|disk| !disk.failed);
    let working = overview.nodes.iter().filter(works).count();
    let is_down = |node: &NodeInfo| is_needed(node) && (node.health != "HEALTHY" || has_lost_all_disks(node));
    let mut degraded = report.worst.iter().filter(|container| container.health == "UNDER_REPLICATED").peekable();
    overview.nodes.iter().any(is_down) && degraded.peek().is_some() && degraded.all(|it| it.copies as usize >= working)
}

pub(super) fn spreading(overview: &Overview) -> Option<SpreadStatus> {
    let progress = overview.tolerance.as_ref()?.spreading.as_ref()?;
    let containers_left = progress.containers_left;
    let bytes_left = progress.bytes_left;
    Some(SpreadStatus { containers_left, bytes_left, bytes_at_peak: progress.bytes_at_peak.max(bytes_left) })
}

pub(super) fn capacity(overview: &Overview, problems: &mut Vec<Problem>) -> Option<CapacityStatus> {
    let current = overview.capacity.last()?;
    let mut nodes = Vec::new();
    let mut full_disks = Vec::new();
    for node in overview.nodes.iter().filter(|node| has_capacity(node)) {
        let disks = node.volumes.iter().filter(|disk| !disk.failed && !disk.is_draining && disk.capacity > 0);
        let full = disks.filter(|disk| percent_full(disk.capacity, disk.available) >= NEARLY_FULL_PERCENT);
        full_disks.extend(full.map(|disk| disk_name(node, disk)));
        let Space { capacity: total, available, .. } = Space::of(node);
        nodes.extend((total > 0).then(|| FullestDatanode { id: id(node), address: address(node), total, available }));
    }
    let percent = percent_full(current.capacity, current.available);
    let full_in_days = forecast(&overview.capacity);
    if percent >= NEARLY_FULL_PERCENT {
        let code = if percent >= FULL_PERCENT { Code::ClusterFull } else { Code::ClusterNearlyFull };
        problems.push(code.with(format!("The cluster is {percent} % full.")));
    } else {
        let predicate = format!("reached {NEARLY_FULL_PERCENT} %");
        report(problems, Code::DiskNearlyFull, &full_disks, "disk", &predicate);
        if let Some(days) = full_in_days.filter(|days| *days < FILLING_UP_DAYS) {
            let text = format!("At its recent growth, the cluster is full in {}.", count(days, "day"));
            problems.push(Code::ClusterFillingUp.with(text));
        }
    }
    let free_share = |node: &FullestDatanode| node.available as f64 / node.total as f64;
    let writes = overview.tolerance.as_ref().and_then(|tolerance| tolerance.writes.as_ref());
    let usable = writes.map(|writes| UsableSpace {
        replication: writes.replication.clone(),
        total: writes.usable_capacity,
        available: writes.usable_free,
    });
    Some(CapacityStatus {
        total: current.capacity,
        used: current.used,
        available: current.available,
        usable,
        fullest: nodes.into_iter().min_by(|a, b| free_share(a).total_cmp(&free_share(b))),
        full_in_days,
    })
}

/// Returns the days until the free space is used up, from a least-squares line through at least a day of samples.
fn forecast(samples: &[CapacitySample]) -> Option<u64> {
    let (first, last) = (samples.first()?, samples.last()?);
    let day = |sample: &CapacitySample| sample.time_ms.saturating_sub(first.time_ms) as f64 / DAY_MS;
    if day(last) < 1.0 {
        return None;
    }
    let mean_day = samples.iter().map(day).sum::<f64>() / samples.len() as f64;
    let growth = |sample: &CapacitySample| sample.used as f64 - first.used as f64;
    let covariance: f64 = samples.iter().map(|sample| (day(sample) - mean_day) * growth(sample)).sum();
    let variance: f64 = samples.iter().map(|sample| (day(sample) - mean_day).powi(2)).sum();
    let days = last.available as f64 / (covariance / variance);
    (covariance > 0.0 && days <= FORECAST_DAYS_MAX).then_some(days.round() as u64)
}
