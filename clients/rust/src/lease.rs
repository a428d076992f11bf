//! The lease pool: block ids that are acquired in advance, so that a small PUT needs no request to get one.
//!
//! A *grant* from the OM contains ranges of block ids, each in one container, and tokens to write them. The pool uses
//! the ranges of a grant round-robin, renews the grants that are in use, and acquires the next grant before the current
//! one is exhausted. All writers of a client share the pool.
//!
//! ```text
//!   acquire ──▶ ids left ── take ──▶ BlockLease (held by a writer) ──▶ block written ──▶ committed by the caller
//!                  │ half of the TTL has passed: renew if used since the last renewal, otherwise release
//!                  └ exhausted, and no writer holds an id: release, which frees the ids that were not committed
//! ```
//!
//! Invariants:
//! - Each id is handed out once.
//! - A range is not used if one of its datanodes is excluded or if its token is about to expire.
//! - A range with a slow datanode is used only if the OM granted it although it was asked to avoid that datanode.
//! - A grant is never released while a writer holds one of its ids.
//!
//! An OM that was restored from a backup lacks the later grants. After the connection to the OM has changed, the pool
//! therefore renews its grants before it hands out more of their ids.

use std::collections::{BTreeMap, HashSet, VecDeque};
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::sync::{Arc, Weak};
use std::time::Duration;

use bytes::Bytes;
use futures::future::{BoxFuture, Shared};
use futures::{FutureExt, StreamExt};
use ozone_common::backoff::Backoff;
use ozone_common::id::{BlockId, ClientId, ContainerId, DatanodeId, LOCAL_MAX};
use ozone_common::limits::SMALL_BLOCK_MAX;
use ozone_common::replication::Replication;
use ozone_common::{Error, ErrorCode, RetryClass};
use ozone_ec::Layout;
use ozone_proto::common::v1::{BlockRange, Token};
use ozone_proto::convert::{container_id, required};
use ozone_proto::om::v1 as om;
use ozone_rpc::data::Target;
use parking_lot::Mutex;
use tokio::time::{Instant, timeout_at};
use tokio_util::sync::{CancellationToken, DropGuard};

use crate::address::targets;
use crate::client::{Client, Inner};
use crate::context::CallContext;
use crate::exclude::Excluded;
use crate::placement::is_outage;

/// A token that expires within this time is not used to start a block.
const TOKEN_MARGIN_MS: u64 = 5_000;
/// Timeout of one attempt to acquire a grant. Waiting writers retry until their own deadlines.
const ACQUIRE_TIMEOUT: Duration = Duration::from_secs(5);
/// How long a writer waits for the renewals that follow a new connection to the OM. It then uses the ids anyway,
/// because a renewal also needs the SCM, whereas a write does not.
const VERIFY_WAIT: Duration = Duration::from_secs(1);
/// Number of ids in the first grant of a class. Each further grant is twice as large, up to the class's limit.
const SMALL_FIRST: u32 = 16;
const LARGE_FIRST: u32 = 1;
/// LIMIT: maximum number of ids in a grant for large blocks. If a grant lasts longer than [`LARGE_GROW_WITHIN`], the
/// next one is half as large, down to [`LARGE_STEADY`].
const LARGE_MAX: u32 = 64;
const LARGE_STEADY: u32 = 4;
const LARGE_GROW_WITHIN: Duration = Duration::from_secs(1);
/// Time between two checks for grants to renew or release.
const TICK: Duration = Duration::from_secs(1);
/// Delay before a failed renewal is retried.
const RENEW_RETRY: Duration = Duration::from_secs(5);
/// LIMIT: maximum number of renewal and release requests in flight.
const CALLS_MAX: usize = 256;
/// How long after the start of a datanode outage writers keep waiting, which covers a quick restart. After that,
/// writers fail immediately.
const OUTAGE_WAIT: Duration = Duration::from_secs(2);
/// Minimum interval between the grant requests of a class during an outage.
const OUTAGE_POLL: Duration = Duration::from_millis(100);
/// Failed attempts that are further apart than this belong to different outages.
const OUTAGE_GAP: Duration = Duration::from_secs(10);

