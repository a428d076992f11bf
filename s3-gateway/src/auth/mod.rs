//! Request authentication. The [`Authenticator`] runs before the router and is the only source of a
//! [`VerifiedIdentity`].
//!
//! The checks run in this order, and each one fails with the error code that S3 uses:
//!
//! 1. The request has exactly one signature.
//! 2. The signature is well-formed, and its region and time are valid.
//! 3. The access key exists.
//! 4. All headers that must be signed are signed.
//! 5. The limits on wrong signatures allow another attempt.
//! 6. The signature matches.

mod account;
#[cfg(test)]
mod authenticator_test;
mod bearer;
mod claim;
#[cfg(test)]
mod forgery_test;
mod form;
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
use ozone_common::keyring::KeyRing;
use ozone_iam::Policy;
use ozone_rpc::login_throttle::{Client, LoginThrottle};
use ring::digest;

pub(crate) use self::account::Account;
pub(crate) use self::bearer::{bearer_token, parse_bearer_token};
pub(crate) use self::claim::{Claim, ClaimedKey};
use self::secret_cache::{CacheEntry, Secret, SecretCache};
pub(crate) use self::secret_cache::{RolePolicy, SecretFetcher};
use self::session::Sessions;
#[cfg(test)]
pub(crate) use self::session::test_keys;
pub(crate) use self::session::{Credentials, Session, SessionClaims};
use crate::body::{CONTENT_SHA256, ChunkVerifier, HashHeader};
use crate::config::Config;
use crate::error::{S3Code, S3Error, S3Result};
use crate::route::Query;
use crate::time::iso_8601;

/// Maximum difference between a client's clock and the gateway's clock.
const SKEW_MAX_MS: u64 = 15 * 60 * 1000;
const UNSIGNED_PAYLOAD: &[u8] = b"UNSIGNED-PAYLOAD";
const UNSIGNED_CHUNKS: &[u8] = b"STREAMING-UNSIGNED-PAYLOAD-TRAILER";
static SECURITY_TOKEN: HeaderName = HeaderName::from_static("x-amz-security-token");

/// How a request is authenticated.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum AuthMethod {
    /// The request is not signed.
    Anonymous,
    /// Signature Version 4 in the `Authorization` header.
    HeaderV4,
    /// Signature Version 4 in a presigned URL.
    QueryV4,
    /// Signature Version 2 in the `Authorization` header.
    HeaderV2,
    /// Signature Version 2 in a presigned URL.
    QueryV2,
    /// A POST form whose policy is signed with Signature Version 4.
    FormV4,
    /// A POST form whose policy is signed with Signature Version 2.
    FormV2,
}

impl AuthMethod {
    /// Returns the value of the condition key `s3:authType`.
    pub const fn auth_type(self) -> Option<&'static str> {
        match self {
            Self::Anonymous => None,
            Self::HeaderV4 | Self::HeaderV2 => Some("REST-HEADER"),
            Self::QueryV4 | Self::QueryV2 => Some("REST-QUERY-STRING"),
            Self::FormV4 | Self::FormV2 => Some("POST"),
        }
    }

    /// Returns the value of the condition key `s3:signatureversion`.
    pub const fn signature_version(self) -> Option<&'static str> {
        match self {
            Self::Anonymous => None,
            Self::HeaderV4 | Self::QueryV4 | Self::FormV4 => Some("AWS4-HMAC-SHA256"),
            Self::HeaderV2 | Self::QueryV2 | Self::FormV2 => Some("AWS"),
        }
    }
}

/// The account, STS session and secret that an access key belongs to.
struct KeyOwner {
    access_key: Arc<str>,
    entry: Arc<CacheEntry>,
    session: Option<Arc<Session>>,
}

impl KeyOwner {
    fn secret(&self) -> &Secret {
        self.session.as_ref().map_or(&self.entry.secret, |session| &session.secret)
    }

