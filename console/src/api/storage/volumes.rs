//! Volumes.

use http::StatusCode;
use ozone_client::proto::om::v1 as om;
use ozone_common::limits::LIST_LIMIT_MAX;
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;
use utoipa_axum::router::OpenApiRouter;
use utoipa_axum::routes;

use super::{NamePrefix, VolumePath};
use crate::auth::Caller;
use crate::error::ApiError;
use crate::extract::{Json, Path, Query};
use crate::page::{Page, Paging};
use crate::state::State;
use crate::time::Time;

pub(super) fn routes() -> OpenApiRouter<State> {
    OpenApiRouter::new().routes(routes!(list_volumes, create_volume)).routes(routes!(update_volume, delete_volume))
}

/// A volume, which groups buckets.
#[derive(Serialize, ToSchema)]
#[serde(rename_all = "camelCase")]
struct Volume {
    name: String,
    /// Whether the volume holds the S3 buckets of a tenant.
    is_tenant: bool,
    /// Null if the caller only has buckets in the volume, and does not manage it.
    details: Option<VolumeDetails>,
}

/// The properties of a volume that its owner and admins see.
#[derive(Serialize, ToSchema)]
#[serde(rename_all = "camelCase")]
struct VolumeDetails {
    owner: String,
    created: Time,
    bucket_count: u64,
    /// The space that the buckets use, after replication.
    replicated_bytes: u64,
    /// The space quota, after replication. 0 means no quota.
    quota_bytes: u64,
    /// The maximum number of buckets. 0 means no quota.
    quota_buckets: u64,
}

/// Returns whether the caller sees a volume's figures, regardless of the volume's owner.
fn administers(caller: &Caller, volume: &str) -> bool {
    caller.is_admin || caller.is_tenant_admin && caller.s3_volume == volume
}

impl Volume {
    fn new(info: om::VolumeInfo, caller: &Caller) -> Self {
        let is_managed = administers(caller, &info.name) || info.owner == caller.user;
        let details = VolumeDetails {
            owner: info.owner,
            created: Time(info.created_ms),
            bucket_count: info.bucket_count,
            replicated_bytes: info.used_bytes,
            quota_bytes: info.quota_bytes,
            quota_buckets: info.quota_buckets,
        };
        Self { name: info.name, is_tenant: info.tenant, details: is_managed.then_some(details) }
    }
}

/// List volumes
///
/// An admin gets all volumes. Other users get the volumes that they own and the volume of their S3 buckets, so a page
/// can be empty although `next` is set.
#[utoipa::path(
    get, path = "/volumes", tag = "Volumes", params(NamePrefix, Paging),
    responses((status = 200, description = "The volumes, ordered by name.", body = Page<Volume>)),
)]
async fn list_volumes(
    state: State,
    caller: Caller,
    Query(filter): Query<NamePrefix>,
    Query(paging): Query<Paging>,
) -> Result<Json<Page<Volume>>, ApiError> {
    let request = om::ListVolumes {
        prefix: filter.prefix.unwrap_or_default(),
        start_after: paging.after.unwrap_or_default(),
        limit: if caller.is_admin { paging.limit } else { LIST_LIMIT_MAX },
    };
    let list = state.client.list_volumes(&caller.context(), request).await?;
    let mut next = list.volumes.last().filter(|_| list.truncated).map(|last| last.name.clone());
    let volumes = list.volumes.into_iter().map(|info| Volume::new(info, &caller));
    // The OM lists only the tenants that admit the caller, such as those to which the caller is assigned.
    let is_shown = |volume: &Volume| volume.details.is_some() || volume.is_tenant || volume.name == caller.s3_volume;
    let mut items: Vec<Volume> = volumes.filter(is_shown).collect();
    if items.len() > paging.limit as usize {
        items.truncate(paging.limit as usize);
        next = items.last().map(|last| last.name.clone());
    }
    Ok(Json(Page { items, next }))
}

/// A volume to create.
#[derive(Deserialize, ToSchema)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
struct NewVolume {
    /// 3 to 63 lowercase letters, digits, dots and hyphens.
    #[schema(example = "analytics", min_length = 3, max_length = 63)]
    name: String,
    /// The default is the caller.
    #[schema(example = "alice")]
    owner: Option<String>,
    /// The space quota, after replication.
    quota_bytes: Option<u64>,
    /// The maximum number of buckets.
    quota_buckets: Option<u64>,
}

/// Create a volume
#[utoipa::path(
    post, path = "/volumes", tag = "Volumes", request_body = NewVolume,
    responses((status = 201, description = "The new volume.", body = Volume)),
)]
async fn create_volume(
    state: State,
    caller: Caller,
    Json(new): Json<NewVolume>,
) -> Result<(StatusCode, Json<Volume>), ApiError> {
    let request = om::CreateVolume {
        volume: new.name,
        owner: new.owner.unwrap_or_default(),
        quota_bytes: new.quota_bytes.unwrap_or(0),
        quota_buckets: new.quota_buckets.unwrap_or(0),
        ..Default::default()
    };
    let info = state.client.create_volume(&caller.context(), request).await?;
    Ok((StatusCode::CREATED, Json(Volume::new(info, &caller))))
}

/// The properties of a volume to change. The others keep their values.
#[derive(Deserialize, ToSchema)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
struct VolumeChange {
    #[schema(example = "alice")]
    owner: Option<String>,
    /// The space quota, after replication. 0 removes the quota.
    #[schema(example = 1073741824)]
    quota_bytes: Option<u64>,
    /// The maximum number of buckets. 0 removes the quota.
    quota_buckets: Option<u64>,
}

/// Change a volume's owner or quotas
#[utoipa::path(
    patch, path = "/volumes/{volume}", tag = "Volumes", params(VolumePath), request_body = VolumeChange,
    responses((status = 200, description = "The updated volume.", body = Volume)),
)]
async fn update_volume(
    state: State,
    caller: Caller,
    Path(path): Path<VolumePath>,
    Json(change): Json<VolumeChange>,
) -> Result<Json<Volume>, ApiError> {
    let VolumeChange { owner, quota_bytes, quota_buckets } = change;
    let request = om::UpdateVolume { volume: path.volume, owner, quota_bytes, quota_buckets, ..Default::default() };
    Ok(Json(Volume::new(state.client.update_volume(&caller.context(), request).await?, &caller)))
}

/// Delete a volume
///
/// The volume must have no buckets.
#[utoipa::path(
    delete, path = "/volumes/{volume}", tag = "Volumes", params(VolumePath),
    responses((status = 204, description = "The volume was deleted.")),
)]
async fn delete_volume(state: State, caller: Caller, Path(path): Path<VolumePath>) -> Result<StatusCode, ApiError> {
    state.client.delete_volume(&caller.context(), om::DeleteVolume { volume: path.volume }).await?;
    Ok(StatusCode::NO_CONTENT)
}
