//! Request authentication. The [`Authenticator`] runs before the router and is the only source of a
//! [`VerifiedIdentity`].
//!
//! The checks run in this order, and each one fails with the error code that S3 uses:
//!
//! 1. The request has exactly one signature.
//! 2. The signature is well-formed, and its region and time are valid.
//! 3. The access key exists.
//! 4. All headers that must be signed are signed.
//! 5. The signature matches.

mod account;
#[cfg(test)]
mod forgery_test;
mod form;
#[cfg(test)]
mod gate_test;
mod secret_cache;
mod session;
mod sigv2;
mod sigv4;
#[cfg(test)]
pub(crate) mod test_signer;

use std::sync::Arc;
use std::time::Duration;

use http::header::AUTHORIZATION;
use http::{HeaderMap, HeaderName, HeaderValue, Method};
use ozone_common::env::{Clock, Rng};
use ozone_iam::Policy;
use ring::digest;

pub(crate) use self::account::Account;
pub(crate) use self::secret_cache::Lookup;
use self::secret_cache::{Secret, SecretCache};
use self::session::Sessions;
pub(crate) use self::session::{Credentials, Session, Terms};
pub(crate) use self::sigv2::is_own_parameter;
use crate::body::{CONTENT_SHA256, ChunkSigner, HashHeader};
use crate::error::{S3Code, S3Error, S3Result};
use crate::route::Query;
use crate::time::iso_8601;

/// Maximum difference between a client's clock and the gateway's clock.
const SKEW_MAX_MS: u64 = 15 * 60 * 1000;
const UNSIGNED: &[u8] = b"UNSIGNED-PAYLOAD";
static SECURITY_TOKEN: HeaderName = HeaderName::from_static("x-amz-security-token");

/// How a request is authenticated.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Means {
    /// The request is not signed.
    Nothing,
    /// Signature Version 4 in the `Authorization` header.
    Header,
    /// Signature Version 4 in a presigned URL.
    Url,
    /// Signature Version 2 in a presigned URL.
    Url2,
    /// A POST form whose policy is signed with Signature Version 4.
    Form,
    /// A POST form whose policy is signed with Signature Version 2.
    Form2,
}

impl Means {
    /// Returns the value of the condition key `s3:authType`.
    pub const fn auth_type(self) -> Option<&'static str> {
        match self {
            Self::Nothing => None,
            Self::Header => Some("REST-HEADER"),
            Self::Url | Self::Url2 => Some("REST-QUERY-STRING"),
            Self::Form | Self::Form2 => Some("POST"),
        }
    }

    /// Returns the value of the condition key `s3:signatureversion`.
    pub const fn signature_version(self) -> Option<&'static str> {
        match self {
            Self::Nothing => None,
            Self::Header | Self::Url | Self::Form => Some("AWS4-HMAC-SHA256"),
            Self::Url2 | Self::Form2 => Some("AWS"),
        }
    }
}

/// The account, STS session and secret that an access key belongs to.
struct Holder {
    account: Arc<Account>,
    session: Option<Arc<Session>>,
    secret: Arc<Secret>,
}

/// A user whose signature was verified, or the anonymous user for an unsigned request. The fields are private to
/// `auth`, so only the [`Authenticator`] can create one.
#[derive(Clone, Debug)]
pub(crate) struct Verified {
    account: Arc<Account>,
    session: Option<Arc<Session>>,
    means: Means,
    signed_ms: Option<u64>,
}

impl Verified {
    fn new(holder: Holder, means: Means, signed_ms: Option<u64>) -> Self {
        let Holder { account, session, .. } = holder;
        Self { account, session, means, signed_ms }
    }

    fn nobody() -> Self {
        Self { account: Arc::new(Account::nobody()), session: None, means: Means::Nothing, signed_ms: None }
    }

    /// Returns the user's name in the OM, or an empty string for the anonymous user.
    pub fn user(&self) -> &Arc<str> {
        &self.account.user
    }

    /// Returns the user's account, which holds their volume and permissions.
    pub fn account(&self) -> &Account {
        &self.account
    }