    /// Fails if a URL or a form may have been signed before the user's latest suspension. Only version 4 has the time
    /// of its signature. A session has recorded the suspension itself.
    fn check_presigned(&self, signed_ms: Option<u64>) -> S3Result<()> {
        let suspended_ms = self.entry.suspended_ms;
        if self.session.is_some() || suspended_ms == 0 || signed_ms > Some(suspended_ms) {
            return Ok(());
        }
        let message = match signed_ms {
            Some(_) => "the request was presigned before its user was suspended",
            None => {
                "the request may have been presigned before its user was suspended; sign it with AWS4-HMAC-SHA256, or \
                 with a newer access key"
            }
        };
        Err(S3Error::new(S3Code::AccessDenied, message))
    }
}

/// A user whose signature was verified, or the anonymous user for an unsigned request. The fields are private to
/// `auth`, so only the [`Authenticator`] can create one for a client.
#[derive(Clone, Debug)]
pub(crate) struct VerifiedIdentity {
    /// `None` if no client has presented a key.
    access_key: Option<Arc<str>>,
    account: Arc<Account>,
    /// The user's own account, if `account` stands for her in another volume.
    home: Option<Arc<Account>>,
    session: Option<Arc<Session>>,
    auth_method: AuthMethod,
    signed_ms: Option<u64>,
}

impl VerifiedIdentity {
    fn new(key_owner: KeyOwner, auth_method: AuthMethod, signed_ms: Option<u64>) -> Self {
        Self {
            access_key: Some(key_owner.access_key),
            account: key_owner.entry.account.clone(),
            home: None,
            session: key_owner.session,
            auth_method,
            signed_ms,
        }
    }

    fn anonymous() -> Self {
        Self {
            access_key: None,
            account: Arc::new(Account::anonymous()),
            home: None,
            session: None,
            auth_method: AuthMethod::Anonymous,
            signed_ms: None,
        }
    }

    /// Returns the identity with which the gateway reads a bucket that the OM has leased to it. The KMS sees the owner.
    pub fn of_lease(lease: &ozone_client::proto::om::v1::SiteLease) -> Self {
        let mut account = Account::new(&lease.owner, false);
        account.volume = lease.bucket.as_ref().map_or("", |address| &address.volume).into();
        Self { account: Arc::new(account), ..Self::anonymous() }
    }

    /// Returns the identity for a bucket in another volume. The user's policies and tenant allow nothing there.
    pub fn in_volume(&self, volume: &str) -> Self {
        let mut account = Account::new(&self.account.user, self.account.is_admin);
        account.volume = volume.into();
        account.joins_names = self.account.joins_names;
        Self { account: Arc::new(account), home: Some(self.account.clone()), ..self.clone() }
    }

    /// Returns the policies of which only a `Deny` applies: the user's own, while she is in another volume.
    pub fn restrictions(&self) -> &[Policy] {
        self.home.as_ref().and_then(|home| home.policies.as_deref()).unwrap_or_default()
    }

    /// Returns the user's name in the OM, or an empty string for the anonymous user.
    pub fn user(&self) -> &Arc<str> {
        &self.account.user
    }

    /// Returns the ID of the permanent or temporary access key that the client presented, or an empty string.
    pub fn access_key(&self) -> &str {
        self.access_key.as_deref().unwrap_or_default()
    }

    /// Returns the user and her keys, for an audit record.
    pub fn signer(&self) -> crate::audit::Signer<'_> {
        (self.user(), self.access_key(), self.session().map_or("", |session| session.claims.access_key.as_str()))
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
    pub const fn auth_method(&self) -> AuthMethod {
        self.auth_method
    }

    /// Returns the signing time in milliseconds since the Unix epoch, if the signature includes one.
    pub const fn signed_ms(&self) -> Option<u64> {
        self.signed_ms
    }

    /// Creates an identity for tests without a signature. The user `root` is an admin, and an empty name is anonymous.
    #[cfg(test)]
    pub fn for_tests(user: &str) -> Self {
        match user {
            "" => Self::anonymous(),
            _ => Self::for_test_account(Account::new(user, user == "root")),
        }
    }

    /// Creates an identity for tests with the given account.
    #[cfg(test)]
    pub fn for_test_account(account: Account) -> Self {
        Self { account: Arc::new(account), auth_method: AuthMethod::HeaderV4, ..Self::anonymous() }
    }
}

