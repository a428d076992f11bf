//! `ozone admin datanode usageinfo`: shows the capacity and disk usage of datanodes.

use std::cmp::Reverse;

use clap::Args;
use ozone_client::proto::scm::v1::NodeInfo;
use ozone_console::nodes::Space;
use serde::Serialize;

use super::{NodeFilter, node_address, uuid};
use crate::apache;
use crate::render::{self, Column};

/// The arguments of `ozone admin datanode usageinfo`.
#[derive(Args, Debug)]
pub struct UsageArgs {
    #[command(flatten)]
    pub(super) which: NodeFilter,
    /// Sort by disk usage, fullest datanode first
    #[arg(short, long, conflicts_with = "least_used")]
    most_used: bool,
    /// Sort by disk usage, emptiest datanode first
    #[arg(short, long)]
    least_used: bool,
    /// Maximum number of datanodes to show [default: all]
    #[arg(short, long, value_name = "COUNT", value_parser = clap::value_parser!(u32).range(1..))]
    count: Option<u32>,
}

impl UsageArgs {
    /// Returns `nodes`, sorted and truncated as the options request.
    pub fn select<'a>(&self, nodes: &'a [NodeInfo]) -> Vec<&'a NodeInfo> {
        let mut nodes: Vec<_> = nodes.iter().collect();
        if self.most_used {
            nodes.sort_by_cached_key(|node| Reverse(NodeUsage::from(*node).fullness()));
        } else if self.least_used {
            nodes.sort_by_cached_key(|node| NodeUsage::from(*node).fullness());
        }
        let default = if apache::is_selected() && (self.most_used || self.least_used) { 3 } else { usize::MAX };
        nodes.truncate(self.count.map_or(default, |count| count as usize));
        nodes
    }
}

/// A datanode's disk usage in bytes, which is also the JSON output.
#[derive(Clone, PartialEq, Serialize, Debug)]
#[serde(rename_all = "camelCase")]
pub struct NodeUsage {
    id: String,
    address: String,
    capacity: u64,
    /// Bytes used by containers.
    ozone_used: u64,
    remaining: u64,
    /// Percentage of the capacity that is used, by containers or by any other files.
    used_percent: f64,
    container_count: u32,
    #[serde(flatten)]
    ozone: serde_json::Value,
}

impl NodeUsage {
    /// Returns the used share of the capacity, in hundredths of a percent.
    pub fn fullness(&self) -> u64 {
        (self.used_percent * 100.0) as u64
    }
}

impl From<&NodeInfo> for NodeUsage {
    fn from(node: &NodeInfo) -> Self {
        let Space { capacity, used, available: remaining, .. } = Space::of(node);
        Self {
            id: uuid(node),
            address: node_address(node),
            capacity,
            ozone_used: used,
            remaining,
            used_percent: capacity.saturating_sub(remaining) as f64 * 100.0 / capacity.max(1) as f64,
            container_count: node.containers,
            ozone: apache::admin::datanode::usage_fields(node),
        }
    }
}

pub(super) fn describe(usages: &[NodeUsage]) -> String {
    let columns = [
        Column::Text("DATANODE"),
        Column::Text("ADDRESS"),
        Column::Number("CAPACITY"),
        Column::Number("OZONE USED"),
        Column::Number("REMAINING"),
        Column::Number("USAGE"),
        Column::Number("CONTAINERS"),
    ];
    let row = |usage: &NodeUsage| {
        let [capacity, used, remaining] = [usage.capacity, usage.ozone_used, usage.remaining].map(render::bytes);
        let full = format!("{:.1} %", usage.used_percent);
        let containers = usage.container_count.to_string();
        vec![usage.id.clone(), usage.address.clone(), capacity, used, remaining, full, containers]
    };
    render::table(&columns, usages.iter().map(row))
}

#[cfg(test)]
mod tests {
    use ozone_client::proto::common::v1::NodeAddress;
    use ozone_client::proto::scm::v1::DiskVolumeReport;

    use super::*;

    #[test]
    fn sorts_by_usage_and_applies_count() {
        let node = |port: u32, available: u64| {
            let volume = DiskVolumeReport { capacity: 1000, used: 50, available, ..Default::default() };
            NodeInfo {
                address: Some(NodeAddress { host: "h".into(), data_port: port, ..Default::default() }),
                volumes: vec![volume.clone(), DiskVolumeReport { failed: true, ..volume }],
                ..Default::default()
            }
        };
        let nodes = [node(1, 500), node(2, 100), node(3, 900)];
        let selected = |most_used, least_used, count| {
            let which = NodeFilter::default();
            let all = UsageArgs { which, most_used, least_used, count }.select(&nodes);
            all.into_iter().map(node_address).collect::<Vec<_>>()
        };
        assert_eq!(selected(false, false, None), ["h:1", "h:2", "h:3"]);
        assert_eq!(selected(true, false, Some(2)), ["h:2", "h:1"]);
        assert_eq!(selected(false, true, Some(1)), ["h:3"]);
        assert!(
            describe(&[NodeUsage::from(&nodes[1])]).contains("1000 B"),
            "{}",
            describe(&[NodeUsage::from(&nodes[1])])
        );
        assert_eq!(NodeUsage::from(&nodes[1]).used_percent, 90.0);
    }
}