/// The size class of a block. Small and large blocks use separate grants.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(crate) enum SizeClass {
    /// Blocks that are sent in one frame.
    Small,
    /// Blocks that are streamed in chunks.
    Large,
}

/// Block ids of the same class are interchangeable.
pub(crate) type GrantClass = (Replication, SizeClass);

struct Grant {
    id: u64,
    holder: ClientId,
    min_replicas: usize,
    max_length: u64,
    /// Number of [`GrantHold`]s on this grant.
    hold_count: AtomicUsize,
    /// Whether an id was taken since the last renewal.
    used: AtomicBool,
}

struct IdRange {
    grant: Arc<Grant>,
    container: ContainerId,
    next: u32,
    end: u32,
    epoch: u32,
    token: Token,
    replicas: Arc<[Target]>,
    members: Arc<[Bytes]>,
    /// The range is used although some of its datanodes are excluded, because there was no alternative.
    forced: bool,
    /// Its datanodes that the OM was asked to avoid, but could not.
    tolerated: Vec<DatanodeId>,
}

struct ActiveGrant {
    grant: Arc<Grant>,
    renew_at: Instant,
    /// The stream to the OM on which the grant was acquired or last renewed.
    stream: Option<u64>,
    /// At the last tick, the grant was exhausted and no writer held it.
    was_idle: bool,
}

/// A failed attempt to acquire a grant.
#[derive(Clone)]
struct AcquireFailure {
    error: Error,
    at: Instant,
    /// The start of the outage, if the error reports one.
    outage_since: Option<Instant>,
}

impl AcquireFailure {
    fn new(error: Error, previous: Option<&Self>) -> Self {
        let at = Instant::now();
        let since =
            previous.filter(|previous| at - previous.at < OUTAGE_GAP).and_then(|previous| previous.outage_since);
        Self { outage_since: is_outage(&error).then(|| since.unwrap_or(at)), error, at }
    }
}

type AcquireFuture = Shared<BoxFuture<'static, Result<(), AcquireFailure>>>;

#[derive(Default)]
struct ClassState {
    ranges: VecDeque<IdRange>,
    grants: Vec<ActiveGrant>,
    /// Number of ids in the latest request, from which the size of the next request is derived.
    grant_size: u32,
    acquiring: Option<AcquireFuture>,
    /// The renewals that [`LeasePool::verify_grants`] has started.
    verifying: Option<Shared<BoxFuture<'static, ()>>>,
    /// The start time of the last attempt, and its failure if it failed.
    requested_at: Option<Instant>,
    last_failure: Option<AcquireFailure>,
}

/// A client's supply of block ids, which it acquires from the OM in grants.
pub struct LeasePool {
    small_max: u32,
    classes: Mutex<BTreeMap<GrantClass, ClassState>>,
    /// Whether the last attempt of any class failed.
    has_failure: AtomicBool,
    renewal_task: Mutex<Option<DropGuard>>,
}

/// One block id that a writer has taken from the pool, with the container's replicas and a write token.
pub(crate) struct BlockLease {
    pub block: BlockId,
    pub epoch: u32,
    pub token: Token,
    pub replicas: Arc<[Target]>,
    pub members: Arc<[Bytes]>,
    pub min_replicas: usize,
    pub max_length: u64,
    /// See [`IdRange::forced`].
    pub forced: bool,
    /// See [`IdRange::tolerated`].
    pub tolerated: Vec<DatanodeId>,
    pub hold: GrantHold,
}

/// Keeps a grant alive while it has uncommitted blocks.
pub(crate) struct GrantHold(Arc<Grant>);

impl GrantHold {
    pub(crate) fn id(&self) -> u64 {
        self.0.id
    }

    /// Returns another hold on the same grant.
    pub(crate) fn share(&self) -> Self {
        self.0.hold_count.fetch_add(1, Ordering::AcqRel);
        Self(self.0.clone())
    }
}

