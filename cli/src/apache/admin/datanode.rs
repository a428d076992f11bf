//! Apache Ozone's output for `ozone admin datanode` and `printTopology`.

use ozone_client::proto::common::v1::NodeAddress;
use ozone_client::proto::scm::v1::NodeInfo;
use ozone_console::nodes::{Space, uuid};
use serde_json::{Value, json};

use super::{ip_address, lines};
use crate::admin::{Pipeline, format_datanode_id};
use crate::render;

/// Returns the fields that identify a datanode inside another object.
pub fn identity_fields(address: &NodeAddress) -> Value {
    let id = format_datanode_id(&address.datanode);
    json!({ "id": id, "uuid": id, "uuidString": id, "hostName": address.host, "ipAddress": ip_address(&address.host) })
}

fn details(node: &NodeInfo) -> Value {
    let mut details = identity_fields(&node.address.clone().unwrap_or_default());
    details["networkLocation"] = json!(node.rack);
    details["persistedOpState"] = json!(node.operation);
    details
}

fn host(node: &NodeInfo) -> &str {
    node.address.as_ref().map_or("", |address| &address.host)
}

fn ip(node: &NodeInfo) -> String {
    ip_address(host(node)).unwrap_or_default()
}

fn failed_volumes(node: &NodeInfo) -> Vec<&str> {
    node.volumes.iter().filter(|volume| volume.failed).map(|volume| volume.path.as_str()).collect()
}

/// Returns a percentage with two decimals.
fn percent(part: u64, whole: u64) -> f64 {
    (part as f64 * 10_000.0 / whole.max(1) as f64).round() / 100.0
}

/// Returns the fields of `list`, `status` and `printTopology`.
pub fn fields(node: &NodeInfo) -> Value {
    let Space { capacity, available, .. } = Space::of(node);
    let failed = failed_volumes(node);
    let used = capacity.saturating_sub(available);
    json!({
        "ipAddress": ip_address(host(node)),
        "datanodeDetails": details(node),
        "nodeState": node.health,
        "operationalState": node.operation,
        "persistedOpState": node.operation,
        "persistedOpStateExpiryEpochSec": node.until_ms / 1000,
        "decommissioned": node.operation.contains("DECOMMISSION"),
        "maintenance": node.operation.contains("MAINTENANCE"),
        "capacity": capacity,
        "used": used,
        "percentUsed": percent(used, capacity),
        "totalVolumeCount": node.volumes.len(),
        "healthyVolumeCount": node.volumes.len() - failed.len(),
        "failedVolumes": failed,
    })
}

/// Returns the fields of `usageinfo`. Datanodes report only the free space beyond their reserve.
pub fn usage_fields(node: &NodeInfo) -> Value {
    let Space { capacity, used, available, .. } = Space::of(node);
    json!({
        "datanodeDetails": details(node),
        "filesystemCapacity": capacity,
        "ozoneCapacity": capacity,
        "ozoneUsedPercent": percent(used, capacity),
        "ozoneAvailable": available,
        "ozoneAvailablePercent": percent(available, capacity),
    })
}

/// Formats `usageinfo`.
pub fn usage(nodes: &[&NodeInfo]) -> String {
    let describe = |node: &&NodeInfo| {
        let Space { capacity, used, available, .. } = Space::of(node);
        let size = |bytes| format!("{bytes} B ({})", render::bytes(bytes).replace("iB", "B"));
        let share = |bytes| format!("{:.2}%", percent(bytes, capacity));
        let pairs = [
            ("ID", uuid(node)),
            ("IP Address", ip(node)),
            ("Hostname", host(node).to_owned()),
            ("Filesystem Capacity", size(capacity)),
            ("Ozone Capacity", size(capacity)),
            ("Ozone Used", size(used)),
            ("Ozone Used %", share(used)),
            ("Ozone Available", size(available)),
            ("Ozone Available %", share(available)),
            ("Container(s)", node.containers.to_string()),
        ];
        lines(pairs.map(|(name, value)| format!("{name:24}: {value}")))
    };
    format!("Usage Information ({} Datanodes)\n\n{}", nodes.len(), lines(nodes.iter().map(describe)))
}

fn heading(node: &NodeInfo, suffix: &str) -> String {
    format!("Datanode: {} ({}/{}/{}{suffix})", uuid(node), node.rack, ip(node), host(node))
}

