//! Lists and describes objects and their versions.

use std::collections::BTreeMap;

use bytes::Bytes;
use ozone_client::proto::om::v1 as om;
use ozone_s3::checksum::describe_checksum;
use ozone_s3::etag::ETag;
use serde::{Deserialize, Serialize};
use utoipa::{IntoParams, ToSchema};
use utoipa_axum::router::OpenApiRouter;
use utoipa_axum::routes;

use super::content::{ObjectEncryption, ObjectPreview};
use super::{BucketPath, ObjectQuery, lossy, non_empty};
use crate::auth::Caller;
use crate::error::ApiError;
use crate::extract::{Json, Path, Query};
use crate::page::{Page, Paging, decode_cursor, encode_cursor};
use crate::state::State;
use crate::time::Time;

pub(super) fn routes() -> OpenApiRouter<State> {
    OpenApiRouter::new().routes(routes!(list_objects)).routes(routes!(get_object)).routes(routes!(find_objects))
}

/// One page of a listing, with or without earlier versions.
pub(super) struct Listing {
    /// The objects, or their versions from the newest to the oldest.
    pub objects: Vec<om::VersionInfo>,
    pub folders: Vec<Bytes>,
    pub next: Option<String>,
}

/// Selects the entries of a listing.
pub(super) struct Selection {
    pub prefix: String,
    /// Whether the keys below a folder are listed instead of the folder.
    pub is_recursive: bool,
    pub with_versions: bool,
}

impl Selection {
    /// Fetches one page. A position consists of the encoded key, a dot and the version marker.
    pub async fn list(
        self,
        state: &State,
        caller: &Caller,
        path: &BucketPath,
        paging: Paging,
    ) -> Result<Listing, ApiError> {
        let after = paging.after.unwrap_or_default();
        let (key, version) = after.split_once('.').unwrap_or((&after, ""));
        let key_marker = Bytes::from(decode_cursor(key)?);
        let version_marker = version.to_owned();
        let bucket = Some(path.address());
        let prefix = Bytes::from(self.prefix);
        let limit = paging.limit;
        let delimiter = if self.is_recursive { Bytes::new() } else { Bytes::from_static(b"/") };
        if self.with_versions {
            let request = om::ListVersions { bucket, prefix, delimiter, key_marker, version_marker, limit };
            let list = state.client.list_versions(&caller.context(), request).await?;
            let next = list.truncated.then(|| format!("{}.{}", encode_cursor(&list.last_key), list.last_version));
            return Ok(Listing { objects: list.versions, folders: list.common_prefixes, next });
        }
        let request =
            om::ListKeys { bucket, prefix, delimiter, start_after: key_marker, limit, brief: true, only_way: false };
        let list = state.client.list_keys(&caller.context(), request).await?;
        Ok(Listing {
            next: list.truncated.then(|| encode_cursor(&list.last)),
            objects: list.keys.into_iter().map(|info| om::VersionInfo { info: Some(info), latest: true }).collect(),
            folders: list.common_prefixes,
        })
    }
}

#[derive(Deserialize, IntoParams)]
#[into_params(parameter_in = Query)]
struct ListQuery {
    /// Return only the keys that start with this text. A folder ends with `/`.
    #[param(example = "2026/", max_length = 8000)]
    prefix: Option<String>,
    /// Return the keys in all subfolders instead of the subfolders.
    recursive: Option<bool>,
    /// Return all versions and delete markers of each key, from the newest to the oldest.
    versions: Option<bool>,
}

/// The kind of an entry in a listing.
#[derive(Serialize, ToSchema)]
#[serde(rename_all = "camelCase")]
enum ObjectKind {
    Folder,
    Object,
    DeleteMarker,
}

/// An entry of a listing.
#[derive(Serialize, ToSchema)]
#[serde(rename_all = "camelCase")]
struct ObjectEntry {
    kind: ObjectKind,
    /// The full key, or the prefix of a folder.
    key: String,
    /// False if the key is not valid UTF-8. `key` then has replacement characters, and does not address the entry.
    is_addressable: bool,
    /// Null unless the entry is an object.
    size: Option<u64>,
    /// Null for a folder.
    modified: Option<Time>,
    /// Null unless versions are listed and the bucket has or had versioning.
    version_id: Option<String>,
    /// Whether no newer version exists.
    is_latest: bool,
}

impl ObjectEntry {
    fn folder(prefix: &[u8]) -> Self {
        Self {
            kind: ObjectKind::Folder,
            key: lossy(prefix),
            is_addressable: std::str::from_utf8(prefix).is_ok(),
            size: None,
            modified: None,
            version_id: None,
            is_latest: true,
        }
    }
}

