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
    let start_after = paging.after.unwrap_or_default();
    let limit = paging.limit;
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
    responses((
        status = 200, body = Page<SnapshotChange>,
        description = "The changes, ordered by kind and path. In a large diff, only each page is in this order.",
    )),
)]
async fn diff_snapshots(
    state: State,
    caller: Caller,
    Path(path): Path<BucketPath>,
    Query(query): Query<DiffQuery>,
    Query(paging): Query<Paging>,
) -> Result<Json<Page<SnapshotChange>>, ApiError> {
    let bucket = Some(path.address());
    let to = query.to.unwrap_or_default();
    let mut request = om::DiffSnapshots { bucket, from: query.from, to, limit: paging.limit, ..Default::default() };
    // A token is the OM's cursor or, in a diff that is small enough to be sorted for each page, a number of entries.
    match paging.after {
        Some(after) => match after.parse() {
            Ok(skip) => request.skip = skip,
            Err(_) => request.cursor = Some(after),
        },
        None => {
            let largest = om::DiffSnapshots { cursor: Some(String::new()), limit: 0, ..request.clone() };
            let page = state.client.diff_snapshots(&caller.context(), largest).await?;
            request.cursor = page.next.filter(|_| page.truncated).map(|_| String::new());
        }
    }
    loop {
        let page = state.client.diff_snapshots(&caller.context(), request.clone()).await?;
        if request.cursor.as_ref().is_some_and(|cursor| !cursor.is_empty()) && page.next.is_none() {
            return Err(ApiError::bad_request("the OM's leader now runs an earlier release; start the diff again"));
        }
        if page.entries.is_empty() && page.truncated && page.next.is_some() {
            request.cursor = page.next;
            continue;
        }
        let skipped = || request.skip.saturating_add(page.entries.len() as u64).to_string();
        let next = page.truncated.then(|| page.next.unwrap_or_else(skipped));
        return Ok(Json(Page { items: page.entries.into_iter().map(Into::into).collect(), next }));
    }
}
