//! `ozone admin container`: lists, inspects, closes and reconciles containers.

use std::collections::BTreeMap;
use std::io::{self, Write};

use anyhow::Result;
use clap::{Args, Subcommand, ValueEnum};
use ozone_client::proto::scm::v1::{
    AcceptContainerLoss, CloseContainers, ContainerInfo, ContainerList, GetContainers, ListContainers,
    ReconcileContainers, ReplicaInfo, ReplicationReport, ReplicationStatus,
};
use ozone_common::env::{Clock, SystemClock};
use ozone_common::id::{ContainerId, DatanodeId};
use ozone_common::limits::LIST_LIMIT_MAX;
use ozone_common::telemetry::print_stderr;
use ozone_common::{Error, ErrorCode};
use serde::Serialize;

use super::IgnoredArgs;
use crate::apache::{self, admin::container as ozone};
use crate::connect::{ClusterArgs, Connection, Manager};
use crate::exit::Usage;
use crate::render::{self, Column, Output};

/// The subcommands of `ozone admin container`.
#[derive(Subcommand, Debug)]
pub enum Command {
    /// List containers in order of ID
    List(ListArgs),
    /// Count containers by state and by health, and list the least healthy ones
    Report,
    /// Show the details and replicas of containers
    Info {
        /// IDs of the containers, such as 42, or - to read them from stdin
        #[arg(required = true, allow_negative_numbers = true)]
        containers: Vec<String>,
    },
    /// List the keys, versions and uploads that have a block in a container
    ///
    /// To list only those whose blocks are missing, run `ozone admin fsck --container ID`.
    Keys {
        /// ID of the container, such as 42
        #[arg(value_parser = parse_container_id)]
        container: ContainerId,
    },
    /// Accept the permanent loss of a container's missing blocks, and stop reporting them
    ///
    /// If the container has no blocks left, the SCM deletes it, including any replicas that come back later. The
    /// remaining blocks of a packed container are moved to a new one.
    AcceptLoss {
        /// Confirm that the missing blocks cannot be recovered
        #[arg(long, required = true)]
        yes: bool,
        /// IDs of the containers, such as 42
        #[arg(required = true, value_parser = parse_container_id)]
        containers: Vec<ContainerId>,
    },
    /// Delete containers that no key needs and that are missing, unused or not adopted
    Prune(super::prune::Prune),
    /// Synchronize blocks and deletes between a container's replicas now
    ///
    /// The SCM also does this automatically when it finds that replicas differ.
    Reconcile {
        /// Only show whether the replicas match
        #[arg(long)]
        status: bool,
        /// IDs of the containers, such as 42, or - to read them from stdin
        #[arg(required = true, allow_negative_numbers = true)]
        containers: Vec<String>,
    },
    /// Close containers, so that they accept no new blocks
    ///
    /// A container is CLOSING until all of its replicas are closed, and then becomes CLOSED.
    Close {
        /// IDs of the containers, such as 42
        #[arg(required = true, value_parser = parse_container_id)]
        containers: Vec<ContainerId>,
    },
    /// Not supported, because the SCM creates containers on demand
    #[command(hide = !apache::is_selected())]
    Create(IgnoredArgs),
}

/// The arguments of `ozone admin container list`.
#[derive(Args, Debug)]
pub struct ListArgs {
    /// List only containers with an ID greater than this
    #[arg(short, long, value_name = "ID", default_value_t = 0)]
    start: u64,
    /// Maximum number of containers to list
    #[arg(short, long, visible_alias = "length", value_name = "COUNT", default_value_t = 20,
          value_parser = clap::value_parser!(u64).range(1..))]
    count: u64,
    /// List all containers, regardless of --count
    #[arg(short, long)]
    all: bool,
    /// List only containers in this state
    #[arg(long, value_enum, ignore_case = true)]
    state: Option<State>,
    #[command(flatten)]
    of: ReplicationFilter,
}

/// Options that filter containers by replication.
#[derive(Args, Default, Debug)]
pub struct ReplicationFilter {
    /// Filter by replication type: RATIS (replicated) or EC (erasure-coded)
    #[arg(short = 't', long = "type", value_name = "TYPE")]
    kind: Option<String>,
    /// Filter by replication: ONE, TWO, THREE or an erasure code such as rs-6-3-1024k
    #[arg(short, long, visible_alias = "factor", aliases = ["filter-by-factor", "filterByFactor"])]
    replication: Option<String>,
}