/// The result of authenticating a request.
pub(crate) struct AuthenticatedRequest {
    /// The requester.
    pub identity: VerifiedIdentity,
    /// How the signature covers the body.
    pub hash: HashHeader,
    /// Verifies the body's chunk signatures, if the chunks are signed.
    pub verifier: Option<Box<ChunkVerifier>>,
    /// Whether the request uses a presigned URL.
    pub presigned: bool,
    /// The host that the client signed, if that is one of [`RequestHead::other_hosts`].
    pub signed_host: Option<HeaderValue>,
}

/// An authenticated caller of the Security Token Service (STS) or the Iceberg catalog, which issue credentials.
pub(crate) struct StsCaller {
    pub identity: VerifiedIdentity,
    /// What the caller's credential was verified against.
    entry: Arc<CacheEntry>,
}

impl StsCaller {
    fn new(key_owner: KeyOwner, signed_ms: u64) -> Self {
        let entry = key_owner.entry.clone();
        Self { identity: VerifiedIdentity::new(key_owner, AuthMethod::HeaderV4, Some(signed_ms)), entry }
    }
}

/// The method, URL and headers of a request.
#[derive(Clone, Copy)]
pub(crate) struct RequestHead<'a> {
    pub method: &'a Method,
    /// The path as received, without percent-decoding.
    pub path: &'a str,
    pub query: &'a Query,
    pub headers: &'a HeaderMap,
    /// The bucket named in the `Host` header, for a virtual-hosted-style request.
    pub host_bucket: Option<&'a str>,
    /// The values that the `Host` header may have had before a trusted proxy changed its port.
    pub other_hosts: &'a [HeaderValue],
    /// The client against which a wrong signature counts.
    pub client: Client<'a>,
}

/// A request's parsed but not yet verified signature.
enum ParsedSignature {
    Unsigned,
    Version4(sigv4::SignatureParams),
    Version2(sigv2::SignatureParams),
}

/// The settings that determine which signatures are acceptable.
pub(crate) struct SignatureRules {
    region: String,
    accept_any_region: bool,
    accept_sigv2_headers: bool,
}

impl SignatureRules {
    /// Copies the rules from the gateway's settings.
    pub fn from_config(config: &Config) -> Self {
        Self {
            region: config.region.clone(),
            accept_any_region: config.accept_any_region,
            accept_sigv2_headers: config.accept_sigv2_headers,
        }
    }

    fn accepts_region(&self, region: &str) -> bool {
        self.accept_any_region || region == self.region
    }
}

/// Verifies request signatures and issues temporary credentials.
pub(crate) struct Authenticator {
    secrets: SecretCache,
    sessions: Sessions,
    throttle: LoginThrottle,
    rules: SignatureRules,
}

impl Authenticator {
    /// Creates an authenticator. Secrets are cached for `secret_cache_ttl`, and session tokens are encrypted with
    /// `session_keys`.
    pub fn new(
        lookup: SecretFetcher,
        clock: Arc<dyn Clock>,
        rules: SignatureRules,
        secret_cache_ttl: Duration,
        session_keys: KeyRing,
    ) -> Self {
        let throttle = LoginThrottle::new("S3", clock.clone());
        let secrets = SecretCache::new(lookup, clock, secret_cache_ttl);
        Self { secrets, sessions: Sessions::new(session_keys), throttle, rules }
    }

    /// Returns whether a user with this name has S3 credentials.
    ///
    /// # Errors
    /// 503 if the OM is unavailable.
    pub async fn has_user(&self, user: &str) -> S3Result<bool> {
        self.secrets.exists(user).await
    }

    /// Returns the policy that limits a session to both `role` and `session_policy`, which may be empty.
    ///
    /// # Errors
    /// 503 if the OM is unavailable.
    pub async fn role_policy(&self, role: &str, session_policy: &str) -> S3Result<RolePolicy> {
        self.secrets.role_policy(role, session_policy).await
    }

    /// Returns the account of a user who has logged in with a token or a password.
    ///
    /// # Errors
    /// `AccessDenied` if the user is suspended. 503 if the OM is unavailable.
    pub async fn federated_account(&self, user: &str, groups: &[String]) -> S3Result<Arc<Account>> {
        Ok(self.secrets.get_federated(user, groups).await?.account.clone())
    }