impl Drop for GrantHold {
    fn drop(&mut self) {
        self.0.hold_count.fetch_sub(1, Ordering::AcqRel);
    }
}

impl ClassState {
    fn ids_left(&self) -> u32 {
        self.ranges.iter().map(|range| range.end - range.next).sum()
    }

    fn take(&mut self, holder: ClientId, (excluded, slow): (&Excluded, &Excluded), now_ms: u64) -> Option<BlockLease> {
        self.ranges.retain(|range| {
            range.grant.holder == holder
                && range.next < range.end
                && range.token.expires_ms > now_ms.saturating_add(TOKEN_MARGIN_MS)
        });
        let is_usable = |range: &IdRange, tolerated: &[DatanodeId]| {
            range.replicas.iter().map(|replica| replica.datanode).all(|node| {
                (range.forced || !excluded.contains(node)) && (tolerated.contains(&node) || !slow.contains(node))
            })
        };
        let position = (self.ranges.iter().position(|range| is_usable(range, &[])))
            .or_else(|| self.ranges.iter().position(|range| is_usable(range, &range.tolerated)))?;
        let range = &mut self.ranges[position];
        let block = range.container.block(range.next)?;
        range.next += 1;
        range.grant.hold_count.fetch_add(1, Ordering::AcqRel);
        range.grant.used.store(true, Ordering::Relaxed);
        let lease = BlockLease {
            block,
            epoch: range.epoch,
            token: range.token.clone(),
            replicas: range.replicas.clone(),
            members: range.members.clone(),
            min_replicas: range.grant.min_replicas,
            max_length: range.grant.max_length,
            forced: range.forced,
            tolerated: range.tolerated.clone(),
            hold: GrantHold(range.grant.clone()),
        };
        // Move the range to the end of its grant's ranges, so that concurrent blocks go to different disks.
        let others = self.ranges.range(position + 1..).take_while(|range| range.grant.id == lease.hold.id()).count();
        (position..position + others).for_each(|index| self.ranges.swap(index, index + 1));
        Some(lease)
    }
}

impl LeasePool {
    /// Creates an empty pool whose grants for small blocks contain at most `small_max` ids.
    pub fn new(small_max: u32) -> Self {
        Self {
            small_max,
            classes: Mutex::default(),
            has_failure: AtomicBool::new(false),
            renewal_task: Mutex::default(),
        }
    }

    /// Returns an id for a new block, waiting for one until the context's deadline.
    ///
    /// # Errors
    /// The OM's error. It is returned immediately if it is not retryable, after [`OUTAGE_WAIT`] if datanodes are down,
    /// and otherwise at the deadline. For erasure-coded blocks an outage is returned immediately, because the writer
    /// falls back to replication.
    pub(crate) async fn take(
        &self,
        client: &Client,
        ctx: &CallContext,
        replication: Replication,
        size: SizeClass,
    ) -> Result<BlockLease, Error> {
        let inner = &client.inner;
        if let Some(verifying) = self.verify_grants(client, (replication, size)) {
            // After a timeout, the commit finds out whether the grant exists.
            timeout_at(ctx.deadline.min(Instant::now() + VERIFY_WAIT), verifying).await.unwrap_or_default();
        }
        let mut backoff = Backoff::default();
        let mut last_error = None;
        loop {
            let acquiring = {
                let holder = inner.om.client_id();
                let now_ms = inner.env.clock.now_ms();
                let mut classes = self.classes.lock();
                let class = classes.entry((replication, size)).or_default();
                let lease = class.take(holder, (&inner.excluded, &inner.slow[size as usize]), now_ms);
                if let Some(lease) = lease {
                    // Prefetch only ids for small blocks. A large block of up to 256 MiB can afford to wait for one
                    // call.
                    if size == SizeClass::Small && class.acquiring.is_none() && class.ids_left() < class.grant_size / 4
                    {
                        // The task continues in the background, and later callers find its future in the class.
                        drop(self.acquire(client, class, replication, size));
                    }
                    return Ok(lease);
                }
                let is_current =
                    |failure: &&AcquireFailure| failure.outage_since.is_some() && failure.at.elapsed() < OUTAGE_POLL;
                match (class.last_failure.as_ref().filter(is_current), &class.acquiring) {
                    (Some(failure), _) => std::future::ready(Err(failure.clone())).boxed().shared(),
                    (None, Some(acquiring)) => acquiring.clone(),
                    (None, None) => self.acquire(client, class, replication, size),
                }
            };
            let AcquireFailure { error, at, outage_since } = match timeout_at(ctx.deadline, acquiring).await {
                Ok(Ok(())) => continue,
                Ok(Err(failure)) => failure,
                Err(_) => {
                    let timed_out =
                        || Error::new(ErrorCode::DeadlineExceeded, "timed out waiting for the OM to grant block ids");
                    return Err(last_error.unwrap_or_else(timed_out));
                }
            };
            last_error = Some(error.clone());
            match outage_since {
                None if matches!(error.retry, RetryClass::Never | RetryClass::OtherReplica) => return Err(error),
                None => backoff.pause(error, ctx.deadline, &*inner.env.rng).await?,
                Some(since) => {
                    let next = at + OUTAGE_POLL;
                    if replication.scheme().is_some() || next >= ctx.deadline.min(since + OUTAGE_WAIT) {
                        return Err(error);
                    }
                    tokio::time::sleep_until(next).await;
                }
            }
        }
    }

