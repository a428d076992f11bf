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
use super::sigv4::signing_key;
use crate::error::{S3Code, S3Error, S3Result};

// LIMIT: maximum number of cached secrets.
const ENTRIES_MAX: usize = 10_000;
// LIMIT: maximum length of an access key in a request, in bytes.
const ACCESS_KEY_MAX: usize = 256;

/// Prefix of the cache keys of federated users, who have no secret. An access key cannot start with it.
const FEDERATED: char = '\0';

/// A function that fetches the secret of an access key from the OM.
pub(crate) type Lookup = Box<dyn Fn(LookupSecret) -> BoxFuture<'static, Result<om::Secret, Error>> + Send + Sync>;

/// A secret key, and the signing key most recently derived from it.
pub(super) struct Secret {
    text: String,
    key: Mutex<Option<(String, hmac::Key)>>,
}

impl Secret {
    pub fn new(text: String) -> Self {
        Self { text, key: Mutex::default() }
    }

    /// Returns the raw secret, for signature schemes that do not derive a daily signing key.
    pub fn bytes(&self) -> &[u8] {
        self.text.as_bytes()
    }

    /// Returns the signing key for a day and region. Only the latest key is cached, because consecutive requests almost
    /// always use the same day.
    pub fn signing_key(&self, day: &str, region: &str) -> hmac::Key {
        let mut kept = self.key.lock();
        match &*kept {
            Some((of, key)) if of == day => key.clone(),
            _ => {
                let key = signing_key(self.bytes(), day, region, "s3");
                *kept = Some((day.to_owned(), key.clone()));
                key
            }
        }
    }
}

/// The OM's response for one access key or federated user.
pub(super) struct Known {
    pub account: Arc<Account>,
    pub secret: Arc<Secret>,
    fetched: Duration,
    refreshing: AtomicBool,
}

/// A bounded cache of secrets and accounts, keyed by access key.
pub(super) struct SecretCache {
    lookup: Lookup,
    clock: Arc<dyn Clock>,
    life: Duration,
    known: Mutex<HashMap<String, Arc<Known>>>,
}

impl SecretCache {
    pub fn new(lookup: Lookup, clock: Arc<dyn Clock>, life: Duration) -> Self {
        Self { lookup, clock, life, known: Mutex::default() }
    }

    /// Returns the secret and account of an access key.
    ///
    /// # Errors
    /// `InvalidAccessKeyId` if the access key does not exist. 503 if the OM is unavailable.
    pub async fn get(&self, access_key: &str) -> S3Result<Arc<Known>> {
        if access_key.len() > ACCESS_KEY_MAX || access_key.starts_with(FEDERATED) {
            return Err(unknown(access_key));
        }
        let ask = || LookupSecret { access_key: access_key.to_owned(), ..LookupSecret::default() };
        let known = self.find(access_key, ask).await?;
        // Reject an empty secret, because anyone could sign with it.
        if known.secret.text.is_empty() { Err(unknown(access_key)) } else { Ok(known) }
    }

    /// Returns the account of a federated user, including the policies of `groups`.
    ///
    /// # Errors
    /// 503 if the OM is unavailable.
    pub async fn get_federated(&self, user: &str, groups: &[String]) -> S3Result<Arc<Known>> {
        let name = format!("{FEDERATED}{user:?}{groups:?}");
        let ask = || LookupSecret { access_key: String::new(), federated: user.to_owned(), groups: groups.to_owned() };
        self.find(&name, ask).await
    }

    async fn find(&self, name: &str, ask: impl FnOnce() -> LookupSecret) -> S3Result<Arc<Known>> {
        let found = self.known.lock().get(name).cloned();
        if let Some(known) = &found {
            let age = self.clock.boot().saturating_sub(known.fetched);
            let fresh = age < self.life / 2;
            if fresh || age < self.life && known.refreshing.swap(true, Ordering::Relaxed) {
                return Ok(known.clone());
            }
        }
        let fetched = self.fetch(name, ask(), found.as_ref()).await;
        if let (Err(error), Some(known)) = (&fetched, &found) {
            known.refreshing.store(false, Ordering::Relaxed);
            if error.code == S3Code::InvalidAccessKeyId {
                self.known.lock().remove(name);
            } else if self.clock.boot().saturating_sub(known.fetched) < self.life {
                return Ok(known.clone());
            }
        }
        fetched
    }

    async fn fetch(&self, name: &str, ask: LookupSecret, before: Option<&Arc<Known>>) -> S3Result<Arc<Known>> {
        // Read the clock before sending the request, so that the entry's age is never underestimated.
        let fetched = self.clock.boot();
        let found = (self.lookup)(ask).await.map_err(|error| match error.code {
            ErrorCode::SecretNotFound => unknown(name),
            _ => S3Error::from(error.context("failed to look up the access key")),
        })?;
        let account = Account::read(&found, before.map(|before| &before.account));
        let secret = match before {
            Some(before) if before.secret.text == found.secret_key => before.secret.clone(),
            _ => Arc::new(Secret::new(found.secret_key)),
        };
        let known = Arc::new(Known { account, secret, fetched, refreshing: AtomicBool::new(false) });
        let mut all = self.known.lock();
        if all.len() >= ENTRIES_MAX && !all.contains_key(name) {
            all.retain(|_, known| fetched.saturating_sub(known.fetched) < self.life);
            if all.len() >= ENTRIES_MAX {
                all.clear();
            }
        }
        all.insert(name.to_owned(), known.clone());
        Ok(known)
    }
}

