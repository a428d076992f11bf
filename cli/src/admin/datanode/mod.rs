//! `ozone admin datanode`: lists datanodes, manages their disks, and takes them out of service or back into it.

mod disk;
mod disk_balancer;
mod drain;
mod own_disk;
mod remove;
mod stop;
mod usage;
mod wait;

use anyhow::{Result, bail};
use clap::{Args, Subcommand, ValueEnum};
use ozone_client::proto::common::v1::Media;
use ozone_client::proto::scm::v1::{DiskBacking, ListNodes, NodeInfo, SetNodeOperation};
use ozone_common::config::TimeSpan;
use ozone_common::env::{Clock, SystemClock};
use ozone_common::id::DatanodeId;
use ozone_console::nodes::{DiskDevice, describe_hardware, host_and_port, node_address, percent_done, uuid, wire_id};
use serde::Serialize;

pub(super) use self::drain::{refuse_obstacles, wait_until_decommissioned};
pub(super) use self::wait::{WaitArgs, Waiter};
use super::{expand_stdin, pipeline};
use crate::apache::{self, admin::datanode as ozone};
use crate::connect::{ClusterArgs, Manager};
use crate::render::{self, Column, Output};

/// The subcommands of `ozone admin datanode`.
#[derive(Subcommand, Debug)]
pub enum Command {
    /// List all datanodes that have registered, including dead ones
    List {
        #[command(flatten)]
        which: NodeFilter,
        /// List only datanodes that have a failed disk volume
        #[arg(long)]
        nodes_with_failed_volumes: bool,
        /// Sort by disk usage, fullest datanode first
        #[arg(long, conflicts_with = "least_used")]
        most_used: bool,
        /// Sort by disk usage, emptiest datanode first
        #[arg(long)]
        least_used: bool,
        /// Maximum number of datanodes to list [default: all]
        #[arg(short, long, value_name = "COUNT", value_parser = clap::value_parser!(u32).range(1..))]
        length: Option<u32>,
        /// List all datanodes, which is the default; accepted for compatibility with Apache Ozone
        #[arg(short, long, hide = true, conflicts_with = "length")]
        all: bool,
    },
    /// Show the capacity and disk usage of datanodes
    #[command(name = "usageinfo")]
    UsageInfo(usage::UsageArgs),
    /// Remove datanodes permanently, after copying their replicas to other datanodes
    ///
    /// Without `--wait`, the command returns at once. `ozone admin datanode status` shows the progress. It is refused
    /// without `--force` if it cannot finish, or would leave data with less protection.
    Decommission {
        #[command(flatten)]
        nodes: NodeArgs,
        #[command(flatten)]
        wait: wait::WaitArgs,
    },
    /// Remove dead or decommissioned datanodes from the list and the metrics
    ///
    /// This destroys no data. A removed datanode that starts again is listed again. `ozone admin host remove` also
    /// revokes the certificates of its host.
    Remove(remove::RemoveArgs),
    /// Check whether hosts can be stopped together; exit with 0 if they can, and with 1 if not
    ///
    /// They can if every container keeps a spare complete replica, writes stay possible, and the OM and the SCM keep
    /// their quorums. One host may stop without a spare if no placement leaves one.
    OkToStop(stop::StopArgs),
    /// List, add, replace, enable and remove the disks of a running datanode
    #[command(subcommand)]
    Disk(disk::Command),
    /// Take datanodes out of service temporarily
    ///
    /// The SCM first copies the containers that would have too few replicas without these datanodes. Use `ozone admin
    /// datanode status maintenance` to follow the progress.
    Maintenance {
        #[command(flatten)]
        nodes: NodeArgs,
        /// Duration of the maintenance, in hours or with a unit such as 90min; 0 means until `recommission`
        #[arg(long, default_value = "0", value_name = "HOURS", value_parser = parse_hours)]
        end: TimeSpan,
    },
    /// Return datanodes to service from decommissioning or maintenance
    Recommission {
        #[command(flatten)]
        nodes: NodeArgs,
    },
    /// Show the progress of decommissioning or maintenance, and what it is waiting for
    Status {
        /// Operation whose progress to show
        #[arg(value_enum, default_value = "decommission")]
        kind: DrainKind,
        #[command(flatten)]
        which: NodeFilter,
    },
    /// Start or stop the moves of replicas between the disks of each datanode
    #[command(subcommand)]
    Diskbalancer(disk_balancer::Command),
}

