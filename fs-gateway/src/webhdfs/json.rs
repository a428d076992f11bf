//! Converts Hadoop's messages to the JSON formats of WebHDFS.

use serde_json::{Map, Value, json};

use crate::hadoop::{
    BlockStoragePolicy, ContentSummary, DatanodeInfo, EcPolicy, FileStatus, FsServerDefaults, LocatedBlock,
    LocatedBlocks, QuotaUsage, SnapshotDiffReport,
};
use crate::namenode::policies::{DISK, SSD};
use crate::namenode::{HAS_ACL, SNAPSHOT_ENABLED};

const DIRECTORY: u32 = 1;

/// Converts to a Java `long`, so that `u64::MAX` becomes -1, which means "not set".
fn signed(value: u64) -> i64 {
    value as i64
}

fn text(bytes: &[u8]) -> String {
    String::from_utf8_lossy(bytes).into_owned()
}

pub(super) fn status(status: &FileStatus) -> Value {
    let mut value = json!({
        "accessTime": status.access_time,
        "blockSize": status.blocksize(),
        "childrenNum": status.children_num(),
        "fileId": status.file_id(),
        "group": status.group,
        "length": status.length,
        "modificationTime": status.modification_time,
        "owner": status.owner,
        "pathSuffix": text(&status.path),
        "permission": format!("{:o}", status.permission.perm),
        "replication": status.block_replication(),
        "storagePolicy": status.storage_policy(),
        "type": if status.file_type == DIRECTORY { "DIRECTORY" } else { "FILE" },
    });
    if status.flags() & HAS_ACL != 0 {
        value["aclBit"] = true.into();
    }
    if let Some(policy) = &status.ec_policy {
        value["ecBit"] = true.into();
        value["ecPolicy"] = policy.name.clone().into();
        value["ecPolicyObj"] = ec_policy(policy);
    }
    if status.flags() & SNAPSHOT_ENABLED != 0 {
        value["snapshotEnabled"] = true.into();
    }
    value
}

pub(super) fn statuses(entries: &[FileStatus]) -> Value {
    json!({ "FileStatuses": { "FileStatus": entries.iter().map(status).collect::<Vec<_>>() } })
}

pub(super) fn content_summary(summary: &ContentSummary) -> Value {
    json!({ "ContentSummary": {
        "directoryCount": summary.directory_count,
        "ecPolicy": summary.erasure_coding_policy(),
        "fileCount": summary.file_count,
        "length": summary.length,
        "quota": signed(summary.quota),
        "snapshotDirectoryCount": 0,
        "snapshotFileCount": 0,
        "snapshotLength": 0,
        "snapshotSpaceConsumed": summary.snapshot_space_consumed(),
        "spaceConsumed": summary.space_consumed,
        "spaceQuota": signed(summary.space_quota),
        "typeQuota": {},
    } })
}

pub(super) fn quota_usage(usage: &QuotaUsage) -> Value {
    json!({ "QuotaUsage": {
        "fileAndDirectoryCount": usage.file_and_directory_count,
        "quota": signed(usage.quota),
        "spaceConsumed": usage.space_consumed,
        "spaceQuota": signed(usage.space_quota),
        "typeQuota": {},
    } })
}

pub(super) fn server_defaults(defaults: &FsServerDefaults) -> Value {
    json!({ "FsServerDefaults": {
        "blockSize": defaults.block_size,
        "bytesPerChecksum": defaults.bytes_per_checksum,
        "checksumType": defaults.checksum_type(),
        "defaultStoragePolicyId": defaults.policy_id(),
        "encryptDataTransfer": defaults.encrypt_data_transfer(),
        "fileBufferSize": defaults.file_buffer_size,
        "keyProviderUri": defaults.key_provider_uri(),
        "replication": defaults.replication,
        "trashInterval": defaults.trash_interval(),
        "writePacketSize": defaults.write_packet_size,
    } })
}

pub(super) fn storage_policy(policy: &BlockStoragePolicy) -> Value {
    let names = |types: Option<&crate::hadoop::StorageTypes>| {
        let name = |storage_type: &u32| match *storage_type {
            DISK => "DISK",
            SSD => "SSD",
            _ => "ARCHIVE",
        };
        types.map_or_else(Vec::new, |types| types.storage_types.iter().map(name).collect())
    };
    json!({
        "copyOnCreateFile": false,
        "creationFallbacks": names(policy.creation_fallback_policy.as_ref()),
        "id": policy.policy_id,
        "name": policy.name,
        "replicationFallbacks": names(policy.replication_fallback_policy.as_ref()),
        "storageTypes": names(Some(&policy.creation_policy)),
    })
}

