//! Caches the secrets and accounts that the OM returns for access keys, for one second by default.
//!
//! The cache holds at most [`ENTRIES_MAX`] entries and never serves an entry older than the TTL, so a revoked secret
//! stops working within the TTL. In the second half of an entry's TTL, one request refreshes the entry while other
//! requests continue to use it. Unknown access keys are not cached, so a new secret works immediately.

use std::collections::HashMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use futures::future::BoxFuture;
use ozone_client::proto::om::v1::{self as om, LookupSecret};
use ozone_common::env::Clock;
use ozone_common::{Error, ErrorCode};
use parking_lot::Mutex;
use ring::hmac;

use super::account::Account;
use super::session::SessionClaims;
use super::sigv4::signing_key;
use crate::error::{S3Code, S3Error, S3Result};

/// The OM's response to the lookup of a role.
pub(crate) enum RolePolicy {
    Found(String),
    Missing,
    /// The OM runs release 0.3.0, which has no roles.
    Unsupported,
}

// LIMIT: maximum number of cached secrets.
const ENTRIES_MAX: usize = 10_000;
// LIMIT: maximum length of an access key in a request, in bytes.
const ACCESS_KEY_MAX: usize = 256;

/// Prefix of the cache keys of federated users, who have no secret. An access key cannot start with it.
const FEDERATED_PREFIX: char = '\0';

/// A function that fetches the secret of an access key from the OM.
pub(crate) type SecretFetcher =
    Box<dyn Fn(LookupSecret) -> BoxFuture<'static, Result<om::Secret, Error>> + Send + Sync>;

/// A secret key, and the signing key most recently derived from it.
pub(super) struct Secret {
    text: String,
    /// The day and region of the latest signing key, and that key.
    cached_signing_key: Mutex<Option<(String, String, hmac::Key)>>,
}

impl Secret {
    pub fn new(text: String) -> Self {
        Self { text, cached_signing_key: Mutex::default() }
    }

    /// Returns the raw secret, for signature schemes that do not derive a daily signing key.
    pub fn bytes(&self) -> &[u8] {
        self.text.as_bytes()
    }

    /// Returns the signing key for a day and region. Only the latest key is cached, because consecutive requests almost
    /// always use the same day and region.
    pub fn signing_key(&self, day: &str, region: &str) -> hmac::Key {
        let mut cached = self.cached_signing_key.lock();
        match &*cached {
            Some((cached_day, cached_region, key)) if cached_day == day && cached_region == region => key.clone(),
            _ => {
                let key = signing_key(self.bytes(), day, region, "s3");
                *cached = Some((day.to_owned(), region.to_owned(), key.clone()));
                key
            }
        }
    }
}

/// The OM's response for one access key or federated user.
pub(super) struct CacheEntry {
    pub account: Arc<Account>,
    pub secret: Arc<Secret>,
    /// The access key, if the OM has asked to be told of its next use.
    pub due_key: Option<String>,
    /// This and the next three fields are as in [`om::Secret`].
    pub suspension: u64,
    pub suspended_ms: u64,
    pub key_origin_ms: u64,
    pub password_changed_ms: u64,
    /// Whether the key has expired, so that the entry serves only its sessions.
    is_expired: bool,
    is_reported: AtomicBool,
    fetched_at: Duration,
    refreshing: AtomicBool,
}

/// A bounded cache of secrets and accounts, keyed by access key.
pub(super) struct SecretCache {
    lookup: SecretFetcher,
    clock: Arc<dyn Clock>,
    ttl: Duration,
    entries: Mutex<HashMap<String, Arc<CacheEntry>>>,
}

impl SecretCache {
    pub fn new(lookup: SecretFetcher, clock: Arc<dyn Clock>, ttl: Duration) -> Self {
        Self { lookup, clock, ttl, entries: Mutex::default() }
    }

    /// Returns the secret and account of an access key.
    ///
    /// # Errors
    /// `InvalidAccessKeyId` if the access key does not exist, and `AccessDenied` if it has expired or its user is
    /// suspended. 503 if the OM is unavailable.
    pub async fn get(&self, access_key: &str) -> S3Result<Arc<CacheEntry>> {
        self.get_key(access_key, false).await
    }

    /// Like [`Self::get`], but also returns a key that has expired, because its sessions outlast that.
    pub async fn get_for_session(&self, access_key: &str) -> S3Result<Arc<CacheEntry>> {
        self.get_key(access_key, true).await
    }