    /// Renews the grants with unused ids that the OM has not confirmed on the open stream, which removes those that it
    /// has lost. Returns a future for the end of the renewals, or `None` if there is no such grant.
    fn verify_grants(&self, client: &Client, key: GrantClass) -> Option<Shared<BoxFuture<'static, ()>>> {
        let stream = client.inner.om.stream_id();
        let mut classes = self.classes.lock();
        let ClassState { ranges, grants, verifying, .. } = classes.get_mut(&key)?;
        let is_unverified = |active: &&ActiveGrant| {
            (stream.is_none() || active.stream != stream)
                && ranges.iter().any(|range| range.grant.id == active.grant.id && range.next < range.end)
        };
        let unverified: Vec<u64> = grants.iter().filter(is_unverified).map(|active| active.grant.id).collect();
        if unverified.is_empty() {
            return None;
        }
        let start = || {
            let client = client.clone();
            let task = tokio::spawn(async move {
                let renew = |grant| client.renew_or_release(key, grant, true);
                futures::stream::iter(unverified).for_each_concurrent(CALLS_MAX, renew).await;
                if let Some(class) = client.inner.leases.classes.lock().get_mut(&key) {
                    class.verifying = None;
                }
            });
            // The task fails only if the runtime shuts down.
            task.map(drop).boxed().shared()
        };
        Some(verifying.get_or_insert_with(start).clone())
    }

    /// Returns whether the last attempt to acquire a grant failed for any class.
    pub(crate) fn has_failure(&self) -> bool {
        self.has_failure.load(Ordering::Relaxed)
    }

    /// Waits like [`LeasePool::take`] if the last attempt to acquire a grant of this class failed. The id that it takes
    /// stays unused.
    pub(crate) async fn await_ids(
        &self,
        client: &Client,
        ctx: &CallContext,
        replication: Replication,
        size: SizeClass,
    ) -> Result<(), Error> {
        let has_failed =
            self.classes.lock().get(&(replication, size)).is_some_and(|class| class.last_failure.is_some());
        if has_failed { self.take(client, ctx, replication, size).await.map(drop) } else { Ok(()) }
    }

    /// Starts to acquire a grant. This runs in its own task, because the writers that wait for it may be cancelled.
    fn acquire(
        &self,
        client: &Client,
        class: &mut ClassState,
        replication: Replication,
        size: SizeClass,
    ) -> AcquireFuture {
        let previous = class.requested_at.replace(Instant::now());
        let is_busy = class.last_failure.is_none() && previous.is_some_and(|at| at.elapsed() < LARGE_GROW_WITHIN);
        class.grant_size = match size {
            SizeClass::Small => {
                (class.grant_size * 2).clamp(SMALL_FIRST, self.small_max.max(SMALL_FIRST)).min(self.small_max)
            }
            SizeClass::Large if is_busy || class.grant_size < LARGE_STEADY => {
                (class.grant_size * 2).clamp(LARGE_FIRST, LARGE_MAX)
            }
            SizeClass::Large => (class.grant_size / 2).max(LARGE_STEADY),
        };
        let count = class.grant_size;
        let task_client = client.clone();
        let task = tokio::spawn(async move {
            let outcome = task_client.acquire_blocks(replication, size, count).await;
            let pool = &task_client.inner.leases;
            let mut classes = pool.classes.lock();
            let class = classes.entry((replication, size)).or_default();
            class.acquiring = None;
            let outcome = match outcome {
                Ok((active, ranges)) => {
                    class.grants.push(active);
                    class.ranges.extend(ranges);
                    Ok(())
                }
                Err(error) => Err(AcquireFailure::new(error, class.last_failure.as_ref())),
            };
            class.last_failure = outcome.clone().err();
            pool.has_failure.store(classes.values().any(|class| class.last_failure.is_some()), Ordering::Relaxed);
            drop(classes);
            pool.ensure_renewal_task(&task_client);
            outcome
        });
        let interrupted = |error| {
            Err(AcquireFailure::new(Error::internal(format!("the task that acquires block ids failed: {error}")), None))
        };
        let acquiring = task.map(move |joined| joined.unwrap_or_else(interrupted)).boxed().shared();
        class.acquiring = Some(acquiring.clone());
        acquiring
    }

    /// Discards the unused ids of a container, because it was closed or has lost a replica.
    pub(crate) fn discard_container(&self, container: ContainerId) {
        for class in self.classes.lock().values_mut() {
            class.ranges.retain(|range| range.container != container);
        }
    }

    /// Discards the unused ids of these sizes. Their grants then end as soon as no writer holds them, which frees the
    /// blocks that were not committed.
    pub(crate) fn discard_unused(&self, sizes: &[SizeClass]) {
        for (_, class) in self.classes.lock().iter_mut().filter(|((_, size), _)| sizes.contains(size)) {
            class.ranges.clear();
            // Repeated failures must not waste ever larger grants.
            class.grant_size = 0;
        }
    }

    /// Starts the renewal task unless it is already running.
    fn ensure_renewal_task(&self, client: &Client) {
        let mut renewal_task = self.renewal_task.lock();
        if renewal_task.is_none() {
            let token = CancellationToken::new();
            let inner = Arc::downgrade(&client.inner);
            tokio::spawn(token.clone().run_until_cancelled_owned(run_grant_renewal(inner)));
            *renewal_task = Some(token.drop_guard());
        }
    }

    /// Returns the grants to renew (`true`), followed by the grants to release (`false`). Removes the ids of the latter
    /// from the pool.
    fn take_due_grants(&self, now: Instant) -> Vec<(GrantClass, u64, bool)> {
        let mut due = Vec::new();
        for (key, ClassState { ranges, grants, .. }) in self.classes.lock().iter_mut() {
            let mut unspent: HashSet<u64> =
                ranges.iter().filter(|range| range.next < range.end).map(|range| range.grant.id).collect();
            for active in grants {
                let id = active.grant.id;
                let is_held = active.grant.hold_count.load(Ordering::Acquire) > 0;
                let has_ids = unspent.contains(&id);
                if !is_held && !has_ids {
                    // Wait one more tick, because a commit may still be in flight after its caller timed out.
                    if std::mem::replace(&mut active.was_idle, true) {
                        due.push((*key, id, false));
                    }
                } else if active.renew_at <= now {
                    let should_renew = active.grant.used.swap(false, Ordering::Relaxed) || is_held;
                    active.renew_at = now + RENEW_RETRY;
                    due.push((*key, id, should_renew));
                    if !should_renew {
                        unspent.remove(&id);
                    }
                }
            }
            ranges.retain(|range| unspent.contains(&range.grant.id));
        }
        due.sort_by_key(|(.., should_renew)| !should_renew);
        due
    }

    /// Stores the next renewal time and the new tokens of a grant that was renewed on `stream`.
    fn apply_renewal(&self, key: GrantClass, grant: &om::Grant, renew_at: Instant, stream: Option<u64>) {
        if let Some(class) = self.classes.lock().get_mut(&key) {
            for active in class.grants.iter_mut().filter(|active| active.grant.id == grant.id) {
                active.renew_at = renew_at;
                active.stream = stream;
            }
            for range in class.ranges.iter_mut().filter(|range| range.grant.id == grant.id) {
                let fresh = grant.ranges.iter().find(|fresh| fresh.container == range.container.get());
                // A higher epoch means that the container has lost a replica, so stop using its ids.
                match fresh.and_then(|fresh| fresh.token.clone().filter(|_| fresh.epoch == range.epoch)) {
                    Some(token) => range.token = token,
                    None => range.next = range.end,
                }
            }
        }
    }

    fn remove_grant(&self, key: GrantClass, grant: u64) {
        if let Some(class) = self.classes.lock().get_mut(&key) {
            class.grants.retain(|active| active.grant.id != grant);
            class.ranges.retain(|range| range.grant.id != grant);
        }
    }

    /// Releases all grants. Blocks that were written under them must already be committed.
    pub(crate) async fn release_all(&self, client: &Client) {
        self.renewal_task.lock().take();
        let classes = std::mem::take(&mut *self.classes.lock());
        let ids = classes.values().flat_map(|class| &class.grants).map(|active| active.grant.id);
        let ctx = CallContext::new("shutdown", None, ACQUIRE_TIMEOUT);
        futures::future::join_all(ids.map(|grant| client.release(&ctx, grant))).await;
    }
}

