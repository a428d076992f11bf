//! Lists hosts with their roles, disks and certificates, and drains them.
//!
//! Removing a host revokes certificates and changes the groups of managers, which a console's certificate may not do.

use std::collections::BTreeMap;

use bytes::Bytes;
use ozone_client::proto::scm::v1::{self as scm, ListHosts, ListNodes, NodeInfo};
use serde::{Deserialize, Serialize};
use utoipa::{IntoParams, ToSchema};
use utoipa_axum::router::OpenApiRouter;
use utoipa_axum::routes;

use super::disks::{DatanodeDisk, failed_first};
use super::nodes::DrainVerdict;
use super::non_empty;
use crate::auth::Admin;
use crate::error::ApiError;
use crate::extract::{Json, Path, Query};
use crate::nodes::{Space, hosts, uuid, wire_id};
use crate::page::{Page, Paging};
use crate::state::State;
use crate::time::Time;

pub(super) fn routes() -> OpenApiRouter<State> {
    OpenApiRouter::default()
        .routes(routes!(list_hosts))
        .routes(routes!(get_host))
        .routes(routes!(check_host_drain, set_host_drain))
}

#[derive(Deserialize, IntoParams)]
#[into_params(parameter_in = Path)]
struct HostPath {
    /// The host's name.
    #[param(example = "h1")]
    name: String,
}

/// A host.
#[derive(Serialize, ToSchema)]
#[serde(rename_all = "camelCase")]
struct Host {
    name: String,
    /// `UP`, `DEGRADED`, `DOWN`, `DRAINING`, `DRAINED`, `MAINTENANCE` or `REPLACING`.
    state: String,
    /// The rack of its datanodes, if it has any.
    #[schema(required = true)]
    rack: Option<String>,
    /// Every role that is expected on the host.
    roles: Vec<HostRole>,
    /// The disk volumes of its datanodes, as of their last heartbeats. Failed ones come first.
    disks: Vec<DatanodeDisk>,
    /// The path of each entry of `cluster.disks` that the host does not use, with the reason.
    unused_disks: Vec<String>,
    /// The names of the processes that keep crashing, as in the log.
    restarting: Vec<String>,
    /// The size of the disks that have not failed.
    capacity: u64,
    available: u64,
    /// The IDs of its roles' certificates, except for revoked ones.
    certificates: Vec<String>,
}

/// A process on a host.
#[derive(Serialize, ToSchema)]
#[serde(rename_all = "camelCase")]
struct HostRole {
    /// `scm`, `om`, `datanode`, `s3`, `fs` or `console`.
    service: String,
    /// `HOST:PORT`, or only the host if the port is unknown.
    address: String,
    is_up: bool,
    /// Whether it is an OM or an SCM that the host is set up to run, but that is no member of its group.
    is_outside_group: bool,
    /// Since when it is down, if that is known.
    #[schema(required = true)]
    down_since: Option<Time>,
    /// The ID of a datanode.
    #[schema(required = true)]
    datanode: Option<String>,
    /// The operational state of a datanode, such as `IN_SERVICE`.
    #[schema(required = true)]
    operation: Option<String>,
}

/// All datanodes by their IDs.
struct Datanodes(BTreeMap<Bytes, NodeInfo>);

impl Datanodes {
    async fn read(state: &State, admin: &Admin) -> Result<Self, ApiError> {
        let nodes = state.client.scm()?.list_nodes(&admin.context(), ListNodes::default()).await?.nodes;
        Ok(Self(nodes.into_iter().map(|node| (wire_id(&node), node)).collect()))
    }