    /// Finds the owner of an access key: in the OM, or in the security token for temporary credentials.
    ///
    /// # Errors
    /// `InvalidAccessKeyId`, `InvalidToken` or `ExpiredToken` for invalid credentials. 503 if the OM is unavailable.
    async fn resolve_access_key(&self, access_key: &str, token: Option<&[u8]>, now_ms: u64) -> S3Result<KeyOwner> {
        let Some(token) = token else {
            let entry = self.secrets.get(access_key).await?;
            return Ok(KeyOwner { access_key: access_key.into(), entry, session: None });
        };
        let session = self.sessions.decode(token)?;
        if session.access_key != access_key {
            return Err(S3Error::new(S3Code::InvalidToken, "the security token belongs to a different access key"));
        }
        let claims = &session.claims;
        if now_ms >= claims.expires_ms {
            return Err(S3Error::new(S3Code::ExpiredToken, "the security token has expired"));
        }
        let entry = if claims.federated_user.is_empty() {
            let parent = self.secrets.get_for_session(&claims.access_key).await?;
            let (user, secret) = (&parent.account.user, parent.secret.bytes());
            if !session.key.is_parent_unchanged(claims, user, secret, parent.key_origin_ms) {
                let message = "the secret key that created the security token has been revoked";
                return Err(S3Error::new(S3Code::InvalidToken, message));
            }
            parent
        } else {
            self.secrets.get_federated(&claims.federated_user, &claims.groups).await?
        };
        let ended = |cause| S3Error::new(S3Code::InvalidToken, format!("the session has ended, because {cause}"));
        if claims.suspension < entry.suspension {
            return Err(ended("its user was suspended or deleted"));
        }
        if claims.is_password_login && claims.password_changed_ms < entry.password_changed_ms {
            return Err(ended("its user's password was changed"));
        }
        Ok(KeyOwner { access_key: access_key.into(), entry, session: Some(session) })
    }

    /// Issues temporary credentials to `caller`. Temporary credentials cannot create further ones, which could outlive
    /// them or escape their session policy.
    ///
    /// # Errors
    /// `AccessDenied` if the caller uses temporary credentials. Otherwise the same as [`Authenticator::authenticate`].
    pub async fn create_session(
        &self,
        caller: &StsCaller,
        claims: SessionClaims,
        rng: &dyn Rng,
    ) -> S3Result<Credentials> {
        if caller.identity.session.is_some() {
            return Err(S3Error::new(S3Code::AccessDenied, "temporary credentials cannot be used to create a session"));
        }
        let access_key = caller.identity.access_key().to_owned();
        let claims = SessionClaims { access_key, user: caller.identity.user().to_string(), ..claims };
        let suspension = self.secrets.refresh_for(&claims).await?.suspension;
        // The session belongs to the secret that the caller has proved, even if the key has another one by now.
        let claims = SessionClaims { suspension, key_origin_ms: caller.entry.key_origin_ms, ..claims };
        self.sessions.issue(&claims, Some(&caller.entry.secret), rng)
    }

    /// Issues temporary credentials to a federated user, who was authenticated by an external identity provider.
    ///
    /// # Errors
    /// `AccessDenied` if the name has a provider's prefix, and neither the user nor a group has a policy. 503 if the
    /// OM is unavailable.
    pub async fn create_federated_session(&self, claims: &SessionClaims, rng: &dyn Rng) -> S3Result<Credentials> {
        let entry = self.secrets.refresh_for(claims).await?;
        if ozone_iam::is_federated_name(&claims.federated_user)
            && entry.account.policies.as_ref().is_none_or(Vec::is_empty)
        {
            let message =
                format!("no policy is attached to user `{}` or to any of their groups", claims.federated_user);
            return Err(S3Error::new(S3Code::AccessDenied, message));
        }
        self.sessions.issue(&SessionClaims { suspension: entry.suspension, ..claims.clone() }, None, rng)
    }

