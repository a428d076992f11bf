//! A short-lived cache of bucket metadata (replication, durability and settings such as CORS), so that a PUT or GET
//! does not have to query the OM for its bucket.
//!
//! A settings change takes effect immediately on the gateway that made it. It reaches other gateways, and the bucket's
//! other names, within [`TTL`]. In the second half of an entry's TTL, one request refreshes the entry while the others
//! keep using it. The OM resends the settings only if they changed.
//!
//! A stale entry is safe for writes. A commit includes the bucket ID, so the OM rejects data that was written for an
//! earlier bucket of the same name. The OM also checks again whether a value may be stored inline.

use std::borrow::Cow;
use std::collections::HashMap;
use std::future::Future;
use std::ops::Deref;
use std::sync::Arc;
use std::time::Duration;

use ozone_client::proto::om::v1 as om;
use ozone_common::env::Clock;
use ozone_common::name::S3_VOLUME;
use ozone_common::{Error, ErrorCode};
use ozone_iam::{Action, Scope};
use parking_lot::Mutex;
use tokio::sync::Semaphore;

use super::settings::Settings;

/// How long a cache entry stays valid.
const TTL: Duration = Duration::from_secs(1);
/// LIMIT: maximum number of cached buckets, and separately of cached names of missing buckets.
const BUCKETS_MAX: usize = 4096;
/// LIMIT: maximum number of concurrent OM lookups for anonymous requests.
const ANONYMOUS_LOOKUPS_MAX: usize = 16;

/// A bucket and its settings.
#[derive(Debug)]
pub(crate) struct Bucket {
    info: om::BucketInfo,
    /// The name that policies use. For a link, this is the name of its source bucket.
    pub name: String,
    /// The bucket's owner. For a link, this is the owner of its source bucket.
    pub owner: String,
    /// The tenant that contains the bucket or a link's source, if it joins its users' names. Otherwise it is empty.
    tenant: String,
    /// Whether native ACLs are enforced. They decide requests that the S3 rules neither allow nor deny.
    pub has_native_acls: bool,
    /// Whether a native ACL opens the bucket to all users.
    pub has_public_native_acl: bool,
    /// The user who may copy another site's changes into it without further permissions.
    pub site_writer: String,
    /// The user for whom the access log is written, if the bucket has one.
    pub log_author: Option<om::Author>,
    /// Whether the OM applies policies to the original paths of entries in the trash.
    pub om_checks_originals: bool,
    /// The bucket's decoded settings.
    pub settings: Arc<Settings>,
}

impl Bucket {
    /// Describes the bucket for a decision on `action`. `addressed_volume` is the requester's S3 volume, and
    /// `joins_names` says whether `TENANT$USER` is also `USER` in it.
    ///
    /// Deleting a link is authorized against the link itself, and every other action against its source bucket.
    pub fn scope<'a>(&'a self, action: Action, addressed_volume: &'a str, joins_names: bool) -> Scope<'a> {
        let (volume, rules) = match (&self.info.source, action) {
            (Some(_), Action::DeleteBucket) => (
                addressed_volume,
                ozone_iam::Bucket { owner: &self.info.owner, policy: None, acl: None, ..self.rules() },
            ),
            (Some(source), _) => (&*source.volume, self.rules()),
            (None, _) => (addressed_volume, self.rules()),
        };
        Scope {
            name: &self.name,
            addressed_volume,
            volume,
            bucket: Some(rules),
            has_directories: self.layout != "OBJECT_STORE",
            joins_names: volume == self.tenant || volume == addressed_volume && joins_names,
            has_versions: self.versioning() != om::Versioning::Off,
        }
    }

    /// Returns the name under which `user` owns objects here: `bob` for `acme$bob` in the tenant `acme`.
    pub fn owner_name<'a>(&self, user: &'a str) -> &'a str {
        ozone_iam::plain_name(user, &self.tenant).unwrap_or(user)
    }

    /// Returns whether `user` is a name of the bucket's owner. Unlike the owner checks of the OM and of policies, it
    /// counts neither the volume's owner nor admins.
    pub fn is_owned_by(&self, user: &str) -> bool {
        self.owner_name(user) == self.owner_name(&self.owner)
    }

    /// Returns the bucket's access rules. For a link, these are the rules of its source bucket.
    pub fn rules(&self) -> ozone_iam::Bucket<'_> {
        self.settings.access.rules(&self.owner)
    }
}