/// Options that filter datanodes.
#[derive(Args, Default, Debug)]
pub struct NodeFilter {
    /// Show only the datanode with this ID
    #[arg(long, visible_aliases = ["uuid", "node-id"], value_name = "UUID")]
    id: Option<DatanodeId>,
    /// Show only datanodes with this host name or IP address, or with this HOST:PORT
    #[arg(long, visible_aliases = ["address", "hostname"], value_name = "HOST")]
    ip: Option<String>,
    /// Show only datanodes in this health state
    #[arg(long, visible_alias = "node-state", value_enum, ignore_case = true, value_name = "STATE")]
    health: Option<Health>,
    /// Show only datanodes in this operational state
    #[arg(long, value_enum, ignore_case = true, value_name = "STATE")]
    operational_state: Option<OperationalState>,
}

impl NodeFilter {
    fn matches(&self, node: &NodeInfo) -> bool {
        self.id.is_none_or(|id| uuid(node) == id.to_string())
            && self.ip.as_ref().is_none_or(|host| node_address(node) == *host || is_on_host(node, host))
            && self.health.is_none_or(|health| format!("{health:?}").eq_ignore_ascii_case(&node.health))
            && self.operational_state.is_none_or(|operation| operation.name() == node.operation)
    }
}

/// The datanodes that a command applies to.
#[derive(Args, Debug)]
pub struct NodeArgs {
    /// Datanodes, each given by ID, by HOST:PORT, or by host for all datanodes of that host; - reads them from stdin
    #[arg(required = true, value_name = "DATANODE")]
    nodes: Vec<String>,
    /// Skip the check whether the other datanodes can take the data; only `decommission` has that check
    #[arg(long)]
    force: bool,
}

impl NodeArgs {
    /// Returns the datanodes that the arguments name, each once.
    fn select<'a>(&self, nodes: &'a [NodeInfo]) -> Result<Vec<&'a NodeInfo>> {
        let mut selected: Vec<&NodeInfo> = Vec::new();
        for name in &self.nodes {
            for node in find_all(nodes, name)? {
                if !selected.iter().any(|other| std::ptr::eq(*other, node)) {
                    selected.push(node);
                }
            }
        }
        Ok(selected)
    }
}

/// An operation that takes a datanode out of service.
#[derive(Clone, Copy, PartialEq, Eq, Debug, ValueEnum)]
pub enum DrainKind {
    /// Permanent removal from the cluster
    Decommission,
    /// Temporary removal from service
    Maintenance,
}

/// A datanode's health, as determined from its heartbeats.
#[derive(Clone, Copy, PartialEq, Eq, Debug, ValueEnum)]
pub enum Health {
    /// Sends heartbeats
    Healthy,
    /// Has missed heartbeats, and gets no new replicas
    Stale,
    /// Has missed heartbeats for so long that its replicas count as lost
    Dead,
}

/// A datanode's operational state, which admins control.
#[derive(Clone, Copy, PartialEq, Eq, Debug, ValueEnum)]
pub enum OperationalState {
    /// In normal operation
    #[value(name = "IN_SERVICE")]
    InService,
    /// Its replicas are being copied for permanent removal
    #[value(name = "DECOMMISSIONING")]
    Decommissioning,
    /// Can be shut down permanently
    #[value(name = "DECOMMISSIONED")]
    Decommissioned,
    /// Is being prepared for maintenance
    #[value(name = "ENTERING_MAINTENANCE")]
    EnteringMaintenance,
    /// Can be shut down temporarily
    #[value(name = "IN_MAINTENANCE")]
    InMaintenance,
}

impl OperationalState {
    const fn name(self) -> &'static str {
        match self {
            Self::InService => "IN_SERVICE",
            Self::Decommissioning => "DECOMMISSIONING",
            Self::Decommissioned => "DECOMMISSIONED",
            Self::EnteringMaintenance => "ENTERING_MAINTENANCE",
            Self::InMaintenance => "IN_MAINTENANCE",
        }
    }
}

