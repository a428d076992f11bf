//! A cache of container locations: the member datanodes, their addresses and the epoch, as the SCM last reported them.
//!
//! The first reader of an expired entry refreshes it, while other readers keep using it. With millions of containers,
//! nearly every read finds an expired entry. Such refreshes are therefore rate-limited: an entry that must wait stays in
//! use, and is included in the next request. It also stays in use if the SCM is unreachable or does not know the
//! container. That is safe, because readers fail over between replicas, verify all data, and can demand a refresh.

use std::collections::HashMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use bytes::Bytes;
use ozone_common::env::Clock;
use ozone_common::id::{BlockId, ContainerId};
use ozone_common::replication::Replication;
use ozone_common::{Error, ErrorCode};
use ozone_proto::common::v1::{LocatedBlock, NodeAddress};
use ozone_proto::scm::v1 as scm;
use parking_lot::Mutex;

use super::locator::{LEADER_WAIT, Located, locate};
use super::scm_client::Scm;
use crate::core::Limits;

/// LIMIT: entries that are evicted at once, under the lock.
const EVICTED_MAX: usize = 1 << 14;
/// LIMIT: the capacity is one container for this many bytes of `om.store_memory`, so a full cache adds a fifth to it.
const STORE_BYTES_PER_ENTRY: u64 = 1 << 10;
/// LIMIT: the minimum time between two requests that only refresh expired entries.
const REFRESH_INTERVAL_MS: u64 = 10;
/// LIMIT: distinct datanode addresses that entries share. At the limit, the table of shared addresses is cleared.
const ADDRESSES_MAX: usize = 1 << 16;
/// How long a reader waits for the SCM if it can fall back on cached entries.
const REFRESH_WAIT: Duration = Duration::from_secs(1);
/// How long a reader waits for the SCM if a container is not cached.
const LOOKUP_WAIT: Duration = Duration::from_secs(10);
/// After the SCM fails to respond, readers assume for this long that it is still down, and do not wait for it again.
const OUTAGE_MS: u64 = 5_000;
/// LIMIT: containers in one request to the SCM.
const REQUEST_CONTAINERS_MAX: usize = 1000;
/// An entry younger than this is returned even if the caller requests a refresh.
const REFRESH_FLOOR_MS: u64 = 100;

/// The datanodes that store a container, and the epoch of its membership.
#[derive(Clone, PartialEq, Debug)]
pub struct Location {
    /// The container's replication or erasure coding scheme.
    pub replication: Replication,
    /// The member datanodes, in the container's order.
    pub members: Vec<Arc<NodeAddress>>,
    /// Datanodes that have a replica but are not members. Used only for reads, and only while too few members have a
    /// healthy replica.
    pub non_members: Vec<Arc<NodeAddress>>,
    /// The epoch of the membership.
    pub epoch: u32,
    /// The erasure-coded container into which the blocks were packed. If set, all other fields describe that container.
    pub packed_into: Option<ContainerId>,
}

impl Location {
    /// Converts the SCM's description of a container.
    ///
    /// # Errors
    /// `InvalidArgument` if this build does not know the container's replication.
    pub fn from_info(mut info: scm::ContainerInfo) -> Result<Self, Error> {
        let packed = info.packed.take().map(|packed| *packed);
        let packed_id = packed.as_ref().and_then(|packed| ContainerId::new(packed.id));
        let info = packed.unwrap_or(info);
        let replication = info.replication.parse()?;
        let non_members = readable_non_members(replication, info.replicas);
        let members = info.members.into_iter().map(Arc::new).collect();
        Ok(Self { replication, members, non_members, epoch: info.epoch, packed_into: packed_id })
    }

    /// Returns the members' addresses in the container's order.
    pub fn addresses(&self) -> Vec<NodeAddress> {
        self.members.iter().map(clone_address).collect()
    }