impl Deref for Bucket {
    type Target = om::BucketInfo;
    fn deref(&self) -> &om::BucketInfo {
        &self.info
    }
}

struct CacheEntry {
    /// When the lookup of this entry started.
    fetched_at: Duration,
    refreshing: bool,
    bucket: Arc<Bucket>,
}

#[derive(Default)]
struct State {
    entries: HashMap<String, CacheEntry>,
    /// Names of missing buckets, with the time of the lookup. Only anonymous requests use this negative cache, because
    /// a user that creates a bucket expects to use it immediately.
    absent: HashMap<String, Duration>,
    /// Number of invalidations so far. A lookup that overlaps an invalidation does not cache its result.
    invalidations: u64,
}

/// Returns a bucket's cache key: its name, prefixed with `volume/` for a tenant's bucket. Keys are unambiguous because
/// bucket names contain no slash.
fn cache_key<'a>(volume: &str, name: &'a str) -> Cow<'a, str> {
    if volume == S3_VOLUME { name.into() } else { format!("{volume}/{name}").into() }
}

/// A cache of recently looked up buckets.
pub(crate) struct BucketCache {
    clock: Arc<dyn Clock>,
    state: Mutex<State>,
    anonymous_lookups: Semaphore,
}

impl BucketCache {
    /// Creates an empty cache.
    pub fn new(clock: Arc<dyn Clock>) -> Self {
        Self { clock, state: Mutex::default(), anonymous_lookups: Semaphore::new(ANONYMOUS_LOOKUPS_MAX) }
    }

    /// Returns a bucket from the cache, or calls `fetch` to get it from the OM. `fetch` receives the revision of the
    /// cached settings.
    ///
    /// # Errors
    /// The errors of `fetch`, if the bucket does not exist or the cache has no valid entry to fall back on.
    pub async fn get<F>(&self, volume: &str, name: &str, fetch: impl FnOnce(u64) -> F) -> Result<Arc<Bucket>, Error>
    where
        F: Future<Output = Result<om::BucketFound, Error>>,
    {
        let name = &*cache_key(volume, name);
        let now = self.clock.boot();
        let (cached, invalidations) = {
            let mut state = self.state.lock();
            let cached = state.entries.get_mut(name).map(|entry| {
                let age = now.saturating_sub(entry.fetched_at);
                let fresh = age < TTL / 2 || age < TTL && std::mem::replace(&mut entry.refreshing, true);
                (entry.bucket.clone(), fresh)
            });
            (cached, state.invalidations)
        };
        let cached = match cached {
            Some((bucket, true)) => return Ok(bucket),
            cached => cached.map(|(bucket, _)| bucket),
        };
        let settings = cached.as_ref().map(|bucket| bucket.settings.clone()).unwrap_or_default();
        let response = fetch(settings.revision).await;
        let mut state = self.state.lock();
        match response.and_then(|found| decode_bucket(found, settings)) {
            Ok(bucket) => {
                let bucket = Arc::new(bucket);
                if state.invalidations == invalidations {
                    evict_if_full(&mut state.entries, |entry| now.saturating_sub(entry.fetched_at) < TTL);
                    let entry = CacheEntry { fetched_at: now, refreshing: false, bucket: bucket.clone() };
                    state.entries.insert(name.to_owned(), entry);
                }
                Ok(bucket)
            }
            Err(error) if is_absent(&error) => {
                state.entries.remove(name);
                Err(error)
            }
            Err(error) => match state.entries.get_mut(name) {
                Some(entry) if self.clock.boot().saturating_sub(entry.fetched_at) < TTL => {
                    entry.refreshing = false;
                    Ok(entry.bucket.clone())
                }
                _ => Err(error),
            },
        }
    }