/// Returns the time at which to renew or release a grant: halfway between now and `expires_ms`.
fn renewal_time(expires_ms: u64, now_ms: u64) -> Instant {
    let remaining = Duration::from_millis(expires_ms.saturating_sub(now_ms).min(24 * 3600 * 1000));
    Instant::now() + (remaining / 2).max(TICK)
}

/// Returns the most that one datanode stores of a block. A shard of a block that fits in one cell is longer than the
/// block, because it ends with a trailer.
fn stored_length_max(replication: Replication, block_size: u64) -> u64 {
    let shard_length = replication.scheme().map(|scheme| Layout::new(scheme, block_size).stored_length(0));
    block_size.max(shard_length.unwrap_or(0))
}

impl Client {
    /// Takes a lease with at least `count` members, none of which is `unwanted`, if that is possible at once.
    pub(crate) async fn alternative_lease(
        &self,
        ctx: &CallContext,
        (replication, size): GrantClass,
        count: usize,
        unwanted: &[Bytes],
    ) -> Option<BlockLease> {
        let ctx = ctx.renewed(self.inner.tuning.late_replica.duration());
        let taken = self.inner.leases.take(self, &ctx, replication, size).await;
        let lease = taken.inspect_err(|error| tracing::debug!(%error, "found no other container")).ok()?;
        (lease.members.len() >= count && !unwanted.iter().any(|node| lease.members.contains(node))).then_some(lease)
    }

