//! The snapshot schedule of a bucket, and a volume's default for its buckets.

use http::StatusCode;
use ozone_client::proto::om::v1 as om;
use ozone_client::proto::om::v1::snapshot_schedule::Tier;
use serde::{Deserialize, Serialize};
use utoipa::{IntoParams, ToSchema};
use utoipa_axum::router::OpenApiRouter;
use utoipa_axum::routes;

use super::{BucketPath, VolumePath, non_empty};
use crate::auth::{Admin, Caller};
use crate::error::ApiError;
use crate::extract::{Json, Path, Query};
use crate::state::State;
use crate::time::Time;

pub(super) fn routes() -> OpenApiRouter<State> {
    OpenApiRouter::new()
        .routes(routes!(get_bucket_schedule, set_bucket_schedule, delete_bucket_schedule))
        .routes(routes!(exempt_bucket))
        .routes(routes!(get_volume_schedule, set_volume_schedule, delete_volume_schedule))
}

/// The snapshots that a schedule takes at one interval.
#[derive(Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
struct ScheduleTier {
    /// The time between two snapshots, up to 366 days. Hours and days begin in UTC, and weeks on Monday.
    #[schema(example = 3600, minimum = 1, maximum = 31_622_400)]
    interval_seconds: u64,
    /// The number of intervals for which a snapshot is kept. The sum over all tiers is at most 1,000.
    #[schema(example = 24, minimum = 1, maximum = 1000)]
    keep: u32,
}

/// Takes snapshots at regular times, and deletes them again. An unchanged bucket gets no new snapshot.
#[derive(Serialize, ToSchema)]
#[serde(rename_all = "camelCase")]
struct Schedule {
    /// The shortest interval comes first.
    tiers: Vec<ScheduleTier>,
    /// Whether an admin has set the schedule. Only admins can then change it, or delete or rename its snapshots.
    is_protected: bool,
}

impl From<om::SnapshotSchedule> for Schedule {
    fn from(schedule: om::SnapshotSchedule) -> Self {
        let tier = |tier: &Tier| ScheduleTier { interval_seconds: tier.interval_ms / 1000, keep: tier.keep };
        Self { tiers: schedule.tiers.iter().map(tier).collect(), is_protected: schedule.is_protected }
    }
}

/// The schedules that concern a bucket or a volume.
#[derive(Serialize, ToSchema)]
#[serde(rename_all = "camelCase")]
struct Schedules {
    /// The schedule that was set for the bucket or volume itself.
    own: Option<Schedule>,
    /// Whether an admin has exempted the bucket from its volume's default. It then has no schedule.
    is_exempt: bool,
    /// For a bucket, the default of its volume.
    volume_default: Option<Schedule>,
    /// The schedule that applies. A bucket's own replaces the default, but an owner's only adds to an admin's default.
    effective: Option<Schedule>,
    /// For a bucket with a schedule, the time at which the next snapshot is due.
    next_due: Option<Time>,
    /// If the bucket lacks a snapshot that is due, the cause.
    missed: Option<String>,
}

impl From<om::SnapshotScheduleInfo> for Schedules {
    fn from(info: om::SnapshotScheduleInfo) -> Self {
        Self {
            is_exempt: info.own.as_ref().is_some_and(om::SnapshotSchedule::is_exemption),
            own: info.own.filter(|own| !own.is_exemption()).map(Into::into),
            volume_default: info.volume_default.map(Into::into),
            effective: info.effective.map(Into::into),
            next_due: Time::optional(info.next_ms),
            missed: non_empty(info.missed),
        }
    }
}

/// A schedule to set.
#[derive(Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
struct NewSchedule {
    /// The tiers, which have different intervals.
    #[schema(min_items = 1, max_items = 8)]
    tiers: Vec<ScheduleTier>,
}

impl NewSchedule {
    fn validate(self, caller: &Caller) -> Result<om::SnapshotSchedule, ApiError> {
        let tier =
            |tier: ScheduleTier| Tier { interval_ms: tier.interval_seconds.saturating_mul(1000), keep: tier.keep };
        let schedule = om::SnapshotSchedule::new(self.tiers.into_iter().map(tier).collect())?;
        // The OM decides this again. Here it predicts how the schedule combines with the volume's default.
        Ok(om::SnapshotSchedule { is_protected: caller.is_admin, ..schedule })
    }
}