    /// Runs `login`, which verifies the password of `user`, unless too many were wrong.
    ///
    /// # Errors
    /// `TooManyRequests`, or the error of `login`, which is `AccessDenied` for a wrong password.
    pub async fn throttle_login<T>(
        &self,
        client: Client<'_>,
        user: &str,
        login: impl Future<Output = S3Result<T>>,
    ) -> S3Result<T> {
        // A connection must not stay exempt for further guesses.
        let client = Client { connection: None, ..client };
        let key = ozone_rpc::login_throttle::password_key(user);
        let attempt = self.throttle.attempt(client, key.as_bytes(), login, |error| error.code == S3Code::AccessDenied);
        attempt.await.map_err(|throttled| S3Error::new(S3Code::TooManyRequests, throttled.to_string()))?
    }

    /// Verifies the signature of a request to another service than S3, including its body.
    ///
    /// # Errors
    /// `AccessDenied` if the request is not signed. Otherwise the error code of the failed signature check.
    pub async fn authenticate_service(
        &self,
        service: &'static str,
        head: RequestHead<'_>,
        body: &[u8],
        now_ms: u64,
    ) -> S3Result<StsCaller> {
        let RequestHead { query, headers, .. } = head;
        let Some(value) = headers.get(AUTHORIZATION) else {
            return Err(S3Error::new(S3Code::AccessDenied, "the request must be signed"));
        };
        let params = sigv4::from_header(value.as_bytes(), headers, service)?;
        self.check_region(&params)?;
        check_time(&params, now_ms)?;
        let key_owner = self.resolve_access_key(&params.access_key, security_token(query, headers)?, now_ms).await?;
        sigv4::check_signed_headers(&params, headers)?;
        let key = sigv4::signing_key(key_owner.secret().bytes(), &params.day, &params.region, params.service);
        let payload = hex::encode(digest::digest(&digest::SHA256, body));
        let verify = || sigv4::verify(&params, head, payload.as_bytes(), &key);
        self.throttled(head.client, &params.access_key, &key_owner, verify).await?;
        Ok(StsCaller::new(key_owner, params.date_ms))
    }

    /// Verifies a request's signature. The body is verified later, as it is read.
    ///
    /// # Errors
    /// The error code that S3 returns for the failed check.
    pub async fn authenticate(&self, head: RequestHead<'_>, now_ms: u64) -> S3Result<AuthenticatedRequest> {
        let signature = parse_signature(head.query, head.headers, &self.rules)?;
        let token = security_token(head.query, head.headers)?;
        match signature {
            ParsedSignature::Unsigned if token.is_some() => {
                Err(S3Error::new(S3Code::InvalidToken, "a request with a security token must be signed"))
            }
            ParsedSignature::Unsigned => authenticate_anonymous(head.headers),
            ParsedSignature::Version4(params) => self.authenticate_v4(&params, head, token, now_ms).await,
            ParsedSignature::Version2(params) => self.authenticate_v2(&params, head, token, now_ms).await,
        }
    }

    async fn authenticate_v4(
        &self,
        params: &sigv4::SignatureParams,
        head: RequestHead<'_>,
        token: Option<&[u8]>,
        now_ms: u64,
    ) -> S3Result<AuthenticatedRequest> {
        let RequestHead { query, headers, .. } = head;
        self.check_region(params)?;
        check_time(params, now_ms)?;
        let payload = payload_hash(params, query, headers)?;
        let hash = HashHeader::parse(payload)?;
        let key_owner = self.resolve_access_key(&params.access_key, token, now_ms).await?;
        sigv4::check_signed_headers(params, headers)?;
        let key = key_owner.secret().signing_key(&params.day, &params.region);
        let verify = || sigv4::verify(params, head, payload, &key);
        let signed_host = self.throttled(head.client, &params.access_key, &key_owner, verify).await?.cloned();
        let verifier = hash
            .signed_chunks
            .then(|| Box::new(ChunkVerifier::new(key, &params.date, &params.scope(), &params.signature)));
        let presigned = params.expires.is_some();
        if presigned {
            key_owner.check_presigned(Some(params.date_ms))?;
        }
        let auth_method = if presigned { AuthMethod::QueryV4 } else { AuthMethod::HeaderV4 };
        Ok(AuthenticatedRequest {
            identity: VerifiedIdentity::new(key_owner, auth_method, Some(params.date_ms)),
            hash,
            verifier,
            presigned,
            signed_host,
        })
    }

