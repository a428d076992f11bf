//! A bucket's policy, public access block and default encryption. They are the same documents that S3 stores.

use bytes::Bytes;
use http::StatusCode;
use ozone_client::proto::om::v1::{self as om, SettingKind};
use ozone_common::{Error, ErrorCode};
use ozone_iam::{BucketAccess, Policy};
use prost::Message;
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;
use utoipa_axum::router::OpenApiRouter;
use utoipa_axum::routes;

use super::{BucketPath, lossy, non_empty};
use crate::auth::Caller;
use crate::error::ApiError;
use crate::extract::{Json, Path};
use crate::state::State;

const AES256: &str = "AES256";
const AWS_KMS: &str = "aws:kms";

pub(super) fn routes() -> OpenApiRouter<State> {
    OpenApiRouter::new()
        .routes(routes!(get_bucket_policy, set_bucket_policy, delete_bucket_policy))
        .routes(routes!(get_public_access_block, set_public_access_block))
        .routes(routes!(get_bucket_encryption, set_bucket_encryption))
}

/// One setting of a bucket, which is read and written as the caller.
pub(super) struct Setting<'a> {
    state: &'a State,
    caller: &'a Caller,
    path: &'a BucketPath,
    kind: SettingKind,
}

impl<'a> Setting<'a> {
    pub fn new(state: &'a State, caller: &'a Caller, path: &'a BucketPath, kind: SettingKind) -> Self {
        Self { state, caller, path, kind }
    }

    async fn document(&self) -> Result<Option<Bytes>, Error> {
        let request = om::GetSetting { address: Some(self.path.address()), kind: self.kind as i32 };
        Ok(self.state.client.get_setting(&self.caller.context(), request).await?.document)
    }

    /// Returns the decoded setting, or `None` if it is not set.
    pub async fn get<M: Message + Default>(&self) -> Result<Option<M>, Error> {
        self.document().await?.map(decode).transpose()
    }

    /// Like [`Self::get`], for a caller that writes the setting back. Fails if that would lose a part of it.
    pub async fn get_for_update<M: Message + Default>(&self) -> Result<M, Error> {
        let document = self.document().await?.unwrap_or_default();
        let setting: M = decode(document.clone())?;
        if setting.encoded_len() != document.len() {
            let text = "the setting has parts that this version of the console does not know; change it through S3";
            return Err(Error::new(ErrorCode::NotSupported, text));
        }
        Ok(setting)
    }

    /// Stores the setting, or removes it if `document` is `None`.
    pub async fn put(&self, document: Option<Vec<u8>>) -> Result<(), Error> {
        let address = Some(self.path.address());
        let document = document.map(Bytes::from);
        let request = om::PutSetting { address, kind: self.kind as i32, document };
        self.state.client.put_setting(&self.caller.context(), request).await.map(drop)
    }
}

fn decode<M: Message + Default>(document: Bytes) -> Result<M, Error> {
    M::decode(document).map_err(|error| Error::internal(format!("failed to decode a bucket setting: {error}")))
}

/// A bucket's policy.
#[derive(Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
struct BucketPolicy {
    /// The JSON text of the policy, exactly as it was submitted. Empty if the bucket has no policy.
    #[schema(example = "{\"Statement\": {\"Effect\": \"Allow\", \"Principal\": {\"AWS\": \"bob\"}, \
        \"Action\": \"s3:GetObject\", \"Resource\": \"arn:aws:s3:::photos/*\"}}")]
    document: String,
    /// The parts of the policy that have no effect. Ignored in a request.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    warnings: Vec<String>,
}