#[derive(Deserialize, IntoParams)]
#[into_params(parameter_in = Query)]
struct Consent {
    /// Make the change even if fewer snapshots are kept afterwards. The others then expire.
    force: Option<bool>,
}

impl VolumePath {
    fn address(&self) -> om::BucketAddress {
        om::BucketAddress { volume: self.volume.clone(), bucket: String::new() }
    }
}

/// Returns whether snapshots can expire earlier if `new` replaces the own schedule of the bucket or volume.
fn shortens(current: &om::SnapshotScheduleInfo, new: Option<&om::SnapshotSchedule>, is_volume: bool) -> bool {
    if new.is_some_and(om::SnapshotSchedule::is_exemption) {
        // An exemption also deletes the snapshots of a schedule that was removed.
        return current.own.as_ref() != new;
    }
    let Some(before) = current.effective.as_ref().or(current.own.as_ref()) else { return false };
    match om::SnapshotSchedule::effective(new, current.volume_default.as_ref()) {
        Some(after) => !after.covers(before),
        // Without a schedule, nothing expires. But an admin's default also extends the schedules of the owners.
        None => is_volume && before.is_protected,
    }
}

async fn get(state: &State, caller: &Caller, address: om::BucketAddress) -> Result<om::SnapshotScheduleInfo, ApiError> {
    Ok(state.client.get_snapshot_schedule(&caller.context(), om::GetSnapshotSchedule { bucket: Some(address) }).await?)
}

async fn set(
    state: &State,
    caller: &Caller,
    address: om::BucketAddress,
    schedule: Option<om::SnapshotSchedule>,
    consent: Consent,
) -> Result<Json<Schedules>, ApiError> {
    if consent.force != Some(true) {
        let current = get(state, caller, address.clone()).await?;
        if shortens(&current, schedule.as_ref(), address.bucket.is_empty()) {
            let message = "the change keeps fewer snapshots, so that existing ones can expire; to accept that, add \
                           `force=true`";
            return Err(ApiError::new(StatusCode::CONFLICT, "SCHEDULE_SHORTENED", message));
        }
    }
    let request = om::SetSnapshotSchedule { bucket: Some(address), schedule };
    Ok(Json(state.client.set_snapshot_schedule(&caller.context(), request).await?.into()))
}

/// Get a bucket's snapshot schedule
#[utoipa::path(
    get, path = "/volumes/{volume}/buckets/{bucket}/snapshot-schedule", tag = "Snapshots", params(BucketPath),
    responses((status = 200, description = "The schedules.", body = Schedules)),
)]
async fn get_bucket_schedule(
    state: State,
    caller: Caller,
    Path(path): Path<BucketPath>,
) -> Result<Json<Schedules>, ApiError> {
    Ok(Json(get(&state, &caller, path.address()).await?.into()))
}

/// Set a bucket's snapshot schedule
///
/// An admin's schedule is protected. Without `force`, a schedule that keeps fewer snapshots than the one that applies
/// fails with `SCHEDULE_SHORTENED`.
#[utoipa::path(
    put, path = "/volumes/{volume}/buckets/{bucket}/snapshot-schedule", tag = "Snapshots", params(BucketPath, Consent),
    request_body = NewSchedule, responses((status = 200, description = "The updated schedules.", body = Schedules)),
)]
async fn set_bucket_schedule(
    state: State,
    caller: Caller,
    Path(path): Path<BucketPath>,
    Query(consent): Query<Consent>,
    Json(new): Json<NewSchedule>,
) -> Result<Json<Schedules>, ApiError> {
    set(&state, &caller, path.address(), Some(new.validate(&caller)?), consent).await
}

/// Exempt a bucket from its volume's default snapshot schedule
///
/// The exemption replaces the bucket's own schedule, and deletes its scheduled snapshots. Without `force`, the request
/// therefore fails with `SCHEDULE_SHORTENED`. Setting or removing the bucket's schedule ends the exemption.
#[utoipa::path(
    put, path = "/volumes/{volume}/buckets/{bucket}/snapshot-schedule/exemption", tag = "Snapshots",
    params(BucketPath, Consent), security(("admin" = [])),
    responses((status = 200, description = "The updated schedules.", body = Schedules)),
)]
async fn exempt_bucket(
    state: State,
    admin: Admin,
    Path(path): Path<BucketPath>,
    Query(consent): Query<Consent>,
) -> Result<Json<Schedules>, ApiError> {
    set(&state, &admin, path.address(), Some(om::SnapshotSchedule::exemption()), consent).await
}