    async fn acquire_blocks(
        &self,
        replication: Replication,
        size: SizeClass,
        blocks: u32,
    ) -> Result<(ActiveGrant, Vec<IdRange>), Error> {
        let inner = &self.inner;
        let ctx = CallContext::new("block-ids", None, ACQUIRE_TIMEOUT);
        let avoid = inner.slow[size as usize].now();
        let request = om::AcquireGrant {
            replication: replication.to_string(),
            blocks,
            max_block_length: match size {
                SizeClass::Small => SMALL_BLOCK_MAX as u64,
                SizeClass::Large => stored_length_max(replication, inner.tuning.block_size.get()),
            },
            exclude: Vec::new(),
            avoid: avoid.iter().map(|node| Bytes::copy_from_slice(node.as_bytes())).collect(),
            host: inner.host.get().cloned().unwrap_or_default(),
        };
        let holder = inner.om.client_id();
        let (grant, forced) = self.acquire_placed(&ctx, replication, request).await?;
        let shared = Arc::new(Grant {
            id: grant.id,
            holder,
            min_replicas: usize::try_from(grant.min_replicas).unwrap_or(usize::MAX).max(1),
            max_length: grant.max_block_length,
            hold_count: AtomicUsize::new(0),
            used: AtomicBool::new(true),
        });
        let ranges = grant.ranges.into_iter().map(|range| parse_range(range, &shared, forced, &avoid));
        let ranges = ranges.collect::<Result<Vec<IdRange>, Error>>()?;
        if ranges.is_empty() {
            return Err(Error::internal("the OM returned a grant without block ids"));
        }
        let renew_at = renewal_time(grant.expires_ms, inner.env.clock.now_ms());
        Ok((ActiveGrant { grant: shared, renew_at, stream: inner.om.stream_id(), was_idle: false }, ranges))
    }