    async fn get_key(&self, access_key: &str, is_for_session: bool) -> S3Result<Arc<CacheEntry>> {
        if access_key.len() > ACCESS_KEY_MAX || access_key.starts_with(FEDERATED_PREFIX) {
            return Err(unknown_access_key(access_key));
        }
        let make_request = || LookupSecret {
            access_key: access_key.to_owned(),
            is_unverified: true,
            is_for_session,
            ..LookupSecret::default()
        };
        let entry = self.get_or_fetch(access_key, is_for_session, make_request).await?;
        // Reject an empty secret, because anyone could sign with it.
        if entry.secret.text.is_empty() { Err(unknown_access_key(access_key)) } else { Ok(entry) }
    }

    /// Tells the OM that a signature of the entry's key was right, if the OM has asked for that. It asks once per hour,
    /// and again at the next lookup if this call fails.
    pub async fn report_use(&self, entry: &CacheEntry) {
        let is_for_session = entry.is_expired;
        if let Some(access_key) = entry.due_key.clone()
            && !entry.is_reported.swap(true, Ordering::Relaxed)
            && let Err(error) =
                (self.lookup)(LookupSecret { access_key, is_for_session, ..LookupSecret::default() }).await
        {
            tracing::debug!(%error, "failed to report the use of an access key");
        }
    }

    /// Returns the account of a federated user, including the policies of `groups`.
    ///
    /// # Errors
    /// 503 if the OM is unavailable.
    pub async fn get_federated(&self, user: &str, groups: &[String]) -> S3Result<Arc<CacheEntry>> {
        let name = federated_name(user, groups);
        let make_request =
            || LookupSecret { federated: user.to_owned(), groups: groups.to_owned(), ..LookupSecret::default() };
        self.get_or_fetch(&name, true, make_request).await
    }

    /// Asks the OM about the key or the federated user of a new session. With a cached entry, a session that starts
    /// just after a suspension would count as older than it.
    pub async fn refresh_for(&self, claims: &SessionClaims) -> S3Result<Arc<CacheEntry>> {
        let SessionClaims { access_key, federated_user: federated, groups, .. } = claims.clone();
        let name = if federated.is_empty() { access_key.clone() } else { federated_name(&federated, &groups) };
        let previous = self.entries.lock().get(&name).cloned();
        let request = LookupSecret { access_key, federated, groups, is_unverified: true, ..LookupSecret::default() };
        self.fetch(&name, request, previous.as_ref()).await
    }

    /// Returns whether an access key exists, even if it cannot be used. The OM does not count this as a use of the key.
    ///
    /// # Errors
    /// 503 if the OM is unavailable.
    pub async fn exists(&self, access_key: &str) -> S3Result<bool> {
        if access_key.len() > ACCESS_KEY_MAX {
            return Ok(false);
        }
        let request = LookupSecret { access_key: access_key.to_owned(), exists_only: true, ..LookupSecret::default() };
        match (self.lookup)(request).await {
            Ok(_) => Ok(true),
            Err(error) if error.code == ErrorCode::SecretNotFound => Ok(false),
            Err(error) => Err(error.context("failed to look up the access key").into()),
        }
    }

    /// See [`super::Authenticator::role_policy`].
    pub async fn role_policy(&self, role: &str, session_policy: &str) -> S3Result<RolePolicy> {
        let (role, session_policy) = (role.to_owned(), session_policy.to_owned());
        match (self.lookup)(LookupSecret { role, session_policy, ..LookupSecret::default() }).await {
            Ok(mut found) => Ok(found.policies.pop().map_or(RolePolicy::Missing, RolePolicy::Found)),
            Err(error) if error.code == ErrorCode::SecretNotFound => Ok(RolePolicy::Unsupported),
            Err(error) => Err(error.context("failed to look up the role").into()),
        }
    }

