//! A bucket's snapshots, and the differences between them.

use std::cmp::Reverse;

use http::StatusCode;
use ozone_client::proto::om::v1 as om;
use ozone_common::ErrorCode;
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

/// What has created a snapshot. The OM deletes all but the manual ones by itself.
#[derive(Serialize, ToSchema)]
#[serde(rename_all = "camelCase")]
enum SnapshotOrigin {
    Manual,
    Schedule,
    Restore,
}

/// A read-only image of a bucket. Its objects have the prefix `.snapshot/NAME/`.
#[derive(Serialize, ToSchema)]
#[serde(rename_all = "camelCase")]
struct Snapshot {
    name: String,
    created: Time,
    origin: SnapshotOrigin,
    /// Whether the snapshot belongs to an admin's schedule, so that only admins can delete or rename it.
    is_protected: bool,
    /// If requested, the space after replication that deleting only this snapshot would free.
    freed_bytes: Option<u64>,
    /// Whether the snapshot alone retains too many keys to add up, so that `freedBytes` is a lower bound.
    frees_more: bool,
}

impl From<om::SnapshotInfo> for Snapshot {
    fn from(info: om::SnapshotInfo) -> Self {
        let origin = match info.origin() {
            om::SnapshotOrigin::Manual => SnapshotOrigin::Manual,
            om::SnapshotOrigin::Schedule => SnapshotOrigin::Schedule,
            om::SnapshotOrigin::Restore => SnapshotOrigin::Restore,
        };
        let om::SnapshotInfo { name, created_ms, is_protected, freed_bytes, frees_more, .. } = info;
        Self { name, created: Time(created_ms), origin, is_protected, freed_bytes, frees_more }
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

/// The order of a list of snapshots.
#[derive(Clone, Copy, Deserialize, ToSchema)]
#[serde(rename_all = "camelCase")]
enum SnapshotOrder {
    Name,
    Newest,
}

#[derive(Deserialize, IntoParams)]
#[serde(rename_all = "camelCase")]
#[into_params(parameter_in = Query)]
struct ListQuery {
    /// The default is `name`.
    #[param(inline)]
    order: Option<SnapshotOrder>,
    /// Compute `freedBytes`, which costs the OM more work.
    with_freed_bytes: Option<bool>,
}

/// List a bucket's snapshots
#[utoipa::path(
    get, path = "/volumes/{volume}/buckets/{bucket}/snapshots", tag = "Snapshots",
    params(BucketPath, ListQuery, Paging),
    responses((status = 200, description = "The snapshots, by default ordered by name.", body = Page<Snapshot>)),
)]
async fn list_snapshots(
    state: State,
    caller: Caller,
    Path(path): Path<BucketPath>,
    Query(query): Query<ListQuery>,
    Query(paging): Query<Paging>,
) -> Result<Json<Page<Snapshot>>, ApiError> {
    let all = om::ListSnapshots { bucket: Some(path.address()), ..Default::default() };
    let with_freed_bytes = query.with_freed_bytes == Some(true);
    let (items, next) = match query.order {
        None | Some(SnapshotOrder::Name) => {
            let start_after = paging.after.unwrap_or_default();
            let request = om::ListSnapshots { start_after, limit: paging.limit, with_freed_bytes, ..all };
            let list = state.client.list_snapshots(&caller.context(), request).await?;
            let next = list.snapshots.last().filter(|_| list.truncated).map(|last| last.name.clone());
            (list.snapshots, next)
        }
        Some(SnapshotOrder::Newest) => {
            let (items, next) = newest(&state, &caller, all.clone(), &paging).await?;
            (if with_freed_bytes { add_freed_bytes(&state, &caller, &all, items).await? } else { items }, next)
        }
    };
    Ok(Json(Page { items: items.into_iter().map(Into::into).collect(), next }))
}

/// Returns one page of the snapshots, newest first, and the position of the next page. The OM lists them only by name,
/// so each page reads its whole list.
async fn newest(
    state: &State,
    caller: &Caller,
    mut request: om::ListSnapshots,
    paging: &Paging,
) -> Result<(Vec<om::SnapshotInfo>, Option<String>), ApiError> {
    let (before, limit) = (paging.after_number()?.unwrap_or(u64::MAX), paging.limit as usize);
    let (mut page, mut has_more) = (Vec::new(), false);
    loop {
        let list = state.client.list_snapshots(&caller.context(), request.clone()).await?;
        let resume = list.snapshots.last().filter(|_| list.truncated).map(|last| last.name.clone());
        page.extend(list.snapshots.into_iter().filter(|snapshot| snapshot.moment < before));
        page.sort_by_key(|snapshot| Reverse(snapshot.moment));
        has_more |= page.len() > limit;
        page.truncate(limit);
        let Some(name) = resume else { break };
        request.start_after = name;
    }
    let next = page.last().filter(|_| has_more).map(|last| last.moment.to_string());
    Ok((page, next))
}

/// Reads each snapshot again with its freed space, and leaves out any that was deleted meanwhile.
async fn add_freed_bytes(
    state: &State,
    caller: &Caller,
    all: &om::ListSnapshots,
    snapshots: Vec<om::SnapshotInfo>,
) -> Result<Vec<om::SnapshotInfo>, ApiError> {
    let mut measured = Vec::with_capacity(snapshots.len());
    for om::SnapshotInfo { name, .. } in snapshots {
        // A name sorts before all other names that start with it.
        let request = om::ListSnapshots { prefix: name.clone(), limit: 1, with_freed_bytes: true, ..all.clone() };
        let list = state.client.list_snapshots(&caller.context(), request).await?;
        measured.extend(list.snapshots.into_iter().filter(|found| found.name == name));
    }
    Ok(measured)
}

/// Fails if `prefix` leads into a snapshot that does not exist, which the OM lists like an empty one.
pub(super) async fn check_exists(
    state: &State,
    caller: &Caller,
    path: &BucketPath,
    prefix: &str,
) -> Result<(), ApiError> {
    let full = format!("/{prefix}");
    let Some((directory, rest)) = full.split_once("/.snapshot/") else { return Ok(()) };
    let Some((name, _)) = rest.split_once('/') else { return Ok(()) };
    let name = format!("{directory}/{name}").trim_start_matches('/').to_owned();
    match state.client.info_snapshot(&caller.context(), om::InfoSnapshot { bucket: Some(path.address()), name }).await {
        Err(error) if error.code == ErrorCode::SnapshotNotFound => Err(error.into()),
        // The listing has succeeded, so its result stands if the user may not see the snapshots.
        _ => Ok(()),
    }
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
/// The data that only this snapshot holds is deleted permanently. Only admins can delete a protected snapshot.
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
        if page.entries.is_empty() && page.truncated && page.next.is_some() {
            request.cursor = page.next;
            continue;
        }
        let skipped = || request.skip.saturating_add(page.entries.len() as u64).to_string();
        let next = page.truncated.then(|| page.next.unwrap_or_else(skipped));
        return Ok(Json(Page { items: page.entries.into_iter().map(Into::into).collect(), next }));
    }
}
