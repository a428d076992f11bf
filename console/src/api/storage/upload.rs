//! Writes objects with the metadata that S3 gives them: uploads in one request, and restores of earlier versions.
//!
//! cancel-safe: an object is committed only after its last byte has arrived. The blocks of a request that ends earlier
//! are released. [`ozone_client::upload`] and [`ozone_s3::upload`] have the code that the S3 gateway shares.
//! Each sends its own commit, because only the gateway caches buckets and must handle a stale entry.

use std::time::Duration;

use axum::Extension;
use axum::body::{Body, HttpBody};
use bytes::Bytes;
use futures::{Stream, TryStreamExt};
use http::StatusCode;
use ozone_client::copy::{self, Inherit, inherited_meta};
use ozone_client::flow::NARROW;
use ozone_client::proto::om::v1 as om;
use ozone_client::upload::Source;
use ozone_client::{Client, KeyWriter, Written};
use ozone_common::limits::PUT_LENGTH_MAX;
use ozone_common::name::KeyName;
use ozone_common::{Error, ErrorCode};
use ozone_s3::checksum::{Algorithm, Hasher};
use ozone_s3::etag::ETag;
use ozone_s3::upload::DataDigests;
use serde::{Deserialize, Serialize};
use tokio::time::Instant;
use utoipa::{IntoParams, ToSchema};
use utoipa_axum::router::OpenApiRouter;
use utoipa_axum::routes;

use super::content::reject_customer_key;
use super::download::ObjectData;
use super::transfer::Transfers;
use super::{BucketPath, ObjectQuery, non_empty};
use crate::auth::Caller;
use crate::error::ApiError;
use crate::extract::{Json, Path, Query};
use crate::state::State;

/// LIMIT: maximum length of a content type, in bytes.
const CONTENT_TYPE_MAX: usize = 1024;

pub(super) fn routes() -> OpenApiRouter<State> {
    OpenApiRouter::new().routes(routes!(upload_object)).routes(routes!(restore_object_version))
}

/// Data that is durable but not committed.
pub(super) struct Stored {
    pub admitted: ozone_client::upload::Upload<Client>,
    pub written: Written,
    pub digests: DataDigests,
}

/// The context of a request that writes data.
pub(super) struct Upload<'a> {
    pub state: &'a State,
    pub caller: &'a Caller,
    pub transfers: &'a Transfers,
    pub bucket: om::BucketInfo,
    /// The number of bytes to write, if it is known in advance.
    pub length: Option<u64>,
}

/// Returns the chunks of a request's body. A body that ends before its announced length yields an error.
pub(super) fn chunks_of(body: Body) -> impl Stream<Item = Result<Bytes, Error>> + Send + Unpin {
    body.into_data_stream().map_err(|error| Error::invalid(format!("the upload was interrupted: {error}")))
}

/// The data of an upload, and the digests of what has been read.
struct Hashed<S> {
    chunks: S,
    md5: ozone_md5::Context,
    checksum: Hasher,
    idle_timeout: Duration,
    /// The start of the current wait for data.
    idle_since: Option<Instant>,
}

impl<S: Stream<Item = Result<Bytes, Error>> + Send + Unpin> Source for Hashed<S> {
    type Error = ApiError;

    async fn prepare(&mut self, _is_narrow: bool) -> Result<(), ApiError> {
        if self.idle_since.get_or_insert_with(Instant::now).elapsed() < self.idle_timeout {
            return Ok(());
        }
        let message = "the upload made no progress for `console.body_timeout`";
        Err(ApiError::new(StatusCode::REQUEST_TIMEOUT, "REQUEST_TIMEOUT", message))
    }

    async fn next(&mut self) -> Result<Option<Bytes>, ApiError> {
        let Some(bytes) = self.chunks.try_next().await? else { return Ok(None) };
        self.md5.update(&bytes);
        self.checksum.update(&bytes);
        self.idle_since = None;
        Ok(Some(bytes))
    }

    fn too_large(_length: u64) -> ApiError {
        let text =
            format!("the data exceeds the maximum of {PUT_LENGTH_MAX} bytes per request; copy or upload it in parts");
        Error::new(ErrorCode::TooLarge, text).into()
    }
}