/// Remove a bucket's snapshot schedule or exemption
///
/// The volume's default then applies. Without `force`, the request fails with `SCHEDULE_SHORTENED` if that keeps fewer
/// snapshots. If there is no default, the snapshots stay until they are deleted or another schedule applies. The
/// request fails if the bucket has nothing of its own to remove.
#[utoipa::path(
    delete, path = "/volumes/{volume}/buckets/{bucket}/snapshot-schedule", tag = "Snapshots",
    params(BucketPath, Consent), responses((status = 200, description = "The remaining schedules.", body = Schedules)),
)]
async fn delete_bucket_schedule(
    state: State,
    caller: Caller,
    Path(path): Path<BucketPath>,
    Query(consent): Query<Consent>,
) -> Result<Json<Schedules>, ApiError> {
    set(&state, &caller, path.address(), None, consent).await
}

/// Get a volume's default snapshot schedule
#[utoipa::path(
    get, path = "/volumes/{volume}/snapshot-schedule", tag = "Snapshots", params(VolumePath),
    responses((status = 200, description = "The default, in `own`.", body = Schedules)),
)]
async fn get_volume_schedule(
    state: State,
    caller: Caller,
    Path(path): Path<VolumePath>,
) -> Result<Json<Schedules>, ApiError> {
    Ok(Json(get(&state, &caller, path.address()).await?.into()))
}

/// Set a volume's default snapshot schedule
///
/// An admin's default is protected. Without `force`, a default that keeps fewer snapshots than the current one fails
/// with `SCHEDULE_SHORTENED`.
#[utoipa::path(
    put, path = "/volumes/{volume}/snapshot-schedule", tag = "Snapshots", params(VolumePath, Consent),
    request_body = NewSchedule, responses((status = 200, description = "The default, in `own`.", body = Schedules)),
)]
async fn set_volume_schedule(
    state: State,
    caller: Caller,
    Path(path): Path<VolumePath>,
    Query(consent): Query<Consent>,
    Json(new): Json<NewSchedule>,
) -> Result<Json<Schedules>, ApiError> {
    set(&state, &caller, path.address(), Some(new.validate(&caller)?), consent).await
}

/// Remove a volume's default snapshot schedule
///
/// Buckets without a schedule of their own keep their snapshots. The others may keep fewer than under an admin's
/// default, so removing that fails with `SCHEDULE_SHORTENED` without `force`.
#[utoipa::path(
    delete, path = "/volumes/{volume}/snapshot-schedule", tag = "Snapshots", params(VolumePath, Consent),
    responses((status = 200, description = "The volume has no default.", body = Schedules)),
)]
async fn delete_volume_schedule(
    state: State,
    caller: Caller,
    Path(path): Path<VolumePath>,
    Query(consent): Query<Consent>,
) -> Result<Json<Schedules>, ApiError> {
    set(&state, &caller, path.address(), None, consent).await
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns a schedule that keeps `keep` hourly snapshots.
    fn hourly((keep, is_protected): (u32, bool)) -> om::SnapshotSchedule {
        om::SnapshotSchedule { tiers: vec![Tier { interval_ms: 3_600_000, keep }], is_protected }
    }

    #[test]
    fn change_needs_consent_only_if_snapshots_can_expire_earlier() {
        let (owner, admin) = (|keep| Some((keep, false)), |keep| Some((keep, true)));
        for (own, default, new, is_volume, expected) in [
            (None, None, owner(1), false, false),
            (owner(5), None, owner(5), false, false),
            (owner(5), None, owner(4), false, true),
            (owner(5), None, None, false, false),
            (owner(5), owner(4), None, false, true),
            (None, owner(5), owner(4), false, true),
            (None, admin(5), owner(4), false, false),
            (None, admin(5), admin(4), false, true),
            (owner(5), None, None, true, false),
            (admin(5), None, None, true, true),
        ] {
            let (own, volume_default) = (own.map(hourly), default.map(hourly));
            let effective = om::SnapshotSchedule::effective(own.as_ref(), volume_default.as_ref());
            let current = om::SnapshotScheduleInfo { own, volume_default, effective, ..Default::default() };
            assert_eq!(shortens(&current, new.map(hourly).as_ref(), is_volume), expected, "{current:?} to {new:?}");
        }
    }
}