    /// Returns the id under which a block is stored, which differs after packing, and the datanodes to read it from.
    pub fn locate(&self, block: BlockId) -> (BlockId, LocatedBlock) {
        let scheme = self.replication.scheme();
        if let Some((packed, scheme)) = self.packed_into.zip(scheme)
            && let Some(id) = packed.block(block.local())
        {
            // One data shard stores the whole block. The datanodes with parity shards can reconstruct it.
            let code = scheme.code();
            let holder = self.members.iter().skip(code.column(block.local())).take(1);
            let replicas = holder.chain(self.members.iter().skip(code.data())).map(clone_address).collect();
            return (id, LocatedBlock { replicas, decoders: code.parity() as u32, ..LocatedBlock::default() });
        }
        let scheme = scheme.map(|scheme| scheme.to_string()).unwrap_or_default();
        let replicas = self.members.iter().chain(&self.non_members).map(clone_address).collect();
        (block, LocatedBlock { replicas, scheme, ..LocatedBlock::default() })
    }
}

fn clone_address(address: &Arc<NodeAddress>) -> NodeAddress {
    NodeAddress::clone(address)
}

/// Returns the non-member datanodes to read from. The result is empty unless too few members have a healthy replica.
///
/// A datanode becomes a member only after its replica has been verified against a member's. If the last member fails,
/// only non-members may remain. Their replicas may lack blocks, but the blocks they have are correct, because blocks
/// are immutable. This does not apply to erasure-coded containers, whose shards need no such verification and are read
/// by position.
fn readable_non_members(replication: Replication, replicas: Vec<scm::ReplicaInfo>) -> Vec<Arc<NodeAddress>> {
    let with_blocks = replicas.into_iter().filter(|replica| replica.blocks > 0);
    let (members, others): (Vec<_>, Vec<_>) = with_blocks.partition(|replica| replica.member);
    let healthy = members.iter().filter(|replica| replica.state != "UNHEALTHY").count();
    if replication.scheme().is_some() || healthy >= replication.min_replicas() {
        return Vec::new();
    }
    others.into_iter().filter_map(|replica| replica.address).map(Arc::new).collect()
}

struct CacheEntry {
    location: Arc<Location>,
    updated_ms: u64,
    /// Boot time from which the next reader refreshes the entry.
    expires_ms: u64,
}

/// The expired entries that wait for the next request to the SCM.
#[derive(Default)]
struct Expired {
    containers: Vec<u64>,
    /// Boot time from which the next request may be sent.
    next_request_ms: u64,
}

/// Caches container locations, and requests missing or expired ones from the SCM.
pub struct LocationCache {
    scm: Arc<dyn Scm>,
    clock: Arc<dyn Clock>,
    ttl_ms: u64,
    capacity: usize,
    entries: Mutex<HashMap<ContainerId, CacheEntry>>,
    expired: Mutex<Expired>,
    /// The latest address of each datanode, shared by the entries.
    addresses: Mutex<HashMap<Bytes, Arc<NodeAddress>>>,
    /// Boot time until which requests go to all SCM members at once, without first waiting for the leader.
    leaderless_until_ms: AtomicU64,
    /// Boot time until which cached entries are not refreshed, because no member responded.
    unreachable_until_ms: AtomicU64,
    misses: metrics::Counter,
    size: metrics::Gauge,
}

impl LocationCache {
    /// Creates an empty cache whose entries expire after `ttl_ms`.
    pub fn new(
        scm: Arc<dyn Scm>,
        clock: Arc<dyn Clock>,
        ttl_ms: u64,
        misses: metrics::Counter,
        size: metrics::Gauge,
    ) -> Self {
        Self {
            scm,
            clock,
            ttl_ms,
            capacity: Limits::DEFAULT.cached_locations,
            entries: Mutex::default(),
            expired: Mutex::default(),
            addresses: Mutex::default(),
            leaderless_until_ms: AtomicU64::new(0),
            unreachable_until_ms: AtomicU64::new(0),
            misses,
            size,
        }
    }

    /// Raises the capacity in proportion to the memory of the OM's store.
    #[must_use]
    pub fn sized_for(self, store_memory: u64, limits: &Limits) -> Self {
        Self { capacity: limits.cached_locations.max((store_memory / STORE_BYTES_PER_ENTRY) as usize), ..self }
    }

    fn now_ms(&self) -> u64 {
        self.clock.boot().as_millis() as u64
    }