    /// Returns the STS session if the request uses temporary credentials.
    pub fn session(&self) -> Option<&Session> {
        self.session.as_deref()
    }

    /// Returns the session policy, which restricts the permissions of temporary credentials.
    pub fn session_policy(&self) -> Option<&Policy> {
        self.session()?.policy.as_ref()
    }

    /// Returns how the request was authenticated.
    pub const fn means(&self) -> Means {
        self.means
    }

    /// Returns the signing time in milliseconds since the Unix epoch, if the signature includes one.
    pub const fn signed_ms(&self) -> Option<u64> {
        self.signed_ms
    }

    /// Creates an identity for tests without a signature. The user `root` is an admin, and an empty name is anonymous.
    #[cfg(test)]
    pub fn for_tests(user: &str) -> Self {
        match user {
            "" => Self::nobody(),
            _ => Self::of_tests(Account::new(user, user == "root")),
        }
    }

    /// Creates an identity for tests with the given account.
    #[cfg(test)]
    pub fn of_tests(account: Account) -> Self {
        Self { account: Arc::new(account), session: None, means: Means::Header, signed_ms: None }
    }
}

/// The result of authenticating a request.
pub(crate) struct Passed {
    /// The requester.
    pub identity: Verified,
    /// How the signature covers the body.
    pub hash: HashHeader,
    /// Verifies the body's chunk signatures, if the chunks are signed.
    pub signer: Option<Box<ChunkSigner>>,
    /// Whether the request uses a presigned URL.
    pub presigned: bool,
}

/// An authenticated caller of the Security Token Service (STS).
pub(crate) struct Caller {
    pub identity: Verified,
    access_key: String,
}

/// The method, URL and headers of a request.
#[derive(Clone, Copy)]
pub(crate) struct Head<'a> {
    pub method: &'a Method,
    /// The path as received, without percent-decoding.
    pub path: &'a str,
    pub query: &'a Query,
    pub headers: &'a HeaderMap,
    /// The bucket named in the `Host` header, for a virtual-hosted-style request.
    pub host_bucket: Option<&'a str>,
}

/// A request's parsed but not yet verified signature.
enum Mechanism {
    Nothing,
    Version4(sigv4::Claimed),
    Version2(sigv2::Claimed),
}

/// Verifies request signatures and issues temporary credentials.
pub(crate) struct Gate {
    secrets: SecretCache,
    sessions: Sessions,
    region: String,
}

impl Gate {
    /// Creates an authenticator for requests signed for `region`. Secrets are cached for `secret_ttl`, and session
    /// tokens are encrypted with `session_key`.
    pub fn new(
        lookup: Lookup,
        clock: Arc<dyn Clock>,
        region: String,
        secret_cache_ttl: Duration,
        session_key: [u8; 32],
    ) -> Self {
        let secrets = SecretCache::new(lookup, clock, secret_cache_ttl);
        Self { secrets, sessions: Sessions::new(session_key), region }
    }

    /// Returns whether a user with this name has S3 credentials.
    ///
    /// # Errors
    /// 503 if the OM is unavailable.
    pub async fn has_user(&self, user: &str) -> S3Result<bool> {
        match self.secrets.get(user).await {
            Ok(_) => Ok(true),
            Err(error) if error.code == S3Code::InvalidAccessKeyId => Ok(false),
            Err(error) => Err(error),
        }
    }

