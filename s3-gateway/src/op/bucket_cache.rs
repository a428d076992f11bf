//! A short-lived cache of bucket metadata (replication, durability and settings such as CORS), so that a PUT or GET
//! does not have to query the OM for its bucket.
//!
//! A settings change takes effect immediately on the gateway that made it, and on all others within [`TTL`]. In the
//! second half of an entry's TTL, one request refreshes the entry while the others keep using it. The OM resends the
//! settings only if they changed.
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
use ozone_iam::Action;
use parking_lot::Mutex;
use tokio::sync::Semaphore;

use super::settings::Settings;

/// How long a cache entry stays valid.
const LIFE: Duration = Duration::from_secs(1);
/// LIMIT: maximum number of cached buckets, and separately of cached names of missing buckets.
const BUCKETS_MAX: usize = 4096;
/// LIMIT: maximum number of concurrent OM lookups for anonymous requests.
const STRANGERS_MAX: usize = 16;

/// A bucket and its settings.
#[derive(Debug)]
pub(crate) struct Bucket {
    info: om::BucketInfo,
    /// The name that policies use. For a link, this is the name of its source bucket.
    pub name: String,
    /// The bucket's owner. For a link, this is the owner of its source bucket.
    pub owner: String,
    /// Whether native ACLs are enforced. They decide requests that the S3 rules neither allow nor deny.
    pub has_lists: bool,
    /// The bucket's decoded settings.
    pub settings: Arc<Settings>,
}

impl Bucket {
    /// Returns the access rules that apply to `action` for a user whose account is `volume`.
    ///
    /// Deleting a link is authorized against the link itself, and every other action against its source bucket. A link
    /// out of a tenant's volume leads to another account. A link in the S3 volume does not, because such links are how
    /// buckets of other volumes are exposed through S3.
    pub fn rules_for(&self, action: Action, volume: &str) -> ozone_iam::Bucket<'_> {
        match (&self.info.source, action) {
            (Some(_), Action::DeleteBucket) => {
                ozone_iam::Bucket { owner: &self.info.owner, policy: None, acl: None, ..self.rules() }
            }
            (Some(source), _) => {
                let is_foreign = volume != S3_VOLUME && source.volume != volume;
                ozone_iam::Bucket { is_foreign, ..self.rules() }
            }
            (None, _) => self.rules(),
        }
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

struct Known {
    /// When the lookup of this entry started.
    asked: Duration,
    refreshing: bool,
    bucket: Arc<Bucket>,
}

#[derive(Default)]
struct State {
    known: HashMap<String, Known>,
    /// Names of missing buckets, with the time of the lookup. Only anonymous requests use this negative cache, because
    /// a user that creates a bucket expects to use it immediately.
    absent: HashMap<String, Duration>,
    /// Number of invalidations so far. A lookup that overlaps an invalidation does not cache its result.
    forgotten: u64,
}

/// Returns a bucket's cache key: its name, prefixed with `volume/` for a tenant's bucket. Keys are unambiguous because
/// bucket names contain no slash.
fn key<'a>(volume: &str, name: &'a str) -> Cow<'a, str> {
    if volume == S3_VOLUME { name.into() } else { format!("{volume}/{name}").into() }
}

/// A cache of recently looked up buckets.
pub(crate) struct BucketCache {
    clock: Arc<dyn Clock>,
    state: Mutex<State>,
    strangers: Semaphore,
}

impl BucketCache {
    /// Creates an empty cache.
    pub fn new(clock: Arc<dyn Clock>) -> Self {
        Self { clock, state: Mutex::default(), strangers: Semaphore::new(STRANGERS_MAX) }
    }