fn unknown(access_key: &str) -> S3Error {
    let shown: String = access_key.chars().take(ACCESS_KEY_MAX).collect();
    S3Error::from(S3Code::InvalidAccessKeyId).detail("AWSAccessKeyId", shown)
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::AtomicUsize;

    use ozone_common::env::ManualClock;

    use super::*;

    struct World {
        clock: Arc<ManualClock>,
        asked: Arc<AtomicUsize>,
        answer: Arc<Mutex<Result<&'static str, ErrorCode>>>,
        cache: SecretCache,
    }

    fn world() -> World {
        let clock = Arc::new(ManualClock::at(0));
        let asked = Arc::new(AtomicUsize::new(0));
        let answer = Arc::new(Mutex::new(Ok("s1")));
        let (count, told) = (asked.clone(), answer.clone());
        let lookup: Lookup = Box::new(move |LookupSecret { access_key, .. }| {
            count.fetch_add(1, Ordering::SeqCst);
            let answer = *told.lock();
            Box::pin(async move {
                match answer {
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
        World { clock, asked, answer, cache }
    }

    impl World {
        async fn check(&self, expected: Result<&str, S3Code>, asked: usize) {
            let got = self.cache.get("AK").await.map(|known| known.secret.text.clone()).map_err(|error| error.code);
            assert_eq!(got, expected.map(str::to_owned));
            assert_eq!(self.asked.load(Ordering::SeqCst), asked);
        }
    }

    #[tokio::test]
    async fn secrets_are_kept_for_their_life_and_renewed_in_its_second_half() {
        let world = world();
        world.check(Ok("s1"), 1).await;
        world.clock.advance(4_999);
        world.check(Ok("s1"), 1).await;
        *world.answer.lock() = Ok("s2");
        world.clock.advance(1);
        world.check(Ok("s2"), 2).await;
        *world.answer.lock() = Err(ErrorCode::Unavailable);
        world.clock.advance(5_000);
        world.check(Ok("s2"), 3).await;
        world.clock.advance(5_000);
        world.check(Err(S3Code::ServiceUnavailable), 4).await;
    }

    #[tokio::test]
    async fn revoked_and_unknown_keys_are_refused() {
        let world = world();
        world.check(Ok("s1"), 1).await;
        *world.answer.lock() = Err(ErrorCode::SecretNotFound);
        world.clock.advance(6_000);
        world.check(Err(S3Code::InvalidAccessKeyId), 2).await;
        world.check(Err(S3Code::InvalidAccessKeyId), 3).await;
        *world.answer.lock() = Ok("s3");
        world.check(Ok("s3"), 4).await;
        let long = "x".repeat(ACCESS_KEY_MAX + 1);
        assert_eq!(world.cache.get(&long).await.err().unwrap().code, S3Code::InvalidAccessKeyId);
        assert_eq!(world.asked.load(Ordering::SeqCst), 4);
    }

    #[tokio::test]
    async fn whom_others_vouch_for_cannot_be_named_by_an_access_key() {
        let world = world();
        *world.answer.lock() = Ok("");
        let groups = ["staff".to_owned()];
        world.cache.get_federated("bob", &groups).await.unwrap();
        let kept: Vec<String> = world.cache.known.lock().keys().cloned().collect();
        for access_key in kept.iter().map(String::as_str).chain(["bob", "bob staff", "bob "]) {
            assert_eq!(
                world.cache.get(access_key).await.err().unwrap().code,
                S3Code::InvalidAccessKeyId,
                "{access_key:?}"
            );
        }
        world.cache.get_federated("bob", &[]).await.unwrap();
        world.cache.get_federated("bob staff", &[]).await.unwrap();
        let federated = |name: &&String| name.starts_with(FEDERATED);
        assert_eq!(
            world.cache.known.lock().keys().filter(federated).count(),
            3,
            "each combination of user and groups has its own entry"
        );
    }

    #[tokio::test]
    async fn the_signing_key_is_that_of_the_day() {
        let world = world();
        let known = world.cache.get("AK").await.unwrap();
        let sign = |key: &hmac::Key| hmac::sign(key, b"x").as_ref().to_vec();
        let first = known.secret.signing_key("20130524", "us-east-1");
        assert_eq!(sign(&first), sign(&known.secret.signing_key("20130524", "us-east-1")));
        assert_ne!(sign(&first), sign(&known.secret.signing_key("20130525", "us-east-1")));
    }

    #[tokio::test]
    async fn the_cache_is_bounded() {
        let world = world();
        for number in 0..ENTRIES_MAX + 5 {
            world.cache.get(&format!("AK{number}")).await.unwrap();
        }
        assert!(world.cache.known.lock().len() <= ENTRIES_MAX);
    }
}
