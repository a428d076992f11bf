//! The container balancer.

use ozone_client::proto::scm::v1::{ContainerBalancerStatus, ReplicaMove, SetContainerBalancer};
use serde::{Deserialize, Serialize};
use utoipa::{IntoParams, ToSchema};
use utoipa_axum::router::OpenApiRouter;
use utoipa_axum::routes;

use super::DatanodeRef;
use crate::auth::Admin;
use crate::error::ApiError;
use crate::extract::{Json, Query};
use crate::state::State;

pub(super) fn routes() -> OpenApiRouter<State> {
    OpenApiRouter::default().routes(routes!(get_balancer, set_balancer)).routes(routes!(plan_balancer))
}

/// The balancer's state. The threshold and the disk usages are fractions of a datanode's capacity.
#[derive(Serialize, ToSchema)]
#[serde(rename_all = "camelCase")]
struct Balancer {
    running: bool,
    /// Whether an admin has stopped the replication manager, so that no replica moves.
    is_repair_stopped: bool,
    /// Replicas move off a datanode whose usage exceeds the mean by more than this.
    threshold: f64,
    /// The number of datanodes in service.
    datanodes: u32,
    fullest: f64,
    mean: f64,
    emptiest: f64,
    /// The replicas that have moved since the SCM's leader was elected.
    moved: u64,
    moved_bytes: u64,
    /// The moves in flight.
    moving: Vec<BalancerMove>,
    /// The moves that would start now. Only a plan has any.
    planned: Vec<BalancerMove>,
}

/// The move of a replica.
#[derive(Serialize, ToSchema)]
struct BalancerMove {
    container: String,
    size: u64,
    from: DatanodeRef,
    to: DatanodeRef,
}

impl From<ReplicaMove> for BalancerMove {
    fn from(ReplicaMove { container, bytes, from, to }: ReplicaMove) -> Self {
        let [from, to] = [from, to].map(|address| DatanodeRef::from(&address.unwrap_or_default()));
        Self { container: container.to_string(), size: bytes, from, to }
    }
}

async fn status(state: &State, admin: &Admin, request: ContainerBalancerStatus) -> Result<Json<Balancer>, ApiError> {
    let report = state.client.scm()?.container_balancer_status(&admin.context(), request).await?;
    Ok(Json(Balancer {
        running: report.running,
        is_repair_stopped: report.replication_stopped,
        threshold: report.threshold,
        datanodes: report.datanodes,
        fullest: report.fullest,
        mean: report.mean,
        emptiest: report.emptiest,
        moved: report.moved,
        moved_bytes: report.moved_bytes,
        moving: report.moving.into_iter().map(BalancerMove::from).collect(),
        planned: report.planned.into_iter().map(BalancerMove::from).collect(),
    }))
}

/// Show the balancer's progress
///
/// Returns the balancer's state, its moves in flight, and the spread of the datanodes' disk usage.
#[utoipa::path(get, path = "/balancer", tag = "cluster", security(("admin" = [])),
    responses((status = 200, description = "The balancer's state", body = Balancer)))]
async fn get_balancer(state: State, admin: Admin) -> Result<Json<Balancer>, ApiError> {
    status(&state, &admin, ContainerBalancerStatus::default()).await
}

#[derive(Deserialize, IntoParams)]
#[into_params(parameter_in = Query)]
struct PlanQuery {
    /// The threshold to plan with, as a fraction. By default, the current one.
    #[param(minimum = 0.01, maximum = 1.0, example = 0.1)]
    threshold: Option<f64>,
}

/// Plan the balancer's moves
///
/// Returns the moves that would start now, without starting them. The SCM scans all containers for it.
#[utoipa::path(get, path = "/balancer/plan", tag = "cluster", params(PlanQuery), security(("admin" = [])),
    responses((status = 200, description = "The balancer's state with the planned moves", body = Balancer)))]
async fn plan_balancer(state: State, admin: Admin, Query(query): Query<PlanQuery>) -> Result<Json<Balancer>, ApiError> {
    status(&state, &admin, ContainerBalancerStatus { plan: true, threshold: query.threshold, limits: None }).await
}

/// A request to start or stop the balancer.
#[derive(Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
struct BalancerChange {
    #[schema(example = false)]
    running: bool,
    /// The threshold, as a fraction. By default, `scm.balancer_threshold`.
    #[schema(minimum = 0.01, maximum = 1.0, example = 0.1)]
    threshold: Option<f64>,
}

/// Start or stop the balancer
///
/// The balancer runs until it is stopped, also after a restart. Moves in flight finish after it is stopped.
#[utoipa::path(put, path = "/balancer", tag = "cluster", request_body = BalancerChange, security(("admin" = [])),
    responses((status = 200, description = "The balancer's state", body = Balancer)))]
async fn set_balancer(
    state: State,
    admin: Admin,
    Json(BalancerChange { running, threshold }): Json<BalancerChange>,
) -> Result<Json<Balancer>, ApiError> {
    state
        .client
        .scm()?
        .set_container_balancer(&admin.context(), SetContainerBalancer { running, threshold, limits: None })
        .await?;
    status(&state, &admin, ContainerBalancerStatus::default()).await
}
