//! Tenants and their users. The OM lets a tenant's admins manage its users.

use http::StatusCode;
use ozone_client::proto::om::v1::{self as om, TenantRole, TenantUserChange};
use ozone_common::{Error, ErrorCode};
use serde::{Deserialize, Serialize};
use utoipa::{IntoParams, ToSchema};
use utoipa_axum::router::OpenApiRouter;
use utoipa_axum::routes;

use super::keys::NewAccessKey;
use super::{NamePrefix, locks_out, unless_gone};
use crate::auth::{Admin, Caller};
use crate::error::ApiError;
use crate::extract::{Json, Path, Query};
use crate::page::{Page, Paging};
use crate::state::State;
use crate::time::Time;

pub(super) fn routes() -> OpenApiRouter<State> {
    OpenApiRouter::default()
        .routes(routes!(list_tenants, create_tenant))
        .routes(routes!(delete_tenant))
        .routes(routes!(list_tenant_users, add_tenant_user, set_tenant_role, remove_tenant_user))
}

/// A user's role in a tenant. An `ADMIN` manages its users and has an owner's permissions on all its buckets. A
/// `DELEGATED_ADMIN` also appoints admins.
#[derive(Clone, Copy, Deserialize, Serialize, ToSchema)]
#[serde(rename_all = "SCREAMING_SNAKE_CASE")]
pub(super) enum RoleInTenant {
    User,
    Admin,
    DelegatedAdmin,
}

impl RoleInTenant {
    pub fn of(role: TenantRole) -> Option<Self> {
        match role {
            TenantRole::NoTenant => None,
            TenantRole::TenantUser => Some(Self::User),
            TenantRole::TenantAdmin => Some(Self::Admin),
            TenantRole::TenantDelegatedAdmin => Some(Self::DelegatedAdmin),
        }
    }
}

/// A tenant, with the figures of its volume.
#[derive(Serialize, ToSchema)]
struct Tenant {
    name: String,
    created: Time,
    buckets: u64,
    /// The space that its buckets use, after replication.
    used: u64,
    /// The volume's space quota, if it has one.
    quota: Option<u64>,
}

impl From<om::VolumeInfo> for Tenant {
    fn from(volume: om::VolumeInfo) -> Self {
        let created = Time(volume.created_ms);
        let quota = Some(volume.quota_bytes).filter(|quota| *quota != 0);
        Self { name: volume.name, created, buckets: volume.bucket_count, used: volume.used_bytes, quota }
    }
}

/// List tenants
///
/// Each request searches up to 1,000 volumes, so a page can be empty although more follow.
#[utoipa::path(get, path = "/tenants", tag = "identity", params(Paging), security(("admin" = [])),
    responses((status = 200, description = "One page of tenants", body = Page<Tenant>)))]
async fn list_tenants(
    state: State,
    admin: Admin,
    Query(paging): Query<Paging>,
) -> Result<Json<Page<Tenant>>, ApiError> {
    let request = om::ListVolumes { start_after: paging.after.unwrap_or_default(), ..Default::default() };
    let page = state.client.list_volumes(&admin.context(), request).await?;
    let mut next = page.volumes.last().filter(|_| page.truncated).map(|last| last.name.clone());
    let mut items: Vec<Tenant> = page.volumes.into_iter().filter(|volume| volume.tenant).map(Tenant::from).collect();
    if items.len() > paging.limit as usize {
        items.truncate(paging.limit as usize);
        next = items.last().map(|last| last.name.clone());
    }
    Ok(Json(Page { items, next }))
}

/// A tenant to create.
#[derive(Deserialize, ToSchema)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
struct NewTenant {
    /// The name of the tenant and of its volume.
    #[schema(min_length = 3, max_length = 63, example = "acme")]
    name: String,
    /// If the volume exists, give it and its buckets to the tenant.
    use_existing_volume: Option<bool>,
}

/// Create a tenant
///
/// Also creates the volume of the same name, which holds the S3 buckets of the tenant's users.
#[utoipa::path(post, path = "/tenants", tag = "identity", request_body = NewTenant, security(("admin" = [])),
    responses((status = 201, description = "The tenant", body = Tenant)))]