    /// Finds the owner of an access key: in the OM, or in the security token for temporary credentials.
    ///
    /// # Errors
    /// `InvalidAccessKeyId`, `InvalidToken` or `ExpiredToken` for invalid credentials. 503 if the OM is unavailable.
    async fn holder(&self, access_key: &str, token: Option<&[u8]>, now_ms: u64) -> S3Result<Holder> {
        let Some(token) = token else {
            let known = self.secrets.get(access_key).await?;
            return Ok(Holder { account: known.account.clone(), session: None, secret: known.secret.clone() });
        };
        let session = self.sessions.open(token)?;
        if session.access_key != access_key {
            return Err(S3Error::new(S3Code::InvalidToken, "the security token belongs to a different access key"));
        }
        let terms = &session.terms;
        if now_ms >= terms.expires_ms {
            return Err(S3Error::new(S3Code::ExpiredToken, "the security token has expired"));
        }
        let known = if terms.federated.is_empty() {
            let known = self.secrets.get(&terms.access_key).await?;
            if self.sessions.proof(&known.secret) != terms.proof {
                let message = "the secret key that created the security token has been revoked";
                return Err(S3Error::new(S3Code::InvalidToken, message));
            }
            known
        } else {
            self.secrets.get_federated(&terms.federated, &terms.groups).await?
        };
        Ok(Holder { account: known.account.clone(), secret: session.secret.clone(), session: Some(session) })
    }

    /// Issues temporary credentials to `caller`. Temporary credentials cannot create further ones, which could outlive
    /// them or escape their session policy.
    ///
    /// # Errors
    /// `AccessDenied` if the caller uses temporary credentials. Otherwise the same as [`Authenticator::authenticate`].
    pub async fn begin_session(&self, caller: &Caller, terms: Terms, rng: &dyn Rng) -> S3Result<Credentials> {
        if caller.identity.session.is_some() {
            return Err(S3Error::new(S3Code::AccessDenied, "temporary credentials cannot be used to create a session"));
        }
        let known = self.secrets.get(&caller.access_key).await?;
        let terms = Terms { access_key: caller.access_key.clone(), proof: self.sessions.proof(&known.secret), ..terms };
        Ok(self.sessions.begin(&terms, rng))
    }

    /// Issues temporary credentials to a federated user, who was authenticated by an external identity provider.
    ///
    /// # Errors
    /// `AccessDenied` if neither the user nor any of their groups has a policy. 503 if the OM is unavailable.
    pub async fn begin_federated_session(&self, terms: &Terms, rng: &dyn Rng) -> S3Result<Credentials> {
        let known = self.secrets.get_federated(&terms.federated, &terms.groups).await?;
        if known.account.policies.as_ref().is_none_or(Vec::is_empty) {
            let message = format!("no policy is attached to user `{}` or to any of their groups", terms.federated);
            return Err(S3Error::new(S3Code::AccessDenied, message));
        }
        Ok(self.sessions.begin(terms, rng))
    }

    /// Verifies the signature of an STS request, including its body.
    ///
    /// # Errors
    /// `AccessDenied` if the request is not signed. Otherwise the error code of the failed signature check.
    pub async fn pass_sts(&self, head: Head<'_>, body: &[u8], now_ms: u64) -> S3Result<Caller> {
        let Head { method, path, query, headers, .. } = head;
        let Some(value) = headers.get(AUTHORIZATION) else {
            return Err(S3Error::new(S3Code::AccessDenied, "the request must be signed"));
        };
        let claimed = sigv4::from_header(value.as_bytes(), headers, "sts")?;
        self.check_region(&claimed)?;
        check_time(&claimed, now_ms)?;
        let holder = self.holder(&claimed.access_key, security_token(query, headers)?, now_ms).await?;
        sigv4::check_signed_headers(&claimed, headers)?;
        let key = sigv4::signing_key(holder.secret.bytes(), &claimed.day, &self.region, claimed.service);
        let payload = hex::encode(digest::digest(&digest::SHA256, body));
        let payload = payload.as_bytes();
        sigv4::verify(&claimed, &sigv4::Signable { method: method.as_str(), path, query, headers, payload }, &key)?;
        let identity = Verified::new(holder, Means::Header, Some(claimed.date_ms));
        Ok(Caller { access_key: claimed.access_key, identity })
    }