/// Get a bucket's policy
#[utoipa::path(
    get, path = "/volumes/{volume}/buckets/{bucket}/policy", tag = "Buckets", params(BucketPath),
    responses((status = 200, description = "The policy.", body = BucketPolicy)),
)]
async fn get_bucket_policy(
    state: State,
    caller: Caller,
    Path(path): Path<BucketPath>,
) -> Result<Json<BucketPolicy>, ApiError> {
    let document = Setting::new(&state, &caller, &path, SettingKind::Policy).document().await?;
    let document = lossy(&document.unwrap_or_default());
    // The policy of a link names its source, whose own page has the warnings.
    let warnings = Policy::parse_bucket_policy(&document, &path.bucket).map(|it| it.warnings()).unwrap_or_default();
    Ok(Json(BucketPolicy { document, warnings }))
}

/// Replace a bucket's policy
///
/// A public policy is rejected while the bucket's public access block has `blockPublicPolicy`.
#[utoipa::path(
    put, path = "/volumes/{volume}/buckets/{bucket}/policy", tag = "Buckets", params(BucketPath),
    request_body = BucketPolicy, responses((status = 204, description = "The policy was stored.")),
)]
async fn set_bucket_policy(
    state: State,
    caller: Caller,
    Path(path): Path<BucketPath>,
    Json(policy): Json<BucketPolicy>,
) -> Result<StatusCode, ApiError> {
    let text = policy.document.strip_prefix('\u{feff}').unwrap_or(&policy.document);
    Policy::parse_bucket_policy(text, &path.bucket)
        .and_then(Policy::validate_new)
        .map_err(|error| Error::new(ErrorCode::MalformedPolicy, error.to_string()))?;
    Setting::new(&state, &caller, &path, SettingKind::Policy).put(Some(text.as_bytes().to_vec())).await?;
    Ok(StatusCode::NO_CONTENT)
}

/// Remove a bucket's policy
#[utoipa::path(
    delete, path = "/volumes/{volume}/buckets/{bucket}/policy", tag = "Buckets", params(BucketPath),
    responses((status = 204, description = "The bucket has no policy.")),
)]
async fn delete_bucket_policy(
    state: State,
    caller: Caller,
    Path(path): Path<BucketPath>,
) -> Result<StatusCode, ApiError> {
    Setting::new(&state, &caller, &path, SettingKind::Policy).put(None).await?;
    Ok(StatusCode::NO_CONTENT)
}

/// The kinds of public access that a bucket blocks.
#[derive(Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
struct PublicAccessBlock {
    /// Reject new public ACLs.
    #[schema(example = true)]
    block_public_acls: bool,
    /// Ignore existing public ACLs.
    #[schema(example = true)]
    ignore_public_acls: bool,
    /// Reject a new public policy.
    #[schema(example = true)]
    block_public_policy: bool,
    /// Do not let an existing public policy grant access to others.
    #[schema(example = true)]
    restrict_public_buckets: bool,
}

/// Get a bucket's public access block
#[utoipa::path(
    get, path = "/volumes/{volume}/buckets/{bucket}/public-access-block", tag = "Buckets", params(BucketPath),
    responses((status = 200, description = "The block that is in effect.", body = PublicAccessBlock)),
)]
async fn get_public_access_block(
    state: State,
    caller: Caller,
    Path(path): Path<BucketPath>,
) -> Result<Json<PublicAccessBlock>, ApiError> {
    let stored: Option<om::PublicAccessBlock> =
        Setting::new(&state, &caller, &path, SettingKind::PublicAccessBlock).get().await?;
    let mut access = BucketAccess::default();
    if let Some(stored) = &stored {
        access.set_public_access_block(stored);
    }
    let block = access.public_access_block.unwrap_or_default();
    Ok(Json(PublicAccessBlock {
        block_public_acls: block.block_acls,
        ignore_public_acls: block.ignore_acls,
        block_public_policy: block.block_policy,
        restrict_public_buckets: block.restrict_public,
    }))
}