impl Command {
    /// Runs the command.
    pub fn run(mut self, cluster: &ClusterArgs, output: Output) -> Result<()> {
        if let Self::Diskbalancer(command) = self {
            return command.run(cluster, output);
        }
        if let Self::Decommission { nodes, .. } | Self::Maintenance { nodes, .. } | Self::Recommission { nodes } =
            &mut self
        {
            expand_stdin(&mut nodes.nodes)?;
        }
        cluster.run(Manager::Scm, None, async |connection| {
            let request = ListNodes { waits: matches!(self, Self::Status { .. }) };
            let mut nodes = connection.client.scm()?.list_nodes(&connection.context(), request).await?.nodes;
            let set_state = async |targets: NodeArgs, operation: &str, until_ms: u64| -> Result<()> {
                let found = targets.select(&nodes)?;
                let ids = found.iter().filter_map(|node| node.address.as_ref()).map(|address| address.datanode.clone());
                let request = SetNodeOperation { nodes: ids.collect(), operation: operation.to_owned(), until_ms };
                connection.client.scm()?.set_node_operation(&connection.context(), request).await?;
                if output.is_apache {
                    return Ok(output.line(ozone::state_change(operation, &targets.nodes))?);
                }
                for node in found {
                    output.line(format_args!("datanode {} ({}) is {operation}", uuid(node), node_address(node)))?;
                }
                Ok(())
            };
            match self {
                Self::List { which, nodes_with_failed_volumes, most_used, least_used, length, all: _ } => {
                    let has_failed_volume = |node: &NodeInfo| node.volumes.iter().any(|volume| volume.failed);
                    nodes.retain(|node| which.matches(node) && (!nodes_with_failed_volumes || has_failed_volume(node)));
                    if most_used || least_used {
                        nodes.sort_by_cached_key(|node| usage::NodeUsage::from(node).fullness());
                    }
                    if most_used {
                        nodes.reverse();
                    }
                    nodes.truncate(length.map_or(usize::MAX, |length| length as usize));
                    if output.is_apache && !output.json {
                        let pipelines = pipeline::fetch(&connection, &Default::default()).await?;
                        return Ok(output.show(&(), || ozone::list(&nodes, &pipelines, most_used || least_used))?);
                    }
                    let json: Vec<_> = nodes.iter().map(NodeJson::from).collect();
                    Ok(output.show(&json, || describe(&nodes))?)
                }
                Self::UsageInfo(args) => {
                    nodes.retain(|node| args.which.matches(node));
                    let selected = args.select(&nodes);
                    let json: Vec<_> = selected.iter().copied().map(usage::NodeUsage::from).collect();
                    Ok(output.show_either(&json, || usage::describe(&json), || ozone::usage(&selected))?)
                }
                Self::Decommission { nodes: targets, wait } => {
                    let ids: Vec<_> = targets.select(&nodes)?.into_iter().map(wire_id).collect();
                    if !targets.force {
                        let action = format!("decommission {}", targets.nodes.join(", "));
                        refuse_obstacles(&connection, &ids, &action).await?;
                    }
                    set_state(targets, "DECOMMISSIONING", 0).await?;
                    let Some(waiter) = wait.start() else { return Ok(()) };
                    let done = wait_until_decommissioned(&connection, &ids, waiter).await?;
                    let json: Vec<_> = done.iter().map(NodeJson::from).collect();
                    let line = |node| format!("datanode {} ({}) is DECOMMISSIONED\n", uuid(node), node_address(node));
                    Ok(output.show(&json, || done.iter().map(line).collect())?)
                }
                Self::Diskbalancer(_) => unreachable!("it makes its own connection, above"),
                Self::Remove(args) => args.run(&connection, output, &nodes).await,
                Self::OkToStop(args) => args.run(&connection, output).await,
                Self::Disk(command) => command.run(&connection, output, &nodes).await,
                Self::Recommission { nodes } => set_state(nodes, "IN_SERVICE", 0).await,
                Self::Maintenance { nodes, end } => {
                    let until_ms = match end.as_millis() {
                        0 => 0,
                        end => SystemClock.now_ms().saturating_add(end),
                    };
                    set_state(nodes, "ENTERING_MAINTENANCE", until_ms).await
                }
                Self::Status { kind: DrainKind::Decommission, which } if output.is_apache => {
                    nodes.retain(|node| node.operation == "DECOMMISSIONING" && which.matches(node));
                    let json: Vec<_> = nodes.iter().map(NodeJson::from).collect();
                    Ok(output.show(&json, || ozone::decommission_status(&nodes))?)
                }
                Self::Status { kind, which } => {
                    let state_name = if kind == DrainKind::Maintenance { "MAINTENANCE" } else { "DECOMMISSION" };
                    nodes.retain(|node| node.operation.contains(state_name) && which.matches(node));
                    let json: Vec<_> = nodes.iter().map(NodeJson::from).collect();
                    Ok(output.show(&json, || drain::describe(&nodes))?)
                }
            }
        })
    }
}