    async fn get_or_fetch(
        &self,
        name: &str,
        is_for_session: bool,
        make_request: impl FnOnce() -> LookupSecret,
    ) -> S3Result<Arc<CacheEntry>> {
        let cached = self.entries.lock().get(name).filter(|entry| is_for_session || !entry.is_expired).cloned();
        if let Some(entry) = &cached {
            let age = self.clock.boot().saturating_sub(entry.fetched_at);
            let fresh = age < self.ttl / 2;
            if fresh || age < self.ttl && entry.refreshing.swap(true, Ordering::Relaxed) {
                return Ok(entry.clone());
            }
        }
        let fetched = self.fetch(name, make_request(), cached.as_ref()).await;
        if let (Err(error), Some(entry)) = (&fetched, &cached) {
            entry.refreshing.store(false, Ordering::Relaxed);
            if matches!(error.code, S3Code::InvalidAccessKeyId | S3Code::AccessDenied) {
                self.entries.lock().remove(name);
            } else if self.clock.boot().saturating_sub(entry.fetched_at) < self.ttl {
                return Ok(entry.clone());
            }
        }
        fetched
    }

    async fn fetch(
        &self,
        name: &str,
        request: LookupSecret,
        previous: Option<&Arc<CacheEntry>>,
    ) -> S3Result<Arc<CacheEntry>> {
        // Read the clock before sending the request, so that the entry's age is never underestimated.
        let fetched_at = self.clock.boot();
        let response = (self.lookup)(request).await.map_err(|error| match error.code {
            ErrorCode::SecretNotFound => unknown_access_key(name),
            ErrorCode::PermissionDenied => S3Error::from(error),
            _ => S3Error::from(error.context("failed to look up the access key")),
        })?;
        let account = Account::from_om(&response, previous.map(|entry| &entry.account));
        let secret = match previous {
            Some(previous) if previous.secret.text == response.secret_key => previous.secret.clone(),
            _ => Arc::new(Secret::new(response.secret_key)),
        };
        let entry = Arc::new(CacheEntry {
            account,
            secret,
            due_key: response.is_use_due.then_some(response.access_key),
            suspension: response.suspension,
            suspended_ms: response.suspended_ms,
            key_origin_ms: response.key_origin_ms,
            password_changed_ms: response.password_changed_ms,
            is_expired: response.is_expired,
            is_reported: AtomicBool::new(false),
            fetched_at,
            refreshing: AtomicBool::new(false),
        });
        let mut entries = self.entries.lock();
        if entries.len() >= ENTRIES_MAX && !entries.contains_key(name) {
            entries.retain(|_, cached| fetched_at.saturating_sub(cached.fetched_at) < self.ttl);
            if entries.len() >= ENTRIES_MAX {
                entries.clear();
            }
        }
        entries.insert(name.to_owned(), entry.clone());
        Ok(entry)
    }
}

fn federated_name(user: &str, groups: &[String]) -> String {
    format!("{FEDERATED_PREFIX}{user:?}{groups:?}")
}