    async fn release(&self, ctx: &CallContext, grant: u64) {
        if let Err(error) = self.release_grant(ctx, om::ReleaseGrant { grant }).await {
            // The grant will expire on its own.
            tracing::debug!(grant, error = %error, "failed to release a grant; it will expire instead");
        }
    }

    async fn renew_or_release(&self, key: GrantClass, grant: u64, should_renew: bool) {
        let ctx = CallContext::new("block-ids", None, ACQUIRE_TIMEOUT);
        if !should_renew {
            self.release(&ctx, grant).await;
            return self.inner.leases.remove_grant(key, grant);
        }
        match self.renew_grant(&ctx, om::RenewGrant { grant }).await {
            Ok(renewed) => {
                let renew_at = renewal_time(renewed.expires_ms, self.inner.env.clock.now_ms());
                self.inner.leases.apply_renewal(key, &renewed, renew_at, self.inner.om.stream_id());
            }
            Err(error) => {
                tracing::warn!(grant, error = %error, "failed to renew a grant; writes that use it fail if it expires");
                if error.code == ErrorCode::GrantExpired {
                    self.inner.leases.remove_grant(key, grant);
                }
            }
        }
    }
}

fn parse_range(range: BlockRange, grant: &Arc<Grant>, forced: bool, avoid: &[DatanodeId]) -> Result<IdRange, Error> {
    let replicas = targets(&range.replicas)?;
    if replicas.len() < grant.min_replicas {
        return Err(Error::new(
            ErrorCode::InsufficientDatanodes,
            format!(
                "cannot write to container {}: it has {} datanodes, but at least {} are required",
                range.container,
                replicas.len(),
                grant.min_replicas
            ),
        ));
    }
    let end = range.first_local.checked_add(range.count).filter(|end| *end <= LOCAL_MAX + 1);
    Ok(IdRange {
        grant: grant.clone(),
        container: container_id(range.container)?,
        next: range.first_local,
        end: end.ok_or_else(|| Error::invalid("the OM granted block ids that exceed a container's id range"))?,
        epoch: range.epoch,
        tolerated: replicas.iter().map(|replica| replica.datanode).filter(|node| avoid.contains(node)).collect(),
        token: required(range.token, "token")?,
        members: replicas.iter().map(|replica| Bytes::copy_from_slice(replica.datanode.as_bytes())).collect(),
        replicas: replicas.into(),
        forced,
    })
}

/// Renews and releases grants until the client is dropped.
async fn run_grant_renewal(inner: Weak<Inner>) {
    loop {
        tokio::time::sleep(TICK).await;
        let Some(inner) = inner.upgrade() else { return };
        let client = Client { inner, user: None };
        let due = client.inner.leases.take_due_grants(Instant::now());
        let renew_or_release = |(key, grant, should_renew)| client.renew_or_release(key, grant, should_renew);
        futures::stream::iter(due).for_each_concurrent(CALLS_MAX, renew_or_release).await;
        client.readmit_restarted().await;
    }
}