    /// Like [`BucketCache::get`], for an anonymous request. Caches missing buckets and limits concurrent lookups, so
    /// that anonymous clients cannot overload the OM.
    ///
    /// # Errors
    /// Same as [`BucketCache::get`], and `Overloaded` if too many anonymous lookups are in flight.
    pub async fn get_anonymous<F>(
        &self,
        volume: &str,
        name: &str,
        fetch: impl FnOnce(u64) -> F,
    ) -> Result<Arc<Bucket>, Error>
    where
        F: Future<Output = Result<om::BucketFound, Error>>,
    {
        let now = self.clock.boot();
        let key = cache_key(volume, name);
        if self.state.lock().absent.get(&*key).is_some_and(|seen| now.saturating_sub(*seen) < TTL) {
            return Err(Error::new(ErrorCode::BucketNotFound, "no such bucket"));
        }
        let limited_fetch = |known_settings| async move {
            let _permit = self.anonymous_lookups.try_acquire().map_err(|_| {
                Error::new(ErrorCode::Overloaded, "too many concurrent anonymous requests for uncached buckets")
            })?;
            fetch(known_settings).await
        };
        let found = self.get(volume, name, limited_fetch).await;
        if found.as_ref().is_err_and(is_absent) {
            let absent = &mut self.state.lock().absent;
            evict_if_full(absent, |seen| now.saturating_sub(*seen) < TTL);
            absent.insert(key.into_owned(), now);
        }
        found
    }

    /// Returns the cached bucket, even if its entry has expired. Used for work that follows the response.
    pub fn peek(&self, volume: &str, name: &str) -> Option<Arc<Bucket>> {
        self.state.lock().entries.get(&*cache_key(volume, name)).map(|entry| entry.bucket.clone())
    }

    /// Returns the bucket behind a cached link as `/VOLUME/BUCKET`, or else an empty string.
    pub fn behind_link(&self, volume: &str, name: &str) -> String {
        let path = |bucket: Arc<Bucket>| Some(format!("/{}/{}", bucket.source.as_ref()?.volume, bucket.name));
        self.peek(volume, name).and_then(path).unwrap_or_default()
    }

    /// Removes a bucket that has changed from the cache.
    pub fn invalidate(&self, volume: &str, name: &str) {
        let name = &*cache_key(volume, name);
        let mut state = self.state.lock();
        state.entries.remove(name);
        state.absent.remove(name);
        state.invalidations += 1;
    }
}

fn decode_bucket(found: om::BucketFound, cached_settings: Arc<Settings>) -> Result<Bucket, Error> {
    let info = found.info.ok_or_else(|| Error::internal("the OM's lookup response has no bucket info"))?;
    let address = info.source.as_ref().or(info.address.as_ref());
    let name = address.map_or_else(String::new, |address| address.bucket.clone());
    let settings = match info.settings == cached_settings.revision {
        true => cached_settings,
        false => Arc::new(Settings::read(&name, info.settings, &found.settings)?),
    };
    Ok(Bucket {
        info,
        name,
        owner: found.owner,
        tenant: found.tenant,
        has_native_acls: found.has_lists,
        has_public_native_acl: found.has_public_native_acl,
        site_writer: found.site_writer,
        log_author: found.log_author,
        om_checks_originals: found.checks_originals,
        settings,
    })
}

fn is_absent(error: &Error) -> bool {
    matches!(error.code, ErrorCode::BucketNotFound | ErrorCode::VolumeNotFound)
}

fn evict_if_full<T>(map: &mut HashMap<String, T>, is_fresh: impl Fn(&T) -> bool) {
    if map.len() >= BUCKETS_MAX {
        map.retain(|_, entry| is_fresh(entry));
        if map.len() >= BUCKETS_MAX {
            map.clear();
        }
    }
}

#[cfg(test)]
mod tests {
    use std::cell::RefCell;

    use ozone_common::env::ManualClock;

    use super::*;

    /// A cache in front of a fake OM that has either one bucket, `b`, or none.
    struct Fixture {
        clock: Arc<ManualClock>,
        cache: BucketCache,
        response: RefCell<Result<u64, ErrorCode>>,
        /// The cached settings revision that each lookup sent.
        lookups: RefCell<Vec<u64>>,
    }

    impl Fixture {
        fn new() -> Self {
            let clock = Arc::new(ManualClock::at(0));
            let cache = BucketCache::new(clock.clone());
            Self { clock, cache, response: RefCell::new(Ok(0)), lookups: RefCell::default() }
        }

        async fn fetch(&self, revision: u64) -> Result<om::BucketFound, Error> {
            self.lookups.borrow_mut().push(revision);
            let settings = self.response.borrow().map_err(|code| Error::new(code, "no"))?;
            let info = Some(om::BucketInfo { settings, ..Default::default() });
            Ok(om::BucketFound { info, ..Default::default() })
        }

