//! A bucket's snapshots, and the differences between them.

use http::StatusCode;
use ozone_client::proto::om::v1 as om;
use serde::{Deserialize, Serialize};
use utoipa::{IntoParams, ToSchema};
use utoipa_axum::router::OpenApiRouter;
use utoipa_axum::routes;

use super::{BucketPath, lossy, non_empty};
use crate::auth::Caller;
use crate::error::ApiError;
use crate::extract::{Json, Path, Query};
use crate::page::{Page, Paging};
use crate::state::State;
use crate::time::Time;

pub(super) fn routes() -> OpenApiRouter<State> {
    OpenApiRouter::new()
        .routes(routes!(list_snapshots, create_snapshot, delete_snapshot))
        .routes(routes!(diff_snapshots))
}

/// A read-only image of a bucket. Its objects have the prefix `.snapshot/NAME/`.
#[derive(Serialize, ToSchema)]
struct Snapshot {
    name: String,
    created: Time,
}

impl From<om::SnapshotInfo> for Snapshot {
    fn from(info: om::SnapshotInfo) -> Self {
        Self { name: info.name, created: Time(info.created_ms) }
    }
}

/// The name of a snapshot.
#[derive(Deserialize, ToSchema, IntoParams)]
#[serde(deny_unknown_fields)]
#[into_params(parameter_in = Query)]
struct SnapshotName {
    /// A file name without `:` or control characters.
    #[schema(example = "before-cleanup", min_length = 1, max_length = 255)]
    #[param(example = "before-cleanup", min_length = 1, max_length = 255)]
    name: String,
}

/// List a bucket's snapshots
#[utoipa::path(
    get, path = "/volumes/{volume}/buckets/{bucket}/snapshots", tag = "Snapshots", params(BucketPath, Paging),
    responses((status = 200, description = "The snapshots, ordered by name.", body = Page<Snapshot>)),
)]
async fn list_snapshots(
    state: State,
    caller: Caller,
    Path(path): Path<BucketPath>,
    Query(paging): Query<Paging>,
) -> Result<Json<Page<Snapshot>>, ApiError> {
    let (start_after, limit) = (paging.after.unwrap_or_default(), paging.limit);
    let request = om::ListSnapshots { bucket: Some(path.address()), start_after, limit, ..Default::default() };
    let list = state.client.list_snapshots(&caller.context(), request).await?;
    let next = list.snapshots.last().filter(|_| list.truncated).map(|last| last.name.clone());
    Ok(Json(Page { items: list.snapshots.into_iter().map(Into::into).collect(), next }))
}

/// Create a snapshot
#[utoipa::path(
    post, path = "/volumes/{volume}/buckets/{bucket}/snapshots", tag = "Snapshots", params(BucketPath),
    request_body = SnapshotName, responses((status = 201, description = "The new snapshot.", body = Snapshot)),
)]
async fn create_snapshot(
    state: State,
    caller: Caller,
    Path(path): Path<BucketPath>,
    Json(body): Json<SnapshotName>,
) -> Result<(StatusCode, Json<Snapshot>), ApiError> {
    let request = om::CreateSnapshot { bucket: Some(path.address()), name: body.name };
    Ok((StatusCode::CREATED, Json(state.client.create_snapshot(&caller.context(), request).await?.into())))
}

/// Delete a snapshot
///
/// The data that only this snapshot holds is deleted permanently.
#[utoipa::path(
    delete, path = "/volumes/{volume}/buckets/{bucket}/snapshots", tag = "Snapshots",
    params(BucketPath, SnapshotName), responses((status = 204, description = "The snapshot was deleted.")),
)]
async fn delete_snapshot(
    state: State,
    caller: Caller,
    Path(path): Path<BucketPath>,
    Query(query): Query<SnapshotName>,
) -> Result<StatusCode, ApiError> {
    let request = om::DeleteSnapshot { bucket: Some(path.address()), name: query.name };
    state.client.delete_snapshot(&caller.context(), request).await?;
    Ok(StatusCode::NO_CONTENT)
}

#[derive(Deserialize, IntoParams)]
#[into_params(parameter_in = Query)]
struct DiffQuery {
    /// The earlier snapshot.
    #[param(example = "before-cleanup")]
    from: String,
    /// The later snapshot. The default is the bucket's current state, which can change between pages.
    to: Option<String>,
}

/// What happened to an entry between two snapshots.
#[derive(Serialize, ToSchema)]
#[serde(rename_all = "camelCase")]
enum SnapshotChangeKind {
    Deleted,
    Renamed,
    Created,
    Modified,
}

/// A difference between two snapshots.
#[derive(Serialize, ToSchema)]
#[serde(rename_all = "camelCase")]
struct SnapshotChange {
    kind: SnapshotChangeKind,
    /// The path in the earlier snapshot or, for a created entry, in the later one. Empty for the root directory.
    path: String,
    /// The path of a renamed entry in the later snapshot.
    new_path: Option<String>,
}

impl From<om::DiffEntry> for SnapshotChange {
    fn from(entry: om::DiffEntry) -> Self {
        let (kind, new_path) = match entry.kind() {
            om::DiffKind::Deleted => (SnapshotChangeKind::Deleted, None),
            om::DiffKind::Renamed => (SnapshotChangeKind::Renamed, non_empty(lossy(&entry.target))),
            om::DiffKind::Created => (SnapshotChangeKind::Created, None),
            om::DiffKind::Modified | om::DiffKind::Unspecified => (SnapshotChangeKind::Modified, None),
        };
        Self { kind, path: lossy(&entry.path), new_path }
    }
}

/// Compare two snapshots
#[utoipa::path(
    get, path = "/volumes/{volume}/buckets/{bucket}/snapshots/diff", tag = "Snapshots",
    params(BucketPath, DiffQuery, Paging),
    responses((status = 200, description = "The changes, ordered by kind and path.", body = Page<SnapshotChange>)),
)]
async fn diff_snapshots(
    state: State,
    caller: Caller,
    Path(path): Path<BucketPath>,
    Query(query): Query<DiffQuery>,
    Query(paging): Query<Paging>,
) -> Result<Json<Page<SnapshotChange>>, ApiError> {
    let skip = paging.after.map_or(Ok(0), |after| after.parse::<u32>());
    let skip = u64::from(skip.map_err(|_| ApiError::bad_request("`after` must be the `next` of an earlier page"))?);
    let (bucket, to) = (Some(path.address()), query.to.unwrap_or_default());
    let request = om::DiffSnapshots { bucket, from: query.from, to, skip, limit: paging.limit };
    let diff = state.client.diff_snapshots(&caller.context(), request).await?;
    let next = diff.truncated.then(|| (skip + diff.entries.len() as u64).to_string());
    Ok(Json(Page { items: diff.entries.into_iter().map(Into::into).collect(), next }))
}
