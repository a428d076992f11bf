//! Logging in and out, with an access key, a password or OpenID Connect.

use axum::Extension;
use axum::response::{IntoResponse, Response};
use http::header::SET_COOKIE;
use http::{HeaderMap, StatusCode};
use ozone_common::telemetry::Outcome;
use ozone_common::{Error, ErrorCode};
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;
use utoipa_axum::router::OpenApiRouter;
use utoipa_axum::routes;

use crate::auth::oidc::Provider;
use crate::auth::sessions::{TokenCheck, cookie_name, set_cookie};
use crate::auth::{self, Caller, Credential};
use crate::error::ApiError;
use crate::extract::Json;
use crate::origin::Origin;
use crate::state::State;
use crate::time::Time;

pub(crate) fn routes() -> OpenApiRouter<State> {
    OpenApiRouter::default().routes(routes!(get_session))
}

/// Returns the operations that work without a verified credential.
pub(crate) fn public_routes() -> OpenApiRouter<State> {
    OpenApiRouter::default()
        .routes(routes!(log_in, log_out))
        .routes(routes!(log_in_with_password))
        .routes(routes!(get_login_options))
        .routes(routes!(start_oidc_login))
        .routes(routes!(finish_oidc_login))
}

/// The authenticated user.
#[derive(Serialize, ToSchema)]
#[serde(rename_all = "camelCase")]
struct Session {
    /// The user's name.
    user: String,
    /// Whether the user is in `om.admins`, and no session policy restricts the credential.
    is_admin: bool,
    /// Whether the user is an admin of a tenant.
    is_tenant_admin: bool,
    /// The user's groups.
    groups: Vec<String>,
    /// The volume that holds the user's S3 buckets.
    s3_volume: String,
    /// The access key with which the user authenticated.
    access_key: String,
    /// Whether the credential is an STS session, as it is after a login with a password or OpenID Connect.
    is_temporary: bool,
    /// When the credential expires, if it does.
    #[schema(required = true)]
    expires: Option<Time>,
    /// The console's version.
    version: String,
}

impl From<Caller> for Session {
    fn from(caller: Caller) -> Self {
        Self {
            access_key: caller.credential.access_key.clone(),
            is_temporary: caller.credential.session_token.is_some(),
            user: caller.user,
            is_admin: caller.is_admin,
            is_tenant_admin: caller.is_tenant_admin,
            groups: caller.groups,
            s3_volume: caller.s3_volume,
            expires: caller.expires_ms.map(Time),
            version: ozone_rpc::version().to_owned(),
        }
    }
}

/// A new browser session. The response also sets its cookie.
#[derive(Serialize, ToSchema)]
#[serde(rename_all = "camelCase")]
struct Login {
    /// The value of the header `x-csrf-token` in the session's requests. No other operation returns it.
    csrf_token: String,
    session: Session,
}

/// An S3 credential.
#[derive(Deserialize, ToSchema)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
struct LoginRequest {
    /// The access key.
    #[schema(example = "alice")]
    access_key: String,
    /// The key's secret.
    #[schema(format = Password)]
    secret_key: String,
    /// The token of an STS session.
    session_token: Option<String>,
}

/// A user's name and password in the LDAP directory.
#[derive(Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
struct PasswordRequest {
    /// The user's name.
    #[schema(example = "alice")]
    user: String,
    /// The password.
    #[schema(format = Password)]
    password: String,
}

/// What the login page needs to know.
#[derive(Serialize, ToSchema)]
struct LoginOptions {
    /// Whether users can log in with OpenID Connect.
    oidc: bool,
    /// Whether users can log in with the password of an LDAP directory. False while the OM is unreachable.
    password: bool,
    /// The console's version.
    version: String,
}

/// A login with OpenID Connect that has been started.
#[derive(Serialize, ToSchema)]
struct OidcStart {
    /// The provider's page to open. The provider then sends the browser to `/login/callback`.
    url: String,
    /// The secret with which to finish the login.
    flow: String,
}

/// The provider's answer to a login.
#[derive(Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
struct OidcFinish {
    /// The secret that the start of the login returned.
    flow: String,
    /// The query parameter `state` of the callback.
    state: String,
    /// The query parameter `code` of the callback.
    code: String,
}

/// Describe the caller
#[utoipa::path(
    get, path = "/session", tag = "session", responses((status = 200, description = "The caller.", body = Session)),
)]
async fn get_session(caller: Caller) -> Json<Session> {
    Json(caller.into())
}

/// Log in with an access key
///
/// Starts a browser session. Scripts need none: they send the access key and its secret with HTTP Basic.
#[utoipa::path(
    post, path = "/session", tag = "session", security(()), request_body = LoginRequest,
    responses((status = 200, description = "The new session.", body = Login)),
)]
async fn log_in(
    state: State,
    Extension(origin): Extension<Origin>,
    headers: HeaderMap,
    Json(request): Json<LoginRequest>,
) -> Result<Response, ApiError> {
    origin.require_same_origin(&state.config, &headers)?;
    start_session(&state, &origin, Credential::new(request.access_key, request.secret_key, request.session_token)).await
}

