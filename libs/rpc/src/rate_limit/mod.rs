//! Request and bandwidth limits per user and per bucket, within one process.
//!
//! Each limit is a token bucket that holds one second's allowance. It is stored as the time at which it is full again,
//! so it needs no timer. The limiter only computes delays and never waits under a lock, so a user who is over a limit
//! delays no other user.

mod config;
#[cfg(test)]
mod rate_limit_test;

use std::collections::HashMap;
use std::hash::{BuildHasher, RandomState};
use std::num::NonZeroUsize;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;
use std::{fmt, iter};

use lru::LruCache;
use ozone_common::env::Clock;
use ozone_common::pace::Pacer;
use ozone_common::{Error, ErrorCode};
use parking_lot::{Mutex, RwLock};

use self::config::split_bucket_path;
pub use self::config::{Limits, Override};

/// The time whose allowance may be used at once.
const BURST: Duration = Duration::from_secs(1);
/// LIMIT: users, and buckets, whose usage is tracked. The least recently active one starts again with a full allowance.
const TRACKED_MAX: NonZeroUsize = NonZeroUsize::new(65_536).unwrap();
/// LIMIT: open transfers of a user or bucket that is over its bandwidth, for [`Throttle::check_backlog`].
const BACKLOG_MAX: usize = 256;

/// The user or bucket that a limit applies to.
#[derive(Clone, Copy, Hash, Debug)]
pub enum Subject<'a> {
    /// A user, by name.
    User(&'a str),
    /// A bucket, by the names of its volume and of itself.
    Bucket(&'a str, &'a str),
}

impl Subject<'_> {
    const fn scope(self) -> &'static str {
        match self {
            Self::User(_) => "user",
            Self::Bucket(..) => "bucket",
        }
    }
}

impl fmt::Display for Subject<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::User(user) => write!(f, "user `{user:.255}`"),
            Self::Bucket(volume, bucket) => write!(f, "bucket `/{volume:.63}/{bucket:.63}`"),
        }
    }
}

/// Applies the [`Limits`] of one process.
pub struct Limiter {
    clock: Arc<dyn Clock>,
    /// Names are stored as keyed hashes, so an entry has a fixed size and clients cannot choose names that collide.
    hasher: RandomState,
    users: Scope,
    buckets: Scope,
}

/// The limits and the usage of either all users or all buckets.
struct Scope {
    /// Whether `rules` sets any limit. Without one, requests take no lock.
    has_limits: AtomicBool,
    rules: RwLock<Rules>,
    usage: Mutex<LruCache<u64, Arc<Mutex<Usage>>>>,
}

/// The default limits of a scope, and their exceptions.
#[derive(Default)]
struct Rules {
    requests: u32,
    bandwidth: u64,
    overrides: HashMap<u64, Override>,
}

/// The limits of one user or bucket, per second. 0 means no limit.
struct Rates {
    requests: u32,
    bytes: u64,
}

/// The times since boot at which the allowances of one user or bucket are full again.
#[derive(Default)]
struct Usage {
    requests: Duration,
    bytes: Pacer<Duration>,
}

impl Scope {
    fn new() -> Self {
        let usage = Mutex::new(LruCache::sparse(TRACKED_MAX));
        Self { has_limits: AtomicBool::new(false), rules: RwLock::default(), usage }
    }

    fn set_rules(&self, requests: u32, bandwidth: u64, overrides: HashMap<u64, Override>) {
        let mut rules = self.rules.write();
        self.has_limits.store(requests != 0 || bandwidth != 0 || !overrides.is_empty(), Ordering::Relaxed);
        *rules = Rules { requests, bandwidth, overrides };
    }

    fn has_limits(&self) -> bool {
        self.has_limits.load(Ordering::Relaxed)
    }

    fn usage(&self, key: u64) -> Arc<Mutex<Usage>> {
        self.usage.lock().get_or_insert(key, Arc::default).clone()
    }
}

impl Limiter {
    /// Creates a limiter from validated settings.
    pub fn new(limits: &Limits, clock: Arc<dyn Clock>) -> Self {
        let limiter = Self { clock, hasher: RandomState::new(), users: Scope::new(), buckets: Scope::new() };
        limiter.set_limits(limits);
        // Prometheus sees a counter's first increase only if the counter started at 0.
        for scope in ["user", "bucket"] {
            for action in ["refused", "delayed", "paced"] {
                counter(scope, action).increment(0);
            }
        }
        limiter
    }

    /// Replaces the limits with validated ones. Open transfers keep their bandwidth limit until they end.
    pub fn set_limits(&self, limits: &Limits) {
        let hasher = &self.hasher;
        let users = limits.users.iter().map(|(user, limits)| (hasher.hash_one(Subject::User(user)), *limits));
        self.users.set_rules(limits.user_requests, limits.user_bandwidth.get(), users.collect());
        let buckets = limits.buckets.iter().filter_map(|(path, limits)| {
            let (volume, bucket) = split_bucket_path(path)?;
            Some((hasher.hash_one(Subject::Bucket(volume, bucket)), *limits))
        });
        self.buckets.set_rules(limits.bucket_requests, limits.bucket_bandwidth.get(), buckets.collect());
    }

    /// Returns whether any limit is set.
    pub fn is_enabled(&self) -> bool {
        self.users.has_limits() || self.buckets.has_limits()
    }

