//! Apache Ozone's output for `ozone admin container` and `pipeline`.

use std::collections::BTreeMap;

use ozone_client::proto::common::v1::NodeAddress;
use ozone_client::proto::scm::v1::{ContainerInfo, ReplicaInfo, ReplicationReport};
use serde_json::{Value, json};

use super::datanode::identity_fields;
use super::lines;
use crate::admin::{Pipeline, format_datanode_id};
use crate::render;
use crate::sh::replication::ReplicationConfig;

/// Returns the fields of a container. Ozone's `numberOfKeys` counts blocks.
pub fn fields(container: &ContainerInfo) -> Value {
    json!({
        "replicationConfig": ReplicationConfig::from_text(&container.replication),
        "numberOfKeys": container.block_count,
        "open": matches!(container.state.as_str(), "OPEN" | "CLOSING"),
        "deleted": container.state == "DELETED",
    })
}

/// Returns [`fields`] and the further fields of `info`. Only an open container has a pipeline for writes.
pub fn info_fields(container: &ContainerInfo) -> Value {
    let mut all = fields(container);
    let mut inner = fields(container);
    let pipeline = Pipeline::of(container);
    inner["containerID"] = json!(container.id);
    inner["state"] = json!(container.state);
    inner["usedBytes"] = json!(container.used_bytes);
    all["containerInfo"] = inner;
    all["pipeline"] = pipeline_json(&pipeline);
    all["writePipelineID"] = json!((container.state == "OPEN").then_some(&pipeline.id));
    all
}

/// Returns the fields of a replica. The checksum is the start of its digest, or 0 while it has none.
pub fn replica_fields(replica: &ReplicaInfo) -> Value {
    json!({
        "datanodeDetails": replica.address.as_ref().map(identity_fields),
        "replicaIndex": replica.shard,
        "keyCount": replica.blocks,
        "bytesUsed": replica.used,
        "dataChecksum": format!("{:x}", replica.digest.first_chunk().copied().map_or(0, u64::from_be_bytes)),
    })
}

/// Converts the JSON of `reconcile --status`, in which Ozone has an object for each replica's datanode.
pub fn reconcile_status(mut containers: Value) -> Value {
    let lists = containers.as_array_mut().into_iter().flatten().filter_map(|one| one["replicas"].as_array_mut());
    for replica in lists.flatten() {
        let node = &replica["datanodeDetails"];
        replica["datanode"] = json!({ "id": node["id"], "hostname": node["hostName"], "ipAddress": node["ipAddress"] });
    }
    containers
}

/// Formats the result of `reconcile`.
pub fn reconcile_started(id: u64) -> String {
    format!("Reconciliation has been triggered for container {id}")
}

/// Formats the error for arguments that are no container IDs.
pub fn invalid_ids(words: &[&str]) -> String {
    format!("Container IDs must be positive integers. Invalid container IDs: {}", words.join(" "))
}

fn location(node: &NodeAddress) -> String {
    format!("{}/{}", format_datanode_id(&node.datanode), node.host)
}

/// Formats `info`.
pub fn info(container: &ContainerInfo, verbose: bool) -> String {
    let pipeline = Pipeline::of(container);
    let replica = |replica: &ReplicaInfo| {
        let node = replica.address.as_ref().map(location).unwrap_or_default();
        format!("State: {}; ReplicaIndex: {}; Location: {node}", replica.state, replica.shard)
    };
    lines([
        format!("Container id: {}", container.id),
        match verbose {
            true => format!("Pipeline Info: {}", pipeline_line(&pipeline)),
            false => format!("Pipeline id: {}", pipeline.id.id),
        },
        format!("Container State: {}", container.state),
        format!("Datanodes: [{}]", Vec::from_iter(container.members.iter().map(location)).join(",\n")),
        format!("Replicas: [{}]", Vec::from_iter(container.replicas.iter().map(replica)).join(",\n")),
    ])
}

/// Returns the JSON of a pipeline, in which Ozone has an object for each datanode.
pub fn pipeline_json(pipeline: &Pipeline) -> Value {
    let mut json = json!(pipeline);
    json["nodes"] = pipeline.members.iter().map(identity_fields).collect();
    json
}

fn pipeline_line(Pipeline { id, members, replication, state, .. }: &Pipeline) -> String {
    let nodes = Vec::from_iter(members.iter().map(location)).join(", ");
    format!("Pipeline{{ Id: {}, Nodes: [{nodes}], ReplicationConfig: {replication}, State:{state}}}", id.id)
}

/// Formats `pipeline list`.
pub fn pipelines(pipelines: &[Pipeline]) -> String {
    lines(pipelines.iter().map(pipeline_line))
}

fn samples(report: &ReplicationReport) -> BTreeMap<&str, Vec<u64>> {
    let mut samples = BTreeMap::<_, Vec<_>>::new();
    for container in &report.worst {
        samples.entry(container.health.as_str()).or_default().push(container.container);
    }
    samples
}

/// Returns the fields of a report that was fetched at `time_ms`.
pub fn report_fields(report: &ReplicationReport, time_ms: u64) -> Value {
    json!({ "reportTimeStamp": time_ms, "samples": samples(report) })
}

/// Formats `report`. In `stats`, the states come before `HEALTHY` and the other kinds of health.
pub fn report(report: &ReplicationReport, stats: &[(&str, u64)], time_ms: u64) -> String {
    let heading = |title: &str| format!("{title}\n{}\n", "=".repeat(title.len()));
    let counts = |stats: &[(&str, u64)]| lines(stats.iter().map(|(name, count)| format!("{name}: {count}")));
    let (states, health) = stats.split_at(stats.iter().take_while(|(name, _)| *name != "HEALTHY").count());
    let sections = [
        heading(&format!("Container Summary Report generated at {}", render::time(time_ms))),
        heading("Container State Summary") + &counts(states),
        heading("Container Health Summary") + &counts(health),
    ];
    lines(sections.into_iter().chain(samples(report).into_iter().map(|(health, ids)| {
        let ids = Vec::from_iter(ids.iter().map(|id| format!("#{id}")));
        format!("First {} {health} containers:\n{}\n", ids.len(), ids.join(", "))
    })))
}

#[cfg(test)]
mod tests {
    use ozone_client::proto::scm::v1::ContainerHealth;

    use super::*;

    #[test]
    fn report_groups_containers_by_health() {
        let missing = |container| ContainerHealth { container, health: "MISSING".into(), ..Default::default() };
        let status = ReplicationReport { worst: vec![missing(4), missing(7)], ..Default::default() };
        assert_eq!(report_fields(&status, 1)["samples"], json!({ "MISSING": [4, 7] }));
        let text = report(&status, &[("OPEN", 1), ("HEALTHY", 3)], 1);
        assert!(
            text.contains("=\nOPEN: 1\n\n") && text.contains("3\n\nFirst 2 MISSING containers:\n#4, #7\n"),
            "{text}"
        );
    }

    #[test]
    fn reconcile_status_has_the_datanode_and_checksum_of_each_replica() {
        let address = Some(NodeAddress { host: "::1".into(), ..Default::default() });
        let replica = ReplicaInfo { address, digest: vec![0xab; 32].into(), ..Default::default() };
        let status = reconcile_status(json!([{ "replicas": [replica_fields(&replica)] }]));
        assert_eq!(status[0]["replicas"][0]["datanode"]["hostname"], "::1");
        assert_eq!(status[0]["replicas"][0]["dataChecksum"], "abababababababab");
    }
}