    /// Verifies a request's signature. The body is verified later, as it is read.
    ///
    /// # Errors
    /// The error code that S3 returns for the failed check.
    pub async fn pass(&self, head: Head<'_>, now_ms: u64) -> S3Result<Passed> {
        let mechanism = mechanism(head.query, head.headers)?;
        let token = security_token(head.query, head.headers)?;
        match mechanism {
            Mechanism::Nothing if token.is_some() => {
                Err(S3Error::new(S3Code::InvalidToken, "a request with a security token must be signed"))
            }
            Mechanism::Nothing => pass_nobody(head.headers),
            Mechanism::Version4(claimed) => self.pass_v4(&claimed, head, token, now_ms).await,
            Mechanism::Version2(claimed) => self.pass_v2(&claimed, head, token, now_ms).await,
        }
    }

    async fn pass_v4(
        &self,
        claimed: &sigv4::Claimed,
        head: Head<'_>,
        token: Option<&[u8]>,
        now_ms: u64,
    ) -> S3Result<Passed> {
        let Head { method, path, query, headers, .. } = head;
        self.check_region(claimed)?;
        check_time(claimed, now_ms)?;
        let payload = payload(claimed, query, headers)?;
        let hash = HashHeader::parse(payload)?;
        let holder = self.holder(&claimed.access_key, token, now_ms).await?;
        sigv4::check_signed_headers(claimed, headers)?;
        let key = holder.secret.signing_key(&claimed.day, &self.region);
        sigv4::verify(claimed, &sigv4::Signable { method: method.as_str(), path, query, headers, payload }, &key)?;
        let signer = hash
            .signed_chunks
            .then(|| Box::new(ChunkSigner::new(key, &claimed.date, &claimed.scope(), &claimed.signature)));
        let presigned = claimed.expires.is_some();
        let means = if presigned { Means::Url } else { Means::Header };
        Ok(Passed { identity: Verified::new(holder, means, Some(claimed.date_ms)), hash, signer, presigned })
    }

    async fn pass_v2(
        &self,
        claimed: &sigv2::Claimed,
        head: Head<'_>,
        token: Option<&[u8]>,
        now_ms: u64,
    ) -> S3Result<Passed> {
        let Head { method, path, query, headers, host_bucket } = head;
        if now_ms > claimed.expires_ms() {
            return Err(S3Error::new(S3Code::AccessDenied, "request has expired")
                .detail("Expires", iso_8601(claimed.expires_ms()))
                .detail("ServerTime", iso_8601(now_ms)));
        }
        let hash = HashHeader::parse(headers.get(&CONTENT_SHA256).map_or(UNSIGNED, HeaderValue::as_bytes))?;
        if hash.signed_chunks {
            return Err(S3Error::new(
                S3Code::InvalidRequest,
                "signed chunks require a request signed with AWS4-HMAC-SHA256",
            ));
        }
        let holder = self.holder(&claimed.access_key, token, now_ms).await?;
        let request = sigv2::Signable { method: method.as_str(), host_bucket, path, query, headers };
        sigv2::verify(claimed, &request, holder.secret.bytes())?;
        Ok(Passed { identity: Verified::new(holder, Means::Url2, None), hash, signer: None, presigned: true })
    }

    fn check_region(&self, claimed: &sigv4::Claimed) -> S3Result<()> {
        if claimed.region == self.region {
            return Ok(());
        }
        let region: String = claimed.region.chars().take(64).collect();
        let why = format!("the region '{region}' is wrong; expecting '{}'", self.region);
        let error = match claimed.expires {
            None => S3Error::new(
                S3Code::AuthorizationHeaderMalformed,
                format!("the authorization header is malformed; {why}"),
            ),
            Some(_) => S3Error::new(
                S3Code::AuthorizationQueryParametersError,
                format!("error parsing X-Amz-Credential; {why}"),
            ),
        };
        Err(error.detail("Region", self.region.as_str()))
    }
}

/// Returns the request's security token, from the header or the query string.
fn security_token<'a>(query: &'a Query, headers: &'a HeaderMap) -> S3Result<Option<&'a [u8]>> {
    let in_header = headers.get_all(&SECURITY_TOKEN).iter().map(HeaderValue::as_bytes);
    let in_url = query.pairs().filter(|(name, _)| name.eq_ignore_ascii_case(SECURITY_TOKEN.as_str().as_bytes()));
    let mut tokens = in_header.chain(in_url.map(|(_, value)| value));
    match (tokens.next(), tokens.next()) {
        (token, None) => Ok(token),
        (_, Some(_)) => Err(S3Error::new(S3Code::InvalidToken, "the request has more than one security token")),
    }
}