async fn create_tenant(
    state: State,
    admin: Admin,
    Json(NewTenant { name, use_existing_volume }): Json<NewTenant>,
) -> Result<(StatusCode, Json<Tenant>), ApiError> {
    let create = om::CreateVolume { volume: name.clone(), tenant: true, ..Default::default() };
    let volume = match state.client.create_volume(&admin.context(), create).await {
        Err(error) if error.code == ErrorCode::VolumeAlreadyExists && use_existing_volume == Some(true) => {
            let update = om::UpdateVolume { volume: name, tenant: Some(true), ..Default::default() };
            state.client.update_volume(&admin.context(), update).await?
        }
        created => created?,
    };
    Ok((StatusCode::CREATED, Json(volume.into())))
}

#[derive(Deserialize, IntoParams)]
#[into_params(parameter_in = Path)]
struct TenantPath {
    /// The tenant's name.
    #[param(example = "acme")]
    tenant: String,
}

async fn require_tenant(state: &State, caller: &Caller, tenant: &str) -> Result<(), Error> {
    match state.client.info_volume(&caller.context(), om::InfoVolume { volume: tenant.to_owned() }).await {
        Ok(volume) if volume.tenant => Ok(()),
        Err(error) if error.code != ErrorCode::VolumeNotFound => Err(error),
        _ => Err(Error::new(ErrorCode::TenantNotFound, format!("tenant `{tenant}` does not exist"))),
    }
}

/// Delete a tenant
///
/// The tenant must have no users. Its volume and buckets remain.
#[utoipa::path(delete, path = "/tenants/{tenant}", tag = "identity", params(TenantPath), security(("admin" = [])),
    responses((status = 204, description = "The tenant was deleted")))]
async fn delete_tenant(state: State, admin: Admin, Path(path): Path<TenantPath>) -> Result<StatusCode, ApiError> {
    require_tenant(&state, &admin, &path.tenant).await?;
    let update = om::UpdateVolume { volume: path.tenant, tenant: Some(false), ..Default::default() };
    state.client.update_volume(&admin.context(), update).await?;
    Ok(StatusCode::NO_CONTENT)
}

/// A user of a tenant.
#[derive(Serialize, ToSchema)]
#[serde(rename_all = "camelCase")]
struct TenantUser {
    /// The name within the tenant.
    user: String,
    /// `TENANT$USER`, which is the user's name elsewhere and her first access key.
    access_id: String,
    role: RoleInTenant,
}

/// List the users of a tenant
///
/// For admins and the tenant's admins.
#[utoipa::path(get, path = "/tenants/{tenant}/users", tag = "identity", params(TenantPath, NamePrefix, Paging),
    responses((status = 200, description = "One page of users", body = Page<TenantUser>)))]
async fn list_tenant_users(
    state: State,
    caller: Caller,
    Path(TenantPath { tenant }): Path<TenantPath>,
    Query(filter): Query<NamePrefix>,
    Query(paging): Query<Paging>,
) -> Result<Json<Page<TenantUser>>, ApiError> {
    let prefix = format!("{tenant}${}", filter.prefix.unwrap_or_default());
    let start_after = paging.after.unwrap_or_default();
    let request = om::ListIdentities { prefix, start_after, limit: paging.limit, ..Default::default() };
    let page = state.client.list_identities(&caller.context(), request).await?;
    if page.identities.is_empty() && caller.is_admin {
        require_tenant(&state, &caller, &tenant).await?;
    }
    let next = page.identities.last().filter(|_| page.truncated).map(|last| last.name.clone());
    let to_user = |identity: om::Identity| {
        let role = RoleInTenant::of(identity.role())?;
        let user = identity.name.split_once('$')?.1.to_owned();
        Some(TenantUser { user, access_id: identity.name, role })
    };
    Ok(Json(Page { items: page.identities.into_iter().filter_map(to_user).collect(), next }))
}

async fn change_user(
    state: &State,
    caller: &Caller,
    tenant: &str,
    user: &str,
    change: TenantUserChange,
) -> Result<om::Secret, Error> {
    let tenant = tenant.to_owned();
    let user = user.to_owned();
    let request = om::ChangeTenantUser { tenant, user, change: change.into(), secret_key: String::new() };
    state.client.change_tenant_user(&caller.context(), request).await
}

