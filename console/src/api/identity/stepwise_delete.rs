//! Deletes a user at an OM of release 0.1.1, which cannot do so in one call. An interrupted deletion can be repeated.

use ozone_client::proto::om::v1::{self as om, IdentityChange, TenantRole, TenantUserChange};
use ozone_common::Error;
use ozone_iam::is_federated_name;

use super::{IdentityKind, change, tenants, unless_gone};
use crate::auth::Caller;
use crate::state::State;

/// Revokes all of a user's credentials, and removes its permissions. The caller must be an admin.
pub(super) async fn delete(state: &State, caller: &Caller, info: &om::UserInfo) -> Result<(), Error> {
    let user = info.name.as_str();
    // ORDER: a login can create a key, and a key can obtain a token. Permissions go last, because a user without
    // policies may do more than one with them.
    if !is_federated_name(user) || !info.access_keys.is_empty() {
        cancel_tokens(state, caller, user).await?;
        let request = om::RevokeSecret { user: user.to_owned(), access_key: String::new() };
        unless_gone(state.client.revoke_secret(&caller.context(), request).await)?;
        cancel_tokens(state, caller, user).await?;
    }
    if let Some((tenant, name)) = user.split_once('$').filter(|_| info.role() != TenantRole::NoTenant) {
        return unless_gone(tenants::change_user(state, caller, tenant, name, TenantUserChange::RevokeUser).await);
    }
    for group in &info.groups {
        unless_gone(change(state, caller, (IdentityKind::Group, group), IdentityChange::RemoveUser, user).await)?;
    }
    for policy in &info.policies {
        unless_gone(change(state, caller, (IdentityKind::User, user), IdentityChange::DetachPolicy, policy).await)?;
    }
    Ok(())
}

/// Cancels all of a user's delegation tokens.
pub(super) async fn cancel_tokens(state: &State, caller: &Caller, user: &str) -> Result<(), Error> {
    let request = om::CancelUserTokens { user: user.to_owned() };
    while state.client.cancel_user_tokens(&caller.context(), request.clone()).await?.truncated {}
    Ok(())
}
