//! Lists datanodes, and takes them out of service or back into it.

use bytes::Bytes;
use http::StatusCode;
use ozone_client::proto::scm::v1::{ListNodes, NodeInfo, SetNodeOperation, StopObstacle, Wait};
use ozone_common::id::DatanodeId;
use serde::{Deserialize, Serialize};
use utoipa::{IntoParams, ToSchema};
use utoipa_axum::router::OpenApiRouter;
use utoipa_axum::routes;

use super::{DatanodeRef, non_empty};
use crate::auth::Admin;
use crate::error::ApiError;
use crate::extract::{Json, Path, Query};
use crate::nodes::{Space, StopCheck, hosts, node_address, percent_done, uuid, wire_id};
use crate::page::{Page, Paging, decode_cursor, encode_cursor};
use crate::state::State;
use crate::time::Time;

/// LIMIT: the duration of a maintenance that has an end, in seconds.
const MAINTENANCE_SECONDS_MAX: u32 = 365 * 24 * 3600;

pub(super) fn routes() -> OpenApiRouter<State> {
    OpenApiRouter::default()
        .routes(routes!(list_datanodes))
        .routes(routes!(get_datanode))
        .routes(routes!(check_datanode_stop))
        .routes(routes!(check_datanode_drain))
        .routes(routes!(set_datanode_state))
}

#[derive(Deserialize, IntoParams)]
#[into_params(parameter_in = Path)]
pub(super) struct NodePath {
    /// The datanode's ID.
    #[param(format = "uuid", example = "6f1c2b1e-8a4d-4c0e-9b57-2f3a1d0c9e11")]
    pub id: String,
}

/// A datanode.
#[derive(Serialize, ToSchema)]
#[serde(rename_all = "camelCase")]
struct Datanode {
    id: String,
    host: String,
    /// The data port's address, as `HOST:PORT`.
    address: String,
    rack: String,
    /// The physical machine, if the topology names one.
    machine: Option<String>,
    /// `HEALTHY`, `STALE` or `DEAD`, according to its heartbeats.
    health: String,
    /// `IN_SERVICE`, `DECOMMISSIONING`, `DECOMMISSIONED`, `ENTERING_MAINTENANCE` or `IN_MAINTENANCE`.
    state: String,
    /// The end of the maintenance, if it has one.
    maintenance_end: Option<Time>,
    last_heartbeat_age_ms: u64,
    version: String,
    /// The size of the disks that have not failed.
    capacity: u64,
    /// The space that containers use. Other files may use more.
    used: u64,
    available: u64,
    containers: u32,
    disks: u32,
    failed_disks: u32,
    /// The number of corrupt blocks that it reported since the SCM started.
    corrupt_blocks: u64,
    /// Present while the state is `DECOMMISSIONING` or `ENTERING_MAINTENANCE`.
    progress: Option<DrainProgress>,
}

/// The data that still depends on a datanode that leaves service.
#[derive(Serialize, ToSchema)]
#[serde(rename_all = "camelCase")]
struct DrainProgress {
    containers_left: u32,
    containers_total: u32,
    bytes_left: u64,
    /// The progress by bytes. Null if no bytes depend on the datanode.
    percent_done: Option<u64>,
    /// The reasons why it has not finished, with those that need an admin first. Empty in the list of datanodes.
    waits: Vec<DrainWait>,
}

/// A reason why a datanode cannot leave service yet.
#[derive(Serialize, ToSchema)]
#[serde(rename_all = "camelCase")]
struct DrainWait {
    /// A code, such as `COPYING` or `NO_ROOM`.
    reason: String,
    text: String,
    /// Whether the problem does not resolve itself.
    needs_admin: bool,
    /// The number of affected containers among those that were checked, or 0 if the reason applies to all.
    containers: u32,
    /// The IDs of some affected containers.
    examples: Vec<String>,
    /// The datanodes that must respond first.
    datanodes: Vec<DatanodeRef>,
}

impl From<&Wait> for DrainWait {
    fn from(wait: &Wait) -> Self {
        Self {
            reason: wait.reason.clone(),
            text: wait.text.clone(),
            needs_admin: wait.needs_admin,
            containers: wait.containers,
            examples: wait.some.iter().map(u64::to_string).collect(),
            datanodes: wait.on.iter().map(DatanodeRef::from).collect(),
        }
    }
}