/// Log in with a password
///
/// Starts a browser session for a user of the cluster's LDAP directory.
#[utoipa::path(
    post, path = "/session/password", tag = "session", security(()), request_body = PasswordRequest,
    responses((status = 200, description = "The new session.", body = Login)),
)]
async fn log_in_with_password(
    state: State,
    Extension(origin): Extension<Origin>,
    headers: HeaderMap,
    Json(request): Json<PasswordRequest>,
) -> Result<Response, ApiError> {
    origin.require_same_origin(&state.config, &headers)?;
    start_session(&state, &origin, auth::password::exchange(&state, &origin, request.user, request.password).await?)
        .await
}

async fn start_session(state: &State, origin: &Origin, credential: Credential) -> Result<Response, ApiError> {
    let (caller, login) = auth::log_in(state, origin, credential).await?;
    let access_key = &caller.credential.access_key;
    auth::audit(origin, (&caller.user, access_key, &login.origin_key), "LOGIN", access_key, Outcome::Success);
    let secrets = state.auth.sessions.start(caller.credential.clone(), login);
    let cookie = set_cookie(cookie_name(&state.config, origin), Some(secrets.cookie));
    Ok(([(SET_COOKIE, cookie)], Json(Login { csrf_token: secrets.token, session: caller.into() })).into_response())
}

/// Log out
///
/// Ends the browser session whose cookie and CSRF token the request has. This works while the cluster is down.
#[utoipa::path(
    delete, path = "/session", tag = "session", responses((status = 204, description = "The session has ended.")),
)]
async fn log_out(state: State, Extension(origin): Extension<Origin>, headers: HeaderMap) -> Result<Response, ApiError> {
    origin.require_same_origin(&state.config, &headers)?;
    let name = cookie_name(&state.config, &origin);
    let session = state.auth.sessions.find(&name, &headers, TokenCheck::Change)?;
    state.auth.sessions.end(session.key);
    let access_key = &session.credential.access_key;
    let signer = (&*session.login.user, access_key.as_str(), &*session.login.origin_key);
    auth::audit(&origin, signer, "LOGOUT", access_key, Outcome::Success);
    Ok((StatusCode::NO_CONTENT, [(SET_COOKIE, set_cookie(name, None))]).into_response())
}

/// List the ways to log in
#[utoipa::path(
    get, path = "/session/options", tag = "session", security(()),
    responses((status = 200, description = "The ways to log in.", body = LoginOptions)),
)]
async fn get_login_options(state: State, Extension(origin): Extension<Origin>) -> Json<LoginOptions> {
    let password = auth::password::is_offered(&state, &origin).await;
    Json(LoginOptions { oidc: state.auth.provider.is_some(), password, version: ozone_rpc::version().to_owned() })
}

fn provider(state: &State) -> Result<&Provider, ApiError> {
    state.auth.provider.as_ref().ok_or_else(|| ApiError::not_found("no identity provider is set in `console.oidc`"))
}

/// Start a login with OpenID Connect
#[utoipa::path(
    post, path = "/session/oidc/start", tag = "session", security(()),
    responses((status = 200, description = "Where to send the browser.", body = OidcStart)),
)]
async fn start_oidc_login(
    state: State,
    Extension(origin): Extension<Origin>,
    headers: HeaderMap,
) -> Result<Json<OidcStart>, ApiError> {
    origin.require_same_origin(&state.config, &headers)?;
    let (url, flow) = provider(&state)?.start(&origin.console_url(&state.config)).await?;
    Ok(Json(OidcStart { url, flow }))
}

/// Finish a login with OpenID Connect
///
/// Starts a browser session, unless no policy is attached to the user or to one of the user's groups.
#[utoipa::path(
    post, path = "/session/oidc/finish", tag = "session", security(()), request_body = OidcFinish,
    responses((status = 200, description = "The new session.", body = Login)),
)]
async fn finish_oidc_login(
    state: State,
    Extension(origin): Extension<Origin>,
    headers: HeaderMap,
    Json(request): Json<OidcFinish>,
) -> Result<Response, ApiError> {
    origin.require_same_origin(&state.config, &headers)?;
    let provider = provider(&state)?;
    let url = origin.console_url(&state.config);
    let exchange = async {
        let outcome = provider.finish(&state.config, &url, &request.flow, &request.state, &request.code).await;
        outcome.inspect_err(|error| {
            let code = if error.status.is_client_error() { ErrorCode::Unauthenticated } else { ErrorCode::Unavailable };
            let error = Error::new(code, error.message.clone());
            auth::audit(&origin, ("", "", ""), "LOGIN", &state.config.oidc.issuer, Outcome::Failure(&error));
        })
    };
    // No access key contains a space, so a chosen `flow` cannot affect the limit of a key.
    let key = format!("oidc {}", request.flow);
    let credential = auth::throttled(&state, &origin, &key, exchange).await?;
    start_session(&state, &origin, credential).await
}