/// Parses a duration. A number without a unit means hours, as in Apache Ozone.
fn parse_hours(text: &str) -> Result<TimeSpan, String> {
    match text.parse::<u32>() {
        Ok(hours) => Ok(TimeSpan::secs(u64::from(hours) * 3600)),
        Err(_) => text.parse().map_err(|error| format!("{error}")),
    }
}

/// Runs `ozone admin printTopology`.
pub fn print_topology(
    cluster: &ClusterArgs,
    output: Output,
    which: &NodeFilter,
    order: bool,
    full: bool,
) -> Result<()> {
    cluster.run(Manager::Scm, None, async |connection| {
        let mut nodes = connection.client.scm()?.list_nodes(&connection.context(), ListNodes::default()).await?.nodes;
        nodes.retain(|node| which.matches(node));
        nodes.sort_by_cached_key(|node| (node.rack.clone(), node.machine.clone(), node_address(node)));
        let json: Vec<_> = nodes.iter().map(NodeJson::from).collect();
        Ok(output.show_either(&json, || describe_topology(&nodes), || ozone::topology(&nodes, order, full))?)
    })
}

fn describe_topology(nodes: &[NodeInfo]) -> String {
    let columns = [
        Column::Text("RACK"),
        Column::Text("MACHINE"),
        Column::Text("ADDRESS"),
        Column::Text("HEALTH"),
        Column::Text("OP STATE"),
        Column::Text("DATANODE"),
    ];
    let row = |node: &NodeInfo| {
        // If no machine is configured, each host counts as a separate machine.
        let machine = if node.machine.is_empty() { "-" } else { &node.machine };
        let state = [&node.health, &node.operation].map(String::clone);
        [vec![node.rack.clone(), machine.to_owned(), node_address(node)], state.into(), vec![uuid(node)]].concat()
    };
    render::table(&columns, nodes.iter().map(row))
}

fn is_on_host(node: &NodeInfo, host: &str) -> bool {
    let has_ip =
        |name| host.parse::<std::net::IpAddr>().is_ok() && apache::admin::ip_address(name).as_deref() == Some(host);
    node.address.as_ref().is_some_and(|address| address.host.eq_ignore_ascii_case(host) || has_ip(&address.host))
}

fn has_name(node: &NodeInfo, name: &str) -> bool {
    uuid(node) == name || node_address(node) == name || is_on_host(node, name)
}

/// Works like [`find`], but first tries only the `preferred` datanodes. A reinstalled host has a dead and a running
/// datanode with the same address.
fn find_preferring<'a>(nodes: &'a [NodeInfo], name: &str, preferred: fn(&NodeInfo) -> bool) -> Result<&'a NodeInfo> {
    let mut found = nodes.iter().filter(|node| has_name(node, name) && preferred(node));
    match (found.next(), found.next()) {
        (Some(node), None) => Ok(node),
        _ => find(nodes, name),
    }
}

/// Returns all datanodes of the host `name`, or else the single one whose ID or address is `name`.
fn find_all<'a>(nodes: &'a [NodeInfo], name: &str) -> Result<Vec<&'a NodeInfo>> {
    let on_host: Vec<&NodeInfo> = nodes.iter().filter(|node| is_on_host(node, name)).collect();
    if on_host.is_empty() { Ok(vec![find(nodes, name)?]) } else { Ok(on_host) }
}

