//! The authenticated user of a request, as handlers see it.

use std::ops::Deref;
use std::sync::Arc;
use std::time::Duration;

use axum::extract::{FromRequestParts, MatchedPath};
use http::request::Parts;
use ozone_client::CallContext;
use ozone_client::proto::om::v1::{Login, TenantRole};
use ozone_common::name::S3_VOLUME;
use ozone_common::telemetry::Outcome;
use ozone_common::{Error, ErrorCode};

use crate::error::ApiError;
use crate::origin::Origin;
use crate::state::State;

/// A user's S3 credential.
#[derive(Clone)]
pub(crate) struct Credential {
    pub access_key: String,
    pub secret_key: String,
    /// The token of an STS session.
    pub session_token: Option<String>,
}

impl Credential {
    pub fn new(access_key: String, secret_key: String, session_token: Option<String>) -> Self {
        Self { access_key, secret_key, session_token: session_token.filter(|token| !token.is_empty()) }
    }
}

/// The authenticated user of a request.
#[derive(Clone)]
pub(crate) struct Caller {
    pub user: String,
    pub is_admin: bool,
    /// All of the user's groups.
    pub groups: Vec<String>,
    /// The volume that holds the user's S3 buckets: the tenant's volume, or `s3v`.
    pub s3_volume: String,
    /// Whether the access key belongs to an admin of its tenant.
    pub is_tenant_admin: bool,
    /// The credential with which the user logged in, which also signs share links.
    pub credential: Arc<Credential>,
    /// When the credential expires, in milliseconds since the Unix epoch.
    pub expires_ms: Option<u64>,
    /// The URL at which the user reaches an S3 gateway, without a final `/`.
    pub s3_endpoint: String,
    context: CallContext,
    timeout: Duration,
}

impl Caller {
    /// Describes the user whose `credential` the OM has verified.
    pub(super) fn new(state: &State, origin: &Origin, credential: Arc<Credential>, login: &Login) -> Self {
        let timeout = state.config.request_timeout.duration();
        let mut context = super::context(origin, Some(login.user.as_str().into()), timeout)
            .with_access_key(&credential.access_key)
            .with_origin_key(&login.origin_key)
            .with_credential_origin(&login.credential_origin);
        // A key that expires has the limits of a session, so that it cannot create a credential that outlives it.
        if credential.session_token.is_some() || login.expires_ms != 0 {
            context = context.with_session(&login.asserted_groups, Some(&login.session_policy));
        }
        Self {
            user: login.user.clone(),
            is_admin: login.admin,
            groups: login.groups.clone(),
            s3_volume: if login.tenant.is_empty() { S3_VOLUME.to_owned() } else { login.tenant.clone() },
            is_tenant_admin: matches!(login.role(), TenantRole::TenantAdmin | TenantRole::TenantDelegatedAdmin),
            credential,
            expires_ms: Some(login.expires_ms).filter(|time| *time != 0),
            s3_endpoint: origin.s3_endpoint(&state.config),
            context,
            timeout,
        }
    }

    /// Returns the context for calls as this user. Its deadline is `console.request_timeout` from now.
    pub fn context(&self) -> CallContext {
        self.context.renewed(self.timeout)
    }
}

/// A caller who is an admin.
pub(crate) struct Admin(Caller);

impl Deref for Admin {
    type Target = Caller;

    fn deref(&self) -> &Caller {
        &self.0
    }
}

impl<S: Send + Sync> FromRequestParts<S> for Caller {
    type Rejection = ApiError;

    async fn from_request_parts(parts: &mut Parts, _: &S) -> Result<Self, ApiError> {
        parts.extensions.get().cloned().ok_or_else(|| ApiError::unauthenticated("the request has no credentials"))
    }
}

impl<S: Send + Sync> FromRequestParts<S> for Admin {
    type Rejection = ApiError;

    async fn from_request_parts(parts: &mut Parts, state: &S) -> Result<Self, ApiError> {
        let caller = Caller::from_request_parts(parts, state).await?;
        if caller.is_admin {
            return Ok(Self(caller));
        }
        let error = Error::new(ErrorCode::PermissionDenied, format!("user `{}` is not an admin", caller.user));
        if let (Some(origin), Some(route)) = (parts.extensions.get::<Origin>(), parts.extensions.get::<MatchedPath>()) {
            let resource = format!("{} {}", parts.method, route.as_str());
            super::audit(
                origin,
                (&caller.user, &caller.credential.access_key, &caller.context.origin().unwrap_or_default().origin_key),
                "ADMIN_REQUEST",
                &resource,
                Outcome::Failure(&error),
            );
        }
        Err(error.into())
    }
}