        async fn check(&self, expected: Result<u64, ErrorCode>, expected_lookups: &[u64]) {
            let found = self.cache.get("s3v", "b", |revision| self.fetch(revision)).await;
            assert_eq!(found.map(|bucket| bucket.settings.revision).map_err(|error| error.code), expected);
            assert_eq!(self.lookups.borrow()[..], *expected_lookups);
        }
    }

    #[tokio::test]
    async fn entries_are_refreshed_after_half_the_ttl_and_expire_after_it() {
        let fixture = Fixture::new();
        fixture.check(Ok(0), &[0]).await;
        fixture.clock.advance(499);
        fixture.check(Ok(0), &[0]).await;
        *fixture.response.borrow_mut() = Ok(7);
        fixture.clock.advance(1);
        fixture.check(Ok(7), &[0, 0]).await;
        fixture.clock.advance(500);
        *fixture.response.borrow_mut() = Err(ErrorCode::Unavailable);
        fixture.check(Ok(7), &[0, 0, 7]).await;
        fixture.clock.advance(500);
        fixture.check(Err(ErrorCode::Unavailable), &[0, 0, 7, 7]).await;
        *fixture.response.borrow_mut() = Ok(8);
        fixture.check(Ok(8), &[0, 0, 7, 7, 7]).await;
        fixture.cache.invalidate("s3v", "b");
        *fixture.response.borrow_mut() = Err(ErrorCode::BucketNotFound);
        fixture.check(Err(ErrorCode::BucketNotFound), &[0, 0, 7, 7, 7, 0]).await;
        *fixture.response.borrow_mut() = Ok(9);
        fixture.check(Ok(9), &[0, 0, 7, 7, 7, 0, 0]).await;
    }

    #[tokio::test]
    async fn refresh_does_not_block_readers_and_is_discarded_after_invalidation() {
        let fixture = &Fixture::new();
        fixture.check(Ok(0), &[0]).await;
        fixture.clock.advance(500);
        let refresh = fixture.cache.get("s3v", "b", |revision| async move {
            assert_eq!(
                fixture.cache.get("s3v", "b", |revision| fixture.fetch(revision)).await.unwrap().settings.revision,
                0
            );
            fixture.cache.invalidate("s3v", "b");
            fixture.fetch(revision).await
        });
        refresh.await.unwrap();
        fixture.check(Ok(0), &[0, 0, 0]).await;
    }

    #[tokio::test]
    async fn anonymous_lookups_are_cached_and_limited() {
        let fixture = Fixture::new();
        *fixture.response.borrow_mut() = Err(ErrorCode::BucketNotFound);
        for _ in 0..3 {
            let found = fixture.cache.get_anonymous(S3_VOLUME, "b", |revision| fixture.fetch(revision)).await;
            assert_eq!(found.unwrap_err().code, ErrorCode::BucketNotFound);
        }
        assert_eq!(fixture.lookups.borrow().len(), 1);
        *fixture.response.borrow_mut() = Ok(3);
        fixture.check(Ok(3), &[0, 0]).await;
        let _all = fixture.cache.anonymous_lookups.try_acquire_many(ANONYMOUS_LOOKUPS_MAX as u32).unwrap();
        let found = fixture.cache.get_anonymous(S3_VOLUME, "c", |revision| fixture.fetch(revision)).await;
        assert_eq!(found.unwrap_err().code, ErrorCode::Overloaded);
        fixture.check(Ok(3), &[0, 0]).await;
    }

    #[tokio::test]
    async fn the_number_of_buckets_is_bounded() {
        let fixture = Fixture::new();
        for number in 0..BUCKETS_MAX * 2 {
            fixture.cache.get("s3v", &number.to_string(), |revision| fixture.fetch(revision)).await.unwrap();
        }
        *fixture.response.borrow_mut() = Err(ErrorCode::BucketNotFound);
        for number in 0..BUCKETS_MAX * 2 {
            fixture
                .cache
                .get_anonymous(S3_VOLUME, &format!("x{number}"), |revision| fixture.fetch(revision))
                .await
                .unwrap_err();
        }
        let state = fixture.cache.state.lock();
        assert!(state.entries.len() <= BUCKETS_MAX && state.absent.len() <= BUCKETS_MAX);
    }
}