/// Returns the single datanode whose ID, address or host is `name`.
fn find<'a>(nodes: &'a [NodeInfo], name: &str) -> Result<&'a NodeInfo> {
    let mut found = nodes.iter().filter(|node| has_name(node, name));
    match (found.next(), found.next()) {
        (Some(node), None) => Ok(node),
        (None, _) => bail!("datanode `{name}` not found; `datanode list` shows the IDs and addresses"),
        _ => bail!("`{name}` matches several datanodes; specify one by its ID or address"),
    }
}

fn describe(nodes: &[NodeInfo]) -> String {
    let columns = [
        Column::Text("DATANODE"),
        Column::Text("ADDRESS"),
        Column::Text("HEALTH"),
        Column::Text("OP STATE"),
        Column::Number("LAST HEARTBEAT"),
        Column::Number("CONTAINERS"),
        Column::Number("USED"),
        Column::Number("FREE"),
        Column::Number("DISKS"),
        Column::Number("CORRUPT"),
    ];
    let mut text = render::table(
        &columns,
        nodes.iter().map(|node| {
            let sum = |field: fn(&ozone_client::proto::scm::v1::DiskVolumeReport) -> u64| {
                node.volumes.iter().map(field).sum()
            };
            vec![
                uuid(node),
                node_address(node),
                node.health.clone(),
                node.operation.clone(),
                format!("{:.1} s ago", node.last_heartbeat_ms as f64 / 1000.0),
                node.containers.to_string(),
                render::bytes(sum(|volume| volume.used)),
                render::bytes(sum(|volume| volume.available)),
                disks(node),
                node.corrupt_blocks.to_string(),
            ]
        }),
    );
    for (node, disk) in nodes.iter().flat_map(|node| node.volumes.iter().map(move |disk| (node, disk))) {
        if disk.failed && !disk.path.is_empty() {
            let device = describe_hardware(&disk.hardware).map(|it| format!(", last seen as {it}")).unwrap_or_default();
            let line = format!("{}: {} has failed or is missing{device}", node_address(node), disk.path);
            text += &format!("{}\n", render::name(line.as_bytes()));
        }
    }
    text
}

/// Formats the number of a datanode's disk volumes by media type, such as `1 SSD, 4 HDD (1 failed)`.
fn disks(node: &NodeInfo) -> String {
    let count_disks = |media| node.volumes.iter().filter(|volume| volume.media() == media).count();
    let classes = [(Media::Ssd, " SSD"), (Media::Hdd, " HDD"), (Media::Unspecified, "")];
    let counts = classes.map(|(media, name)| (count_disks(media), name)).into_iter().filter(|(count, _)| *count > 0);
    let text = counts.map(|(count, name)| format!("{count}{name}")).collect::<Vec<_>>().join(", ");
    match node.volumes.iter().filter(|volume| volume.failed).count() {
        0 => text,
        failed => format!("{text} ({failed} failed)"),
    }
}

/// The JSON output for a datanode. Fields that Apache Ozone also has use its names.
#[derive(Serialize)]
#[serde(rename_all = "camelCase")]
struct NodeJson {
    id: String,
    host_name: String,
    port: u32,
    network_location: String,
    /// The physical machine that the datanode shares with others, if one is configured.
    #[serde(skip_serializing_if = "String::is_empty")]
    machine: String,
    health_state: String,
    op_state: String,
    /// Milliseconds since the last heartbeat.
    last_heartbeat_age_ms: u64,
    containers: u32,
    corrupt_blocks: u64,
    containers_left: u32,
    bytes_left: u64,
    /// Progress of decommissioning or of entering maintenance, by bytes.
    #[serde(skip_serializing_if = "Option::is_none")]
    percent_done: Option<u64>,
    /// The reasons why that operation has not finished. Only `status` fills this in.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    waits: Vec<drain::ReasonJson>,
    version: String,
    volumes: Vec<VolumeJson>,
    #[serde(flatten)]
    ozone: serde_json::Value,
}