/// The state of a container.
#[derive(Clone, Copy, PartialEq, Eq, Debug, ValueEnum)]
pub enum State {
    /// Accepts new blocks
    #[value(name = "OPEN")]
    Open,
    /// Accepts no new blocks, and waits for its replicas to close
    #[value(name = "CLOSING")]
    Closing,
    /// Never occurs; accepted for compatibility with Apache Ozone
    #[value(name = "QUASI_CLOSED")]
    QuasiClosed,
    /// Immutable, except that blocks can be deleted
    #[value(name = "CLOSED")]
    Closed,
    /// Its replicas are being deleted
    #[value(name = "DELETING")]
    Deleting,
    /// All replicas are deleted
    #[value(name = "DELETED")]
    Deleted,
    /// Never occurs for containers; accepted for compatibility with Apache Ozone
    #[value(name = "RECOVERING")]
    Recovering,
}

/// Parses a container ID on the command line.
pub fn parse_container_id(text: &str) -> Result<ContainerId, String> {
    let id = text.trim_start_matches('#').parse().ok().and_then(ContainerId::new);
    id.ok_or_else(|| "expected a container ID; containers are numbered from 1".into())
}

/// Parses a list of container IDs. The error names all invalid ones.
fn parse_container_ids(mut words: Vec<String>, output: Output) -> Result<Vec<ContainerId>> {
    super::expand_stdin(&mut words)?;
    words.iter().map(|word| parse_container_id(word)).collect::<Result<_, _>>().map_err(|reason| {
        let invalid: Vec<_> =
            words.iter().map(String::as_str).filter(|word| parse_container_id(word).is_err()).collect();
        let text = match output.is_apache {
            true => ozone::invalid_ids(&invalid),
            false => format!("invalid value '{}': {reason}", invalid.join("', '")),
        };
        Usage(text).into()
    })
}

impl Command {
    /// Runs the command.
    pub fn run(self, cluster: &ClusterArgs, output: Output) -> Result<()> {
        let manager = if matches!(self, Self::Keys { .. }) { Manager::Om } else { Manager::Scm };
        let ids = match &self {
            Self::Info { containers } | Self::Reconcile { containers, .. } => {
                parse_container_ids(containers.clone(), output)?
            }
            _ => Vec::new(),
        };
        cluster.run(manager, None, async |connection| match self {
            Self::Keys { container } => super::fsck::print_container_keys(&connection, output, container).await,
            Self::List(args) => list(&connection, output, &args).await,
            Self::Create(_) => {
                let text = "the SCM creates containers on demand; `container list --state OPEN` lists the open ones";
                Err(Usage(text.into()).into())
            }
            Self::Reconcile { status: true, .. } => print_reconcile_status(&connection, output, &ids).await,
            Self::Reconcile { status: false, .. } => {
                let request = ReconcileContainers { containers: ids.iter().map(|id| id.get()).collect() };
                connection.client.scm()?.reconcile_containers(&connection.context(), request).await?;
                for id in ids {
                    output.line(match output.is_apache {
                        true => ozone::reconcile_started(id.get()),
                        false => {
                            format!("reconciliation of container {id} started; check it with `reconcile --status`")
                        }
                    })?;
                }
                Ok(())
            }
            Self::AcceptLoss { containers, .. } => {
                let request = AcceptContainerLoss { containers: containers.iter().map(|id| id.get()).collect() };
                let list = connection.client.scm()?.accept_container_loss(&connection.context(), request).await?;
                for info in list.containers {
                    let outcome = match info.packed.is_some() || info.replication.starts_with("EC-PACKED") {
                        true => {
                            "is being replaced by its remaining blocks; repeat this if the SCM leader changes first"
                        }
                        false => "now counts as complete",
                    };
                    output.line(format_args!("loss accepted: container {} {outcome}", info.id))?;
                }
                Ok(())
            }
            Self::Prune(prune) => prune.run(&connection, output).await,
            Self::Report => report(&connection, output).await,
            Self::Info { .. } => info(&connection, output, &ids, cluster.is_verbose()).await,
            Self::Close { containers } => {
                let containers = containers.into_iter().map(ContainerId::get).collect();
                let found = connection
                    .client
                    .scm()?
                    .close_containers(&connection.context(), CloseContainers { containers })
                    .await?;
                let json: Vec<_> = found.containers.iter().map(ContainerJson::from).collect();
                Ok(output.show_either(&json, || format_table(&found.containers), String::new)?)
            }
        })
    }
}