/// Returns the fields of both forms in which HDFS describes a policy: in a status, the schema is not nested.
pub(super) fn ec_policy(EcPolicy { name, schema, cell_size, id, .. }: &EcPolicy) -> Value {
    let mut value = json!({
        "codecName": schema.codec_name,
        "extraOptions": {},
        "numDataUnits": schema.data_units,
        "numParityUnits": schema.parity_units,
    });
    value["schema"] = value.clone();
    value["cellSize"] = json!(cell_size);
    value["id"] = json!(id);
    value["name"] = json!(name);
    value
}

fn datanode(datanode: &DatanodeInfo) -> Value {
    let id = &datanode.id;
    json!({
        "adminState": "NORMAL",
        "blockPoolUsed": datanode.block_pool_used(),
        "cacheCapacity": 0,
        "cacheUsed": 0,
        "capacity": datanode.capacity(),
        "dfsUsed": datanode.dfs_used(),
        "hostName": id.host_name,
        "infoPort": id.info_port,
        "infoSecurePort": id.info_secure_port(),
        "ipAddr": id.ip_addr,
        "ipcPort": id.ipc_port,
        "lastBlockReportMonotonic": 0,
        "lastBlockReportTime": 0,
        "lastUpdate": datanode.last_update(),
        "lastUpdateMonotonic": 0,
        "name": format!("{}:{}", id.ip_addr, id.xfer_port),
        "networkLocation": datanode.location(),
        "remaining": datanode.remaining(),
        "storageID": id.datanode_uuid,
        "xceiverCount": datanode.xceiver_count(),
        "xferPort": id.xfer_port,
    })
}

fn located_block(block: &LocatedBlock) -> Value {
    json!({
        "block": {
            "blockId": block.b.block_id,
            "blockPoolId": block.b.pool_id,
            "generationStamp": block.b.generation_stamp,
            "numBytes": block.b.num_bytes(),
        },
        // A placeholder. WebHDFS clients never use the data transfer protocol, so they need no block token.
        "blockToken": { "urlString": "AAAAAA" },
        "cachedLocations": [],
        "isCorrupt": block.corrupt,
        "locations": block.locs.iter().map(datanode).collect::<Vec<_>>(),
        "startOffset": block.offset,
        "storageTypes": vec!["DISK"; block.locs.len()],
    })
}

pub(super) fn located_blocks(blocks: &LocatedBlocks) -> Value {
    json!({ "LocatedBlocks": {
        "fileLength": blocks.file_length,
        "isLastBlockComplete": blocks.is_last_block_complete,
        "isUnderConstruction": blocks.under_construction,
        "lastLocatedBlock": blocks.last_block.as_ref().map(located_block),
        "locatedBlocks": blocks.blocks.iter().map(located_block).collect::<Vec<_>>(),
    } })
}

pub(super) fn block_locations(blocks: &LocatedBlocks) -> Value {
    let location = |block: &LocatedBlock| {
        let map_nodes = |field: fn(&DatanodeInfo) -> String| block.locs.iter().map(field).collect::<Vec<_>>();
        let name = |datanode: &DatanodeInfo| format!("{}:{}", datanode.id.ip_addr, datanode.id.xfer_port);
        json!({
            "cachedHosts": [],
            "corrupt": block.corrupt,
            "hosts": map_nodes(|datanode| datanode.id.host_name.clone()),
            "length": block.b.num_bytes(),
            "names": map_nodes(name),
            "offset": block.offset,
            "storageTypes": vec!["DISK"; block.locs.len()],
            "topologyPaths": block.locs.iter().map(|node| format!("{}/{}", node.location(), name(node))).collect::<Vec<_>>(),
        })
    };
    json!({ "BlockLocations": { "BlockLocation": blocks.blocks.iter().map(location).collect::<Vec<_>>() } })
}

/// Returns JSON text, because a tree of values would take ten times the memory of a large report.
pub(super) fn snapshot_diff(report: &SnapshotDiffReport) -> String {
    let entry = |entry: &crate::hadoop::SnapshotDiffEntry| {
        let kind = match entry.modification_label.as_str() {
            "+" => "CREATE",
            "-" => "DELETE",
            "R" => "RENAME",
            _ => "MODIFY",
        };
        let mut value = Map::new();
        value.insert("sourcePath".into(), text(&entry.fullpath).into());
        value.insert("type".into(), kind.into());
        if let Some(target) = &entry.target_path {
            value.insert("targetPath".into(), text(target).into());
        }
        Value::Object(value)
    };
    let mut out = String::from(r#"{"SnapshotDiffReport":{"diffList":["#);
    for (index, value) in report.entries.iter().map(entry).enumerate() {
        out += if index == 0 { "" } else { "," };
        out += &value.to_string();
    }
    let [from, root, to] = [&report.from_snapshot, &report.snapshot_root, &report.to_snapshot].map(|name| json!(name));
    out + &format!(r#"],"fromSnapshot":{from},"snapshotRoot":{root},"toSnapshot":{to}}}}}"#)
}