    async fn authenticate_v2(
        &self,
        params: &sigv2::SignatureParams,
        head: RequestHead<'_>,
        token: Option<&[u8]>,
        now_ms: u64,
    ) -> S3Result<AuthenticatedRequest> {
        let (auth_method, signed_ms) = match params.time {
            sigv2::SignatureTime::Expires(seconds) => {
                let expires_ms = seconds.saturating_mul(1000);
                if now_ms > expires_ms {
                    return Err(S3Error::new(S3Code::AccessDenied, "request has expired")
                        .detail("Expires", iso_8601(expires_ms))
                        .detail("ServerTime", iso_8601(now_ms)));
                }
                (AuthMethod::QueryV2, None)
            }
            sigv2::SignatureTime::SignedMs(signed_ms) => {
                check_skew(signed_ms, || iso_8601(signed_ms), now_ms)?;
                (AuthMethod::HeaderV2, Some(signed_ms))
            }
        };
        // A version 2 signer does not set x-amz-content-sha256, even if it sends a trailing checksum.
        let default_hash = if head.headers.contains_key("x-amz-trailer") { UNSIGNED_CHUNKS } else { UNSIGNED_PAYLOAD };
        let hash = HashHeader::parse(head.headers.get(&CONTENT_SHA256).map_or(default_hash, HeaderValue::as_bytes))?;
        if hash.signed_chunks {
            return Err(S3Error::new(
                S3Code::InvalidRequest,
                "signed chunks require a request signed with AWS4-HMAC-SHA256",
            ));
        }
        let key_owner = self.resolve_access_key(&params.access_key, token, now_ms).await?;
        self.throttled(head.client, &params.access_key, &key_owner, || {
            sigv2::verify(params, head, key_owner.secret().bytes())
        })
        .await?;
        if auth_method == AuthMethod::QueryV2 {
            key_owner.check_presigned(None)?;
        }
        Ok(AuthenticatedRequest {
            identity: VerifiedIdentity::new(key_owner, auth_method, signed_ms),
            hash,
            verifier: None,
            presigned: auth_method == AuthMethod::QueryV2,
            signed_host: None,
        })
    }

    /// Verifies a signature of `access_key`, unless too many were wrong. Unknown keys and expired sessions never get
    /// here, so a forgotten client does not use up the limit of its host.
    async fn throttled<T>(
        &self,
        client: Client<'_>,
        access_key: &str,
        owner: &KeyOwner,
        verify: impl FnOnce() -> S3Result<T>,
    ) -> S3Result<T> {
        let is_wrong = |error: &S3Error| error.code == S3Code::SignatureDoesNotMatch;
        let attempt = self.throttle.attempt(client, access_key.as_bytes(), async { verify() }, is_wrong);
        // Load balancers and alerts would take `SlowDown`, a 503, for a fault of the gateway.
        let verified =
            attempt.await.map_err(|throttled| S3Error::new(S3Code::TooManyRequests, throttled.to_string()))??;
        if let Some(connection) = client.connection {
            connection.set_authenticated();
        }
        if owner.entry.due_key.is_some() {
            // Boxed, to keep the rarely used state out of every request's future.
            Box::pin(self.secrets.report_use(&owner.entry)).await;
        }
        Ok(verified)
    }

