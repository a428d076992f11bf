//! Buckets, and the properties that the OM stores in a bucket's own row.

use http::StatusCode;
use ozone_client::proto::om::v1 as om;
use ozone_common::name::S3_VOLUME;
use ozone_common::{Error, ErrorCode};
use serde::{Deserialize, Serialize};
use utoipa::{IntoParams, ToSchema};
use utoipa_axum::router::OpenApiRouter;
use utoipa_axum::routes;

use super::{BucketPath, NamePrefix, VolumePath};
use crate::auth::Caller;
use crate::error::ApiError;
use crate::extract::{Json, Path, Query};
use crate::page::{Page, Paging};
use crate::state::State;
use crate::time::Time;

const OBJECT_STORE: &str = "OBJECT_STORE";
const FILE_SYSTEM_OPTIMIZED: &str = "FILE_SYSTEM_OPTIMIZED";
/// LIMIT: volumes that one page of the list of all buckets covers. Each costs a call to the OM.
const VOLUMES_PER_PAGE_MAX: u32 = 100;

pub(super) fn routes() -> OpenApiRouter<State> {
    OpenApiRouter::new()
        .routes(routes!(list_all_buckets))
        .routes(routes!(list_buckets, create_bucket))
        .routes(routes!(get_bucket, update_bucket, delete_bucket))
        .routes(routes!(set_bucket_replication))
}

/// How a bucket stores its keys: as a flat list, or as a tree of directories.
#[derive(Clone, Copy, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "SCREAMING_SNAKE_CASE")]
enum BucketLayout {
    ObjectStore,
    FileSystemOptimized,
}

/// Whether a bucket keeps earlier versions of its objects. It cannot return to `off`.
#[derive(Clone, Copy, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "camelCase")]
enum BucketVersioning {
    Off,
    Enabled,
    Suspended,
}

/// The bucket to which a link points.
#[derive(Serialize, ToSchema)]
struct BucketLink {
    volume: String,
    bucket: String,
}

/// A bucket. In a list, a link does not have the figures and properties of the bucket to which it points.
#[derive(Serialize, ToSchema)]
#[serde(rename_all = "camelCase")]
struct Bucket {
    volume: String,
    name: String,
    owner: String,
    created: Time,
    layout: BucketLayout,
    /// The replication of new objects.
    #[schema(example = "RATIS/THREE")]
    replication: String,
    versioning: BucketVersioning,
    has_object_lock: bool,
    /// Null unless the bucket is a link.
    link: Option<BucketLink>,
    key_count: u64,
    /// The total size of the objects, before replication.
    used_bytes: u64,
    /// The space that counts toward the quota: after replication, and with versions, snapshots and parts.
    replicated_bytes: u64,
    /// The space quota, after replication. 0 means no quota.
    quota_bytes: u64,
    /// The maximum number of keys and directories. 0 means no quota.
    quota_names: u64,
    /// Whether the caller's credential reaches the bucket over S3, which share links need.
    is_reachable_over_s3: bool,
    /// What the cluster lacks for the replication. Only in the response to a request that sets the replication.
    #[serde(skip_serializing_if = "Option::is_none")]
    warnings: Option<Vec<String>>,
}

impl Bucket {
    async fn with_warnings(info: om::BucketInfo, state: &State, caller: &Caller) -> Self {
        let warnings = Some(state.client.replication_warnings(&caller.context(), &info.replication).await);
        Self { warnings, ..Self::new(info, caller) }
    }

    fn new(info: om::BucketInfo, caller: &Caller) -> Self {
        let versioning = match info.versioning() {
            om::Versioning::Off => BucketVersioning::Off,
            om::Versioning::Enabled => BucketVersioning::Enabled,
            om::Versioning::Suspended => BucketVersioning::Suspended,
        };
        let is_tree = info.layout == FILE_SYSTEM_OPTIMIZED;
        let om::BucketAddress { volume, bucket: name } = info.address.unwrap_or_default();
        Self {
            is_reachable_over_s3: volume == caller.s3_volume,
            volume,
            name,
            owner: info.owner,
            created: Time(info.created_ms),
            layout: if is_tree { BucketLayout::FileSystemOptimized } else { BucketLayout::ObjectStore },
            replication: info.replication,
            versioning,
            has_object_lock: info.lock.is_some(),
            link: info.source.map(|source| BucketLink { volume: source.volume, bucket: source.bucket }),
            key_count: info.key_count,
            used_bytes: info.used_bytes,
            replicated_bytes: info.used_replicated_bytes,
            quota_bytes: info.quota_bytes,
            quota_names: info.quota_names,
            warnings: None,
        }
    }
}

