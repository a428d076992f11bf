//! Containers: their health, their replicas, and the keys that have blocks in them.

use ozone_client::proto::om::v1::{self as om, list_affected_keys::Blocks};
use ozone_client::proto::scm::v1::{self as scm, ContainerInfo, GetContainers, ListContainers, ReplicationStatus};
use ozone_common::id::ContainerId;
use serde::{Deserialize, Serialize};
use utoipa::{IntoParams, ToSchema};
use utoipa_axum::router::OpenApiRouter;
use utoipa_axum::routes;

use super::{DatanodeRef, non_empty};
use crate::auth::Admin;
use crate::error::ApiError;
use crate::extract::{Json, Path, Query};
use crate::page::{Page, Paging, decode_cursor, encode_cursor};
use crate::state::State;
use crate::time::Time;

pub(super) fn routes() -> OpenApiRouter<State> {
    OpenApiRouter::default()
        .routes(routes!(get_container_report))
        .routes(routes!(list_containers))
        .routes(routes!(get_container))
        .routes(routes!(list_container_keys))
}

#[derive(Deserialize, IntoParams)]
#[into_params(parameter_in = Path)]
struct ContainerPath {
    /// The container's ID.
    #[param(pattern = "^[1-9][0-9]{0,10}$", example = "1")]
    id: String,
}

impl ContainerPath {
    fn parse(&self) -> Result<u64, ApiError> {
        let id = self.id.parse().ok().and_then(ContainerId::new).map(ContainerId::get);
        id.ok_or_else(|| ApiError::bad_request("expected a container ID; containers are numbered from 1"))
    }
}

/// The numbers of containers by health and by state, each as of the container's last check.
#[derive(Serialize, ToSchema)]
#[serde(rename_all = "camelCase")]
struct ContainerReport {
    /// Closed containers with all their replicas.
    healthy: u64,
    under_replicated: u64,
    over_replicated: u64,
    /// Containers that have no intact replica.
    unhealthy: u64,
    /// Containers that cannot be read.
    missing: u64,
    /// Containers with too many replicas in one rack or on one machine.
    misplaced: u64,
    /// Containers that cannot be read without datanodes that started on older state.
    rolled_back: u64,
    open: u64,
    closing: u64,
    deleting: u64,
    /// Containers that have changed since their last check. Unless it is 0, the report is incomplete.
    unchecked: u64,
    /// The replicas that are being copied.
    copying: u32,
    /// Whether an admin has stopped the replication manager, so that nothing is repaired.
    is_repair_stopped: bool,
    /// Up to 100 of the least healthy containers.
    worst: Vec<ContainerProblem>,
}

/// A container that is not healthy.
#[derive(Serialize, ToSchema)]
#[serde(rename_all = "camelCase")]
struct ContainerProblem {
    id: String,
    /// `MISSING`, `UNHEALTHY`, `UNDER_REPLICATED` or `OVER_REPLICATED`.
    health: String,
    readable_replicas: u32,
    /// A code, such as `DATANODE_DOWN` or `REPLICAS_DIFFER`.
    cause: Option<String>,
}

impl From<scm::ContainerHealth> for ContainerProblem {
    fn from(scm::ContainerHealth { container, health, copies, cause }: scm::ContainerHealth) -> Self {
        Self { id: container.to_string(), health, readable_replicas: copies, cause: non_empty(cause) }
    }
}

/// Count containers by health
///
/// Returns the figures of `ozone admin container report`, with the least healthy containers.
#[utoipa::path(get, path = "/container-report", tag = "cluster", security(("admin" = [])),
    responses((status = 200, description = "The report", body = ContainerReport)))]