impl Upload<'_> {
    /// Writes all of `chunks` and computes their digests. No chunk is read if the OM would refuse `commit`.
    pub async fn store<S: Stream<Item = Result<Bytes, Error>> + Send + Unpin>(
        &self,
        commit: om::authorize::Op,
        algorithm: Algorithm,
        mut writer: KeyWriter,
        chunks: S,
    ) -> Result<Stored, ApiError> {
        let Self { state, caller, transfers, bucket, length } = self;
        if let Some(length) = length.filter(|length| *length > PUT_LENGTH_MAX) {
            return Err(Hashed::<S>::too_large(length));
        }
        let mut admitted = transfers.uploads.begin(&state.client, &caller.context(), commit, *length).await?;
        // ORDER: wait before taking memory, so that a write that is waiting for datanodes holds none.
        state.client.await_placement(&caller.context(), bucket, *length).await?;
        let mut transfer = transfers.open(&caller.user, *length).await?;
        let md5 = ozone_md5::Context::default();
        let checksum = Hasher::new(algorithm);
        let idle_timeout = state.config.body_timeout.duration();
        let mut source = Hashed { chunks, md5, checksum, idle_timeout, idle_since: None };
        let received = admitted.receive(transfer.flow(), &mut source, &mut writer).await?;
        if length.is_some_and(|length| length != received) {
            return Err(ApiError::bad_request(format!("the data ended after only {received} bytes")));
        }
        writer.renew(&caller.context());
        let digests = DataDigests { md5: source.md5.finish(), checksum: source.checksum.finish() };
        Ok(Stored { admitted, written: writer.finish().await?, digests })
    }

    /// Stores `chunks` as the object that `request` describes.
    async fn put(
        &self,
        mut request: om::CommitKey,
        writer: KeyWriter,
        chunks: impl Stream<Item = Result<Bytes, Error>> + Send + Unpin,
    ) -> Result<Json<ObjectWritten>, ApiError> {
        let commit = om::authorize::Op::CommitKey(request.clone());
        let Stored { admitted, written, digests } = self.store(commit, Algorithm::DEFAULT, writer, chunks).await?;
        digests.describe(request.meta.get_or_insert_default());
        let (request, _hold) = written.into_commit(request);
        let committed = self.state.client.commit_key(&self.caller.context(), request).await;
        admitted.finish(committed.as_ref().err());
        Ok(Json(ObjectWritten { etag: digests.etag().to_string(), version_id: non_empty(committed?.version) }))
    }
}

/// A new object.
#[derive(Serialize, ToSchema)]
#[serde(rename_all = "camelCase")]
pub(super) struct ObjectWritten {
    /// The ETag that S3 reports, without quotes.
    pub etag: String,
    /// Null if the bucket never had versioning.
    pub version_id: Option<String>,
}

/// Returns the metadata of a new object.
pub(super) fn new_meta(content_type: Option<String>) -> Result<om::ObjectMeta, ApiError> {
    let content_type = content_type.unwrap_or_default();
    if content_type.len() > CONTENT_TYPE_MAX || !content_type.bytes().all(|byte| (b' '..=b'~').contains(&byte)) {
        let message = format!("`contentType` must be at most {CONTENT_TYPE_MAX} printable ASCII characters");
        return Err(ApiError::bad_request(message));
    }
    let header = non_empty(content_type.trim().to_owned()).map(|value| ("content-type".to_owned(), value));
    Ok(om::ObjectMeta { headers: header.into_iter().collect(), ..Default::default() })
}

/// Returns the precondition of a write, which replaces an object only if the client asks for that.
pub(super) fn conditions(overwrite: Option<bool>) -> Option<om::Conditions> {
    (overwrite != Some(true)).then(|| om::Conditions { if_absent: true, ..Default::default() })
}

#[derive(Deserialize, IntoParams)]
#[serde(rename_all = "camelCase")]
#[into_params(parameter_in = Query)]
struct UploadQuery {
    /// The object's key.
    #[param(example = "2026/beach.jpg", min_length = 1, max_length = 1024)]
    key: String,
    /// The content type to store with the object.
    #[param(example = "image/jpeg", max_length = 1024)]
    content_type: Option<String>,
    /// Replace an existing object. Otherwise the request fails with `KEY_ALREADY_EXISTS`.
    overwrite: Option<bool>,
}