/// The JSON output of `reconcile --status` for one container.
#[derive(Serialize)]
#[serde(rename_all = "camelCase")]
struct ReconcileStatusJson {
    #[serde(rename = "containerID")]
    id: u64,
    state: String,
    replicas_match: bool,
    replicas: Vec<ReplicaJson>,
    #[serde(flatten)]
    ozone: serde_json::Value,
}

async fn print_reconcile_status(connection: &Connection, output: Output, ids: &[ContainerId]) -> Result<()> {
    let found = fetch(connection, ids).await?;
    let statuses: Vec<ReconcileStatusJson> = found
        .iter()
        .map(|container| ReconcileStatusJson {
            id: container.id,
            state: container.state.clone(),
            replicas_match: replicas_match(container),
            replicas: container.replicas.iter().map(ReplicaJson::from).collect(),
            ozone: ozone::fields(container),
        })
        .collect();
    if output.is_apache {
        let (open, closed): (Vec<_>, Vec<_>) = statuses.iter().partition(|status| status.ozone["open"] == true);
        Output { json: true, ..output }.show(&ozone::reconcile_status(serde_json::to_value(closed)?), String::new)?;
        let open: Vec<_> = open.iter().map(|status| status.id.to_string()).collect();
        anyhow::ensure!(open.is_empty(), "open containers have no checksums to compare: {}", open.join(" "));
        return Ok(());
    }
    Ok(output.show(&statuses, || {
        let columns = [Column::Number("CONTAINER"), Column::Text("REPLICAS MATCH"), Column::Text("BLOCKS")];
        let row = |status: &ReconcileStatusJson| {
            let blocks = status.replicas.iter().map(|replica| replica.number_of_blocks.to_string());
            let is_match = if status.replicas_match { "yes" } else { "no" };
            vec![status.id.to_string(), is_match.to_owned(), blocks.collect::<Vec<_>>().join(", ")]
        };
        render::table(&columns, statuses.iter().map(row))
    })?)
}

/// Returns whether a container's replicas match. Closed full replicas must have the same digest. Erasure-coded shards
/// hold different bytes, so only their block counts are compared.
fn replicas_match(container: &ContainerInfo) -> bool {
    let members = || container.replicas.iter().filter(|replica| replica.member);
    let is_erasure_coded = members().any(|replica| replica.shard > 0);
    let mut pairs = members().zip(members().skip(1));
    // A member datanode that has not reported its replica counts as a mismatch.
    members().count() == container.members.len()
        && pairs
            .all(|(one, other)| if is_erasure_coded { one.blocks == other.blocks } else { one.digest == other.digest })
}