async fn get_container_report(state: State, admin: Admin) -> Result<Json<ContainerReport>, ApiError> {
    let report = state.client.scm()?.replication_status(&admin.context(), ReplicationStatus {}).await?;
    Ok(Json(ContainerReport {
        healthy: report.healthy,
        under_replicated: report.under_replicated,
        over_replicated: report.over_replicated,
        unhealthy: report.unhealthy,
        missing: report.missing,
        misplaced: report.misplaced,
        rolled_back: report.rolled_back,
        open: report.open,
        closing: report.closing,
        deleting: report.deleting,
        unchecked: report.to_look_at,
        copying: report.copying,
        is_repair_stopped: report.stopped,
        worst: report.worst.into_iter().map(ContainerProblem::from).collect(),
    }))
}

/// A container.
#[derive(Serialize, ToSchema)]
#[serde(rename_all = "camelCase")]
struct Container {
    id: String,
    /// `OPEN`, `CLOSING`, `CLOSED`, `DELETING` or `DELETED`.
    state: String,
    replication: String,
    blocks: u64,
    /// The size of the largest replica.
    used: u64,
    opened: Time,
    /// The reported replicas, followed by the members that have reported none.
    replicas: Vec<ContainerReplica>,
    /// The container that now stores the blocks, if this one was packed.
    packed_into: Option<String>,
}

/// A replica of a container.
#[derive(Serialize, ToSchema)]
#[serde(rename_all = "camelCase")]
struct ContainerReplica {
    datanode: DatanodeRef,
    /// `OPEN`, `CLOSING`, `CLOSED`, `UNHEALTHY`, or `NOT_REPORTED` if the member has not reported a replica.
    state: String,
    /// Whether the datanode is one of the container's members, from which clients read.
    is_member: bool,
    /// The shard of an erasure-coded container, from 1.
    shard: Option<u32>,
    blocks: u64,
    used: u64,
    /// The digest of a closed replica, in hexadecimal.
    digest: Option<String>,
}

impl From<ContainerInfo> for Container {
    fn from(info: ContainerInfo) -> Self {
        let reported = info.replicas.into_iter().map(|replica| ContainerReplica {
            datanode: DatanodeRef::from(&replica.address.unwrap_or_default()),
            state: replica.state,
            is_member: replica.member,
            shard: Some(replica.shard).filter(|shard| *shard != 0),
            blocks: replica.blocks,
            used: replica.used,
            digest: non_empty(hex::encode(&replica.digest)),
        });
        let mut replicas: Vec<ContainerReplica> = reported.collect();
        for datanode in info.members.iter().map(DatanodeRef::from) {
            if !replicas.iter().any(|replica| replica.datanode.id == datanode.id) {
                let state = "NOT_REPORTED".to_owned();
                let shard = None;
                let digest = None;
                replicas.push(ContainerReplica { datanode, state, is_member: true, shard, blocks: 0, used: 0, digest });
            }
        }
        Self {
            id: info.id.to_string(),
            state: info.state,
            replication: info.replication,
            blocks: info.block_count,
            used: info.used_bytes,
            opened: Time(info.opened_ms),
            replicas,
            packed_into: info.packed.map(|packed| packed.id.to_string()),
        }
    }
}

#[derive(Deserialize, IntoParams)]
#[into_params(parameter_in = Query)]
struct ContainerFilter {
    /// List only containers in this state.
    #[param(pattern = "^(OPEN|CLOSING|CLOSED|DELETING|DELETED)$", example = "OPEN")]
    state: Option<String>,
}

/// List containers
///
/// Returns containers in the order of their IDs. With a filter, a page can be empty although more follow.
#[utoipa::path(get, path = "/containers", tag = "cluster", params(ContainerFilter, Paging), security(("admin" = [])),
    responses((status = 200, description = "One page of containers", body = Page<Container>)))]
async fn list_containers(
    state: State,
    admin: Admin,
    Query(filter): Query<ContainerFilter>,
    Query(paging): Query<Paging>,
) -> Result<Json<Page<Container>>, ApiError> {
    let after = paging.after.as_deref().map_or(Ok(0), str::parse::<u64>);
    let after = after.map_err(|_| ApiError::bad_request("`after` must be the `next` of an earlier page"))?;
    let request =
        ListContainers { after, limit: paging.limit, state: filter.state.unwrap_or_default(), ..Default::default() };
    let page = state.client.scm()?.list_containers(&admin.context(), request).await?;
    let next = page.truncated.then(|| page.last_seen.to_string());
    Ok(Json(Page { items: page.containers.into_iter().map(Container::from).collect(), next }))
}

