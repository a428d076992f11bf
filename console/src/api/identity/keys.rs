//! Creates, expires and deletes access keys. The OM lets users manage their own keys, and admins anyone's.

use http::StatusCode;
use ozone_client::proto::om::v1 as om;
use serde::{Deserialize, Serialize};
use utoipa::{IntoParams, ToSchema};
use utoipa_axum::router::OpenApiRouter;
use utoipa_axum::routes;

use super::{locks_out, users};
use crate::auth::Caller;
use crate::error::ApiError;
use crate::extract::{Json, Query};
use crate::state::State;
use crate::time::Time;

pub(super) fn routes() -> OpenApiRouter<State> {
    OpenApiRouter::default().routes(routes!(create_access_key, update_access_key, delete_access_key))
}

/// A new access key. The API never returns its secret again.
#[derive(Serialize, ToSchema)]
#[serde(rename_all = "camelCase")]
pub(super) struct NewAccessKey {
    user: String,
    access_key: String,
    secret_key: String,
}

impl From<om::Secret> for NewAccessKey {
    fn from(om::Secret { user, access_key, secret_key, .. }: om::Secret) -> Self {
        Self { user, access_key, secret_key }
    }
}

/// The owner and the expiry of a new access key.
#[derive(Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
struct AccessKeyOwner {
    #[schema(min_length = 1, example = "bob")]
    user: String,
    /// By default, the key does not expire.
    expires: Option<Time>,
}

/// Create an access key
///
/// Adds a key with a random name. A user has at most 10 such keys. A session, or a key that expires, cannot create
/// keys.
#[utoipa::path(post, path = "/access-keys", tag = "identity", request_body = AccessKeyOwner,
    responses((status = 201, description = "The access key with its secret", body = NewAccessKey)))]
async fn create_access_key(
    state: State,
    caller: Caller,
    Json(AccessKeyOwner { user, expires }): Json<AccessKeyOwner>,
) -> Result<(StatusCode, Json<NewAccessKey>), ApiError> {
    let client = &state.client;
    let context = caller.context();
    let secret = match expires {
        None => client.get_secret(&context, om::GetSecret { user, create: true, another: true }).await?,
        Some(Time(expires_ms)) => {
            client.create_expiring_key(&context, om::CreateExpiringKey { user, expires_ms }).await?
        }
    };
    Ok((StatusCode::CREATED, Json(secret.into())))
}

#[derive(Deserialize, IntoParams)]
#[serde(rename_all = "camelCase")]
#[into_params(parameter_in = Query)]
struct AccessKeyName {
    /// The key's owner.
    #[param(min_length = 1, example = "bob")]
    user: String,
    /// The access key.
    #[param(min_length = 1, example = "OZ4N7QW2XK5BHT3RCM6A")]
    access_key: String,
}

/// When an access key expires.
#[derive(Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
struct AccessKeyExpiry {
    /// A time in the future, or null for never.
    // This makes the field required, so that an empty object does not remove the expiry.
    #[serde(deserialize_with = "Option::deserialize")]
    #[schema(required = true, example = "2099-01-31T12:00:00.000Z")]
    expires: Option<Time>,
}

/// Change when an access key expires
///
/// Its STS sessions outlast it. A caller must keep a key that does not expire. A root credential cannot expire.
#[utoipa::path(patch, path = "/access-keys", tag = "identity", params(AccessKeyName), request_body = AccessKeyExpiry,
    responses((status = 204, description = "The key has the new expiry")))]
async fn update_access_key(
    state: State,
    caller: Caller,
    Query(AccessKeyName { user, access_key }): Query<AccessKeyName>,
    Json(AccessKeyExpiry { expires }): Json<AccessKeyExpiry>,
) -> Result<StatusCode, ApiError> {
    // The OM would take the start of 1970 for no expiry.
    let expires_ms = expires.map_or(0, |Time(ms)| ms.max(1));
    state.client.set_key_expiry(&caller.context(), om::SetKeyExpiry { user, access_key, expires_ms }).await?;
    Ok(StatusCode::NO_CONTENT)
}

/// Delete an access key
///
/// Also ends the sessions that the key created. A caller must keep a key that does not expire.
#[utoipa::path(delete, path = "/access-keys", tag = "identity", params(AccessKeyName),
    responses((status = 204, description = "The key was deleted")))]
async fn delete_access_key(
    state: State,
    caller: Caller,
    Query(AccessKeyName { user, access_key }): Query<AccessKeyName>,
) -> Result<StatusCode, ApiError> {
    let keys = users::fetch(&state, &caller, &user).await?.access_keys;
    // This also rejects an empty name, for which the OM would revoke all keys.
    if !keys.iter().any(|key| key.access_key == access_key) {
        return Err(ApiError::not_found(format!("user `{user}` has no such access key")));
    }
    if user == caller.user && !keys.iter().any(|key| key.access_key != access_key && key.expires_ms == 0) {
        return Err(locks_out(
            "this is your last access key that does not expire; create another one before you delete it",
        ));
    }
    state.client.revoke_secret(&caller.context(), om::RevokeSecret { user, access_key }).await?;
    Ok(StatusCode::NO_CONTENT)
}