/// Fetches one page of the containers whose ID is greater than `after`.
pub(super) async fn fetch_page(
    connection: &Connection,
    after: u64,
    limit: u32,
    state: Option<State>,
    filter: &ReplicationFilter,
) -> Result<ContainerList> {
    let state = state.and_then(|state| state.to_possible_value()).map(|name| name.get_name().to_owned());
    let r#type = filter.kind.clone().unwrap_or_default();
    let replication = filter.replication.clone().unwrap_or_default();
    let request = ListContainers { after, limit, state: state.unwrap_or_default(), r#type, replication };
    Ok(connection.client.scm()?.list_containers(&connection.context(), request).await?)
}

async fn list(connection: &Connection, output: Output, args: &ListArgs) -> Result<()> {
    let mut remaining = if args.all { u64::MAX } else { args.count };
    // Apache Ozone always prints JSON, and includes the container that `--start` names.
    let output = Output { json: output.json || output.is_apache, ..output };
    let mut after = args.start.saturating_sub(output.is_apache.into());
    let mut out = io::BufWriter::new(io::stdout());
    let mut json = output.json_list();
    let mut more = true;
    let mut first = true;
    while more && remaining > 0 {
        let limit = remaining.min(u64::from(LIST_LIMIT_MAX)) as u32;
        let page = fetch_page(connection, after, limit, args.state, &args.of).await?;
        remaining -= remaining.min(page.containers.len() as u64);
        after = page.last_seen;
        more = page.truncated;
        if output.json {
            if first {
                json.begin(&mut out)?;
            }
            for container in &page.containers {
                json.item(&mut out, &ContainerJson::from(container))?;
            }
        } else {
            let text = format_table(&page.containers);
            // Print the header row only for the first page.
            let rows = if first { text.as_str() } else { text.split_once('\n').map_or("", |(_, rows)| rows) };
            out.write_all(rows.as_bytes())?;
        }
        first = false;
    }
    if output.json {
        json.end(&mut out)?;
    }
    out.flush()?;
    if more {
        let start = after + u64::from(output.is_apache);
        print_stderr(format_args!("output truncated: use --all, or continue with --start {start}"));
    }
    Ok(())
}

/// The JSON output of `ozone admin container report`.
#[derive(Serialize)]
struct ReportJson {
    stats: BTreeMap<&'static str, u64>,
    copying: u32,
    moving: u32,
    unused: u64,
    worst: Vec<UnhealthyContainerJson>,
    #[serde(flatten)]
    ozone: serde_json::Value,
}

#[derive(Serialize)]
#[serde(rename_all = "camelCase")]
struct UnhealthyContainerJson {
    #[serde(rename = "containerID")]
    id: u64,
    health: String,
    copies: u32,
    #[serde(skip_serializing_if = "String::is_empty")]
    cause: String,
}

/// Counts containers by state and by health. OPEN and CLOSING containers count toward a health only if they are not
/// healthy.
pub(super) fn stats(status: &ReplicationReport) -> [(&'static str, u64); 11] {
    let closed = status.healthy + status.under_replicated + status.over_replicated + status.missing + status.unhealthy;
    [
        ("OPEN", status.open),
        ("CLOSING", status.closing),
        ("CLOSED", closed.saturating_sub(status.unclosed)),
        ("DELETING", status.deleting),
        ("HEALTHY", status.healthy),
        ("UNDER_REPLICATED", status.under_replicated),
        ("OVER_REPLICATED", status.over_replicated),
        ("UNHEALTHY", status.unhealthy),
        ("MISSING", status.missing),
        ("MIS_REPLICATED", status.misplaced),
        ("ROLLED_BACK", status.rolled_back),
    ]
}

/// Formats the counts of [`stats`] and the number of replication tasks in progress as text.
pub(super) fn format_counts(status: &ReplicationReport) -> String {
    let copying = ("replication tasks in flight", status.copying.to_string());
    let moving = ("replica moves in flight", status.moving.to_string());
    let stats = stats(status).map(|(name, count)| (name, count.to_string()));
    let unused = (status.unused > 0)
        .then(|| ("unused", format!("{}; delete them with `ozone admin container prune`", status.unused)));
    render::pairs(stats.into_iter().chain([copying, moving]).chain(unused))
}

async fn report(connection: &Connection, output: Output) -> Result<()> {
    let status = connection.client.scm()?.replication_status(&connection.context(), ReplicationStatus {}).await?;
    let now_ms = SystemClock.now_ms();
    if output.is_apache && !output.json {
        return Ok(output.line(ozone::report(&status, &stats(&status), now_ms).trim_end())?);
    }
    let ozone = ozone::report_fields(&status, now_ms);
    let counts = format_counts(&status);
    let stats = stats(&status).into();
    let worst = status.worst.into_iter().map(|container| UnhealthyContainerJson {
        id: container.container,
        health: container.health,
        copies: container.copies,
        cause: container.cause,
    });
    let report = ReportJson {
        stats,
        copying: status.copying,
        moving: status.moving,
        unused: status.unused,
        worst: worst.collect(),
        ozone,
    };
    Ok(output.show(&report, || {
        if report.worst.is_empty() {
            return counts;
        }
        let columns =
            [Column::Number("CONTAINER"), Column::Text("HEALTH"), Column::Number("READABLE"), Column::Text("CAUSE")];
        let rows = report.worst.iter().map(|container| {
            vec![
                container.id.to_string(),
                container.health.clone(),
                container.copies.to_string(),
                container.cause.clone(),
            ]
        });
        format!("{counts}\n{}", render::table(&columns, rows))
    })?)
}

/// Fetches containers, all of which must exist.
async fn fetch(connection: &Connection, ids: &[ContainerId]) -> Result<Vec<ContainerInfo>> {
    let request = GetContainers { containers: ids.iter().map(|id| id.get()).collect() };
    let found = connection.client.scm()?.get_containers(&connection.context(), request).await?.containers;
    for id in ids {
        if !found.iter().any(|container| container.id == id.get()) {
            return Err(Error::new(ErrorCode::ContainerNotFound, format!("container {id} not found")).into());
        }
    }
    Ok(found)
}

async fn info(connection: &Connection, output: Output, ids: &[ContainerId], verbose: bool) -> Result<()> {
    let found = fetch(connection, ids).await?;
    let json: Vec<_> = found.iter().map(|one| ContainerJson { ozone: ozone::info_fields(one), ..one.into() }).collect();
    let describe = |one| if output.is_apache { ozone::info(one, verbose) } else { describe(one) };
    let text = || found.iter().map(describe).collect::<Vec<_>>().join("\n");
    match &json[..] {
        [only] if output.is_apache => Ok(output.show(only, text)?),
        _ => Ok(output.show(&json, text)?),
    }
}

fn format_table(containers: &[ContainerInfo]) -> String {
    let columns = [
        Column::Number("ID"),
        Column::Text("STATE"),
        Column::Text("REPLICATION"),
        Column::Number("EPOCH"),
        Column::Number("BLOCKS"),
        Column::Number("USED"),
        Column::Number("REPLICAS"),
        Column::Text("OPENED"),
    ];
    render::table(
        &columns,
        containers.iter().map(|container| {
            vec![
                container.id.to_string(),
                container.state.clone(),
                container.replication.clone(),
                container.epoch.to_string(),
                container.block_count.to_string(),
                render::bytes(container.used_bytes),
                format!("{}/{}", container.replicas.len(), container.members.len()),
                render::time(container.opened_ms),
            ]
        }),
    )
}

fn describe(container: &ContainerInfo) -> String {
    let mut text = render::pairs([
        ("Container", container.id.to_string()),
        ("State", container.state.clone()),
        ("Replication", container.replication.clone()),
        ("Epoch", container.epoch.to_string()),
        ("Blocks", container.block_count.to_string()),
        ("Used", format!("{} ({} bytes)", render::bytes(container.used_bytes), container.used_bytes)),
        ("Reserved", format!("{} ({} bytes)", render::bytes(container.reserved_bytes), container.reserved_bytes)),
        ("Next block", container.next_local.to_string()),
        ("Opened", render::time(container.opened_ms)),
    ]);
    if let Some(packed) = &container.packed {
        text.push_str(&render::pairs([("Packed into", packed.id.to_string())]));
    }
    text.push('\n');
    let columns = [
        Column::Text("REPLICA ON"),
        Column::Text("ADDRESS"),
        Column::Text("STATE"),
        Column::Number("EPOCH"),
        Column::Number("BLOCKS"),
        Column::Number("USED"),
        Column::Text("MEMBER"),
        Column::Text("DIGEST"),
    ];
    let unreported = container.members.iter().filter(|member| {
        let reported =
            |replica: &ReplicaInfo| replica.address.as_ref().is_some_and(|address| address.datanode == member.datanode);
        !container.replicas.iter().any(reported)
    });
    let unreported = unreported.map(|member| {
        let mut row = vec![format_datanode_id(&member.datanode), format!("{}:{}", member.host, member.data_port)];
        row.extend(["not reported", "-", "-", "-", "yes", "-"].map(str::to_owned));
        row
    });
    let reported = container.replicas.iter().map(|replica| {
        let address = replica.address.clone().unwrap_or_default();
        let digest = if replica.digest.is_empty() {
            "-".into()
        } else {
            hex::encode(&replica.digest[..8.min(replica.digest.len())])
        };
        vec![
            format_datanode_id(&address.datanode),
            format!("{}:{}", address.host, address.data_port),
            replica.state.clone(),
            replica.epoch.to_string(),
            replica.blocks.to_string(),
            render::bytes(replica.used),
            if replica.member { "yes".into() } else { "no".into() },
            digest,
        ]
    });
    text.push_str(&render::table(&columns, reported.chain(unreported)));
    text
}

/// Formats an ID of the protocol as a UUID.
pub fn format_datanode_id(bytes: &[u8]) -> String {
    DatanodeId::from_slice(bytes).map_or_else(|_| hex::encode(bytes), |id| id.to_string())
}

/// The JSON output for a container. Fields that Apache Ozone also has use its names.
#[derive(Serialize)]
#[serde(rename_all = "camelCase")]
struct ContainerJson {
    #[serde(rename = "containerID")]
    id: u64,
    state: String,
    replication: String,
    epoch: u32,
    used_bytes: u64,
    reserved_bytes: u64,
    number_of_blocks: u64,
    opened: String,
    /// The erasure-coded container into which this container's blocks were packed.
    #[serde(skip_serializing_if = "Option::is_none")]
    packed_in: Option<u64>,
    members: Vec<String>,
    replicas: Vec<ReplicaJson>,
    #[serde(flatten)]
    ozone: serde_json::Value,
}

#[derive(Serialize)]
#[serde(rename_all = "camelCase")]
struct ReplicaJson {
    datanode: String,
    host: String,
    port: u32,
    state: String,
    epoch: u32,
    used_bytes: u64,
    number_of_blocks: u64,
    member: bool,
    digest: String,
    #[serde(flatten)]
    ozone: serde_json::Value,
}

impl From<&ReplicaInfo> for ReplicaJson {
    fn from(replica: &ReplicaInfo) -> Self {
        let address = replica.address.clone().unwrap_or_default();
        Self {
            datanode: format_datanode_id(&address.datanode),
            host: address.host,
            port: address.data_port,
            state: replica.state.clone(),
            epoch: replica.epoch,
            used_bytes: replica.used,
            number_of_blocks: replica.blocks,
            member: replica.member,
            digest: hex::encode(&replica.digest),
            ozone: ozone::replica_fields(replica),
        }
    }
}

impl From<&ContainerInfo> for ContainerJson {
    fn from(container: &ContainerInfo) -> Self {
        Self {
            id: container.id,
            state: container.state.clone(),
            replication: container.replication.clone(),
            epoch: container.epoch,
            used_bytes: container.used_bytes,
            reserved_bytes: container.reserved_bytes,
            number_of_blocks: container.block_count,
            opened: render::time(container.opened_ms),
            packed_in: container.packed.as_ref().map(|packed| packed.id),
            members: container.members.iter().map(|member| format_datanode_id(&member.datanode)).collect(),
            replicas: container.replicas.iter().map(ReplicaJson::from).collect(),
            ozone: ozone::fields(container),
        }
    }
}

#[cfg(test)]
mod tests {
    use ozone_client::proto::common::v1::NodeAddress;

    use super::*;

    #[test]
    fn shows_members_that_have_not_reported() {
        let node = |byte: u8| NodeAddress { datanode: vec![byte; 16].into(), host: "h".into(), data_port: byte.into() };
        let replica = ReplicaInfo {
            address: Some(node(1)),
            state: "OPEN".into(),
            epoch: 2,
            member: true,
            digest: vec![0xcd; 32].into(),
            ..Default::default()
        };
        let container = ContainerInfo {
            id: 7,
            state: "OPEN".into(),
            replication: "RATIS/THREE".into(),
            members: vec![node(1), node(2)],
            replicas: vec![replica],
            ..Default::default()
        };
        let text = describe(&container);
        let rows: Vec<&str> = text.lines().skip_while(|line| !line.starts_with("REPLICA")).skip(1).collect();
        assert!(
            rows[0].contains("h:1") && rows[0].contains("OPEN") && rows[0].ends_with("yes     cdcdcdcdcdcdcdcd"),
            "{text}"
        );
        assert!(rows[1].contains("h:2") && rows[1].contains("not reported"), "{text}");
        assert!(!replicas_match(&container), "an unreported replica is a mismatch");
        let other = ReplicaInfo { blocks: 1, ..container.replicas[0].clone() };
        let with_replicas = |first: ReplicaInfo, other| ContainerInfo {
            replicas: vec![first, other],
            members: container.members.clone(),
            ..Default::default()
        };
        assert!(
            replicas_match(&with_replicas(container.replicas[0].clone(), other.clone())),
            "full replicas are compared by digest"
        );
        let shard = ReplicaInfo { shard: 1, ..container.replicas[0].clone() };
        assert!(!replicas_match(&with_replicas(shard, other)), "shards are compared by block count");
        assert!(format_table(std::slice::from_ref(&container)).lines().nth(1).unwrap().contains(" 1/2"));
        let json = serde_json::to_value(ContainerJson::from(&container)).unwrap();
        assert_eq!((json["containerID"].as_u64(), json["replicas"][0]["member"].as_bool()), (Some(7), Some(true)));
        assert!(
            parse_container_id("0").is_err() && parse_container_id("x").is_err() && parse_container_id("#7").is_ok()
        );
    }
}