fn unknown_access_key(access_key: &str) -> S3Error {
    let truncated: String = access_key.chars().take(ACCESS_KEY_MAX).collect();
    S3Error::from(S3Code::InvalidAccessKeyId).detail("AWSAccessKeyId", truncated)
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::AtomicUsize;

    use ozone_common::env::ManualClock;

    use super::*;

    struct Fixture {
        clock: Arc<ManualClock>,
        lookups: Arc<AtomicUsize>,
        response: Arc<Mutex<Result<&'static str, ErrorCode>>>,
        cache: SecretCache,
    }

    fn fixture() -> Fixture {
        let clock = Arc::new(ManualClock::at(0));
        let lookups = Arc::new(AtomicUsize::new(0));
        let response = Arc::new(Mutex::new(Ok("s1")));
        let (count, shared_response) = (lookups.clone(), response.clone());
        let lookup: SecretFetcher = Box::new(move |LookupSecret { access_key, .. }| {
            count.fetch_add(1, Ordering::SeqCst);
            let response = *shared_response.lock();
            Box::pin(async move {
                match response {
                    Ok(secret) => Ok(om::Secret {
                        access_key,
                        secret_key: secret.into(),
                        user: "alice".into(),
                        ..Default::default()
                    }),
                    Err(code) => Err(Error::new(code, "no")),
                }
            })
        });
        let cache = SecretCache::new(lookup, clock.clone(), Duration::from_secs(10));
        Fixture { clock, lookups, response, cache }
    }

    impl Fixture {
        async fn check(&self, expected: Result<&str, S3Code>, expected_lookups: usize) {
            let actual = self.cache.get("AK").await.map(|entry| entry.secret.text.clone()).map_err(|error| error.code);
            assert_eq!(actual, expected.map(str::to_owned));
            assert_eq!(self.lookups.load(Ordering::SeqCst), expected_lookups);
        }
    }

    #[tokio::test]
    async fn caches_for_ttl_and_refreshes_in_second_half() {
        let fixture = fixture();
        fixture.check(Ok("s1"), 1).await;
        fixture.clock.advance(4_999);
        fixture.check(Ok("s1"), 1).await;
        *fixture.response.lock() = Ok("s2");
        fixture.clock.advance(1);
        fixture.check(Ok("s2"), 2).await;
        *fixture.response.lock() = Err(ErrorCode::Unavailable);
        fixture.clock.advance(5_000);
        fixture.check(Ok("s2"), 3).await;
        fixture.clock.advance(5_000);
        fixture.check(Err(S3Code::ServiceUnavailable), 4).await;
    }

    #[tokio::test]
    async fn rejects_revoked_and_unknown_keys() {
        let fixture = fixture();
        fixture.check(Ok("s1"), 1).await;
        *fixture.response.lock() = Err(ErrorCode::SecretNotFound);
        fixture.clock.advance(6_000);
        fixture.check(Err(S3Code::InvalidAccessKeyId), 2).await;
        fixture.check(Err(S3Code::InvalidAccessKeyId), 3).await;
        *fixture.response.lock() = Ok("s3");
        fixture.check(Ok("s3"), 4).await;
        let long = "x".repeat(ACCESS_KEY_MAX + 1);
        assert_eq!(fixture.cache.get(&long).await.err().unwrap().code, S3Code::InvalidAccessKeyId);
        assert_eq!(fixture.lookups.load(Ordering::SeqCst), 4);
    }

    #[tokio::test]
    async fn entry_of_an_expired_key_serves_only_sessions() {
        let lookup: SecretFetcher = Box::new(|request: LookupSecret| {
            let secret = om::Secret { secret_key: "s1".into(), is_expired: true, ..Default::default() };
            let refusal = Error::new(ErrorCode::PermissionDenied, "expired");
            Box::pin(std::future::ready(request.is_for_session.then_some(secret).ok_or(refusal)))
        });
        let cache = SecretCache::new(lookup, Arc::new(ManualClock::at(0)), Duration::from_secs(10));
        for _ in 0..2 {
            assert!(cache.get_for_session("AK").await.is_ok());
            assert_eq!(cache.get("AK").await.err().unwrap().code, S3Code::AccessDenied);
        }
    }

    #[tokio::test]
    async fn access_key_cannot_name_federated_user() {
        let fixture = fixture();
        *fixture.response.lock() = Ok("");
        let groups = ["staff".to_owned()];
        fixture.cache.get_federated("bob", &groups).await.unwrap();
        let cache_keys: Vec<String> = fixture.cache.entries.lock().keys().cloned().collect();
        for access_key in cache_keys.iter().map(String::as_str).chain(["bob", "bob staff", "bob "]) {
            assert_eq!(
                fixture.cache.get(access_key).await.err().unwrap().code,
                S3Code::InvalidAccessKeyId,
                "{access_key:?}"
            );
        }
        fixture.cache.get_federated("bob", &[]).await.unwrap();
        fixture.cache.get_federated("bob staff", &[]).await.unwrap();
        let federated = |name: &&String| name.starts_with(FEDERATED_PREFIX);
        assert_eq!(
            fixture.cache.entries.lock().keys().filter(federated).count(),
            3,
            "each combination of user and groups has its own entry"
        );
    }

    #[tokio::test]
    async fn signing_key_depends_on_day_and_region() {
        let fixture = fixture();
        let entry = fixture.cache.get("AK").await.unwrap();
        let sign = |key: &hmac::Key| hmac::sign(key, b"x").as_ref().to_vec();
        let first = entry.secret.signing_key("20130524", "us-east-1");
        assert_eq!(sign(&first), sign(&entry.secret.signing_key("20130524", "us-east-1")));
        assert_ne!(sign(&first), sign(&entry.secret.signing_key("20130524", "auto")));
        assert_ne!(sign(&first), sign(&entry.secret.signing_key("20130525", "us-east-1")));
    }

    #[tokio::test]
    async fn cache_size_is_bounded() {
        let fixture = fixture();
        for number in 0..ENTRIES_MAX + 5 {
            fixture.cache.get(&format!("AK{number}")).await.unwrap();
        }
        assert!(fixture.cache.entries.lock().len() <= ENTRIES_MAX);
    }
}