/// Describe a container
///
/// Returns the container with the replicas that datanodes have reported.
#[utoipa::path(get, path = "/containers/{id}", tag = "cluster", params(ContainerPath), security(("admin" = [])),
    responses((status = 200, description = "The container", body = Container)))]
async fn get_container(
    state: State,
    admin: Admin,
    Path(path): Path<ContainerPath>,
) -> Result<Json<Container>, ApiError> {
    let id = path.parse()?;
    let mut found =
        state.client.scm()?.get_containers(&admin.context(), GetContainers { containers: vec![id] }).await?;
    let info = found.containers.pop().ok_or_else(|| ApiError::not_found(format!("container {id} does not exist")))?;
    Ok(Json(info.into()))
}

#[derive(Deserialize, IntoParams)]
#[into_params(parameter_in = Query)]
struct ScanPosition {
    /// The value of `next` in the previous page.
    after: Option<String>,
}

/// One step of the search for a container's keys.
#[derive(Serialize, ToSchema)]
#[serde(rename_all = "camelCase")]
struct ContainerKeyPage {
    items: Vec<ContainerKey>,
    /// The value of `after` for the next step, or null if the search is complete.
    #[schema(required = true)]
    next: Option<String>,
    /// The number of entries of the namespace that this step searched.
    searched: u64,
}

/// A key, a version or an incomplete upload that has a block in a container.
#[derive(Serialize, ToSchema)]
#[serde(rename_all = "camelCase")]
struct ContainerKey {
    volume: String,
    bucket: String,
    /// The key. Bytes that are not UTF-8 are replaced with U+FFFD.
    key: String,
    version_id: Option<String>,
    /// The ID of the multipart upload, if it is incomplete.
    upload_id: Option<String>,
    /// Whether this is the key's current version.
    is_current: bool,
    /// The paths under which up to 10 snapshots show the key.
    snapshots: Vec<String>,
    size: u64,
}

impl From<om::AffectedKey> for ContainerKey {
    fn from(affected: om::AffectedKey) -> Self {
        let om::BucketAddress { volume, bucket } = affected.bucket.unwrap_or_default();
        Self {
            volume,
            bucket,
            key: String::from_utf8_lossy(&affected.key).into_owned(),
            version_id: non_empty(affected.version),
            upload_id: non_empty(affected.upload),
            is_current: affected.current,
            snapshots: affected.snapshots.iter().map(|path| String::from_utf8_lossy(path).into_owned()).collect(),
            size: affected.length,
        }
    }
}

/// Search for the keys that have a block in a container
///
/// The OM has no index for this, so the search reads the whole namespace. Each request reads up to 200,000 entries, and
/// its page can be empty although more follow.
#[utoipa::path(get, path = "/containers/{id}/keys", tag = "cluster", params(ContainerPath, ScanPosition),
    security(("admin" = [])), responses((status = 200, description = "One step", body = ContainerKeyPage)))]
async fn list_container_keys(
    state: State,
    admin: Admin,
    Path(path): Path<ContainerPath>,
    Query(position): Query<ScanPosition>,
) -> Result<Json<ContainerKeyPage>, ApiError> {
    let cursor = decode_cursor(position.after.as_deref().unwrap_or_default())?.into();
    let request = om::ListAffectedKeys { blocks: Some(Blocks::Container(path.parse()?)), cursor };
    let page = state.client.list_affected_keys(&admin.context(), request).await?;
    Ok(Json(ContainerKeyPage {
        items: page.keys.into_iter().map(ContainerKey::from).collect(),
        next: non_empty(encode_cursor(&page.cursor)),
        searched: page.rows_searched,
    }))
}