    fn check_region(&self, params: &sigv4::SignatureParams) -> S3Result<()> {
        if self.rules.accepts_region(&params.region) {
            return Ok(());
        }
        let region: String = params.region.chars().take(64).collect();
        let reason = format!("the region '{region}' is wrong; expecting '{}'", self.rules.region);
        let error = match params.expires {
            None => S3Error::new(
                S3Code::AuthorizationHeaderMalformed,
                format!("the authorization header is malformed; {reason}"),
            ),
            Some(_) => S3Error::new(
                S3Code::AuthorizationQueryParametersError,
                format!("error parsing X-Amz-Credential; {reason}"),
            ),
        };
        Err(error.detail("Region", self.rules.region.as_str()))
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
fn authenticate_anonymous(headers: &HeaderMap) -> S3Result<AuthenticatedRequest> {
    let hash = HashHeader::parse(headers.get(&CONTENT_SHA256).map_or(UNSIGNED_PAYLOAD, HeaderValue::as_bytes))?;
    if hash.signed_chunks {
        return Err(S3Error::new(S3Code::AccessDenied, "signed chunks require a signed request"));
    }
    Ok(AuthenticatedRequest {
        identity: VerifiedIdentity::anonymous(),
        hash,
        verifier: None,
        presigned: false,
        signed_host: None,
    })
}

fn parse_signature(query: &Query, headers: &HeaderMap, rules: &SignatureRules) -> S3Result<ParsedSignature> {
    let version_4 = query.has("X-Amz-Algorithm") || query.has("X-Amz-Signature") || query.has("X-Amz-Credential");
    let version_2 = query.has("AWSAccessKeyId") || query.has("Signature");
    let mut authorizations = headers.get_all(AUTHORIZATION).iter();
    match (authorizations.next(), authorizations.next(), version_4, version_2) {
        (Some(value), None, false, false) if rules.accept_sigv2_headers && value.as_bytes().starts_with(b"AWS ") => {
            sigv2::from_header(value.as_bytes(), headers).map(ParsedSignature::Version2)
        }
        (Some(value), None, false, false) => {
            sigv4::from_header(value.as_bytes(), headers, "s3").map(ParsedSignature::Version4)
        }
        (None, None, true, false) => sigv4::from_query(query).map(ParsedSignature::Version4),
        (None, None, false, true) => sigv2::from_query(query).map(ParsedSignature::Version2),
        (None, None, false, false) => Ok(ParsedSignature::Unsigned),
        _ => Err(multiple_mechanisms_error()),
    }
}

fn multiple_mechanisms_error() -> S3Error {
    S3Error::new(
        S3Code::InvalidArgument,
        "only one auth mechanism allowed; only the X-Amz-Algorithm query parameter, Signature query string parameter or the \
         Authorization header should be specified",
    )
}

/// Checks the time of a header-signed request. `signed_text` formats that time for the error.
fn check_skew(signed_ms: u64, signed_text: impl FnOnce() -> String, now_ms: u64) -> S3Result<()> {
    if signed_ms.abs_diff(now_ms) <= SKEW_MAX_MS {
        return Ok(());
    }
    let message = "the difference between the request time and the current time is too large";
    Err(S3Error::new(S3Code::RequestTimeTooSkewed, message)
        .detail("RequestTime", signed_text())
        .detail("ServerTime", iso_8601(now_ms))
        .detail("MaxAllowedSkewMilliseconds", SKEW_MAX_MS.to_string()))
}

fn check_time(params: &sigv4::SignatureParams, now_ms: u64) -> S3Result<()> {
    let Some(expires) = params.expires else { return check_skew(params.date_ms, || params.date.clone(), now_ms) };
    if params.date_ms > now_ms + SKEW_MAX_MS {
        return Err(
            S3Error::new(S3Code::AccessDenied, "request is not valid yet").detail("ServerTime", iso_8601(now_ms))
        );
    }
    let end_ms = params.date_ms + expires * 1000;
    if now_ms > end_ms {
        return Err(S3Error::new(S3Code::AccessDenied, "request has expired")
            .detail("X-Amz-Expires", expires.to_string())
            .detail("Expires", iso_8601(end_ms))
            .detail("ServerTime", iso_8601(now_ms)));
    }
    Ok(())
}

/// Returns the value of `x-amz-content-sha256`, which is optional in a presigned URL.
fn payload_hash<'a>(params: &sigv4::SignatureParams, query: &'a Query, headers: &'a HeaderMap) -> S3Result<&'a [u8]> {
    match (headers.get(&CONTENT_SHA256), params.expires) {
        (Some(value), _) => Ok(value.as_bytes()),
        (None, Some(_)) => Ok(query.bytes("X-Amz-Content-Sha256").unwrap_or(UNSIGNED_PAYLOAD)),
        (None, None) => {
            Err(S3Error::new(S3Code::InvalidRequest, "missing required header for this request: x-amz-content-sha256"))
        }
    }
}
