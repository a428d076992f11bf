//! The background tasks of all roles.

use ozone_client::proto::scm::v1::ListTasks;
use serde::Deserialize;
use utoipa::IntoParams;
use utoipa_axum::router::OpenApiRouter;
use utoipa_axum::routes;

use crate::auth::Admin;
use crate::error::ApiError;
use crate::extract::{Json, Query};
use crate::state::State;
use crate::status::BackgroundTasks;

pub(super) fn routes() -> OpenApiRouter<State> {
    OpenApiRouter::default().routes(routes!(list_tasks))
}

#[derive(Deserialize, IntoParams)]
#[into_params(parameter_in = Query)]
struct TaskQuery {
    /// Only the tasks on the host of this name.
    host: Option<String>,
}

/// List the background tasks
///
/// Returns the state, the last success and the last error of each task, as the running roles have last reported them.
#[utoipa::path(get, path = "/tasks", tag = "cluster", params(TaskQuery), security(("admin" = [])),
    responses((status = 200, description = "The tasks", body = BackgroundTasks)))]
async fn list_tasks(
    state: State,
    admin: Admin,
    Query(query): Query<TaskQuery>,
) -> Result<Json<BackgroundTasks>, ApiError> {
    let request = ListTasks { host: query.host.unwrap_or_default(), ..ListTasks::default() };
    Ok(Json(state.client.scm()?.list_tasks(&admin.context(), request).await?.into()))
}
