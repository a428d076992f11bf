//! `ozone admin pipeline`. In Apache Ozone a pipeline is a Raft group. In O3 it is only the list of an open container's
//! member datanodes, so it exists for as long as such a container is open.

use std::collections::BTreeMap;

use anyhow::Result;
use clap::Subcommand;
use ozone_client::proto::common::v1::NodeAddress;
use ozone_client::proto::scm::v1::ContainerInfo;
use ozone_common::limits::LIST_LIMIT_MAX;
use ozone_console::nodes::host_and_port;
use serde::Serialize;

use super::IgnoredArgs;
use super::container::{self, ReplicationFilter, State};
use crate::apache::admin::container as ozone;
use crate::connect::{ClusterArgs, Connection, Manager};
use crate::exit::Usage;
use crate::render::{self, Column, Output};
use crate::sh::replication::ReplicationConfig;

/// The subcommands of `ozone admin pipeline`.
#[derive(Subcommand, Debug)]
pub enum Command {
    /// List the sets of datanodes that host open containers
    List {
        #[command(flatten)]
        filter: ReplicationFilter,
        /// List only pipelines in this state; every pipeline is OPEN
        #[arg(short, long, aliases = ["filter-by-state", "filterByState"], ignore_case = true,
              value_parser = ["ALLOCATED", "OPEN", "DORMANT", "CLOSED"])]
        state: Option<String>,
    },
    /// Not supported, because pipelines are derived from open containers
    #[command(hide = true, aliases = ["close", "activate", "deactivate"])]
    Create(IgnoredArgs),
}

/// A pipeline and its open containers, which is also the JSON output.
#[derive(Serialize)]
#[serde(rename_all = "camelCase")]
pub struct Pipeline {
    pub id: PipelineId,
    pub replication: String,
    replication_config: ReplicationConfig,
    pub state: &'static str,
    pipeline_state: &'static str,
    nodes: Vec<String>,
    containers: Vec<u64>,
    #[serde(skip)]
    pub members: Vec<NodeAddress>,
}

/// A hash of a pipeline's replication and members in the form of a UUID, which is the same in each command's output.
#[derive(Serialize)]
pub struct PipelineId {
    pub id: String,
}

impl Pipeline {
    /// Returns the pipeline that consists of a container's members.
    pub fn of(container: &ContainerInfo) -> Self {
        let ContainerInfo { replication, members, .. } = container;
        let bytes = members.iter().flat_map(|node| &node.datanode[..]).chain(replication.as_bytes());
        // FNV-1a with 128 bits.
        let hash = bytes.fold(0x6c62_272e_07bb_0142_62b8_2175_6295_c58d_u128, |hash, byte| {
            (hash ^ u128::from(*byte)).wrapping_mul((1 << 88) + 0x13b)
        });
        let state = if container.state == "OPEN" { "OPEN" } else { "CLOSED" };
        Self {
            id: PipelineId { id: container::format_datanode_id(&hash.to_be_bytes()) },
            replication: replication.clone(),
            replication_config: ReplicationConfig::from_text(replication),
            state,
            pipeline_state: state,
            nodes: members.iter().map(host_and_port).collect(),
            containers: vec![container.id],
            members: members.clone(),
        }
    }
}

/// Returns the pipelines of the open containers that match `filter`.
pub(super) async fn fetch(connection: &Connection, filter: &ReplicationFilter) -> Result<Vec<Pipeline>> {
    let mut found = BTreeMap::<_, Pipeline>::new();
    let mut after = 0;
    let mut more = true;
    while more {
        let page = container::fetch_page(connection, after, LIST_LIMIT_MAX, Some(State::Open), filter).await?;
        after = page.last_seen;
        more = page.truncated;
        for container in &page.containers {
            let pipeline = Pipeline::of(container);
            let entry = found.entry((pipeline.replication.clone(), pipeline.nodes.clone()));
            entry.and_modify(|same| same.containers.push(container.id)).or_insert(pipeline);
        }
    }
    Ok(found.into_values().collect())
}

impl Command {
    /// Runs the command.
    pub fn run(self, cluster: &ClusterArgs, output: Output) -> Result<()> {
        let Self::List { filter, state } = self else {
            let text = "pipelines cannot be managed directly: use `container close ID` to end a container's pipeline, \
                        or `datanode maintenance` to keep a datanode out of new pipelines";
            return Err(Usage(text.into()).into());
        };
        cluster.run(Manager::Scm, None, async |connection| {
            let wants_open = state.is_none_or(|state| state.eq_ignore_ascii_case("OPEN"));
            let pipelines = if wants_open { fetch(&connection, &filter).await? } else { Vec::new() };
            if output.is_apache {
                let json: Vec<_> = pipelines.iter().map(ozone::pipeline_json).collect();
                return Ok(output.show(&json, || ozone::pipelines(&pipelines))?);
            }
            Ok(output.show(&pipelines, || describe(&pipelines))?)
        })
    }
}

fn describe(pipelines: &[Pipeline]) -> String {
    let columns =
        [Column::Text("REPLICATION"), Column::Text("STATE"), Column::Text("DATANODES"), Column::Text("CONTAINERS")];
    let row = |pipeline: &Pipeline| {
        let containers = pipeline.containers.iter().map(|id| format!("#{id}")).collect::<Vec<_>>().join(", ");
        vec![pipeline.replication.clone(), pipeline.state.to_owned(), pipeline.nodes.join(", "), containers]
    };
    render::table(&columns, pipelines.iter().map(row))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn lists_datanodes_and_containers_of_pipeline() {
        let pipeline = |id, hosts: [&'static str; 3]| {
            let members =
                hosts.map(|host| NodeAddress { datanode: host.into(), host: host.into(), data_port: 1 }).into();
            let (replication, state) = ("RATIS/THREE".into(), "OPEN".into());
            Pipeline::of(&ContainerInfo { id, replication, state, members, ..Default::default() })
        };
        let first = pipeline(3, ["a", "b", "c"]);
        assert_eq!(first.id.id, pipeline(4, ["a", "b", "c"]).id.id);
        assert_ne!(first.id.id, pipeline(3, ["a", "b", "d"]).id.id);
        let text = describe(&[Pipeline { containers: vec![3, 4], ..first }]);
        assert_eq!(text.lines().nth(1), Some("RATIS/THREE  OPEN   a:1, b:1, c:1  #3, #4"));
    }
}
