//! The authenticated user of a request, as handlers see it.

use std::ops::Deref;
use std::sync::Arc;
use std::time::Duration;

use axum::extract::FromRequestParts;
use http::request::Parts;
use ozone_client::CallContext;

use crate::error::ApiError;

/// A user's S3 credential.
#[derive(Clone)]
pub(crate) struct Credential {
    pub access_key: String,
    pub secret_key: String,
    /// The token of an STS session.
    pub session_token: Option<String>,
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
    pub(super) context: CallContext,
    pub(super) timeout: Duration,
}

impl Caller {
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
        match caller.is_admin {
            true => Ok(Self(caller)),
            false => Err(ApiError::forbidden(format!("user `{}` is not an admin", caller.user))),
        }
    }
}