/// List a volume's buckets
///
/// Admins get all buckets. Other users get the buckets that they may use, wholly or in part.
#[utoipa::path(
    get, path = "/volumes/{volume}/buckets", tag = "Buckets", params(VolumePath, NamePrefix, Paging),
    responses((status = 200, description = "The buckets, ordered by name.", body = Page<Bucket>)),
)]
async fn list_buckets(
    state: State,
    caller: Caller,
    Path(path): Path<VolumePath>,
    Query(filter): Query<NamePrefix>,
    Query(paging): Query<Paging>,
) -> Result<Json<Page<Bucket>>, ApiError> {
    let is_s3_volume = path.volume == S3_VOLUME;
    let request = om::ListBuckets {
        volume: path.volume,
        prefix: filter.prefix.unwrap_or_default(),
        start_after: paging.after.unwrap_or_default(),
        limit: paging.limit,
        ..Default::default()
    };
    let list = match state.client.list_buckets(&caller.context(), request).await {
        // The S3 volume is created together with its first bucket.
        Err(error) if is_s3_volume && error.code == ErrorCode::VolumeNotFound => om::BucketList::default(),
        outcome => outcome?,
    };
    let items: Vec<Bucket> = list.buckets.into_iter().map(|info| Bucket::new(info, &caller)).collect();
    let next = items.last().filter(|_| list.truncated).map(|last| last.name.clone());
    Ok(Json(Page { items, next }))
}

/// List the buckets of all volumes
///
/// Returns what the lists of the caller's volumes contain, including shared buckets. A page covers at most 100 volumes,
/// so it can be empty although `next` is set.
#[utoipa::path(
    get, path = "/buckets", tag = "Buckets", params(NamePrefix, Paging),
    responses((status = 200, description = "The buckets, ordered by volume and name.", body = Page<Bucket>)),
)]
async fn list_all_buckets(
    state: State,
    caller: Caller,
    Query(filter): Query<NamePrefix>,
    Query(paging): Query<Paging>,
) -> Result<Json<Page<Bucket>>, ApiError> {
    // A position is `VOLUME/BUCKET`, or `VOLUME` once that volume is complete.
    let after = paging.after.unwrap_or_default();
    let resumed = after.split_once('/');
    let start_after = resumed.map_or(&*after, |(volume, _)| volume).to_owned();
    let request = om::ListVolumes { start_after, limit: VOLUMES_PER_PAGE_MAX, ..Default::default() };
    let volumes = state.client.list_volumes(&caller.context(), request).await?;
    let mut items = Vec::new();
    for (volume, start_after) in resumed.into_iter().chain(volumes.volumes.iter().map(|volume| (&*volume.name, ""))) {
        let request = om::ListBuckets {
            volume: volume.to_owned(),
            prefix: filter.prefix.clone().unwrap_or_default(),
            start_after: start_after.to_owned(),
            limit: paging.limit.saturating_sub(items.len() as u32).max(1),
            ..Default::default()
        };
        let list = match state.client.list_buckets(&caller.context(), request).await {
            // Listing a volume's buckets is a separate permission.
            Err(error) if matches!(error.code, ErrorCode::PermissionDenied | ErrorCode::VolumeNotFound) => continue,
            outcome => outcome?,
        };
        items.extend(list.buckets.into_iter().map(|info| Bucket::new(info, &caller)));
        if list.truncated || items.len() > paging.limit as usize {
            items.truncate(paging.limit as usize);
            let next = items.last().map(|last| format!("{}/{}", last.volume, last.name));
            return Ok(Json(Page { items, next }));
        }
    }
    let next = volumes.volumes.last().filter(|_| volumes.truncated).map(|last| last.name.clone());
    Ok(Json(Page { items, next }))
}

