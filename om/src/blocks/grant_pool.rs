//! A pool of block ranges that are prefetched from the SCM and granted to writers.
//!
//! The SCM stripes an allocation over containers on distinct disks, and the pool stripes each grant in the same way. A
//! cluster with few disks is served from one container, so that its datanodes sync only one file. Each id is issued at
//! most once. Ids that are in the pool when the OM crashes are never used, and occupy no space.
//!
//! Before it serves a request, the pool checks with the SCM that its containers are still open. It prefers containers
//! without a datanode that the writer finds slow, and with one on the writer's host, but never fails for that.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use ozone_common::env::Clock;
use ozone_common::id::ContainerId;
use ozone_common::limits::SMALL_BLOCK_MAX;
use ozone_common::replication::Replication;
use ozone_common::{Error, ErrorCode};
use ozone_proto::common::v1::{Block, BlockRange};
use ozone_proto::convert::container_id;
use ozone_proto::scm::v1::{self as scm, scm_request, scm_response};
use parking_lot::Mutex;

use super::block_sizes::BlockSizes;
use super::locality::Locality;
use super::location_cache::{Location, LocationCache};
use super::scm_client::{Scm, unexpected_response};
use crate::tables::grant::GrantRange;

/// LIMIT: containers that one grant is striped over. Every commit decodes its grant's ranges.
const STRIPE_MAX: usize = 16;
/// A grant of small blocks gets at least this many ids in each container.
const SMALL_RUN_MIN: u32 = 4;
/// A fetch of large blocks requests enough ids for at least this many grants of the requested size.
const GRANTS_PER_FETCH: u32 = 4;
/// How long the result of a check for open containers remains valid.
const CHECK_INTERVAL_MS: u64 = 100;
/// How long a writer waits for the SCM to respond to that check, or to a fetch that only serves its preferences.
const CHECK_WAIT: Duration = Duration::from_millis(500);
/// How long the pool is used without a check after a check failed or timed out.
const UNCHECKED_MS: u64 = 2_000;
/// LIMIT: containers in one check.
const CHECK_MAX: usize = 1000;
/// How long the SCM is not asked again to avoid datanodes without which it could not place blocks.
const UNAVOIDABLE_MS: u64 = 5_000;
/// LIMIT: the pool fetches ids for a writer's host only while it holds fewer unused ids than this many fetches bring.
const UNUSED_FETCHES_MAX: u32 = 4;

/// The properties that make block ids interchangeable. Each class is pooled separately.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
struct BlockClass {
    replication: Replication,
    large: bool,
}

/// A writer's request for block ids.
#[derive(Clone, Debug)]
pub struct BlockRequest {
    /// The replication of the blocks.
    pub replication: Replication,
    /// Number of blocks requested.
    pub count: u32,
    /// Maximum length of each block, in bytes.
    pub max_block_length: u64,
    /// Datanodes that must not store the blocks.
    pub exclude: Vec<Bytes>,
    /// Slow datanodes, which store the blocks only if the others cannot store all replicas.
    pub avoid: Vec<Bytes>,
    /// The writer's host, or empty.
    pub host: String,
}

/// The preferences of a request that a range must meet.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Preferences {
    /// No slow datanode, and a datanode on the writer's host.
    All,
    /// No slow datanode.
    Fast,
    None,
}

impl BlockRequest {
    const fn class(&self) -> BlockClass {
        BlockClass { replication: self.replication, large: self.max_block_length > SMALL_BLOCK_MAX as u64 }
    }
}

/// The block ids that the pool allocated for one request.
#[derive(Clone, PartialEq, Debug)]
pub struct Allocation {
    /// The block ranges, at most one per container.
    pub ranges: Vec<GrantRange>,
    /// Minimum number of replicas with which a block may be committed.
    pub min_replicas: u32,
}

/// A prefetched block range.
struct PooledRange {
    range: BlockRange,
    container: ContainerId,
    expires_ms: u64,
}

/// The prefetched ranges of one block class.
#[derive(Default)]
struct ClassPool {
    ranges: VecDeque<PooledRange>,
    min_replicas: u32,
    /// Number of containers in the last fetch.
    stripe_width: usize,
    /// Number of block ids in the last fetch.
    fetched: u32,
    /// Boot time at which the containers must be checked again.
    check_at_ms: u64,
    locality: Locality,
    /// The slow datanodes that the SCM last failed to avoid, and the boot time until which it is not asked again.
    unavoidable: (Vec<Bytes>, u64),
}

impl ClassPool {
    fn remaining(&self) -> u32 {
        self.ranges.iter().map(|pooled| pooled.range.count).sum()
    }

