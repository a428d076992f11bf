//! Reports the disks that have failed, are unused or share a device, and those whose devices are in memory or unknown.

use std::collections::{BTreeMap, BTreeSet};

use ozone_client::proto::scm::v1::{DiskBacking, DiskVolumeReport, NodeInfo, Overview};

use super::hosts::{Locator, LostManager, SEPARATE_MAX, describe_roles};
use super::model::FailureDomain;
use super::problem::{Problem, ProblemCode as Code};
use super::storage::{address, has_capacity, is_needed, working_devices};
use super::text::{names, quoted};
use crate::nodes::describe_hardware;

/// Returns the problems of the failed disks, and takes the managers that stopped with them out of `lost`. `next` says
/// what happens to their data.
pub(super) fn check_failed(
    overview: &Overview,
    locator: &Locator<'_>,
    lost: &mut Vec<LostManager<'_>>,
    next: &str,
) -> Vec<Problem> {
    let needed = || overview.nodes.iter().filter(|node| is_needed(node));
    let with_host = |node| (locator.host_of_node(node), node);
    let mut failed: Vec<(&str, &NodeInfo, &DiskVolumeReport)> = needed()
        .map(with_host)
        .flat_map(|(host, node)| node.volumes.iter().filter(|disk| disk.failed).map(move |disk| (host, node, disk)))
        .collect();
    failed.sort_by_key(|&(host, _, disk)| (host, &disk.path));
    if failed.len() > SEPARATE_MAX {
        let listed: Vec<String> = failed.iter().map(|(host, _, disk)| format!("{} on {host}", disk.path)).collect();
        let text = format!("{} disks have failed or are missing: {}.{next}", listed.len(), names(&listed));
        return vec![Code::DiskFailed.with(text)];
    }
    let is_data_missing = overview.containers.as_ref().is_some_and(|report| report.missing + report.unhealthy > 0);
    let mut problems = Vec::new();
    for (host, node, DiskVolumeReport { path, failure, hardware, .. }) in failed {
        if path.is_empty() {
            let text = format!("A disk of the datanode {} has failed or is missing.{next}", address(node));
            problems.push(Code::DiskFailed.with(text));
            continue;
        }
        // An unreachable manager cannot report its disk. With a datanode for each disk, a disk holds one of each kind.
        let has_own_datanode = node.volumes.len() == 1 && needed().filter(|it| with_host(it).0 == host).count() > 1;
        let stopped: Vec<&str> = ["om", "scm"]
            .into_iter()
            .filter(|_| has_own_datanode)
            .filter(|service| {
                let index = lost.iter().position(|manager| manager.host == host && manager.service == *service);
                index.map(|index| lost.remove(index)).is_some()
            })
            .collect();
        let managers = match stopped.is_empty() {
            true => String::new(),
            false => format!(" The host has also lost {}.", describe_roles(stopped)),
        };
        // A device's name may belong to another disk by now.
        let device = describe_hardware(hardware).map(|it| format!(" It was last seen as {it}.")).unwrap_or_default();
        let failure = failure.strip_prefix(&format!("disk volume `{path}`: ")).unwrap_or(failure);
        let cause = if failure.is_empty() { String::new() } else { format!(" Reason: {failure}.") };
        let advice = match is_data_missing {
            true => "It may have the only copy of some data, so do not erase it, and bring it back if you can.".into(),
            false => format!(
                "If it does not work any more, mount an empty disk, create that directory for the server's user, and \
                 run `ozone admin datanode disk replace {} {}`.",
                quoted(host),
                quoted(path)
            ),
        };
        let text = format!("Disk {path} on {host} has failed or is missing.{device}{cause}{managers}{next} {advice}");
        problems.push(Code::DiskFailed.with(text));
    }
    problems
}

/// Reports the entries of `cluster.disks` that are not in use.
pub(super) fn check_unused(overview: &Overview, problems: &mut Vec<Problem>) {
    for host in &overview.hosts {
        let describe = |reason: &String| {
            let end = if reason.ends_with(['.', '?']) { "" } else { "." };
            Code::UnusedDisk.with(format!("{} does not use a disk of `cluster.disks`: {reason}{end}", host.name))
        };
        problems.extend(host.unused_disks.iter().map(describe));
    }
}

/// Reports disk volumes that are on the same device, or whose devices share a disk.
pub(super) fn check_shared(overview: &Overview, locator: &Locator<'_>, problems: &mut Vec<Problem>) {
    // Devices that share a disk have one ID in the evidence.
    let mut devices = BTreeMap::<(&str, u64), (Vec<String>, BTreeSet<String>)>::new();
    for node in overview.nodes.iter().filter(|node| is_needed(node) && node.health == "HEALTHY") {
        for disk in node.volumes.iter().filter(|disk| !disk.failed && disk.device != 0) {
            let (paths, nodes) = devices.entry((locator.host_of_node(node), disk.device)).or_default();
            paths.push(disk.path.clone());
            nodes.insert(address(node));
        }
    }
    // Several datanodes on the only disk are a test setup, which `NO_REDUNDANCY` describes.
    let has_one_disk = working_devices(overview) == 1;
    devices.retain(|_, (paths, nodes)| paths.len() > if has_one_disk { nodes.len() } else { 1 });
    let listed = Vec::from_iter(devices.iter().map(|((host, _), (paths, _))| format!("{} on {host}", names(paths))));
    if !listed.is_empty() {
        let text = format!("Disk volumes share a device, so they fail together and count as one: {}.", names(&listed));
        problems.push(Code::DeviceShared.with(text));
    }
}

/// Notes the disks that may fail together, although the status promises to survive the loss of a `domain`.
pub(super) fn check_backing(overview: &Overview, domain: FailureDomain, problems: &mut Vec<Problem>) {
    if domain == FailureDomain::Nothing {
        return;
    }
    let locator = Locator::new(Some(overview));
    let with = |backing: DiskBacking| -> Vec<String> {
        let nodes = overview.nodes.iter().filter(|node| has_capacity(node));
        let disks = nodes.flat_map(|node| node.volumes.iter().map(move |disk| (node, disk)));
        let disks = disks.filter(|(_, disk)| !disk.failed && disk.backing() == backing);
        disks.map(|(node, disk)| format!("{} on {}", disk.path, locator.host_of_node(node))).collect()
    };
    let in_memory = with(DiskBacking::Memory);
    let unknown = with(DiskBacking::Unknown);
    if !in_memory.is_empty() {
        let text = "The redundancy rests on disks that are in memory, and lose their data when their host restarts";
        problems.push(Code::DevicesInMemory.with(format!("{text}: {}.", names(&in_memory))));
    }
    if !unknown.is_empty() {
        let text = "The redundancy assumes that disks whose devices are unknown do not fail together";
        problems.push(Code::DevicesUnknown.with(format!("{text}: {}.", names(&unknown))));
    }
}