/// Replace a bucket's public access block
#[utoipa::path(
    put, path = "/volumes/{volume}/buckets/{bucket}/public-access-block", tag = "Buckets", params(BucketPath),
    request_body = PublicAccessBlock, responses((status = 204, description = "The block was stored.")),
)]
async fn set_public_access_block(
    state: State,
    caller: Caller,
    Path(path): Path<BucketPath>,
    Json(block): Json<PublicAccessBlock>,
) -> Result<StatusCode, ApiError> {
    let stored = om::PublicAccessBlock {
        block_public_acls: block.block_public_acls,
        ignore_public_acls: block.ignore_public_acls,
        block_public_policy: block.block_public_policy,
        restrict_public_buckets: block.restrict_public_buckets,
        removed: false,
    };
    Setting::new(&state, &caller, &path, SettingKind::PublicAccessBlock).put(Some(stored.encode_to_vec())).await?;
    Ok(StatusCode::NO_CONTENT)
}

/// The holder of the key that encrypts new objects: nobody, the cluster or a KMS.
#[derive(Clone, Copy, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "kebab-case")]
enum BucketEncryptionMode {
    None,
    SseS3,
    SseKms,
}

/// A bucket's default encryption.
#[derive(Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
struct BucketEncryption {
    mode: BucketEncryptionMode,
    /// With `sse-kms`, the name of the key. The default is the KMS's default key.
    #[schema(max_length = 2048)]
    kms_key: Option<String>,
}

/// Get a bucket's default encryption
#[utoipa::path(
    get, path = "/volumes/{volume}/buckets/{bucket}/encryption", tag = "Buckets", params(BucketPath),
    responses((status = 200, description = "The default encryption.", body = BucketEncryption)),
)]
async fn get_bucket_encryption(
    state: State,
    caller: Caller,
    Path(path): Path<BucketPath>,
) -> Result<Json<BucketEncryption>, ApiError> {
    let stored: Option<om::DefaultEncryption> =
        Setting::new(&state, &caller, &path, SettingKind::Encryption).get().await?;
    let stored = stored.unwrap_or_default();
    let mode = match stored.algorithm.as_str() {
        "" => BucketEncryptionMode::None,
        AES256 => BucketEncryptionMode::SseS3,
        AWS_KMS => BucketEncryptionMode::SseKms,
        other => return Err(Error::new(ErrorCode::NotSupported, format!("unknown encryption `{other}`")).into()),
    };
    Ok(Json(BucketEncryption { mode, kms_key: non_empty(stored.key) }))
}

/// Change a bucket's default encryption
///
/// Existing objects do not change. S3's `BlockedEncryptionTypes` and `BucketKeyEnabled` keep their values.
#[utoipa::path(
    put, path = "/volumes/{volume}/buckets/{bucket}/encryption", tag = "Buckets", params(BucketPath),
    request_body = BucketEncryption, responses((status = 204, description = "The setting was stored.")),
)]
async fn set_bucket_encryption(
    state: State,
    caller: Caller,
    Path(path): Path<BucketPath>,
    Json(encryption): Json<BucketEncryption>,
) -> Result<StatusCode, ApiError> {
    let key = encryption.kms_key.unwrap_or_default().trim().to_owned();
    if key.len() > 2048 || key.contains(char::is_control) {
        return Err(ApiError::bad_request("`kmsKey` must have at most 2,048 bytes and no control characters"));
    }
    let algorithm = match encryption.mode {
        BucketEncryptionMode::SseKms => AWS_KMS,
        _ if !key.is_empty() => return Err(ApiError::bad_request("`kmsKey` requires the mode `sse-kms`")),
        BucketEncryptionMode::SseS3 => AES256,
        BucketEncryptionMode::None => "",
    };
    let setting = Setting::new(&state, &caller, &path, SettingKind::Encryption);
    let current: om::DefaultEncryption = setting.get_for_update().await?;
    let is_set = !algorithm.is_empty() || !current.blocked_types.is_empty();
    let updated = om::DefaultEncryption { algorithm: algorithm.to_owned(), key, ..current };
    setting.put(is_set.then(|| updated.encode_to_vec())).await?;
    Ok(StatusCode::NO_CONTENT)
}