    /// Caches a location that the SCM reported, unless the cached one has a higher epoch.
    pub fn insert(&self, container: ContainerId, mut location: Location) {
        if location.members.is_empty() {
            return;
        }
        self.share_addresses(&mut location);
        let updated_ms = self.now_ms();
        let expires_ms = updated_ms.saturating_add(self.ttl_ms);
        let mut entries = self.entries.lock();
        if entries.get(&container).is_some_and(|before| before.location.epoch > location.epoch) {
            return;
        }
        if entries.len() >= self.capacity && !entries.contains_key(&container) {
            // Evict arbitrary entries. Any that are still in use will be requested again.
            let evicted: Vec<ContainerId> = entries.keys().copied().take(EVICTED_MAX.min(self.capacity / 64)).collect();
            evicted.iter().for_each(|container| drop(entries.remove(container)));
        }
        entries.insert(container, CacheEntry { location: Arc::new(location), updated_ms, expires_ms });
        self.size.set(entries.len() as f64);
    }

    fn share_addresses(&self, location: &mut Location) {
        let mut addresses = self.addresses.lock();
        if addresses.len() >= ADDRESSES_MAX {
            addresses.clear();
        }
        for address in location.members.iter_mut().chain(&mut location.non_members) {
            if let Some(shared) = addresses.get(&address.datanode).filter(|shared| *shared == address) {
                *address = shared.clone();
                continue;
            }
            // The id is copied, because a slice would keep the SCM's whole response in memory.
            let datanode = Bytes::copy_from_slice(&address.datanode);
            *address = Arc::new(NodeAddress { datanode: datanode.clone(), ..clone_address(address) });
            addresses.insert(datanode, address.clone());
        }
        // Collecting in place can leave the capacity of the much larger wire form.
        location.members.shrink_to_fit();
        location.non_members.shrink_to_fit();
    }

    /// Returns a container's cached location, or `None` if the caller must request it from the SCM because it is
    /// missing, has expired, or needs the requested refresh.
    pub fn peek(&self, container: ContainerId, refresh: bool) -> Option<Arc<Location>> {
        let now_ms = self.now_ms();
        let mut entries = self.entries.lock();
        let entry = entries.get_mut(&container)?;
        let age = now_ms.saturating_sub(entry.updated_ms);
        if refresh && age >= REFRESH_FLOOR_MS {
            return None;
        }
        if now_ms >= entry.expires_ms {
            // This caller arranges the refresh, and other callers keep using the entry meanwhile.
            entry.expires_ms = now_ms.saturating_add(self.ttl_ms);
            return None;
        }
        Some(entry.location.clone())
    }

    /// Returns the locations of `containers`, in the same order.
    ///
    /// # Errors
    /// Fails only for a container that is not cached, with the SCM's error, or with `ReplicasUnknown` if the SCM knows
    /// no replica yet.
    pub async fn get(&self, containers: &[ContainerId], refresh: bool) -> Result<Vec<Arc<Location>>, Error> {
        let found: Vec<Option<Arc<Location>>> = containers.iter().map(|id| self.peek(*id, refresh)).collect();
        let mut missing: Vec<u64> =
            containers.iter().zip(&found).filter(|(_, found)| found.is_none()).map(|(id, _)| id.get()).collect();
        if !missing.is_empty() && !refresh && self.are_cached(&missing) {
            missing = self.batch_expired(missing);
        }
        missing.sort_unstable();
        missing.dedup();
        let mut failure = None;
        for ids in missing.chunks(REQUEST_CONTAINERS_MAX) {
            failure = self.fetch(ids).await.err().or(failure);
        }
        let entries = self.entries.lock();
        let cached = |id: &ContainerId| match (entries.get(id), &failure) {
            (Some(entry), _) => Ok(entry.location.clone()),
            (None, Some(error)) => Err(error.clone().context(format_args!("failed to locate container {id}"))),
            (None, None) => {
                let message = format!("no replica of container {id} has been reported yet");
                Err(Error::new(ErrorCode::ReplicasUnknown, message))
            }
        };
        containers.iter().zip(found).map(|(id, found)| found.map_or_else(|| cached(id), Ok)).collect()
    }