/// Upload an object
///
/// The body has at most 5 GiB. An empty body with a key that ends with `/` creates a folder.
#[utoipa::path(
    put, path = "/volumes/{volume}/buckets/{bucket}/object/upload", tag = "Objects", params(BucketPath, UploadQuery),
    request_body(content = ObjectData, content_type = "application/octet-stream"),
    responses((status = 200, description = "The object was stored.", body = ObjectWritten)),
)]
async fn upload_object(
    state: State,
    caller: Caller,
    Extension(transfers): Extension<Transfers>,
    Path(path): Path<BucketPath>,
    Query(query): Query<UploadQuery>,
    body: Body,
) -> Result<Json<ObjectWritten>, ApiError> {
    let request = om::CommitKey {
        key: KeyName::new(query.key)?.to_shared(),
        meta: Some(new_meta(query.content_type)?),
        conditions: conditions(query.overwrite),
        ..Default::default()
    };
    let length = HttpBody::size_hint(&body).exact();
    let bucket = path.info_for_write(&state, &caller, &request.key).await?;
    let request = om::CommitKey { bucket: bucket.address.clone(), bucket_id: bucket.id, ..request };
    let writer = state.client.writer(&caller.context(), &bucket, length)?;
    let upload = Upload { state: &state, caller: &caller, transfers: &transfers, bucket, length };
    upload.put(request, writer, chunks_of(body)).await
}

/// An earlier version of an object.
#[derive(Deserialize, ToSchema)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
struct ObjectVersion {
    #[schema(example = "2026/beach.jpg", min_length = 1)]
    key: String,
    #[schema(example = "null", min_length = 1)]
    version_id: String,
}

/// Restore a version
///
/// Copies a version, with its headers, metadata and tags, to a new latest version. The copy gets the bucket's default
/// encryption or, without one, the version's own. If it cannot share the version's blocks, it may have up to 5 GiB.
#[utoipa::path(
    post, path = "/volumes/{volume}/buckets/{bucket}/object/restore", tag = "Objects", params(BucketPath),
    request_body = ObjectVersion, responses((status = 200, description = "The new version.", body = ObjectWritten)),
)]
async fn restore_object_version(
    state: State,
    caller: Caller,
    Extension(transfers): Extension<Transfers>,
    Path(path): Path<BucketPath>,
    Json(version): Json<ObjectVersion>,
) -> Result<Json<ObjectWritten>, ApiError> {
    let query = ObjectQuery { key: version.key, version_id: Some(version.version_id.clone()) };
    let (info, found) = query.look_up(&state, &caller, &path, true).await?;
    reject_customer_key(&info)?;
    let key = Bytes::from(query.key);
    let lookup = om::LookupKey {
        bucket: Some(path.address()),
        key: key.clone(),
        version: version.version_id,
        ..Default::default()
    };
    let source = copy::Source::new(&state.client, &lookup, found)?;
    let bucket = path.info_for_write(&state, &caller, &key).await?;
    let encryption = info.meta.as_ref().and_then(|meta| meta.encryption.clone()).filter(|_| !bucket.is_encrypted);
    let encryption = encryption.map(|stored| om::Encryption { salt: Bytes::new(), overhead: 0, ..stored });
    let meta = om::ObjectMeta { encryption, ..inherited_meta(&info, Inherit::ALL)? };
    let request = |meta| om::CommitKey {
        bucket: bucket.address.clone(),
        bucket_id: bucket.id,
        key: key.clone(),
        meta: Some(meta),
        origin: om::KeyOrigin::Copy as i32,
        ..Default::default()
    };
    if !source.has_foreign_etag()
        && let Some(committed) =
            state.client.share_key(&caller.context(), &source, &bucket, request(meta.clone())).await?
    {
        let etag =
            ETag::from_key(&om::KeyInfo { generation: committed.generation, meta: Some(meta), ..Default::default() });
        return Ok(Json(ObjectWritten { etag: etag.to_string(), version_id: non_empty(committed.version) }));
    }
    // The bytes take the path of an upload, which limits their memory and computes their digests.
    let (ctx, length) = (caller.context(), Some(info.length));
    let writer = match &meta.encryption {
        Some(encryption) => state.client.part_writer(&ctx, &bucket, Some(encryption), length)?,
        None => state.client.writer(&ctx, &bucket, length)?,
    };
    let mut reader = source.reader(&ctx, 0..info.length)?;
    reader.set_window(2 * NARROW);
    let chunks = futures::stream::poll_fn(move |cx| reader.poll_next(cx).map(Result::transpose));
    let request = request(om::ObjectMeta { etag_parts: 0, ..meta });
    let upload = Upload { state: &state, caller: &caller, transfers: &transfers, bucket, length };
    upload.put(request, writer, chunks).await
}