    /// Returns the test for the ranges that may serve `request`.
    fn filter<'a>(
        &self,
        request: &'a BlockRequest,
        preferences: Preferences,
    ) -> impl Fn(&BlockRange) -> bool + use<'a> {
        let is_refused = move |node: &Bytes| {
            request.exclude.contains(node) || preferences != Preferences::None && request.avoid.contains(node)
        };
        let is_local = preferences == Preferences::All
            && self.locality.datanode(&request.host).is_some_and(|node| !is_refused(node));
        move |range| {
            !range.replicas.iter().any(|node| is_refused(&node.datanode))
                && (!is_local || range.replicas.iter().any(|node| node.host == request.host))
        }
    }
}

/// Fetch sizes and TTL of a [`GrantPool`].
#[derive(Clone, Copy, Debug)]
pub struct PoolSettings {
    /// Number of ids to fetch at once for small blocks.
    pub small_blocks: u32,
    /// Number of ids to fetch at once for large blocks.
    pub large_blocks: u32,
    /// How long fetched ids remain usable.
    pub ttl_ms: u64,
}

/// Prefetches block ids from the SCM and allocates them to grants.
pub struct GrantPool {
    scm: Arc<dyn Scm>,
    locations: Arc<LocationCache>,
    clock: Arc<dyn Clock>,
    settings: PoolSettings,
    pools: Mutex<BTreeMap<BlockClass, ClassPool>>,
    /// Allows one fetch at a time. Callers that wait for the lock use the result of the previous fetch.
    fetching: tokio::sync::Mutex<()>,
    /// Allows one check at a time. It is separate from `fetching`, which is held for seconds while the SCM is down.
    checking: tokio::sync::Mutex<()>,
    sizes: BlockSizes,
    misses: metrics::Counter,
    size: metrics::Gauge,
}

impl GrantPool {
    /// Creates an empty pool.
    pub fn new(
        scm: Arc<dyn Scm>,
        locations: Arc<LocationCache>,
        clock: Arc<dyn Clock>,
        settings: PoolSettings,
        misses: metrics::Counter,
        size: metrics::Gauge,
    ) -> Self {
        let pools = Mutex::default();
        let fetching = tokio::sync::Mutex::new(());
        let checking = tokio::sync::Mutex::new(());
        let sizes = BlockSizes::default();
        Self { scm, locations, clock, settings, pools, fetching, checking, sizes, misses, size }
    }

    /// Records the lengths of blocks that are being committed, which determine later reservations.
    pub fn record(&self, blocks: &[Block]) {
        self.sizes.record(blocks);
    }

    fn now_ms(&self) -> u64 {
        self.clock.boot().as_millis() as u64
    }

    const fn fetch_count(&self, class: BlockClass) -> u32 {
        if class.large { self.settings.large_blocks } else { self.settings.small_blocks }
    }

    /// Allocates at least one and at most `request.count` block ids, and fetches from the SCM if the pool has none.
    ///
    /// cancel-safe: ranges leave the pool only when the future completes.
    ///
    /// # Errors
    /// The SCM's error, such as `SafeMode` or `InsufficientDatanodes`.
    pub async fn take(&self, request: &BlockRequest) -> Result<Allocation, Error> {
        self.drop_closed(request.class()).await;
        if let Some(allocation) = self.take_pooled(request, Preferences::All) {
            return Ok(allocation);
        }
        if !self.has_range(request, Preferences::None) {
            let _guard = self.fetching.lock().await;
            if !self.has_range(request, Preferences::None) {
                self.misses.increment(1);
                self.fetch(request, &[]).await?;
            }
            if let Some(allocation) = self.take_pooled(request, Preferences::All) {
                return Ok(allocation);
            }
        }
        let outcome = tokio::time::timeout(CHECK_WAIT, self.fetch_preferred(request)).await;
        if !matches!(outcome, Ok(Ok(()))) {
            tracing::debug!(?outcome, "failed to fetch the block ids that a writer prefers; granting others");
        }
        let mut levels = [Preferences::All, Preferences::Fast, Preferences::None].into_iter();
        levels.find_map(|preferences| self.take_pooled(request, preferences)).ok_or_else(|| {
            // Concurrent requests used up the whole fetch. The retry hint tells the writer that this is not an outage.
            let text = "no block ids are left outside the excluded datanodes; try again";
            Error { retry_after_ms: Some(1), ..Error::new(ErrorCode::InsufficientDatanodes, text) }
        })
    }

    fn has_range(&self, request: &BlockRequest, preferences: Preferences) -> bool {
        self.pools.lock().get(&request.class()).is_some_and(|pool| {
            let is_suitable = pool.filter(request, preferences);
            pool.ranges.iter().any(|pooled| is_suitable(&pooled.range))
        })
    }