/// Accepts an unsigned request as anonymous; policies and ACLs then decide whether it is allowed. Rejects signed
/// chunks, because there is no request signature to verify them against.
fn pass_nobody(headers: &HeaderMap) -> S3Result<Passed> {
    let hash = HashHeader::parse(headers.get(&CONTENT_SHA256).map_or(UNSIGNED, HeaderValue::as_bytes))?;
    if hash.signed_chunks {
        return Err(S3Error::new(S3Code::AccessDenied, "signed chunks require a signed request"));
    }
    Ok(Passed { identity: Verified::nobody(), hash, signer: None, presigned: false })
}

fn mechanism(query: &Query, headers: &HeaderMap) -> S3Result<Mechanism> {
    let version_4 = query.has("X-Amz-Algorithm") || query.has("X-Amz-Signature") || query.has("X-Amz-Credential");
    let version_2 = query.has("AWSAccessKeyId") || query.has("Signature");
    let mut authorizations = headers.get_all(AUTHORIZATION).iter();
    match (authorizations.next(), authorizations.next(), version_4, version_2) {
        (Some(value), None, false, false) => {
            sigv4::from_header(value.as_bytes(), headers, "s3").map(Mechanism::Version4)
        }
        (None, None, true, false) => sigv4::from_query(query).map(Mechanism::Version4),
        (None, None, false, true) => sigv2::from_query(query).map(Mechanism::Version2),
        (None, None, false, false) => Ok(Mechanism::Nothing),
        _ => Err(one_mechanism()),
    }
}

fn one_mechanism() -> S3Error {
    S3Error::new(
        S3Code::InvalidArgument,
        "only one auth mechanism allowed; only the X-Amz-Algorithm query parameter, Signature query string parameter or the \
         Authorization header should be specified",
    )
}

fn check_time(claimed: &sigv4::Claimed, now_ms: u64) -> S3Result<()> {
    let Some(expires) = claimed.expires else {
        if claimed.date_ms.abs_diff(now_ms) <= SKEW_MAX_MS {
            return Ok(());
        }
        let message = "the difference between the request time and the current time is too large";
        return Err(S3Error::new(S3Code::RequestTimeTooSkewed, message)
            .detail("RequestTime", claimed.date.as_str())
            .detail("ServerTime", iso_8601(now_ms))
            .detail("MaxAllowedSkewMilliseconds", SKEW_MAX_MS.to_string()));
    };
    if claimed.date_ms > now_ms + SKEW_MAX_MS {
        return Err(
            S3Error::new(S3Code::AccessDenied, "request is not valid yet").detail("ServerTime", iso_8601(now_ms))
        );
    }
    let end_ms = claimed.date_ms + expires * 1000;
    if now_ms > end_ms {
        return Err(S3Error::new(S3Code::AccessDenied, "request has expired")
            .detail("X-Amz-Expires", expires.to_string())
            .detail("Expires", iso_8601(end_ms))
            .detail("ServerTime", iso_8601(now_ms)));
    }
    Ok(())
}

/// Returns the value of `x-amz-content-sha256`, which is optional in a presigned URL.
fn payload<'a>(claimed: &sigv4::Claimed, query: &'a Query, headers: &'a HeaderMap) -> S3Result<&'a [u8]> {
    match (headers.get(&CONTENT_SHA256), claimed.expires) {
        (Some(value), _) => Ok(value.as_bytes()),
        (None, Some(_)) => Ok(query.bytes("X-Amz-Content-Sha256").unwrap_or(UNSIGNED)),
        (None, None) => {
            Err(S3Error::new(S3Code::InvalidRequest, "missing required header for this request: x-amz-content-sha256"))
        }
    }
}
