//! The policy tester. The OM decides and explains; this module only converts.

use ozone_client::proto::om::v1 as om;
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;
use utoipa_axum::router::OpenApiRouter;
use utoipa_axum::routes;

use crate::auth::Caller;
use crate::error::ApiError;
use crate::extract::Json;
use crate::state::State;

pub(super) fn routes() -> OpenApiRouter<State> {
    OpenApiRouter::default().routes(routes!(test_access))
}

/// An S3 action, without the prefix `s3:`.
#[derive(Clone, Copy, Debug, Deserialize, ToSchema)]
enum TestedAction {
    GetObject,
    PutObject,
    DeleteObject,
    GetObjectAcl,
    GetObjectTagging,
    PutObjectTagging,
    DeleteObjectTagging,
    ListBucket,
    ListBucketVersions,
    ListBucketMultipartUploads,
    ListAllMyBuckets,
    CreateBucket,
    DeleteBucket,
    GetBucketAcl,
    GetBucketPolicy,
    PutBucketPolicy,
    DeleteBucketPolicy,
    GetLifecycleConfiguration,
    PutLifecycleConfiguration,
    PutBucketVersioning,
}

/// An S3 request to test.
#[derive(Deserialize, ToSchema)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
struct AccessTest {
    /// The requester, or an empty string for an anonymous request.
    #[schema(example = "bob")]
    user: String,
    action: TestedAction,
    /// A bucket in the requester's S3 volume. `ListAllMyBuckets` needs none.
    #[schema(example = "reports")]
    bucket: Option<String>,
    /// The key, or the prefix of a listing.
    #[schema(example = "2026/q1.csv")]
    key: Option<String>,
    /// The client's IP address. By default, the caller's.
    #[schema(example = "192.0.2.7")]
    address: Option<String>,
    /// Whether the client uses TLS. By default, as the caller does.
    tls: Option<bool>,
    /// Groups that an identity provider would assert. For admins only.
    #[schema(max_items = 100)]
    groups: Option<Vec<String>>,
}

/// Whether a request would be allowed, and why.
#[derive(Serialize, ToSchema)]
#[serde(rename_all = "camelCase")]
struct AccessVerdict {
    allowed: bool,
    /// The deciding rule: `ADMIN`, `TENANT_ADMIN`, `OWNER`, `ACCOUNT` (a user without policies may list and create
    /// buckets), `IDENTITY_POLICY`, `BUCKET_POLICY`, `S3_ACL`, `PUBLIC_BLOCK`, `VOLUME_ACL`, `NATIVE_ACL`, `MODE`,
    /// `SUPERUSER`, `RANGER`, `NO_ALLOW` (the user has policies, and none allows it), `DEFAULT_DENY`, `MISSING_KEY` (and
    /// the user may not list the bucket), `USER_REFUSED` (the user is suspended, or has no usable account), `NOT_PUBLIC`
    /// (an anonymous request for a snapshot or the trash) or `UNDISCLOSED` (the cause would reveal whether the object
    /// exists).
    rule: String,
    /// The OM's error, if something other than a policy denies the request.
    detail: Option<String>,
    /// The statements whose principal, action, resource and conditions all match.
    statements: Vec<AccessStatement>,
    /// Whether the bucket policy's statements are omitted, because the caller may not read that policy.
    hides_bucket_policy: bool,
    /// Whether the action needs an existing key, and the caller may know that there is none.
    is_key_missing: bool,
    /// The requester's S3 volume.
    volume: String,
    /// The requester's groups from all sources.
    groups: Vec<String>,
    /// The client address that was tested.
    address: String,
    /// Whether the request was tested with TLS.
    tls: bool,
}

/// A statement that matches a request.
#[derive(Serialize, ToSchema)]
#[serde(rename_all = "camelCase")]
struct AccessStatement {
    /// The identity policy, or null for the bucket policy.
    policy: Option<String>,
    /// Whether the policy is attached to the user directly.
    is_direct: bool,
    /// The requester's groups that have the policy.
    groups: Vec<String>,
    /// The statement's position in the policy, from 0.
    index: u32,
    is_deny: bool,
    /// Whether the statement determines the verdict.
    decides: bool,
    /// The statement in JSON. Empty if the stored policy is invalid, in which case it denies everything.
    text: String,
}

impl From<om::MatchedStatement> for AccessStatement {
    fn from(om::MatchedStatement { policy, direct, groups, index, deny, text, decides }: om::MatchedStatement) -> Self {
        let policy = Some(policy).filter(|name| !name.is_empty());
        Self { policy, is_direct: direct, groups, index, is_deny: deny, decides, text }
    }
}

/// Test whether an S3 request would be allowed
///
/// The OM evaluates the request with the code that authorizes real ones, and changes nothing. Admins may test any user,
/// and others only themselves. Condition keys for HTTP headers and for the signature are absent. Object lock and quotas
/// are not checked.
#[utoipa::path(post, path = "/access-tests", tag = "identity", request_body = AccessTest,
    responses((status = 200, description = "The verdict", body = AccessVerdict)))]
async fn test_access(
    state: State,
    caller: Caller,
    Json(test): Json<AccessTest>,
) -> Result<Json<AccessVerdict>, ApiError> {
    let request = om::ExplainAccess {
        user: test.user,
        action: format!("{:?}", test.action),
        bucket: test.bucket.unwrap_or_default(),
        key: test.key.unwrap_or_default().into(),
        address: test.address.unwrap_or_default(),
        encrypted: test.tls,
        groups: test.groups.unwrap_or_default(),
    };
    let found = state.client.explain_access(&caller.context(), request).await?;
    Ok(Json(AccessVerdict {
        allowed: found.allowed,
        rule: found.rule().as_str_name().trim_start_matches("ACCESS_RULE_").to_owned(),
        detail: Some(found.detail).filter(|detail| !detail.is_empty()),
        statements: found.statements.into_iter().map(AccessStatement::from).collect(),
        hides_bucket_policy: found.hides_bucket_policy,
        is_key_missing: found.missing_key,
        volume: found.volume,
        groups: found.groups,
        address: found.address,
        tls: found.encrypted,
    }))
}