    /// Fetches ids if none in the pool meets all preferences of `request`.
    async fn fetch_preferred(&self, request: &BlockRequest) -> Result<(), Error> {
        let _guard = self.fetching.lock().await;
        let (is_full, is_unavoidable) = self.pools.lock().get(&request.class()).map_or((false, false), |pool| {
            let (nodes, until_ms) = &pool.unavoidable;
            (
                pool.remaining() >= UNUSED_FETCHES_MAX.saturating_mul(pool.fetched),
                *nodes == request.avoid && self.now_ms() < *until_ms,
            )
        });
        if is_unavoidable || self.has_range(request, if is_full { Preferences::Fast } else { Preferences::All }) {
            return Ok(());
        }
        let outcome = self.fetch(request, &request.avoid).await;
        if !request.avoid.is_empty() && !self.has_range(request, Preferences::Fast) {
            self.pools.lock().entry(request.class()).or_default().unavoidable =
                (request.avoid.clone(), self.now_ms() + UNAVOIDABLE_MS);
        }
        outcome
    }

    /// Returns the pooled containers of a class if they are due for a check.
    fn containers_to_check(&self, class: BlockClass) -> Option<BTreeSet<u64>> {
        let pools = self.pools.lock();
        let pool = pools.get(&class).filter(|pool| pool.check_at_ms <= self.now_ms() && !pool.ranges.is_empty())?;
        Some(pool.ranges.iter().take(CHECK_MAX).map(|pooled| pooled.container.get()).collect())
    }

    /// Drops the ranges of containers that were closed since they were fetched, for example by a datanode's restart.
    async fn drop_closed(&self, class: BlockClass) {
        if self.containers_to_check(class).is_none() {
            return;
        }
        let _guard = self.checking.lock().await;
        let Some(mut closed) = self.containers_to_check(class) else { return };
        let op = scm_request::Op::GetContainers(scm::GetContainers { containers: closed.iter().copied().collect() });
        let mut valid_ms = CHECK_INTERVAL_MS;
        match tokio::time::timeout(CHECK_WAIT, self.scm.call(op)).await {
            Ok(Ok(scm_response::Op::Containers(list))) => {
                for open in list.containers.iter().filter(|info| info.state == "OPEN") {
                    closed.remove(&open.id);
                }
            }
            // The SCM lost its record of a container, so none of these ids can be relied on.
            Ok(Err(error)) if error.code == ErrorCode::ContainerNotFound => {}
            outcome => {
                tracing::debug!(?outcome, "failed to check the pool's containers; writers detect closed ones");
                closed.clear();
                valid_ms = UNCHECKED_MS;
            }
        }
        let mut pools = self.pools.lock();
        let pool = pools.entry(class).or_default();
        pool.ranges.retain(|pooled| !closed.contains(&pooled.container.get()));
        pool.check_at_ms = self.now_ms().saturating_add(valid_ms);
        self.update_gauge(&pools);
    }

    /// Returns whether the pool needs a refill, because fewer than half of the ids of the last fetch remain.
    pub fn is_low(&self, request: &BlockRequest) -> bool {
        let pools = self.pools.lock();
        pools.get(&request.class()).is_none_or(|pool| pool.remaining() < pool.fetched / 2)
    }

    /// Prefetches ids if the pool is low and no other fetch is in progress.
    pub async fn refill(&self, request: &BlockRequest) -> Result<(), Error> {
        match self.fetching.try_lock() {
            Ok(_guard) if self.is_low(request) => {
                self.fetch(&BlockRequest { exclude: Vec::new(), ..request.clone() }, &[]).await
            }
            _ => Ok(()),
        }
    }