#[derive(Serialize)]
#[serde(rename_all = "camelCase")]
struct VolumeJson {
    id: String,
    path: String,
    capacity: u64,
    used: u64,
    available: u64,
    failed: bool,
    /// `SSD` or `HDD`.
    media: &'static str,
    devices: Vec<DiskDevice>,
    /// `DISKS`, `MEMORY` or `UNKNOWN`.
    backing: &'static str,
}

impl From<&NodeInfo> for NodeJson {
    fn from(node: &NodeInfo) -> Self {
        let address = node.address.clone().unwrap_or_default();
        let volumes = node.volumes.iter().map(|volume| VolumeJson {
            id: DatanodeId::from_slice(&volume.volume)
                .map_or_else(|_| hex::encode(&volume.volume), |id| id.to_string()),
            path: volume.path.clone(),
            capacity: volume.capacity,
            used: volume.used,
            available: volume.available,
            failed: volume.failed,
            media: match volume.media() {
                Media::Ssd => "SSD",
                Media::Hdd => "HDD",
                Media::Unspecified => "",
            },
            devices: volume.hardware.iter().map(DiskDevice::from).collect(),
            backing: match volume.backing() {
                DiskBacking::Disks => "DISKS",
                DiskBacking::Memory => "MEMORY",
                DiskBacking::Unknown | DiskBacking::Unspecified => "UNKNOWN",
            },
        });
        Self {
            id: uuid(node),
            host_name: address.host,
            port: address.data_port,
            network_location: node.rack.clone(),
            machine: node.machine.clone(),
            health_state: node.health.clone(),
            op_state: node.operation.clone(),
            last_heartbeat_age_ms: node.last_heartbeat_ms,
            containers: node.containers,
            corrupt_blocks: node.corrupt_blocks,
            containers_left: node.containers_left,
            bytes_left: node.bytes_left,
            percent_done: percent_done(node),
            waits: node.waits.iter().map(drain::ReasonJson::from).collect(),
            version: node.version.clone(),
            volumes: volumes.collect(),
            ozone: ozone::fields(node),
        }
    }
}

#[cfg(test)]
mod tests {
    use ozone_client::proto::common::v1::NodeAddress;
    use ozone_client::proto::scm::v1::DiskVolumeReport;

    use super::*;

    #[test]
    fn maintenance_duration_defaults_to_hours() {
        let ms = |text| parse_hours(text).map(TimeSpan::as_millis);
        assert_eq!([ms("0"), ms("2"), ms("90s")], [Ok(0), Ok(7_200_000), Ok(90_000)]);
        assert!(parse_hours("soon").is_err());
    }

    #[test]
    fn formats_datanode_as_table_and_json() {
        let volume = DiskVolumeReport {
            used: 1 << 20,
            available: 3 << 30,
            capacity: 4 << 30,
            media: Media::Ssd as i32,
            ..Default::default()
        };
        let node = NodeInfo {
            address: Some(NodeAddress { datanode: vec![0xab; 16].into(), host: "10.0.0.1".into(), data_port: 9859 }),
            health: "HEALTHY".into(),
            operation: "IN_SERVICE".into(),
            last_heartbeat_ms: 350,
            volumes: vec![volume.clone(), DiskVolumeReport { failed: true, media: Media::Hdd as i32, ..volume }],
            containers: 4,
            ..Default::default()
        };
        let text = describe(std::slice::from_ref(&node));
        let row: Vec<&str> =
            text.lines().nth(1).unwrap().split("  ").map(str::trim).filter(|t| !t.is_empty()).collect();
        assert_eq!(
            row,
            [
                "abababab-abab-abab-abab-abababababab",
                "10.0.0.1:9859",
                "HEALTHY",
                "IN_SERVICE",
                "0.3 s ago",
                "4",
                "2.00 MiB",
                "6.00 GiB",
                "1 SSD, 1 HDD (1 failed)",
                "0"
            ]
        );
        let json = serde_json::to_value(NodeJson::from(&node)).unwrap();
        assert_eq!((&json["healthState"], &json["opState"]), (&"HEALTHY".into(), &"IN_SERVICE".into()));
        assert_eq!((&json["volumes"][1]["failed"], &json["volumes"][1]["media"]), (&true.into(), &"HDD".into()));
    }
}
