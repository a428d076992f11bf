//! Groups and their members. A group exists while it has a member or a policy.

use http::StatusCode;
use ozone_client::proto::om::v1::{self as om, IdentityChange};
use serde::{Deserialize, Serialize};
use utoipa::{IntoParams, ToSchema};
use utoipa_axum::router::OpenApiRouter;
use utoipa_axum::routes;

use super::{IdentityKind, NamePrefix, change, unless_gone};
use crate::auth::Admin;
use crate::error::ApiError;
use crate::extract::{Json, Query};
use crate::page::{Page, Paging};
use crate::state::State;

/// LIMIT: groups per call to the OM, which returns each with up to 5,000 members.
pub(super) const GROUPS_PER_CALL_MAX: u32 = 50;

pub(super) fn routes() -> OpenApiRouter<State> {
    OpenApiRouter::default()
        .routes(routes!(list_groups))
        .routes(routes!(get_group, delete_group))
        .routes(routes!(resume_group))
        .routes(routes!(add_group_member, remove_group_member))
}

/// A group in a list.
#[derive(Serialize, ToSchema)]
#[serde(rename_all = "camelCase")]
struct UserGroupSummary {
    name: String,
    /// The number of members that the OM stores.
    member_count: u32,
    policies: Vec<String>,
}

/// A group.
#[derive(Serialize, ToSchema)]
struct UserGroup {
    name: String,
    /// The members that the OM stores. `om.groups`, the operating system and identity providers can add others.
    members: Vec<String>,
    policies: Vec<String>,
}

/// List groups
///
/// Returns the groups that have a member or a policy in the OM, at most 50 per page.
#[utoipa::path(get, path = "/groups", tag = "identity", params(NamePrefix, Paging), security(("admin" = [])),
    responses((status = 200, description = "One page of groups", body = Page<UserGroupSummary>)))]
async fn list_groups(
    state: State,
    admin: Admin,
    Query(filter): Query<NamePrefix>,
    Query(paging): Query<Paging>,
) -> Result<Json<Page<UserGroupSummary>>, ApiError> {
    let prefix = filter.prefix.unwrap_or_default();
    let start_after = paging.after.unwrap_or_default();
    let limit = paging.limit.min(GROUPS_PER_CALL_MAX);
    let request = om::ListIdentities { groups: true, prefix, start_after, limit, of_directory: false };
    let page = state.client.list_identities(&admin.context(), request).await?;
    let next = page.identities.last().filter(|_| page.truncated).map(|last| last.name.clone());
    let summarize = |om::Identity { name, others, policies, .. }| UserGroupSummary {
        name,
        member_count: others.len() as u32,
        policies,
    };
    Ok(Json(Page { items: page.identities.into_iter().map(summarize).collect(), next }))
}

#[derive(Deserialize, IntoParams)]
#[into_params(parameter_in = Query)]
struct GroupName {
    /// The group's name.
    #[param(min_length = 1, example = "analysts")]
    name: String,
}

async fn fetch(state: &State, admin: &Admin, name: String) -> Result<UserGroup, ApiError> {
    let request = om::ListIdentities { groups: true, prefix: name.clone(), limit: 1, ..Default::default() };
    let first = state.client.list_identities(&admin.context(), request).await?.identities.pop();
    let om::Identity { others: mut members, policies, .. } =
        first.filter(|group| group.name == name).unwrap_or_default();
    members.sort_unstable();
    Ok(UserGroup { name, members, policies })
}

/// Describe a group
///
/// A name that the OM does not know has empty lists, because a group from another source needs no record.
#[utoipa::path(get, path = "/group", tag = "identity", params(GroupName), security(("admin" = [])),
    responses((status = 200, description = "The group", body = UserGroup)))]
async fn get_group(state: State, admin: Admin, Query(query): Query<GroupName>) -> Result<Json<UserGroup>, ApiError> {
    Ok(Json(fetch(&state, &admin, query.name).await?))
}

/// Delete a group
///
/// Removes the members and detaches the policies. An interrupted deletion can be repeated.
#[utoipa::path(delete, path = "/group", tag = "identity", params(GroupName), security(("admin" = [])),
    responses((status = 204, description = "The group has no members and no policies")))]
async fn delete_group(state: State, admin: Admin, Query(query): Query<GroupName>) -> Result<StatusCode, ApiError> {
    let UserGroup { name, members, policies } = fetch(&state, &admin, query.name).await?;
    // ORDER: with the policies detached first, a member would briefly keep an `Allow` without its `Deny`.
    for member in &members {
        unless_gone(change(&state, &admin, (IdentityKind::Group, &name), IdentityChange::RemoveUser, member).await)?;
    }
    for policy in &policies {
        unless_gone(change(&state, &admin, (IdentityKind::Group, &name), IdentityChange::DetachPolicy, policy).await)?;
    }
    Ok(StatusCode::NO_CONTENT)
}

/// Resume a deleted group
///
/// Lets the group have members again. They get all that files and rules give to that name.
#[utoipa::path(post, path = "/group/resume", tag = "identity", params(GroupName), security(("admin" = [])),
    responses((status = 204, description = "The group can have members")))]
async fn resume_group(state: State, admin: Admin, Query(query): Query<GroupName>) -> Result<StatusCode, ApiError> {
    change(&state, &admin, (IdentityKind::Group, &query.name), IdentityChange::ResumeGroup, "").await?;
    Ok(StatusCode::NO_CONTENT)
}

#[derive(Deserialize, IntoParams)]
#[into_params(parameter_in = Query)]
struct Membership {
    /// The group's name.
    #[param(min_length = 1, example = "analysts")]
    group: String,
    /// The user's name.
    #[param(min_length = 1, example = "bob")]
    user: String,
}

/// Add a user to a group
///
/// This creates the group if it does not exist. A user has at most 10 groups. Fails with `DELETE_CONFLICT` if the
/// group was deleted, until it is resumed.
#[utoipa::path(put, path = "/group/members", tag = "identity", params(Membership), security(("admin" = [])),
    responses((status = 204, description = "The user is a member")))]
async fn add_group_member(state: State, admin: Admin, Query(query): Query<Membership>) -> Result<StatusCode, ApiError> {
    change(&state, &admin, (IdentityKind::Group, &query.group), IdentityChange::AddUser, &query.user).await?;
    Ok(StatusCode::NO_CONTENT)
}

/// Remove a user from a group
///
/// A group that then has no members and no policies no longer exists.
#[utoipa::path(delete, path = "/group/members", tag = "identity", params(Membership), security(("admin" = [])),
    responses((status = 204, description = "The user was removed")))]
async fn remove_group_member(
    state: State,
    admin: Admin,
    Query(query): Query<Membership>,
) -> Result<StatusCode, ApiError> {
    change(&state, &admin, (IdentityKind::Group, &query.group), IdentityChange::RemoveUser, &query.user).await?;
    Ok(StatusCode::NO_CONTENT)
}