    async fn fetch(&self, request: &BlockRequest, avoid: &[Bytes]) -> Result<(), Error> {
        let class = request.class();
        let count = self.fetch_count(class).max(request.count * if class.large { GRANTS_PER_FETCH } else { 1 });
        let length = if class.large { ozone_common::limits::BLOCK_LENGTH_MAX } else { SMALL_BLOCK_MAX as u64 };
        let reserve = self.sizes.expected(class.large);
        let op = scm_request::Op::AllocateBlocks(scm::AllocateBlocks {
            marks: None,
            replication: request.replication.to_string(),
            count,
            max_block_length: length,
            exclude: request.exclude.clone(),
            avoid: avoid.to_vec(),
            reserve_bytes: u64::from(count) * reserve,
        });
        let scm_response::Op::AllocatedBlocks(response) = self.scm.call(op).await? else {
            return Err(unexpected_response("AllocateBlocks"));
        };
        let expires_ms = self.now_ms().saturating_add(self.settings.ttl_ms);
        let mut new = Vec::with_capacity(response.ranges.len());
        for range in response.ranges {
            let container = container_id(range.container)?;
            let replication = request.replication;
            let members = range.replicas.iter().cloned().map(Arc::new).collect();
            let location =
                Location { replication, members, non_members: Vec::new(), epoch: range.epoch, packed_into: None };
            self.locations.insert(container, location);
            if range.count != 0 && !range.replicas.is_empty() {
                new.push(PooledRange { range, container, expires_ms });
            }
        }
        let mut pools = self.pools.lock();
        let pool = pools.entry(class).or_default();
        if pool.ranges.is_empty() {
            pool.check_at_ms = self.now_ms().saturating_add(CHECK_INTERVAL_MS);
        }
        pool.stripe_width = new.len();
        pool.fetched = new.iter().map(|pooled| pooled.range.count).sum();
        if class.large {
            pool.locality.record_fetch(new.iter().flat_map(|pooled| &pooled.range.replicas), expires_ms, self.now_ms());
        }
        pool.ranges.extend(new);
        pool.min_replicas = response.min_replicas.max(1);
        self.update_gauge(&pools);
        Ok(())
    }

    fn update_gauge(&self, pools: &BTreeMap<BlockClass, ClassPool>) {
        let blocks: u64 = pools.values().flat_map(|s| &s.ranges).map(|r| u64::from(r.range.count)).sum();
        self.size.set(blocks as f64);
    }

    /// Allocates block ids from the pooled ranges, or returns `None` if no range is suitable.
    fn take_pooled(&self, request: &BlockRequest, preferences: Preferences) -> Option<Allocation> {
        let now_ms = self.now_ms();
        let mut pools = self.pools.lock();
        let pool = pools.get_mut(&request.class())?;
        pool.ranges.retain(|pooled| pooled.expires_ms > now_ms);
        let mut ranges: Vec<GrantRange> = Vec::new();
        let run_min = if request.class().large { 1 } else { SMALL_RUN_MIN };
        let stripe_width = pool.stripe_width.min(STRIPE_MAX).min((request.count / run_min) as usize).max(1);
        let mut allocated = 0;
        let mut visited = 0;
        let is_suitable = pool.filter(request, preferences);
        for pooled in &mut pool.ranges {
            visited += 1;
            if !is_suitable(&pooled.range) || ranges.iter().any(|range| range.container == pooled.container.get()) {
                continue;
            }
            let portion = (request.count - allocated).div_ceil(stripe_width.saturating_sub(ranges.len()).max(1) as u32);
            let count = pooled.range.count.min(portion);
            ranges.push(GrantRange {
                container: pooled.container.get(),
                first_local: pooled.range.first_local,
                count,
                epoch: pooled.range.epoch,
                epoch_increase: 0,
            });
            pool.locality.record_grant(&pooled.range.replicas, count);
            pooled.range.first_local += count;
            pooled.range.count -= count;
            allocated += count;
            // Prefer a grant of only half the requested ids to one that spans more containers than the stripe.
            let is_enough = ranges.len() >= stripe_width && allocated >= request.count.div_ceil(2);
            if is_enough || allocated == request.count || ranges.len() == STRIPE_MAX {
                break;
            }
        }
        if pool.stripe_width > 1 {
            // The next grant starts with other containers.
            pool.ranges.rotate_left(visited);
        }
        pool.ranges.retain(|pooled| pooled.range.count != 0);
        let min_replicas = pool.min_replicas;
        self.update_gauge(&pools);
        (!ranges.is_empty()).then_some(Allocation { ranges, min_replicas })
    }

    /// Returns an allocation to the pool after it was not used for a grant.
    pub fn put_back(&self, request: &BlockRequest, allocation: &Allocation) {
        let expires_ms = self.now_ms().saturating_add(self.settings.ttl_ms);
        let mut pools = self.pools.lock();
        let pool = pools.entry(request.class()).or_default();
        pool.min_replicas = allocation.min_replicas;
        for range in &allocation.ranges {
            let Some(container) = ContainerId::new(range.container) else { continue };
            let Some(location) = self.locations.peek(container, false) else { continue };
            let range = BlockRange {
                container: range.container,
                first_local: range.first_local,
                count: range.count,
                epoch: range.epoch,
                replicas: location.addresses(),
                token: None,
            };
            pool.ranges.push_front(PooledRange { range, container, expires_ms });
        }
        self.update_gauge(&pools);
    }

    /// Discards the ranges of a container that lost replicas or no longer accepts blocks.
    pub fn discard_container(&self, container: ContainerId) {
        let mut pools = self.pools.lock();
        for pool in pools.values_mut() {
            pool.ranges.retain(|pooled| pooled.container != container);
        }
        self.update_gauge(&pools);
    }
}
