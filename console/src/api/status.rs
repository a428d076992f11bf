//! The cluster's health, its request rates, the history of its capacity and its recent events.

use ozone_client::proto::scm::v1::{CapacitySample, ClusterEvent, GetCapacityHistory, ListEvents};
use serde::{Deserialize, Serialize};
use utoipa::{IntoParams, ToSchema};
use utoipa_axum::router::OpenApiRouter;
use utoipa_axum::routes;

use crate::auth::Admin;
use crate::error::ApiError;
use crate::extract::{Json, Query};
use crate::page::{Page, Paging};
use crate::state::State;
use crate::status::series::{KEPT_SECONDS, RequestSeries};
use crate::status::{Severity, Status};
use crate::time::Time;

const SECONDS_MIN: u64 = 10;
const SECONDS_DEFAULT: u64 = 300;

pub(crate) fn routes() -> OpenApiRouter<State> {
    OpenApiRouter::default()
        .routes(routes!(get_cluster_status))
        .routes(routes!(get_request_series))
        .routes(routes!(get_capacity_series))
        .routes(routes!(list_cluster_events))
}

/// Get the cluster's health
///
/// Returns what `ozone admin status --json` prints, at most a few seconds old. It also succeeds if the cluster is down.
#[utoipa::path(
    get,
    path = "/status",
    tag = "status",
    security(("admin" = [])),
    responses((status = 200, description = "The assessment.", body = Status)),
)]
async fn get_cluster_status(state: State, _admin: Admin) -> Result<Json<Status>, ApiError> {
    let status = state.monitor.status().await?;
    Ok(Json(Status::clone(&status)))
}

#[derive(Deserialize, IntoParams)]
#[into_params(parameter_in = Query)]
struct Window {
    /// How far back the points go.
    #[param(minimum = 10, maximum = 3600, default = 300)]
    seconds: Option<u64>,
}

/// Get request rates and latencies
///
/// Returns a point for every 2 seconds. The console keeps them in memory, so they begin when it started.
#[utoipa::path(
    get,
    path = "/series",
    tag = "status",
    security(("admin" = [])),
    params(Window),
    responses((status = 200, description = "The points.", body = RequestSeries)),
)]
async fn get_request_series(
    state: State,
    _admin: Admin,
    Query(window): Query<Window>,
) -> Result<Json<RequestSeries>, ApiError> {
    let seconds = window.seconds.unwrap_or(SECONDS_DEFAULT);
    if !(SECONDS_MIN..=KEPT_SECONDS).contains(&seconds) {
        return Err(ApiError::bad_request(format!("`seconds` must be between {SECONDS_MIN} and {KEPT_SECONDS}")));
    }
    Ok(Json(state.monitor.series((state.env.clock.now_ms() / 1000).saturating_sub(seconds))))
}

/// The raw space of the datanodes over time. All arrays have the same length.
#[derive(Serialize, ToSchema)]
struct CapacitySeries {
    /// The time of each point in seconds since the Unix epoch, oldest first.
    time: Vec<u64>,
    /// The size of the working disks.
    total: Vec<u64>,
    /// The space that replicas use.
    used: Vec<u64>,
    /// The free space.
    available: Vec<u64>,
}

/// Get the history of the capacity
///
/// Returns a point for every hour of up to 90 days, and then the current values.
#[utoipa::path(
    get,
    path = "/series/capacity",
    tag = "status",
    security(("admin" = [])),
    responses((status = 200, description = "The points.", body = CapacitySeries)),
)]
async fn get_capacity_series(state: State, admin: Admin) -> Result<Json<CapacitySeries>, ApiError> {
    let samples = state.client.scm()?.get_capacity_history(&admin.context(), GetCapacityHistory {}).await?.samples;
    let column = |value: fn(&CapacitySample) -> u64| -> Vec<u64> { samples.iter().map(value).collect() };
    Ok(Json(CapacitySeries {
        time: column(|sample| sample.time_ms / 1000),
        total: column(|sample| sample.capacity),
        used: column(|sample| sample.used),
        available: column(|sample| sample.available),
    }))
}

/// A change in the cluster's health.
#[derive(Serialize, ToSchema)]
struct StatusEvent {
    /// The event's ID.
    id: String,
    /// When the SCM noticed the change.
    time: Time,
    /// A code, such as `DATANODE_DEAD` or `REPAIR_FINISHED`. Later versions may add more.
    kind: String,
    /// How bad the change is.
    severity: Severity,
    /// A description for people.
    message: String,
}

impl From<ClusterEvent> for StatusEvent {
    fn from(ClusterEvent { id, time_ms, kind, severity, message }: ClusterEvent) -> Self {
        let severity = match severity.as_str() {
            "CRITICAL" => Severity::Critical,
            "WARNING" => Severity::Warning,
            _ => Severity::Info,
        };
        Self { id: id.to_string(), time: Time(time_ms), kind, severity, message }
    }
}

/// List recent events
///
/// Returns changes in the health of datanodes, disks, containers and managers, newest first. The SCM keeps 1,000.
#[utoipa::path(
    get,
    path = "/events",
    tag = "status",
    security(("admin" = [])),
    params(Paging),
    responses((status = 200, description = "One page of events.", body = Page<StatusEvent>)),
)]
async fn list_cluster_events(
    state: State,
    admin: Admin,
    Query(paging): Query<Paging>,
) -> Result<Json<Page<StatusEvent>>, ApiError> {
    let before = paging.after.as_deref().map_or(Ok(0), str::parse::<u64>);
    let before = before.map_err(|_| ApiError::bad_request("`after` must be the `next` of an earlier page"))?;
    let list = state.client.scm()?.list_events(&admin.context(), ListEvents { before, limit: paging.limit }).await?;
    let next = list.events.last().filter(|_| list.truncated).map(|event| event.id.to_string());
    Ok(Json(Page { items: list.events.into_iter().map(StatusEvent::from).collect(), next }))
}