impl From<&NodeInfo> for Datanode {
    fn from(node: &NodeInfo) -> Self {
        let Space { capacity, used, available, .. } = Space::of(node);
        let is_leaving = matches!(node.operation.as_str(), "DECOMMISSIONING" | "ENTERING_MAINTENANCE");
        Self {
            id: uuid(node),
            host: node.address.as_ref().map(|address| address.host.clone()).unwrap_or_default(),
            address: node_address(node),
            rack: node.rack.clone(),
            machine: non_empty(node.machine.clone()),
            health: node.health.clone(),
            state: node.operation.clone(),
            maintenance_end: Time::optional(node.until_ms),
            last_heartbeat_age_ms: node.last_heartbeat_ms,
            version: node.version.clone(),
            capacity,
            used,
            available,
            containers: node.containers,
            disks: node.volumes.len() as u32,
            failed_disks: node.volumes.iter().filter(|volume| volume.failed).count() as u32,
            corrupt_blocks: node.corrupt_blocks,
            progress: is_leaving.then(|| DrainProgress {
                containers_left: node.containers_left,
                containers_total: node.containers_at_first.max(node.containers_left),
                bytes_left: node.bytes_left,
                percent_done: percent_done(node),
                waits: node.waits.iter().map(DrainWait::from).collect(),
            }),
        }
    }
}

/// Returns the datanode with the ID `id`. With `waits`, the SCM also finds out what delays its leaving service.
pub(super) async fn find(state: &State, admin: &Admin, id: &str, waits: bool) -> Result<NodeInfo, ApiError> {
    let id = id.parse::<DatanodeId>().map_err(|_| ApiError::bad_request("the ID of a datanode is a UUID"))?.to_string();
    let nodes = state.client.scm()?.list_nodes(&admin.context(), ListNodes { waits }).await?.nodes;
    let found = nodes.into_iter().find(|node| uuid(node) == id);
    found.ok_or_else(|| ApiError::not_found(format!("datanode {id} does not exist")))
}

/// List datanodes
///
/// Returns all datanodes that have registered, including dead ones, in the order of rack and address.
#[utoipa::path(get, path = "/nodes", tag = "cluster", params(Paging), security(("admin" = [])),
    responses((status = 200, description = "One page of datanodes", body = Page<Datanode>)))]
async fn list_datanodes(
    state: State,
    admin: Admin,
    Query(paging): Query<Paging>,
) -> Result<Json<Page<Datanode>>, ApiError> {
    let after = decode_cursor(paging.after.as_deref().unwrap_or_default())?;
    let nodes = state.client.scm()?.list_nodes(&admin.context(), ListNodes::default()).await?.nodes;
    let position = |node: &Datanode| format!("{}\0{}\0{}", node.rack, node.address, node.id).into_bytes();
    let mut items: Vec<Datanode> = nodes.iter().map(Datanode::from).filter(|node| position(node) > after).collect();
    items.sort_by_cached_key(position);
    let is_truncated = items.len() > paging.limit as usize;
    items.truncate(paging.limit as usize);
    let next = items.last().filter(|_| is_truncated).map(|last| encode_cursor(&position(last)));
    Ok(Json(Page { items, next }))
}

/// Describe a datanode
///
/// Unlike the list, this also reports what a decommission or a maintenance is waiting for.
#[utoipa::path(get, path = "/nodes/{id}", tag = "cluster", params(NodePath), security(("admin" = [])),
    responses((status = 200, description = "The datanode", body = Datanode)))]
async fn get_datanode(state: State, admin: Admin, Path(path): Path<NodePath>) -> Result<Json<Datanode>, ApiError> {
    Ok(Json(Datanode::from(&find(&state, &admin, &path.id, true).await?)))
}

#[derive(Deserialize, IntoParams)]
#[into_params(parameter_in = Query)]
struct StopQuery {
    /// Whether the whole host stops, with all its datanodes, OMs and SCMs.
    host: Option<bool>,
}

/// Whether processes can be stopped now.
#[derive(Serialize, ToSchema)]
#[serde(rename_all = "camelCase")]
struct StopVerdict {
    ok_to_stop: bool,
    reasons: Vec<StopReason>,
}

/// A reason why processes cannot be stopped now.
#[derive(Serialize, ToSchema)]
struct StopReason {
    /// A code, such as `NO_REDUNDANCY`, `NO_WRITES` or `OM_QUORUM`.
    reason: String,
    text: String,
}

impl From<StopObstacle> for StopReason {
    fn from(StopObstacle { reason, text, .. }: StopObstacle) -> Self {
        Self { reason, text }
    }
}

/// Check whether a datanode can be stopped
///
/// This is the check of `ozone admin datanode ok-to-stop`: every container keeps a spare complete replica, writes stay
/// possible, and the OM and the SCM keep their quorums. The SCM scans all containers for it.
#[utoipa::path(get, path = "/nodes/{id}/stop-check", tag = "cluster", params(NodePath, StopQuery),
    security(("admin" = [])), responses((status = 200, description = "The verdict", body = StopVerdict)))]
async fn check_datanode_stop(
    state: State,
    admin: Admin,
    Path(path): Path<NodePath>,
    Query(query): Query<StopQuery>,
) -> Result<Json<StopVerdict>, ApiError> {
    let node = Datanode::from(&find(&state, &admin, &path.id, false).await?);
    let names = [if query.host == Some(true) { node.host } else { node.id }];
    let mut check = StopCheck::default();
    let obstacles = check.run(&state.client, || admin.context(), &names).await?;
    let reasons = Vec::from_iter(obstacles.into_iter().map(StopReason::from));
    Ok(Json(StopVerdict { ok_to_stop: reasons.is_empty(), reasons }))
}