/// A bucket to create.
#[derive(Deserialize, ToSchema)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
struct NewBucket {
    /// 3 to 63 lowercase letters, digits, dots and hyphens.
    #[schema(example = "photos", min_length = 3, max_length = 63)]
    name: String,
    /// The default is the caller.
    owner: Option<String>,
    /// The default is `OBJECT_STORE`.
    layout: Option<BucketLayout>,
    /// `RATIS/ONE`, `TWO`, `THREE`, or an erasure code such as `EC/rs-6-3-1024k`. The default is the cluster's.
    #[schema(example = "RATIS/THREE")]
    replication: Option<String>,
    /// Enables object lock, and so versioning.
    object_lock: Option<bool>,
}

/// Create a bucket
///
/// The bucket is private and blocks public access.
#[utoipa::path(
    post, path = "/volumes/{volume}/buckets", tag = "Buckets", params(VolumePath), request_body = NewBucket,
    responses((status = 201, description = "The new bucket.", body = Bucket)),
)]
async fn create_bucket(
    state: State,
    caller: Caller,
    Path(path): Path<VolumePath>,
    Json(new): Json<NewBucket>,
) -> Result<(StatusCode, Json<Bucket>), ApiError> {
    let layout = match new.layout {
        None | Some(BucketLayout::ObjectStore) => OBJECT_STORE,
        Some(BucketLayout::FileSystemOptimized) => FILE_SYSTEM_OPTIMIZED,
    };
    let request = om::CreateBucket {
        create_volume: path.volume == S3_VOLUME,
        address: Some(om::BucketAddress { volume: path.volume, bucket: new.name }),
        owner: new.owner.unwrap_or_default(),
        layout: layout.to_owned(),
        replication: new.replication.unwrap_or_default(),
        lock: (new.object_lock == Some(true)).then(om::BucketLock::default),
        ..Default::default()
    };
    let info = state.client.create_bucket(&caller.context(), request).await?;
    Ok((StatusCode::CREATED, Json(Bucket::with_warnings(info, &state, &caller).await)))
}

/// Describe a bucket
#[utoipa::path(
    get, path = "/volumes/{volume}/buckets/{bucket}", tag = "Buckets", params(BucketPath),
    responses((status = 200, description = "The bucket.", body = Bucket)),
)]
async fn get_bucket(state: State, caller: Caller, Path(path): Path<BucketPath>) -> Result<Json<Bucket>, ApiError> {
    Ok(Json(Bucket::new(path.info(&state, &caller).await?, &caller)))
}

/// The properties of a bucket to change. The others keep their values.
#[derive(Deserialize, ToSchema)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
struct BucketChange {
    owner: Option<String>,
    /// The space quota, after replication. 0 removes the quota.
    #[schema(example = 1073741824)]
    quota_bytes: Option<u64>,
    /// The maximum number of keys and directories. 0 removes the quota.
    quota_names: Option<u64>,
    versioning: Option<BucketVersioning>,
}

/// Change a bucket's owner, quotas or versioning
#[utoipa::path(
    patch, path = "/volumes/{volume}/buckets/{bucket}", tag = "Buckets", params(BucketPath),
    request_body = BucketChange, responses((status = 200, description = "The updated bucket.", body = Bucket)),
)]
async fn update_bucket(
    state: State,
    caller: Caller,
    Path(path): Path<BucketPath>,
    Json(change): Json<BucketChange>,
) -> Result<Json<Bucket>, ApiError> {
    let BucketChange { owner, quota_bytes, quota_names, versioning } = change;
    let versioning = versioning.map(|versioning| match versioning {
        BucketVersioning::Off => om::Versioning::Off as i32,
        BucketVersioning::Enabled => om::Versioning::Enabled as i32,
        BucketVersioning::Suspended => om::Versioning::Suspended as i32,
    });
    let address = Some(path.address());
    let request = om::UpdateBucket { address, owner, quota_bytes, quota_names, versioning, ..Default::default() };
    Ok(Json(Bucket::new(state.client.update_bucket(&caller.context(), request).await?, &caller)))
}

