//! Identity policies and their attachment to users and groups.

use http::StatusCode;
use ozone_client::proto::om::v1::{self as om, IdentityChange};
use ozone_iam::Policy;
use serde::{Deserialize, Serialize};
use utoipa::{IntoParams, ToSchema};
use utoipa_axum::router::OpenApiRouter;
use utoipa_axum::routes;

use super::groups::GROUPS_PER_CALL_MAX;
use super::{IdentityKind, NamePrefix, already_exists, change};
use crate::auth::Admin;
use crate::error::ApiError;
use crate::extract::{Json, Query};
use crate::page::{Page, Paging};
use crate::state::State;
use crate::time::Time;

/// LIMIT: calls to the OM with which one request searches for attachments.
const SEARCH_CALLS_MAX: usize = 20;

pub(super) fn routes() -> OpenApiRouter<State> {
    OpenApiRouter::default()
        .routes(routes!(list_identity_policies, create_identity_policy))
        .routes(routes!(get_identity_policy, update_identity_policy, delete_identity_policy))
        .routes(routes!(list_policy_attachments, attach_policy, detach_policy))
}

/// An identity policy.
#[derive(Serialize, ToSchema)]
struct IdentityPolicy {
    name: String,
    /// The JSON text, as it was submitted.
    document: String,
    created: Time,
    modified: Time,
    /// The number of users and groups that the policy is attached to.
    attachments: u64,
    /// The parts of the policy that have no effect.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    #[schema(required = false)]
    warnings: Vec<String>,
}

impl From<om::Policy> for IdentityPolicy {
    fn from(om::Policy { name, document, created_ms, modified_ms, attached }: om::Policy) -> Self {
        let warnings =
            Policy::parse_identity_policy(&document).map_or_else(|it| vec![it.to_string()], |it| it.warnings());
        Self { name, document, created: Time(created_ms), modified: Time(modified_ms), attachments: attached, warnings }
    }
}

async fn find(state: &State, admin: &Admin, name: &str) -> Result<Option<om::Policy>, ApiError> {
    let request = om::ListPolicies { prefix: name.to_owned(), start_after: String::new(), limit: 1 };
    let first = state.client.list_policies(&admin.context(), request).await?.policies.pop();
    Ok(first.filter(|policy| policy.name == name))
}

async fn require(state: &State, admin: &Admin, name: &str) -> Result<om::Policy, ApiError> {
    find(state, admin, name).await?.ok_or_else(|| ApiError::not_found(format!("policy `{name}` does not exist")))
}

/// List identity policies
///
/// Returns policies in the order of their names, at most 100 per page.
#[utoipa::path(get, path = "/policies", tag = "identity", params(NamePrefix, Paging), security(("admin" = [])),
    responses((status = 200, description = "One page of policies", body = Page<IdentityPolicy>)))]
async fn list_identity_policies(
    state: State,
    admin: Admin,
    Query(filter): Query<NamePrefix>,
    Query(paging): Query<Paging>,
) -> Result<Json<Page<IdentityPolicy>>, ApiError> {
    let prefix = filter.prefix.unwrap_or_default();
    let start_after = paging.after.unwrap_or_default();
    let request = om::ListPolicies { prefix, start_after, limit: paging.limit };
    let page = state.client.list_policies(&admin.context(), request).await?;
    let next = page.policies.last().filter(|_| page.truncated).map(|last| last.name.clone());
    Ok(Json(Page { items: page.policies.into_iter().map(IdentityPolicy::from).collect(), next }))
}

/// An identity policy to create.
#[derive(Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
struct NewIdentityPolicy {
    /// Visible ASCII characters except `/`, `,` and `=`.
    #[schema(min_length = 1, example = "reports-read")]
    name: String,
    /// An IAM policy document without `Principal`, of at most 6,144 bytes.
    #[schema(example = r#"{"Statement": {"Effect": "Allow", "Action": "s3:Get*", "Resource": "arn:aws:s3:::r/*"}}"#)]
    document: String,
}

/// Create an identity policy
///
/// Fails if the name is in use, or with `MALFORMED_POLICY` if the OM rejects the document.
#[utoipa::path(post, path = "/policies", tag = "identity", request_body = NewIdentityPolicy, security(("admin" = [])),
    responses((status = 201, description = "The policy", body = IdentityPolicy)))]
async fn create_identity_policy(
    state: State,
    admin: Admin,
    Json(NewIdentityPolicy { name, document }): Json<NewIdentityPolicy>,
) -> Result<(StatusCode, Json<IdentityPolicy>), ApiError> {
    if find(&state, &admin, &name).await?.is_some() {
        return Err(already_exists(format!("policy `{name}` already exists")));
    }
    state.client.put_policy(&admin.context(), om::PutPolicy { name: name.clone(), document: Some(document) }).await?;
    Ok((StatusCode::CREATED, Json(require(&state, &admin, &name).await?.into())))
}

#[derive(Deserialize, IntoParams)]
#[into_params(parameter_in = Query)]
struct PolicyName {
    /// The policy's name.
    #[param(min_length = 1, example = "reports-read")]
    name: String,
}

/// Get an identity policy
///
/// Returns the policy with its document.
#[utoipa::path(get, path = "/policy", tag = "identity", params(PolicyName), security(("admin" = [])),
    responses((status = 200, description = "The policy", body = IdentityPolicy)))]
async fn get_identity_policy(
    state: State,
    admin: Admin,
    Query(PolicyName { name }): Query<PolicyName>,
) -> Result<Json<IdentityPolicy>, ApiError> {
    Ok(Json(require(&state, &admin, &name).await?.into()))
}