/// The state that an admin can request for a datanode.
#[derive(Clone, Copy, PartialEq, Eq, Deserialize, ToSchema)]
#[serde(rename_all = "SCREAMING_SNAKE_CASE")]
enum RequestedNodeState {
    InService,
    Decommissioning,
    EnteringMaintenance,
}

/// A change of a datanode's operational state.
#[derive(Deserialize, ToSchema)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
struct NodeStateChange {
    state: RequestedNodeState,
    /// How long the maintenance lasts. Without it, the maintenance lasts until the datanode is returned to service.
    #[schema(minimum = 1, maximum = 31536000, example = 14400)]
    maintenance_seconds: Option<u32>,
    /// Starts a decommission although its check gives reasons against it.
    force: Option<bool>,
}

/// Whether a host or a datanode can be drained.
#[derive(Serialize, ToSchema)]
pub(super) struct DrainVerdict {
    /// Why the drain could not finish, or would leave data less protected. Empty if neither is the case.
    reasons: Vec<StopReason>,
}

impl DrainVerdict {
    pub(super) async fn fetch(state: &State, admin: &Admin, nodes: &[Bytes]) -> Result<Self, ApiError> {
        let obstacles = hosts::check_drain(&state.client, &admin.context(), nodes).await?;
        Ok(Self { reasons: obstacles.into_iter().map(StopReason::from).collect() })
    }

    /// Fails if there is a reason against the drain. `action` names the request's purpose.
    pub(super) fn require(self, action: &str) -> Result<(), ApiError> {
        if self.reasons.is_empty() {
            return Ok(());
        }
        let reasons: Vec<String> = self.reasons.into_iter().map(|reason| reason.text).collect();
        Err(ApiError::new(StatusCode::CONFLICT, "DRAIN_REFUSED", format!("cannot {action}: {}", reasons.join("; "))))
    }
}

/// Check whether a datanode can be decommissioned
///
/// This is the check of `ozone admin datanode decommission`. The SCM scans all containers for it.
#[utoipa::path(get, path = "/nodes/{id}/drain-check", tag = "cluster", params(NodePath), security(("admin" = [])),
    responses((status = 200, description = "The verdict", body = DrainVerdict)))]
async fn check_datanode_drain(
    state: State,
    admin: Admin,
    Path(path): Path<NodePath>,
) -> Result<Json<DrainVerdict>, ApiError> {
    let node = find(&state, &admin, &path.id, false).await?;
    DrainVerdict::fetch(&state, &admin, &[wire_id(&node)]).await.map(Json)
}

/// Decommission a datanode, start its maintenance, or return it to service
///
/// The request returns at once. The SCM first copies the containers that need the datanode, and only then reports it as
/// `DECOMMISSIONED` or `IN_MAINTENANCE`. Do not stop the datanode before that. Without `force`, a decommission fails
/// with `DRAIN_REFUSED` if its check gives a reason against it.
#[utoipa::path(put, path = "/nodes/{id}/state", tag = "cluster", params(NodePath), request_body = NodeStateChange,
    security(("admin" = [])), responses((status = 200, description = "The datanode", body = Datanode)))]
async fn set_datanode_state(
    state: State,
    admin: Admin,
    Path(path): Path<NodePath>,
    Json(change): Json<NodeStateChange>,
) -> Result<Json<Datanode>, ApiError> {
    let until_ms = match change.maintenance_seconds {
        None => 0,
        Some(seconds @ 1..=MAINTENANCE_SECONDS_MAX) if change.state == RequestedNodeState::EnteringMaintenance => {
            state.env.clock.now_ms() + u64::from(seconds) * 1000
        }
        Some(_) => {
            return Err(ApiError::bad_request(format!(
                "`maintenanceSeconds` must be between 1 and {MAINTENANCE_SECONDS_MAX}, and needs ENTERING_MAINTENANCE"
            )));
        }
    };
    let operation = match change.state {
        RequestedNodeState::InService => "IN_SERVICE",
        RequestedNodeState::Decommissioning => "DECOMMISSIONING",
        RequestedNodeState::EnteringMaintenance => "ENTERING_MAINTENANCE",
    };
    let node = find(&state, &admin, &path.id, false).await?;
    let nodes = vec![wire_id(&node)];
    if change.state == RequestedNodeState::Decommissioning && change.force != Some(true) {
        DrainVerdict::fetch(&state, &admin, &nodes).await?.require(&format!("decommission {}", node_address(&node)))?;
    }
    let request = SetNodeOperation { nodes, operation: operation.to_owned(), until_ms };
    state.client.scm()?.set_node_operation(&admin.context(), request).await?;
    Ok(Json(Datanode::from(&find(&state, &admin, &path.id, false).await?)))
}