/// Formats `list`.
pub fn list(nodes: &[NodeInfo], pipelines: &[Pipeline], with_usage: bool) -> String {
    lines(nodes.iter().map(|node| {
        let has_node = |pipeline: &&Pipeline| node.address.as_ref().is_some_and(|own| pipeline.members.contains(own));
        let related = Vec::from_iter(pipelines.iter().filter(has_node));
        let failed = failed_volumes(node);
        let mut text = vec![
            heading(node, &format!("/{} pipelines", related.len())),
            format!("Operational State: {}", node.operation),
            format!("Health State: {}", node.health),
            format!("Total volume count: {}", node.volumes.len()),
            format!("Healthy volume count: {}", node.volumes.len() - failed.len()),
        ];
        if !failed.is_empty() {
            text.push(format!("Failed volumes:\n  {}", failed.join("\n  ")));
        }
        text.push("Related pipelines:".to_owned());
        text.extend(related.iter().map(|Pipeline { id, replication, state, .. }| {
            format!("{}/{replication}/{}/{state}", id.id, replication.split('/').next().unwrap_or_default())
        }));
        if with_usage {
            let Space { capacity, available, .. } = Space::of(node);
            let used = capacity.saturating_sub(available);
            text.push(format!(
                "\nCapacity: {capacity}\nUsed: {used}\nPercentage Used : {:.2}%",
                percent(used, capacity)
            ));
        }
        lines(text)
    }))
}

/// Formats `status decommission`.
pub fn decommission_status(nodes: &[NodeInfo]) -> String {
    let describe =
        |node| format!("\n{}\nNo. of UnderReplicated Containers: {}", heading(node, ""), node.containers_left);
    format!("\nDecommission Status: DECOMMISSIONING - {} node(s)\n{}", nodes.len(), lines(nodes.iter().map(describe)))
}

/// Formats the result of a change to the operational state `operation`.
pub fn state_change(operation: &str, names: &[String]) -> String {
    let action = match operation {
        "DECOMMISSIONING" => "Started decommissioning",
        "IN_SERVICE" => "Started recommissioning",
        _ => "Entering maintenance mode on",
    };
    format!("{action} datanode(s):\n{}", names.join("\n"))
}

/// Formats `printTopology` for nodes that are sorted by rack.
pub fn topology(nodes: &[NodeInfo], by_rack: bool, with_ids: bool) -> String {
    let mut text = Vec::new();
    for health in ["HEALTHY", "STALE", "DEAD"] {
        let mut last_rack = None;
        for node in nodes.iter().filter(|node| node.health == health) {
            let NodeInfo { rack, operation, .. } = node;
            let previous = last_rack.replace(rack);
            text.extend(previous.is_none().then(|| format!("State = {health}")));
            let name = format!("{}({})", ip(node), host(node));
            if by_rack {
                text.extend((previous != last_rack).then(|| format!("Location: {rack}")));
                text.push(format!(" {name} {operation}"));
            } else {
                let id = if with_ids { uuid(node) + "/" } else { String::new() };
                let port = node.address.as_ref().map_or(0, |address| address.data_port);
                text.push(format!(" {id}{name}:STANDALONE={port}    {operation}    {rack}"));
            }
        }
    }
    lines(text)
}

#[cfg(test)]
mod tests {
    use ozone_client::proto::scm::v1::DiskVolumeReport;

    use super::*;

    fn node(host: &str, rack: &str, health: &str) -> NodeInfo {
        let volume = DiskVolumeReport { capacity: 3000, used: 1000, available: 1500, ..Default::default() };
        NodeInfo {
            address: Some(NodeAddress { datanode: vec![0x11; 16].into(), host: host.into(), data_port: 9 }),
            rack: rack.into(),
            health: health.into(),
            operation: "IN_SERVICE".into(),
            volumes: vec![volume.clone(), DiskVolumeReport { failed: true, path: "/d2".into(), ..volume }],
            ..Default::default()
        }
    }

    #[test]
    fn topology_is_grouped_by_health_and_rack() {
        let nodes = [node("::1", "/a", "DEAD"), node("::2", "/a", "HEALTHY"), node("::3", "/a", "HEALTHY")];
        let expected = "State = HEALTHY\nLocation: /a\n ::2(::2) IN_SERVICE\n ::3(::3) IN_SERVICE\n\
                        State = DEAD\nLocation: /a\n ::1(::1) IN_SERVICE\n";
        assert_eq!(topology(&nodes, true, false), expected);
        assert!(topology(&nodes, false, true).ends_with("1111/::1(::1):STANDALONE=9    IN_SERVICE    /a\n"));
    }

    #[test]
    fn failed_volumes_are_named_and_add_no_capacity() {
        let node = node("::1", "/a", "HEALTHY");
        assert_eq!(usage_fields(&node)["ozoneUsedPercent"], 33.33);
        assert_eq!(fields(&node)["failedVolumes"], json!(["/d2"]));
        assert!(usage(&[&node]).contains("\nOzone Capacity          : 3000 B (2.93 KB)\n"));
        let text = list(&[node], &[], true);
        assert!(
            text.contains("Healthy volume count: 1\nFailed volumes:\n  /d2\n") && text.contains(": 50.00%"),
            "{text}"
        );
    }
}