/// The replication of a bucket's new objects.
#[derive(Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
struct BucketReplication {
    /// `RATIS/ONE`, `TWO`, `THREE`, or an erasure code such as `EC/rs-6-3-1024k`. Empty selects the cluster's default.
    #[schema(example = "RATIS/THREE")]
    replication: String,
}

/// Change the replication of new objects
///
/// Existing objects and uploads in progress keep their replication.
#[utoipa::path(
    put, path = "/volumes/{volume}/buckets/{bucket}/replication", tag = "Buckets", params(BucketPath),
    request_body = BucketReplication, responses((status = 200, description = "The updated bucket.", body = Bucket)),
)]
async fn set_bucket_replication(
    state: State,
    caller: Caller,
    Path(path): Path<BucketPath>,
    Json(body): Json<BucketReplication>,
) -> Result<Json<Bucket>, ApiError> {
    let request = om::SetBucketReplication { address: Some(path.address()), replication: body.replication };
    let info = state.client.set_bucket_replication(&caller.context(), request).await?;
    Ok(Json(Bucket::with_warnings(info, &state, &caller).await))
}

#[derive(Deserialize, IntoParams)]
#[serde(rename_all = "camelCase")]
#[into_params(parameter_in = Query)]
struct Deletion {
    /// Also delete the undo snapshots of restores and, for an admin, the snapshots of schedules. If the bucket has
    /// another snapshot or an object, nothing is deleted.
    with_automatic_snapshots: Option<bool>,
}

/// Delete a bucket
///
/// The bucket must have no objects, versions or snapshots. As in S3, its incomplete uploads are aborted. Deleting a
/// link does not affect the bucket to which it points.
#[utoipa::path(
    delete, path = "/volumes/{volume}/buckets/{bucket}", tag = "Buckets", params(BucketPath, Deletion),
    responses((status = 204, description = "The bucket was deleted.")),
)]
async fn delete_bucket(
    state: State,
    caller: Caller,
    Path(path): Path<BucketPath>,
    Query(deletion): Query<Deletion>,
) -> Result<StatusCode, ApiError> {
    let client = &state.client;
    let mut deletes_snapshots = deletion.with_automatic_snapshots == Some(true);
    let address = || Some(path.address());
    loop {
        let not_empty = match client.delete_bucket(&caller.context(), om::DeleteBucket { address: address() }).await {
            Ok(_) => return Ok(StatusCode::NO_CONTENT),
            Err(error) if error.code == ErrorCode::BucketNotEmpty => error,
            Err(error) if error.code == ErrorCode::ContainsSnapshot && deletes_snapshots => error,
            Err(error) => return Err(error.into()),
        };
        let request = om::ListVersions { bucket: address(), limit: 1, ..Default::default() };
        let page = client.list_versions(&caller.context(), request).await?;
        let has_keys = !page.versions.is_empty();
        if not_empty.code == ErrorCode::ContainsSnapshot {
            if has_keys || page.truncated {
                let text = format!("bucket `{}` still has objects or versions", path.address().path());
                return Err(Error::new(ErrorCode::BucketNotEmpty, text).into());
            }
            client.delete_disposable_snapshots(&caller.context(), &path.address()).await?;
            deletes_snapshots = false;
            continue;
        } else if has_keys {
            return Err(not_empty.into());
        }
        let request = om::ListUploads { bucket: address(), ..Default::default() };
        let uploads = client.list_uploads(&caller.context(), request).await?.uploads;
        if uploads.is_empty() {
            return Err(not_empty.into());
        }
        for om::UploadInfo { key, upload, .. } in uploads {
            match client.abort_upload(&caller.context(), om::AbortUpload { bucket: address(), key, upload }).await {
                // A concurrent request may have completed or aborted the upload.
                Err(error) if error.code != ErrorCode::UploadNotFound => return Err(error.into()),
                _ => {}
            }
        }
    }
}