/// A user to add to a tenant.
#[derive(Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
struct NewTenantUser {
    /// The name within the tenant.
    #[schema(min_length = 1, example = "bob")]
    user: String,
}

/// Add a user to a tenant
///
/// Creates the access key `TENANT$USER`. For admins and the tenant's admins. Fails with `DELETE_CONFLICT` if the user
/// was removed or another tenant has the name, until an admin resumes the user `TENANT$USER`.
#[utoipa::path(post, path = "/tenants/{tenant}/users", tag = "identity", params(TenantPath),
    request_body = NewTenantUser,
    responses((status = 201, description = "The access key with its secret", body = NewAccessKey)))]
async fn add_tenant_user(
    state: State,
    caller: Caller,
    Path(TenantPath { tenant }): Path<TenantPath>,
    Json(NewTenantUser { user }): Json<NewTenantUser>,
) -> Result<(StatusCode, Json<NewAccessKey>), ApiError> {
    let secret = change_user(&state, &caller, &tenant, &user, TenantUserChange::AssignUser).await?;
    Ok((StatusCode::CREATED, Json(secret.into())))
}

#[derive(Deserialize, IntoParams)]
#[into_params(parameter_in = Query)]
struct TenantUserName {
    /// The name within the tenant.
    #[param(min_length = 1, example = "bob")]
    user: String,
}

/// Fails if the caller's own rights in the tenant come from `user`. The user `bob` has those of `TENANT$bob`.
fn require_other(caller: &Caller, tenant: &str, user: &str) -> Result<(), ApiError> {
    match !caller.is_admin && (caller.user == user || caller.user == format!("{tenant}${user}")) {
        true => Err(locks_out("you cannot change or remove your own role in the tenant; ask another admin")),
        false => Ok(()),
    }
}

/// The new role of a tenant's user.
#[derive(Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
struct TenantRoleChange {
    role: RoleInTenant,
}

/// Change the role of a tenant's user
///
/// For admins and the tenant's delegated admins, who cannot change their own role.
#[utoipa::path(put, path = "/tenants/{tenant}/users", tag = "identity", params(TenantPath, TenantUserName),
    request_body = TenantRoleChange, responses((status = 204, description = "The user has the role")))]
async fn set_tenant_role(
    state: State,
    caller: Caller,
    Path(TenantPath { tenant }): Path<TenantPath>,
    Query(TenantUserName { user }): Query<TenantUserName>,
    Json(TenantRoleChange { role }): Json<TenantRoleChange>,
) -> Result<StatusCode, ApiError> {
    require_other(&caller, &tenant, &user)?;
    let change = match role {
        RoleInTenant::User => TenantUserChange::RevokeAdmin,
        RoleInTenant::Admin => TenantUserChange::AssignAdmin,
        RoleInTenant::DelegatedAdmin => TenantUserChange::AssignDelegatedAdmin,
    };
    change_user(&state, &caller, &tenant, &user, change).await?;
    Ok(StatusCode::NO_CONTENT)
}

/// Remove a user from a tenant
///
/// Revokes the user's credentials, groups and policies, and keeps her buckets. For admins and the tenant's admins.
#[utoipa::path(delete, path = "/tenants/{tenant}/users", tag = "identity", params(TenantPath, TenantUserName),
    responses((status = 204, description = "The user was removed")))]
async fn remove_tenant_user(
    state: State,
    caller: Caller,
    Path(TenantPath { tenant }): Path<TenantPath>,
    Query(TenantUserName { user }): Query<TenantUserName>,
) -> Result<StatusCode, ApiError> {
    require_other(&caller, &tenant, &user)?;
    if format!("{tenant}${user}") == caller.user {
        return Err(locks_out("you cannot remove yourself from your tenant; ask another admin"));
    }
    let revoked = change_user(&state, &caller, &tenant, &user, TenantUserChange::RevokeUser).await;
    if caller.is_admin {
        unless_gone(revoked)?;
    } else {
        revoked?;
    }
    Ok(StatusCode::NO_CONTENT)
}