    fn are_cached(&self, ids: &[u64]) -> bool {
        let entries = self.entries.lock();
        ids.iter().all(|id| ContainerId::new(*id).is_some_and(|id| entries.contains_key(&id)))
    }

    /// Queues expired entries for a refresh. Returns the whole queue if a request may be sent now, and otherwise
    /// nothing. An entry for which the queue has no space is queued when it expires again.
    fn batch_expired(&self, ids: Vec<u64>) -> Vec<u64> {
        let now_ms = self.now_ms();
        let mut expired = self.expired.lock();
        let space = REQUEST_CONTAINERS_MAX - expired.containers.len();
        expired.containers.extend(ids.into_iter().take(space));
        if now_ms < expired.next_request_ms {
            return Vec::new();
        }
        expired.next_request_ms = now_ms + REFRESH_INTERVAL_MS;
        std::mem::take(&mut expired.containers)
    }

    /// Updates the entries of `ids` as far as possible. Returns an error if the SCM's leader did not describe them.
    async fn fetch(&self, ids: &[u64]) -> Result<(), Error> {
        let are_cached = self.are_cached(ids);
        let is_active = |until_ms: &AtomicU64| self.now_ms() < until_ms.load(Ordering::Relaxed);
        if are_cached && is_active(&self.unreachable_until_ms) {
            return Ok(());
        }
        self.misses.increment(1);
        let leader_wait = if is_active(&self.leaderless_until_ms) { Duration::ZERO } else { LEADER_WAIT };
        let limit = if are_cached { REFRESH_WAIT } else { LOOKUP_WAIT };
        let Located { containers, leader_error } = locate(&*self.scm, ids, leader_wait, limit).await;
        // A prompt error does not count as an outage, because the next request will not have to wait.
        let is_unavailable = leader_error.as_ref().is_some_and(|error| error.code == ErrorCode::Unavailable);
        let until_ms = if is_unavailable { self.now_ms().saturating_add(OUTAGE_MS) } else { 0 };
        self.leaderless_until_ms.store(until_ms, Ordering::Relaxed);
        self.unreachable_until_ms.store(if containers.is_empty() { until_ms } else { 0 }, Ordering::Relaxed);
        for info in containers {
            if let Some(id) = ContainerId::new(info.id) {
                self.insert(id, Location::from_info(info)?);
            }
        }
        leader_error.map_or(Ok(()), Err)
    }
}

#[cfg(test)]
#[path = "location_cache_test.rs"]
mod outage_tests;

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn reads_from_non_members_only_if_too_few_members_are_healthy() {
        let node = |data_port| NodeAddress { data_port, ..NodeAddress::default() };
        let (healthy, unhealthy, empty) = (("CLOSED", 9), ("UNHEALTHY", 9), ("CLOSED", 0));
        for (replication, member_replicas, non_member_replica, is_read) in [
            ("THREE", &[healthy, healthy][..], healthy, false),
            ("THREE", &[healthy], healthy, true),
            ("THREE", &[unhealthy, unhealthy, empty], healthy, true),
            ("THREE", &[empty, empty], unhealthy, true),
            ("THREE", &[], unhealthy, true),
            ("THREE", &[], empty, false),
            ("xor-2-1-1024k", &[], healthy, false),
        ] {
            let report = |(n, (state, blocks)): (u32, (&str, u64))| scm::ReplicaInfo {
                address: Some(node(n)),
                state: state.into(),
                blocks,
                member: n <= 3,
                ..Default::default()
            };
            let info = scm::ContainerInfo {
                replication: replication.into(),
                members: (1..=3).map(node).collect(),
                replicas: (1..)
                    .zip(member_replicas.iter().copied())
                    .chain([(4, non_member_replica)])
                    .map(report)
                    .collect(),
                ..Default::default()
            };
            let location = Location::from_info(info).unwrap();
            let (_, located) = location.locate(ContainerId::new(1).unwrap().block(1).unwrap());
            let expected: Vec<_> = (1..=3 + u32::from(is_read)).map(node).collect();
            assert_eq!(located.replicas, expected, "{replication} {member_replicas:?} {non_member_replica:?}");
            assert_eq!(location.members.len(), 3, "a non-member must not receive writes");
        }
    }
}