    /// Returns a bucket from the cache, or calls `fetch` to get it from the OM. `fetch` receives the revision of the
    /// cached settings.
    ///
    /// # Errors
    /// The errors of `fetch`, if the bucket does not exist or the cache has no valid entry to fall back on.
    pub async fn get<F>(&self, volume: &str, name: &str, ask: impl FnOnce(u64) -> F) -> Result<Arc<Bucket>, Error>
    where
        F: Future<Output = Result<om::BucketFound, Error>>,
    {
        let name = &*key(volume, name);
        let asked = self.clock.boot();
        let (before, forgotten) = {
            let mut state = self.state.lock();
            let before = state.known.get_mut(name).map(|known| {
                let age = asked.saturating_sub(known.asked);
                let fresh = age < LIFE / 2 || age < LIFE && std::mem::replace(&mut known.refreshing, true);
                (known.bucket.clone(), fresh)
            });
            (before, state.forgotten)
        };
        let before = match before {
            Some((bucket, true)) => return Ok(bucket),
            before => before.map(|(bucket, _)| bucket),
        };
        let settings = before.as_ref().map(|bucket| bucket.settings.clone()).unwrap_or_default();
        let answer = ask(settings.revision).await;
        let mut state = self.state.lock();
        match answer.and_then(|found| read(found, settings)) {
            Ok(bucket) => {
                let bucket = Arc::new(bucket);
                if state.forgotten == forgotten {
                    make_room(&mut state.known, |known| asked.saturating_sub(known.asked) < LIFE);
                    let known = Known { asked, refreshing: false, bucket: bucket.clone() };
                    state.known.insert(name.to_owned(), known);
                }
                Ok(bucket)
            }
            Err(error) if is_absent(&error) => {
                state.known.remove(name);
                Err(error)
            }
            Err(error) => match state.known.get_mut(name) {
                Some(known) if self.clock.boot().saturating_sub(known.asked) < LIFE => {
                    known.refreshing = false;
                    Ok(known.bucket.clone())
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
    pub async fn get_for_stranger<F>(&self, name: &str, ask: impl FnOnce(u64) -> F) -> Result<Arc<Bucket>, Error>
    where
        F: Future<Output = Result<om::BucketFound, Error>>,
    {
        let asked = self.clock.boot();
        if self.state.lock().absent.get(name).is_some_and(|seen| asked.saturating_sub(*seen) < LIFE) {
            return Err(Error::new(ErrorCode::BucketNotFound, "no such bucket"));
        }
        let few = |known_settings| async move {
            let _permit = self.strangers.try_acquire().map_err(|_| {
                Error::new(ErrorCode::Overloaded, "too many concurrent anonymous requests for uncached buckets")
            })?;
            ask(known_settings).await
        };
        let found = self.get(S3_VOLUME, name, few).await;
        if found.as_ref().is_err_and(is_absent) {
            let absent = &mut self.state.lock().absent;
            make_room(absent, |seen| asked.saturating_sub(*seen) < LIFE);
            absent.insert(name.to_owned(), asked);
        }
        found
    }

    /// Returns the cached bucket, even if its entry has expired. Used for work that follows the response.
    pub fn peek(&self, volume: &str, name: &str) -> Option<Arc<Bucket>> {
        self.state.lock().known.get(&*key(volume, name)).map(|known| known.bucket.clone())
    }

    /// Removes a bucket that has changed from the cache.
    pub fn forget(&self, volume: &str, name: &str) {
        let name = &*key(volume, name);
        let mut state = self.state.lock();
        state.known.remove(name);
        state.absent.remove(name);
        state.forgotten += 1;
    }
}

fn read(found: om::BucketFound, known: Arc<Settings>) -> Result<Bucket, Error> {
    let info = found.info.ok_or_else(|| Error::internal("the OM's lookup response has no bucket info"))?;
    let address = info.source.as_ref().or(info.address.as_ref());
    let name = address.map_or_else(String::new, |address| address.bucket.clone());
    let settings = match info.settings == known.revision {
        true => known,
        false => Arc::new(Settings::read(&name, info.settings, &found.settings)?),
    };
    Ok(Bucket { info, name, owner: found.owner, has_lists: found.has_lists, settings })
}

fn is_absent(error: &Error) -> bool {
    matches!(error.code, ErrorCode::BucketNotFound | ErrorCode::VolumeNotFound)
}

fn make_room<T>(map: &mut HashMap<String, T>, is_young: impl Fn(&T) -> bool) {
    if map.len() >= BUCKETS_MAX {
        map.retain(|_, entry| is_young(entry));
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
    struct World {
        clock: Arc<ManualClock>,
        cache: BucketCache,
        answer: RefCell<Result<u64, ErrorCode>>,
        /// The cached settings revision that each lookup sent.
        asked: RefCell<Vec<u64>>,
    }

    impl World {
        fn new() -> Self {
            let clock = Arc::new(ManualClock::at(0));
            let cache = BucketCache::new(clock.clone());
            Self { clock, cache, answer: RefCell::new(Ok(0)), asked: RefCell::default() }
        }

        async fn ask(&self, known: u64) -> Result<om::BucketFound, Error> {
            self.asked.borrow_mut().push(known);
            let settings = self.answer.borrow().map_err(|code| Error::new(code, "no"))?;
            let info = Some(om::BucketInfo { settings, ..Default::default() });
            Ok(om::BucketFound { info, ..Default::default() })
        }

        async fn check(&self, expected: Result<u64, ErrorCode>, asked: &[u64]) {
            let found = self.cache.get("s3v", "b", |known| self.ask(known)).await;
            assert_eq!(found.map(|bucket| bucket.settings.revision).map_err(|error| error.code), expected);
            assert_eq!(self.asked.borrow()[..], *asked);
        }
    }

    #[tokio::test]
    async fn buckets_are_believed_for_a_second_and_renewed_in_its_second_half() {
        let world = World::new();
        world.check(Ok(0), &[0]).await;
        world.clock.advance(499);
        world.check(Ok(0), &[0]).await;
        *world.answer.borrow_mut() = Ok(7);
        world.clock.advance(1);
        world.check(Ok(7), &[0, 0]).await;
        world.clock.advance(500);
        *world.answer.borrow_mut() = Err(ErrorCode::Unavailable);
        world.check(Ok(7), &[0, 0, 7]).await;
        world.clock.advance(500);
        world.check(Err(ErrorCode::Unavailable), &[0, 0, 7, 7]).await;
        *world.answer.borrow_mut() = Ok(8);
        world.check(Ok(8), &[0, 0, 7, 7, 7]).await;
        world.cache.forget("s3v", "b");
        *world.answer.borrow_mut() = Err(ErrorCode::BucketNotFound);
        world.check(Err(ErrorCode::BucketNotFound), &[0, 0, 7, 7, 7, 0]).await;
        *world.answer.borrow_mut() = Ok(9);
        world.check(Ok(9), &[0, 0, 7, 7, 7, 0, 0]).await;
    }

    #[tokio::test]
    async fn one_renews_while_others_go_on_and_what_was_forgotten_meanwhile_is_not_kept() {
        let world = &World::new();
        world.check(Ok(0), &[0]).await;
        world.clock.advance(500);
        let late = world.cache.get("s3v", "b", |known| async move {
            assert_eq!(world.cache.get("s3v", "b", |known| world.ask(known)).await.unwrap().settings.revision, 0);
            world.cache.forget("s3v", "b");
            world.ask(known).await
        });
        late.await.unwrap();
        world.check(Ok(0), &[0, 0, 0]).await;
    }

    #[tokio::test]
    async fn strangers_make_little_work_for_the_om() {
        let world = World::new();
        *world.answer.borrow_mut() = Err(ErrorCode::BucketNotFound);
        for _ in 0..3 {
            let found = world.cache.get_for_stranger("b", |known| world.ask(known)).await;
            assert_eq!(found.unwrap_err().code, ErrorCode::BucketNotFound);
        }
        assert_eq!(world.asked.borrow().len(), 1);
        *world.answer.borrow_mut() = Ok(3);
        world.check(Ok(3), &[0, 0]).await;
        let _all = world.cache.strangers.try_acquire_many(STRANGERS_MAX as u32).unwrap();
        let found = world.cache.get_for_stranger("c", |known| world.ask(known)).await;
        assert_eq!(found.unwrap_err().code, ErrorCode::Overloaded);
        world.check(Ok(3), &[0, 0]).await;
    }

    #[tokio::test]
    async fn the_number_of_buckets_is_bounded() {
        let world = World::new();
        for number in 0..BUCKETS_MAX * 2 {
            world.cache.get("s3v", &number.to_string(), |known| world.ask(known)).await.unwrap();
        }
        *world.answer.borrow_mut() = Err(ErrorCode::BucketNotFound);
        for number in 0..BUCKETS_MAX * 2 {
            world.cache.get_for_stranger(&format!("x{number}"), |known| world.ask(known)).await.unwrap_err();
        }
        let state = world.cache.state.lock();
        assert!(state.known.len() <= BUCKETS_MAX && state.absent.len() <= BUCKETS_MAX);
    }
}
