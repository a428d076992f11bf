//! The bearer tokens of the Iceberg catalog, and the credentials that it gives to engines.
//!
//! A bearer token is the token of an STS session with that session's secret, because presigned URLs reveal the former.

use ozone_common::env::Rng;
use ozone_rpc::login_throttle::Client;
use ring::digest::{SHA256, digest};

use super::{Authenticator, Credentials, SessionClaims, StsCaller};
use crate::error::{S3Code, S3Error, S3Result};

const PREFIX: &str = "o3.";

pub(crate) fn bearer_token(credentials: &Credentials) -> String {
    format!("{PREFIX}{}.{}.{}", credentials.access_key, credentials.secret_key, credentials.token)
}

/// Returns `None` for another issuer's token.
pub(crate) fn parse_bearer_token(text: &str) -> Option<Credentials> {
    let mut parts = text.strip_prefix(PREFIX)?.splitn(3, '.').map(str::to_owned);
    Some(Credentials { access_key: parts.next()?, secret_key: parts.next()?, token: parts.next()? })
}

impl Authenticator {
    /// Verifies credentials that the client has sent whole. The token is empty for a permanent access key.
    ///
    /// # Errors
    /// The same as for a signature with them.
    pub async fn authenticate_secret(&self, sent: Credentials, client: Client<'_>, now_ms: u64) -> S3Result<StsCaller> {
        let token = Some(sent.token.as_bytes()).filter(|token| !token.is_empty());
        let owner = self.resolve_access_key(&sent.access_key, token, now_ms).await?;
        // The time that a comparison of hashes takes reveals nothing about the secret.
        let [own, other] = [owner.secret().bytes(), sent.secret_key.as_bytes()].map(|secret| digest(&SHA256, secret));
        let verify = || match own.as_ref() == other.as_ref() {
            true => Ok(()),
            false => Err(S3Error::new(S3Code::SignatureDoesNotMatch, "the secret is wrong")),
        };
        self.throttled(client, &sent.access_key, &owner, verify).await?;
        // A bucket policy that refuses presigned URLs or old signatures is not meant for this client.
        Ok(StsCaller::new(owner, now_ms))
    }

    /// Issues credentials with the policy of `claims`, which end no later than the caller's own session. Returns them
    /// with their expiry, or `None` if that session has a policy, which they would escape.
    ///
    /// # Errors
    /// The same as [`Authenticator::create_session`].
    pub async fn narrow(
        &self,
        caller: &StsCaller,
        claims: SessionClaims,
        rng: &dyn Rng,
    ) -> S3Result<Option<(Credentials, u64)>> {
        let expires_ms = claims.expires_ms;
        let Some(parent) = caller.identity.session() else {
            return Ok(Some((self.create_session(caller, claims, rng).await?, expires_ms)));
        };
        let expires_ms = expires_ms.min(parent.claims.expires_ms);
        // The claims have a MAC of the user's secret under the parent's version of the session key.
        let claims = SessionClaims { expires_ms, policy: claims.policy, ..parent.claims.clone() };
        Ok(parent.policy.is_none().then(|| (parent.key.issue(&claims, rng), expires_ms)))
    }
}