    /// Counts a request that cannot wait. A request that its user's limit refuses does not count against the bucket.
    ///
    /// # Errors
    /// `Overloaded` if the user or the bucket is over its limit.
    pub fn admit(&self, user: &str, bucket: Option<(&str, &str)>) -> Result<(), Error> {
        let bucket = bucket.map(|(volume, bucket)| Subject::Bucket(volume, bucket));
        iter::once(Subject::User(user))
            .chain(bucket)
            .try_for_each(|subject| self.reserve(subject, Duration::ZERO).map(drop))
    }

    /// Counts a request, and waits until the limit of `subject` allows it.
    ///
    /// # Errors
    /// `Overloaded`, at once, if the wait would be longer than `wait_max`.
    pub async fn admit_within(&self, subject: Subject<'_>, wait_max: Duration) -> Result<(), Error> {
        let wait = self.reserve(subject, wait_max)?;
        if !wait.is_zero() {
            count(subject.scope(), "delayed");
            tokio::time::sleep(wait).await;
        }
        Ok(())
    }

    /// Opens a transfer between a user and a bucket.
    pub fn throttle(&self, user: &str, volume: &str, bucket: &str) -> Throttle {
        let meter = |subject: Subject<'_>| {
            let (scope, key, Rates { bytes: rate, .. }) = self.find(subject)?;
            (rate != 0).then(|| Meter {
                clock: self.clock.clone(),
                usage: scope.usage(key),
                rate,
                scope: subject.scope(),
            })
        };
        Throttle {
            meters: [Subject::User(user), Subject::Bucket(volume, bucket)].into_iter().filter_map(meter).collect(),
        }
    }

    /// Returns the scope, key and limits of a subject, or `None` if its scope has no limits at all.
    fn find(&self, subject: Subject<'_>) -> Option<(&Scope, u64, Rates)> {
        let scope = match subject {
            Subject::User(_) => &self.users,
            Subject::Bucket(..) => &self.buckets,
        };
        if !scope.has_limits() {
            return None;
        }
        let key = self.hasher.hash_one(subject);
        let rules = scope.rules.read();
        let own = rules.overrides.get(&key).copied().unwrap_or_default();
        let bytes = own.bandwidth.map_or(rules.bandwidth, |bandwidth| bandwidth.get());
        Some((scope, key, Rates { requests: own.requests.unwrap_or(rules.requests), bytes }))
    }

    /// Counts a request and returns how long it must wait. A refused request is not counted.
    fn reserve(&self, subject: Subject<'_>, wait_max: Duration) -> Result<Duration, Error> {
        let Some((scope, key, Rates { requests: rate, .. })) = self.find(subject) else { return Ok(Duration::ZERO) };
        if rate == 0 {
            return Ok(Duration::ZERO);
        }
        let usage = scope.usage(key);
        let now = self.clock.boot();
        let mut usage = usage.lock();
        let full_at = usage.requests.max(now) + Duration::from_secs(1) / rate;
        let wait = full_at.saturating_sub(now + BURST);
        if wait > wait_max {
            count(subject.scope(), "refused");
            let text = format!("{subject} is over its limit of {rate} requests per second; reduce the request rate");
            return Err(Error::new(ErrorCode::Overloaded, text));
        }
        usage.requests = full_at;
        Ok(wait)
    }
}

/// Paces one transfer. The default value has no limit.
#[derive(Default)]
pub struct Throttle {
    meters: Vec<Meter>,
}

/// One bandwidth limit that applies to a transfer.
struct Meter {
    clock: Arc<dyn Clock>,
    usage: Arc<Mutex<Usage>>,
    /// Bytes per second.
    rate: u64,
    scope: &'static str,
}

impl Meter {
    fn charge(&self, bytes: usize) -> Duration {
        let now = self.clock.boot();
        self.usage.lock().bytes.charge(now, bytes as u64, self.rate, BURST)
    }
}

impl Throttle {
    /// Counts bytes that were transferred, and returns how long the transfer must pause, if at all.
    pub fn charge(&self, bytes: usize) -> Option<Duration> {
        let (pause, scope) = self.meters.iter().map(|meter| (meter.charge(bytes), meter.scope)).max()?;
        if pause.is_zero() {
            return None;
        }
        count(scope, "paced");
        Some(pause)
    }

    /// Waits until earlier transfers are paid for. Call it before a transfer, because a short one never pauses.
    pub async fn wait(&self) {
        if let Some(pause) = self.charge(0) {
            tokio::time::sleep(pause).await;
        }
    }

    /// Checks that the transfer would not join a long queue, in which it would occupy a slot that other users need.
    ///
    /// # Errors
    /// `Overloaded` if the user or the bucket is over its bandwidth and has too many open transfers.
    pub fn check_backlog(&self) -> Result<(), Error> {
        // The limiter holds one reference, and each open transfer holds another.
        let is_backlogged =
            |meter: &&Meter| Arc::strong_count(&meter.usage) - 1 > BACKLOG_MAX && !meter.charge(0).is_zero();
        let Some(Meter { scope, rate, .. }) = self.meters.iter().find(is_backlogged) else { return Ok(()) };
        count(scope, "refused");
        let text =
            format!("the {scope} is over its limit of {rate} bytes per second, with {BACKLOG_MAX} open transfers");
        Err(Error::new(ErrorCode::Overloaded, text))
    }
}

fn count(scope: &'static str, action: &'static str) {
    counter(scope, action).increment(1);
}

fn counter(scope: &'static str, action: &'static str) -> metrics::Counter {
    metrics::counter!("ozone_rpc_rate_limited_total", "scope" => scope, "action" => action)
}