    fn describe(&self, host: &scm::HostInfo) -> Host {
        let nodes: Vec<&NodeInfo> = hosts::datanodes(host).iter().filter_map(|id| self.0.get(id)).collect();
        let describe_role = |role: &scm::HostRole| {
            let node = self.0.get(&role.datanode);
            HostRole {
                service: role.service.clone(),
                address: role.address.clone(),
                is_up: role.is_up,
                is_outside_group: role.is_outside_group,
                down_since: Time::optional(role.down_since_ms),
                datanode: node.map(uuid),
                operation: node.map(|node| node.operation.clone()),
            }
        };
        let space = Space::of_all(nodes.iter().copied());
        Host {
            name: host.name.clone(),
            state: hosts::state_name(host).to_owned(),
            rack: nodes.iter().find_map(|node| non_empty(node.rack.clone())),
            roles: host.roles.iter().map(describe_role).collect(),
            disks: failed_first(nodes.iter().copied().flat_map(DatanodeDisk::all_of)),
            unused_disks: host.unused_disks.clone(),
            restarting: host.restarting.clone(),
            capacity: space.capacity,
            available: space.available,
            certificates: host.certificates.clone(),
        }
    }
}

/// List hosts
///
/// Returns all hosts, including those that are down, in the order of their names.
#[utoipa::path(get, path = "/hosts", tag = "cluster", params(Paging), security(("admin" = [])),
    responses((status = 200, description = "One page of hosts", body = Page<Host>)))]
async fn list_hosts(state: State, admin: Admin, Query(paging): Query<Paging>) -> Result<Json<Page<Host>>, ApiError> {
    let all = state.client.scm()?.list_hosts(&admin.context(), ListHosts {}).await?.hosts;
    let nodes = Datanodes::read(&state, &admin).await?;
    let after = paging.after.unwrap_or_default();
    let mut rest = all.iter().filter(|host| host.name > after);
    let items: Vec<Host> = rest.by_ref().take(paging.limit as usize).map(|host| nodes.describe(host)).collect();
    let next = rest.next().and(items.last()).map(|last| last.name.clone());
    Ok(Json(Page { items, next }))
}

/// Describe a host
#[utoipa::path(get, path = "/hosts/{name}", tag = "cluster", params(HostPath), security(("admin" = [])),
    responses((status = 200, description = "The host", body = Host)))]
async fn get_host(state: State, admin: Admin, Path(path): Path<HostPath>) -> Result<Json<Host>, ApiError> {
    let host = hosts::find(&state.client, &admin.context(), &path.name).await?;
    Ok(Json(Datanodes::read(&state, &admin).await?.describe(&host)))
}

/// Check whether a host can be drained
///
/// This is the check of `ozone admin host drain`. The SCM scans all containers for it.
#[utoipa::path(get, path = "/hosts/{name}/drain", tag = "cluster", params(HostPath), security(("admin" = [])),
    responses((status = 200, description = "The verdict", body = DrainVerdict)))]
async fn check_host_drain(
    state: State,
    admin: Admin,
    Path(path): Path<HostPath>,
) -> Result<Json<DrainVerdict>, ApiError> {
    let host = hosts::find(&state.client, &admin.context(), &path.name).await?;
    DrainVerdict::fetch(&state, &admin, &hosts::datanodes(&host)).await.map(Json)
}

/// The start or the cancellation of a drain.
#[derive(Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
struct HostDrain {
    /// False returns the datanodes to service.
    draining: bool,
    /// Starts the drain although the check gives reasons against it.
    force: Option<bool>,
}

/// Drain a host, or cancel that
///
/// Decommissions all datanodes of the host, and returns at once. Keep the host running until it is `DRAINED`. Without
/// `force`, the request fails with `DRAIN_REFUSED` if the check gives a reason against it.
#[utoipa::path(put, path = "/hosts/{name}/drain", tag = "cluster", params(HostPath), request_body = HostDrain,
    security(("admin" = [])), responses((status = 200, description = "The host", body = Host)))]
async fn set_host_drain(
    state: State,
    admin: Admin,
    Path(path): Path<HostPath>,
    Json(HostDrain { draining, force }): Json<HostDrain>,
) -> Result<Json<Host>, ApiError> {
    let host = hosts::find(&state.client, &admin.context(), &path.name).await?;
    if draining && force != Some(true) {
        let verdict = DrainVerdict::fetch(&state, &admin, &hosts::datanodes(&host)).await?;
        verdict.require(&format!("drain {}", host.name))?;
    }
    hosts::set_draining(&state.client, &admin.context(), &host, draining).await?;
    get_host(state, admin, Path(path)).await
}