/// List objects and folders
///
/// In each page, the folders come first. The prefix `.snapshot/NAME/` lists the contents of a snapshot, and
/// fails if there is no such snapshot.
#[utoipa::path(
    get, path = "/volumes/{volume}/buckets/{bucket}/objects", tag = "Objects", params(BucketPath, ListQuery, Paging),
    responses((status = 200, description = "The entries, ordered by key.", body = Page<ObjectEntry>)),
)]
async fn list_objects(
    state: State,
    caller: Caller,
    Path(path): Path<BucketPath>,
    Query(query): Query<ListQuery>,
    Query(paging): Query<Paging>,
) -> Result<Json<Page<ObjectEntry>>, ApiError> {
    let with_versions = query.versions == Some(true);
    let prefix = query.prefix.unwrap_or_default();
    let is_recursive = query.recursive == Some(true);
    let selection = Selection { prefix: prefix.clone(), is_recursive, with_versions };
    let Listing { objects, folders, next } = selection.list(&state, &caller, &path, paging).await?;
    if objects.is_empty() && folders.is_empty() {
        super::snapshots::check_exists(&state, &caller, &path, &prefix).await?;
    }
    let objects = objects.into_iter().filter_map(|version| {
        let info = version.info?;
        Some(ObjectEntry {
            kind: if info.delete_marker { ObjectKind::DeleteMarker } else { ObjectKind::Object },
            size: (!info.delete_marker).then_some(info.length),
            modified: Some(Time(info.modified_ms)),
            version_id: non_empty(info.version).filter(|_| with_versions),
            is_latest: version.latest,
            ..ObjectEntry::folder(&info.key)
        })
    });
    Ok(Json(Page { items: folders.iter().map(|prefix| ObjectEntry::folder(prefix)).chain(objects).collect(), next }))
}

/// The retention of an object version.
#[derive(Serialize, ToSchema)]
struct ObjectRetention {
    /// `GOVERNANCE` or `COMPLIANCE`.
    mode: String,
    until: Time,
}

/// An object, or one of its versions.
#[derive(Serialize, ToSchema)]
#[serde(rename_all = "camelCase")]
struct ObjectDetails {
    key: String,
    /// Null if the bucket never had versioning.
    version_id: Option<String>,
    size: u64,
    modified: Time,
    /// The ETag that S3 reports, without quotes.
    etag: String,
    /// The algorithm and the value that S3 reports, such as `CRC32C yZRlqg==`. Null if the object has no checksum.
    checksum: Option<String>,
    owner: String,
    replication: String,
    /// The stored HTTP headers, such as `content-type`.
    headers: BTreeMap<String, String>,
    /// The user metadata, without the prefix `x-amz-meta-`.
    metadata: BTreeMap<String, String>,
    tags: BTreeMap<String, String>,
    /// Null if the object is not encrypted.
    encryption: Option<ObjectEncryption>,
    /// With `sse-kms`, the name of the key.
    kms_key: Option<String>,
    retention: Option<ObjectRetention>,
    has_legal_hold: bool,
    /// The parts that are left out because policies do not let the user read them: `tags`, `retention`, `legal hold`
    /// and `ACL`.
    withheld: Vec<String>,
    /// Null if the object has no preview.
    preview: Option<ObjectPreview>,
}

/// Describe an object
#[utoipa::path(
    get, path = "/volumes/{volume}/buckets/{bucket}/object", tag = "Objects", params(BucketPath, ObjectQuery),
    responses((status = 200, description = "The object.", body = ObjectDetails)),
)]
async fn get_object(
    state: State,
    caller: Caller,
    Path(path): Path<BucketPath>,
    Query(query): Query<ObjectQuery>,
) -> Result<Json<ObjectDetails>, ApiError> {
    let selection = om::LookupKey { want_checksum: true, ..Default::default() };
    let (info, _) = query.look_up_with(&state, &caller, &path, selection).await?;
    let etag = ETag::from_key(&info).to_string();
    let encryption = ObjectEncryption::of(&info);
    let preview = ObjectPreview::of(&query.key, &info).map(|(preview, _)| preview);
    let meta = info.meta.unwrap_or_default();
    let lock = meta.lock.unwrap_or_default();
    let mode = if lock.mode == 1 { "GOVERNANCE" } else { "COMPLIANCE" };
    Ok(Json(ObjectDetails {
        key: query.key,
        version_id: non_empty(info.version),
        size: info.length,
        modified: Time(info.modified_ms),
        etag,
        checksum: meta.checksum.as_ref().and_then(describe_checksum),
        owner: info.owner,
        replication: info.replication,
        headers: meta.headers.into_iter().collect(),
        metadata: meta.user.into_iter().collect(),
        tags: meta.tags.into_iter().collect(),
        encryption,
        kms_key: meta.encryption.filter(|_| encryption == Some(ObjectEncryption::SseKms)).map(|stored| stored.key),
        retention: (lock.mode != 0).then(|| ObjectRetention { mode: mode.to_owned(), until: Time(lock.until_ms) }),
        has_legal_hold: lock.held == Some(true),
        withheld: info.withheld,
        preview,
    }))
}

/// A list of keys.
#[derive(Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
struct ObjectKeys {
    #[schema(max_items = 1000, example = json!(["2026/beach.jpg"]))]
    keys: Vec<String>,
}

/// Find out which keys exist
///
/// A client can use this to ask for confirmation before it uploads files that would overwrite objects.
#[utoipa::path(
    post, path = "/volumes/{volume}/buckets/{bucket}/objects/find", tag = "Objects", params(BucketPath),
    request_body = ObjectKeys, responses((status = 200, description = "The keys that exist.", body = ObjectKeys)),
)]
async fn find_objects(
    state: State,
    caller: Caller,
    Path(path): Path<BucketPath>,
    Json(body): Json<ObjectKeys>,
) -> Result<Json<ObjectKeys>, ApiError> {
    let keys = body.keys.iter().map(|key| Bytes::from(key.clone())).collect();
    let stats = state.client.stat_keys(&caller.context(), om::StatKeys { bucket: Some(path.address()), keys }).await?;
    let existing = body.keys.into_iter().zip(stats.keys).filter(|(_, stat)| stat.info.is_some());
    Ok(Json(ObjectKeys { keys: existing.map(|(key, _)| key).collect() }))
}