/// The new document of an identity policy.
#[derive(Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
struct IdentityPolicyChange {
    /// An IAM policy document without `Principal`, of at most 6,144 bytes.
    #[schema(example = r#"{"Statement": {"Effect": "Allow", "Action": "s3:Get*", "Resource": "arn:aws:s3:::r/*"}}"#)]
    document: String,
}

/// Change an identity policy
///
/// The new document takes effect within one second for everybody who has the policy.
#[utoipa::path(put, path = "/policy", tag = "identity", params(PolicyName), request_body = IdentityPolicyChange,
    security(("admin" = [])), responses((status = 200, description = "The policy", body = IdentityPolicy)))]
async fn update_identity_policy(
    state: State,
    admin: Admin,
    Query(PolicyName { name }): Query<PolicyName>,
    Json(IdentityPolicyChange { document }): Json<IdentityPolicyChange>,
) -> Result<Json<IdentityPolicy>, ApiError> {
    require(&state, &admin, &name).await?;
    state.client.put_policy(&admin.context(), om::PutPolicy { name: name.clone(), document: Some(document) }).await?;
    Ok(Json(require(&state, &admin, &name).await?.into()))
}

/// Delete an identity policy
///
/// Fails while the policy is attached to a user or group.
#[utoipa::path(delete, path = "/policy", tag = "identity", params(PolicyName), security(("admin" = [])),
    responses((status = 204, description = "The policy was deleted")))]
async fn delete_identity_policy(
    state: State,
    admin: Admin,
    Query(PolicyName { name }): Query<PolicyName>,
) -> Result<StatusCode, ApiError> {
    state.client.put_policy(&admin.context(), om::PutPolicy { name, document: None }).await?;
    Ok(StatusCode::NO_CONTENT)
}

/// A user or group that a policy is attached to.
#[derive(Serialize, ToSchema)]
struct PolicyAttachment {
    kind: IdentityKind,
    name: String,
}

/// List the users and groups that have a policy
///
/// Returns the groups first. Each request searches a limited number of users and groups, so a page can be empty although
/// more follow.
#[utoipa::path(get, path = "/policy/attachments", tag = "identity", params(PolicyName, Paging),
    security(("admin" = [])), responses((status = 200, description = "One page", body = Page<PolicyAttachment>)))]
async fn list_policy_attachments(
    state: State,
    admin: Admin,
    Query(PolicyName { name: policy }): Query<PolicyName>,
    Query(paging): Query<Paging>,
) -> Result<Json<Page<PolicyAttachment>>, ApiError> {
    let (mut kind, mut after) = match paging.after.as_deref().unwrap_or("group:").split_once(':') {
        Some(("group", name)) => (IdentityKind::Group, name.to_owned()),
        Some(("user", name)) => (IdentityKind::User, name.to_owned()),
        _ => return Err(ApiError::bad_request("`after` must be the `next` of an earlier page")),
    };
    let total = require(&state, &admin, &policy).await?.attached;
    let mut items = Vec::new();
    'search: for _ in 0..SEARCH_CALLS_MAX {
        let groups = kind == IdentityKind::Group;
        let limit = if groups { GROUPS_PER_CALL_MAX } else { 0 };
        let request = om::ListIdentities { groups, start_after: after.clone(), limit, ..Default::default() };
        let page = state.client.list_identities(&admin.context(), request).await?;
        for om::Identity { name, policies, .. } in page.identities {
            if policies.contains(&policy) {
                if items.len() == paging.limit as usize {
                    break 'search;
                }
                items.push(PolicyAttachment { kind, name: name.clone() });
            }
            after = name;
        }
        if items.len() as u64 == total || !groups && !page.truncated {
            return Ok(Json(Page { items, next: None }));
        }
        if !page.truncated {
            kind = IdentityKind::User;
            after = String::new();
        }
    }
    let next = format!("{}:{after}", if kind == IdentityKind::Group { "group" } else { "user" });
    Ok(Json(Page { items, next: Some(next) }))
}

#[derive(Deserialize, IntoParams)]
#[into_params(parameter_in = Query)]
struct AttachmentName {
    /// The policy's name.
    #[param(min_length = 1, example = "reports-read")]
    policy: String,
    /// Whether `name` is a user or a group.
    #[param(inline, example = "user")]
    kind: IdentityKind,
    /// The name of the user or group.
    #[param(min_length = 1, example = "bob")]
    name: String,
}

/// Attach a policy to a user or group
///
/// A user's first policy also takes permissions away: she may then use even her own buckets only as a policy allows.
#[utoipa::path(put, path = "/policy/attachments", tag = "identity", params(AttachmentName), security(("admin" = [])),
    responses((status = 204, description = "The policy is attached")))]
async fn attach_policy(
    state: State,
    admin: Admin,
    Query(AttachmentName { policy, kind, name }): Query<AttachmentName>,
) -> Result<StatusCode, ApiError> {
    change(&state, &admin, (kind, &name), IdentityChange::AttachPolicy, &policy).await?;
    Ok(StatusCode::NO_CONTENT)
}

/// Detach a policy from a user or group
///
/// A user who then has no policy stays restricted.
#[utoipa::path(delete, path = "/policy/attachments", tag = "identity", params(AttachmentName),
    security(("admin" = [])), responses((status = 204, description = "The policy was detached")))]
async fn detach_policy(
    state: State,
    admin: Admin,
    Query(AttachmentName { policy, kind, name }): Query<AttachmentName>,
) -> Result<StatusCode, ApiError> {
    change(&state, &admin, (kind, &name), IdentityChange::DetachPolicy, &policy).await?;
    Ok(StatusCode::NO_CONTENT)
}
