//! Deletes objects, versions and folders, as S3's DeleteObjects does.

use bytes::Bytes;
use ozone_client::proto::om::v1 as om;
use ozone_common::Error;
use ozone_common::limits::DELETE_KEYS_MAX;
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;
use utoipa_axum::router::OpenApiRouter;
use utoipa_axum::routes;

use super::objects::Selection;
use super::{BucketPath, lossy, non_empty};
use crate::auth::Caller;
use crate::error::ApiError;
use crate::extract::{Json, Path};
use crate::page::Paging;
use crate::state::State;

pub(super) fn routes() -> OpenApiRouter<State> {
    OpenApiRouter::new().routes(routes!(delete_objects)).routes(routes!(delete_folder))
}

/// An object or version that was not deleted.
#[derive(Serialize, ToSchema)]
#[serde(rename_all = "camelCase")]
struct DeleteFailure {
    key: String,
    version_id: Option<String>,
    #[schema(example = "OBJECT_LOCKED")]
    code: String,
    message: String,
}

/// The result of deleting several objects or versions.
#[derive(Default, Serialize, ToSchema)]
struct DeleteResult {
    /// The number of objects or versions that were deleted or did not exist.
    deleted: usize,
    failures: Vec<DeleteFailure>,
    /// For a folder, the value of `after` that continues the deletion, or null if it is complete.
    next: Option<String>,
}

/// Deletes each key, or its version if that is not empty.
async fn delete_each(
    state: &State,
    caller: &Caller,
    path: &BucketPath,
    targets: Vec<(Bytes, String)>,
) -> Result<DeleteResult, Error> {
    let mut result = DeleteResult::default();
    if targets.is_empty() {
        return Ok(result);
    }
    let (keys, versions) = targets.iter().cloned().unzip();
    let request = om::DeleteKeys { bucket: Some(path.address()), keys, versions, bypass_governance: false };
    let errors = state.client.delete_keys(&caller.context(), request).await?.errors;
    if errors.len() != targets.len() {
        return Err(Error::internal("the OM's DeleteKeys response has the wrong number of results"));
    }
    for ((key, version), error) in targets.into_iter().zip(errors) {
        if error.code == 0 {
            result.deleted += 1;
            continue;
        }
        let Error { code, message, .. } = Error::from(error);
        let key = lossy(&key);
        let version_id = non_empty(version);
        let code = code.name().to_owned();
        result.failures.push(DeleteFailure { key, version_id, code, message });
    }
    Ok(result)
}

/// An object, or one of its versions.
#[derive(Deserialize, ToSchema)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
struct DeleteTarget {
    #[schema(example = "2026/beach.jpg", min_length = 1)]
    key: String,
    /// The version or delete marker to delete permanently. Without it, a versioned bucket adds a delete marker.
    version_id: Option<String>,
}

/// The objects to delete.
#[derive(Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
struct DeleteTargets {
    #[schema(min_items = 1, max_items = 1000)]
    objects: Vec<DeleteTarget>,
}

/// Delete objects or versions
///
/// Permissions and object lock are checked for each entry. A failure does not stop the other entries.
#[utoipa::path(
    post, path = "/volumes/{volume}/buckets/{bucket}/objects/delete", tag = "Objects", params(BucketPath),
    request_body = DeleteTargets, responses((status = 200, description = "The outcome.", body = DeleteResult)),
)]
async fn delete_objects(
    state: State,
    caller: Caller,
    Path(path): Path<BucketPath>,
    Json(body): Json<DeleteTargets>,
) -> Result<Json<DeleteResult>, ApiError> {
    if !(1..=DELETE_KEYS_MAX).contains(&body.objects.len()) {
        return Err(ApiError::bad_request(format!("`objects` must have 1 to {DELETE_KEYS_MAX} entries")));
    }
    let target = |target: DeleteTarget| (Bytes::from(target.key), target.version_id.unwrap_or_default());
    Ok(Json(delete_each(&state, &caller, &path, body.objects.into_iter().map(target).collect()).await?))
}

/// A folder to delete.
#[derive(Deserialize, ToSchema)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
struct DeleteFolder {
    /// The folder's prefix, which ends with `/`.
    #[schema(example = "2026/", pattern = "/$")]
    prefix: String,
    /// Permanently delete all versions and delete markers. Otherwise a versioned bucket adds delete markers.
    all_versions: Option<bool>,
    /// The value of `next` in the previous response.
    after: Option<String>,
}

/// Delete a folder
///
/// One request deletes up to 1,000 objects or versions in the folder and its subfolders. Repeat it until `next` is
/// null. Nothing is moved to the trash.
#[utoipa::path(
    post, path = "/volumes/{volume}/buckets/{bucket}/objects/delete-folder", tag = "Objects", params(BucketPath),
    request_body = DeleteFolder, responses((status = 200, description = "The outcome.", body = DeleteResult)),
)]
async fn delete_folder(
    state: State,
    caller: Caller,
    Path(path): Path<BucketPath>,
    Json(folder): Json<DeleteFolder>,
) -> Result<Json<DeleteResult>, ApiError> {
    if !folder.prefix.ends_with('/') {
        return Err(ApiError::bad_request("`prefix` must end with `/`"));
    }
    let with_versions = folder.all_versions == Some(true);
    let selection = Selection { prefix: folder.prefix, is_recursive: true, with_versions };
    let paging = Paging { limit: DELETE_KEYS_MAX as u32, after: folder.after };
    let listing = selection.list(&state, &caller, &path, paging).await?;
    let objects = listing.objects.into_iter().filter_map(|version| version.info);
    let targets = objects.map(|info| (info.key, if with_versions { info.version } else { String::new() })).collect();
    Ok(Json(DeleteResult { next: listing.next, ..delete_each(&state, &caller, &path, targets).await? }))
}
