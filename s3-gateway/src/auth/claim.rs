//! Finds the tenant of a request whose signature is not verified: a CORS preflight, or a request that failed.
//!
//! The result selects only a bucket's CORS rules and its access log. It never authorizes anything. Only the
//! credential is parsed, so that a request with a malformed scope or signature stays out of the logs of other tenants.

use std::sync::Arc;

use ozone_common::limits::USER_LENGTH_MAX;

use super::{Authenticator, RequestHead, sigv2, sigv4};

/// The credential that a request names.
#[derive(Default)]
pub(crate) struct ClaimedKey<'a> {
    access_key: Option<&'a str>,
    token: Option<&'a [u8]>,
}

impl<'a> ClaimedKey<'a> {
    /// Finds the credential among the names and values of query parameters, headers or form fields.
    pub fn find(fields: impl Iterator<Item = (&'a [u8], &'a [u8])>) -> Self {
        let without_scope = |credential: &'a str| credential.split('/').next();
        let mut found = Self::default();
        for (name, value) in fields {
            let is = |wanted: &str| name.eq_ignore_ascii_case(wanted.as_bytes());
            let text = str::from_utf8(value).ok();
            if is("x-amz-security-token") {
                found.token = Some(value);
            } else if is("x-amz-credential") {
                found.access_key = text.and_then(without_scope);
            } else if is("awsaccesskeyid") {
                found.access_key = text;
            } else if is("authorization") {
                found.access_key = text.and_then(|text| match sigv4::header_fields(text) {
                    Some(fields) => without_scope(fields.flatten().find(|(name, _)| *name == "Credential")?.1),
                    None => Some(sigv2::header_fields(text)?.0),
                });
            }
        }
        found
    }

    /// Finds the credential that a request names in its URL or its headers.
    pub fn of_request(head: RequestHead<'a>) -> Self {
        let headers = head.headers.iter().map(|(name, value)| (name.as_str().as_bytes(), value.as_bytes()));
        Self::find(head.query.pairs().chain(headers))
    }

    /// Returns the access key's ID, or an empty string if there is none or it is too long to be one.
    pub fn id(&self) -> &'a str {
        self.access_key.filter(|id| id.len() <= USER_LENGTH_MAX).unwrap_or_default()
    }
}

/// What is known about the credential of a POST form, a preflight, or a request that failed to authenticate.
#[derive(Default)]
pub(crate) struct Claim {
    /// The volume of the user who owns the credential.
    pub volume: Option<Arc<str>>,
    pub access_key: String,
    /// The user whose signature of a form was verified.
    pub user: Option<Arc<str>>,
    /// The key that started that user's session, or empty.
    pub origin_key: String,
}

impl Authenticator {
    /// Returns the volume of the user who owns a credential, or `None` if there is no such user.
    pub async fn claimed_volume(&self, claimed: ClaimedKey<'_>) -> Option<Arc<str>> {
        // No session has expired at time 0. A page must be able to read the error `ExpiredToken`.
        match self.resolve_access_key(claimed.access_key?, claimed.token, 0).await {
            Ok(owner) => Some(owner.entry.account.volume.clone()),
            Err(error) => {
                tracing::debug!(%error, "failed to find the tenant of an unverified request");
                None
            }
        }
    }
}
