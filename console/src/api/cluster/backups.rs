//! The backups of the metadata: the schedule, the backups in its target, and their pins.

use ozone_client::proto::om::v1::{GetSpace, PinSpace};
use ozone_client::proto::scm::v1 as scm;
use serde::Serialize;
use utoipa::ToSchema;
use utoipa_axum::router::OpenApiRouter;
use utoipa_axum::routes;

use super::non_empty;
use crate::auth::Admin;
use crate::error::ApiError;
use crate::extract::Json;
use crate::state::State;
use crate::time::Time;

pub(super) fn routes() -> OpenApiRouter<State> {
    OpenApiRouter::default().routes(routes!(get_backups))
}

/// The backups of the metadata.
#[derive(Serialize, ToSchema)]
struct Backups {
    /// Null if no backups are scheduled.
    #[schema(required = true)]
    schedule: Option<BackupSchedule>,
    /// Why the backups are overdue or have stopped. Null if neither is the case.
    #[schema(required = true)]
    warning: Option<String>,
    /// The newest 1,000 backups in the schedule's target, newest first. The SCM lists it at least every 10 minutes.
    backups: Vec<StoredBackup>,
    /// The pins of all backups, including those in other targets, oldest first.
    pins: Vec<BackupPin>,
}

/// The settings and the last results of the scheduled backups.
#[derive(Serialize, ToSchema)]
#[serde(rename_all = "camelCase")]
struct BackupSchedule {
    /// A directory, or `s3://BUCKET/PREFIX`.
    target: String,
    interval_seconds: u64,
    retention_seconds: u64,
    /// The time of the newest complete backup.
    #[schema(required = true)]
    last_success: Option<Time>,
    /// Why the last attempt failed. Null if it succeeded.
    #[schema(required = true)]
    last_error: Option<String>,
}

/// A backup in the target.
#[derive(Serialize, ToSchema)]
struct StoredBackup {
    id: String,
    created: Time,
    /// `COMPLETE`, `INCOMPLETE` or `UNREADABLE`.
    state: String,
    /// The size of a complete backup.
    #[schema(required = true)]
    bytes: Option<u64>,
    /// When the schedule deletes the backup. Null if an admin made it.
    #[schema(required = true)]
    expires: Option<Time>,
    /// What the backup lacks, or why it cannot be read.
    warnings: Vec<String>,
}

/// A pin, which keeps the blocks of a backup's keys from being freed.
#[derive(Serialize, ToSchema)]
struct BackupPin {
    /// The backup's ID.
    backup: String,
    /// The deleted data that this pin holds and no newer one does, after replication. Null if it is not counted.
    #[schema(required = true)]
    bytes: Option<u64>,
}

/// Get the backup schedule, the backups and their pins
#[utoipa::path(get, path = "/backups", tag = "cluster", security(("admin" = [])),
    responses((status = 200, description = "The backups", body = Backups)))]
async fn get_backups(state: State, admin: Admin) -> Result<Json<Backups>, ApiError> {
    let context = admin.context();
    let scm = state.client.scm()?;
    let (list, space) = futures::try_join!(
        scm.list_backups(&context, scm::ListBackups {}),
        state.client.get_space(&context, GetSpace {})
    )?;
    let schedule = list.schedule.filter(|schedule| !schedule.target.is_empty()).map(|schedule| BackupSchedule {
        target: schedule.target,
        interval_seconds: schedule.interval_ms / 1000,
        retention_seconds: schedule.retention_ms / 1000,
        last_success: Time::optional(schedule.last_success_ms),
        last_error: non_empty(schedule.failure),
    });
    let backups = list.backups.into_iter().map(|backup| StoredBackup {
        id: backup.id,
        created: Time(backup.created_ms),
        state: backup.state,
        bytes: Some(backup.bytes).filter(|bytes| *bytes != 0),
        expires: Time::optional(backup.expires_ms),
        warnings: backup.warnings,
    });
    let pins = space.pins.into_iter().map(|PinSpace { backup, bytes }| BackupPin { backup, bytes });
    Ok(Json(Backups { schedule, warning: non_empty(list.warning), backups: backups.collect(), pins: pins.collect() }))
}
