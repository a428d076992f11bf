//! A cache of container locations: the member datanodes, their addresses and the epoch, as the SCM last reported them.
//!
//! The first reader of an expired entry refreshes it, while other readers keep using it. If the SCM is unreachable or
//! does not know the container, the cached entry stays in use: readers fail over between replicas and verify all data.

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

/// LIMIT: cached containers, about 200 bytes each: 5 PiB of full containers with three replicas.
const ENTRIES_MAX: usize = if cfg!(test) { 1 << 10 } else { 1 << 20 };
/// LIMIT: distinct datanode addresses that entries share. At the limit, the table of shared addresses is cleared.
const ADDRESSES_MAX: usize = 1 << 16;
/// How long a reader waits for the SCM if it can fall back on cached entries.
const REFRESH_WAIT: Duration = Duration::from_secs(1);
/// How long a reader waits for the SCM if a container is not cached.
const LOOKUP_WAIT: Duration = Duration::from_secs(10);
/// After the SCM fails to respond, readers assume for this long that it is still down, and do not wait for it again.
const OUTAGE_MS: u64 = 5_000;
/// LIMIT: containers in one request to the SCM.
const ASK_MAX: usize = 1000;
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
    pub outsiders: Vec<Arc<NodeAddress>>,
    /// The epoch of the membership.
    pub epoch: u32,
    /// The erasure-coded container into which the blocks were packed. If set, all other fields describe that container.
    pub packed: Option<ContainerId>,
}

impl Location {
    /// Converts the SCM's description of a container.
    ///
    /// # Errors
    /// `InvalidArgument` if this build does not know the container's replication.
    pub fn of(mut info: scm::ContainerInfo) -> Result<Self, Error> {
        let packed = info.packed.take().map(|packed| *packed);
        let packed_id = packed.as_ref().and_then(|packed| ContainerId::new(packed.id));
        let info = packed.unwrap_or(info);
        let replication = info.replication.parse()?;
        let outsiders = outsiders(replication, info.replicas);
        let members = info.members.into_iter().map(Arc::new).collect();
        Ok(Self { replication, members, outsiders, epoch: info.epoch, packed: packed_id })
    }

    /// Returns the members' addresses in the container's order.
    pub fn addresses(&self) -> Vec<NodeAddress> {
        self.members.iter().map(owned).collect()
    }

    /// Returns the id under which a block is stored, which differs after packing, and the datanodes to read it from.
    pub fn locate(&self, block: BlockId) -> (BlockId, LocatedBlock) {
        let scheme = self.replication.scheme();
        if let Some((packed, scheme)) = self.packed.zip(scheme)
            && let Some(id) = packed.block(block.local())
        {
            // One data shard stores the whole block. The datanodes with parity shards can reconstruct it.
            let code = scheme.code();
            let holder = self.members.iter().skip(code.column(block.local())).take(1);
            let replicas = holder.chain(self.members.iter().skip(code.data())).map(owned).collect();
            return (id, LocatedBlock { replicas, decoders: code.parity() as u32, ..LocatedBlock::default() });
        }
        let scheme = scheme.map(|scheme| scheme.to_string()).unwrap_or_default();
        let replicas = self.members.iter().chain(&self.outsiders).map(owned).collect();
        (block, LocatedBlock { replicas, scheme, ..LocatedBlock::default() })
    }
}

fn owned(address: &Arc<NodeAddress>) -> NodeAddress {
    NodeAddress::clone(address)
}

/// Returns the non-member datanodes to read from. The result is empty unless too few members have a healthy replica.
///
/// A datanode becomes a member only after its replica has been verified against a member's. If the last member fails,
/// only non-members may remain. Their replicas may lack blocks, but the blocks they have are correct, because blocks
/// are immutable. This does not apply to erasure-coded containers, whose shards need no such verification and are read
/// by position.
fn outsiders(replication: Replication, replicas: Vec<scm::ReplicaInfo>) -> Vec<Arc<NodeAddress>> {
    let with_blocks = replicas.into_iter().filter(|replica| replica.blocks > 0);
    let (members, others): (Vec<_>, Vec<_>) = with_blocks.partition(|replica| replica.member);
    let sound = members.iter().filter(|replica| replica.state != "UNHEALTHY").count();
    if replication.scheme().is_some() || sound >= replication.min_replicas() {
        return Vec::new();
    }
    others.into_iter().filter_map(|replica| replica.address).map(Arc::new).collect()
}

struct Known {
    location: Arc<Location>,
    at_ms: u64,
}

/// Caches container locations, and requests missing or expired ones from the SCM.
pub struct LocationCache {
    scm: Arc<dyn Scm>,
    clock: Arc<dyn Clock>,
    life_ms: u64,
    known: Mutex<HashMap<ContainerId, Known>>,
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
        life_ms: u64,
        misses: metrics::Counter,
        size: metrics::Gauge,
    ) -> Self {
        Self {
            scm,
            clock,
            life_ms,
            known: Mutex::default(),
            addresses: Mutex::default(),
            leaderless_until_ms: AtomicU64::new(0),
            unreachable_until_ms: AtomicU64::new(0),
            misses,
            size,
        }
    }

    fn now_ms(&self) -> u64 {
        self.clock.boot().as_millis() as u64
    }

    /// Caches a location that the SCM reported, unless the cached one has a higher epoch.
    pub fn learn(&self, container: ContainerId, mut location: Location) {
        if location.members.is_empty() {
            return;
        }
        self.share_addresses(&mut location);
        let at_ms = self.now_ms();
        let mut known = self.known.lock();
        if known.get(&container).is_some_and(|before| before.location.epoch > location.epoch) {
            return;
        }
        if known.len() >= ENTRIES_MAX && !known.contains_key(&container) {
            // Evict arbitrary entries. Any that are still in use will be requested again.
            let go: Vec<ContainerId> = known.keys().copied().take(ENTRIES_MAX / 64).collect();
            go.iter().for_each(|container| drop(known.remove(container)));
        }
        known.insert(container, Known { location: Arc::new(location), at_ms });
        self.size.set(known.len() as f64);
    }

    fn share_addresses(&self, location: &mut Location) {
        let mut addresses = self.addresses.lock();
        if addresses.len() >= ADDRESSES_MAX {
            addresses.clear();
        }
        for address in location.members.iter_mut().chain(&mut location.outsiders) {
            if let Some(shared) = addresses.get(&address.datanode).filter(|shared| *shared == address) {
                *address = shared.clone();
                continue;
            }
            // The id is copied, because a slice would keep the SCM's whole response in memory.
            let datanode = Bytes::copy_from_slice(&address.datanode);
            *address = Arc::new(NodeAddress { datanode: datanode.clone(), ..owned(address) });
            addresses.insert(datanode, address.clone());
        }
        // Collecting in place can leave the capacity of the much larger wire form.
        location.members.shrink_to_fit();
        location.outsiders.shrink_to_fit();
    }

    /// Returns a container's cached location, or `None` if the caller must request it from the SCM because it is
    /// missing, has expired, or needs the requested refresh.
    pub fn peek(&self, container: ContainerId, refresh: bool) -> Option<Arc<Location>> {
        let now_ms = self.now_ms();
        let mut known = self.known.lock();
        let entry = known.get_mut(&container)?;
        let age = now_ms.saturating_sub(entry.at_ms);
        if refresh && age >= REFRESH_FLOOR_MS {
            return None;
        }
        if age >= self.life_ms {
            // This caller refreshes the entry. Resetting its age lets other callers keep using it meanwhile.
            entry.at_ms = now_ms;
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
        missing.sort_unstable();
        missing.dedup();
        let mut failure = None;
        for ids in missing.chunks(ASK_MAX) {
            failure = self.fetch(ids).await.err().or(failure);
        }
        let known = self.known.lock();
        let cached = |id: &ContainerId| match (known.get(id), &failure) {
            (Some(entry), _) => Ok(entry.location.clone()),
            (None, Some(error)) => Err(error.clone().context(format_args!("failed to locate container {id}"))),
            (None, None) => {
                let message = format!("no replica of container {id} has been reported yet");
                Err(Error::new(ErrorCode::ReplicasUnknown, message))
            }
        };
        containers.iter().zip(found).map(|(id, found)| found.map_or_else(|| cached(id), Ok)).collect()
    }

    /// Updates the entries of `ids` as far as possible. Returns an error if the SCM's leader did not describe them.
    async fn fetch(&self, ids: &[u64]) -> Result<(), Error> {
        let are_cached = {
            let known = self.known.lock();
            ids.iter().all(|id| ContainerId::new(*id).is_some_and(|id| known.contains_key(&id)))
        };
        let lasts = |until_ms: &AtomicU64| self.now_ms() < until_ms.load(Ordering::Relaxed);
        if are_cached && lasts(&self.unreachable_until_ms) {
            return Ok(());
        }
        self.misses.increment(1);
        let leader_wait = if lasts(&self.leaderless_until_ms) { Duration::ZERO } else { LEADER_WAIT };
        let limit = if are_cached { REFRESH_WAIT } else { LOOKUP_WAIT };
        let Located { containers, leader_error } = locate(&*self.scm, ids, leader_wait, limit).await;
        // A prompt error does not count as an outage, because the next request will not have to wait.
        let is_silent = leader_error.as_ref().is_some_and(|error| error.code == ErrorCode::Unavailable);
        let until_ms = if is_silent { self.now_ms().saturating_add(OUTAGE_MS) } else { 0 };
        self.leaderless_until_ms.store(until_ms, Ordering::Relaxed);
        self.unreachable_until_ms.store(if containers.is_empty() { until_ms } else { 0 }, Ordering::Relaxed);
        for info in containers {
            if let Some(id) = ContainerId::new(info.id) {
                self.learn(id, Location::of(info)?);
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
    fn outsiders_are_read_from_only_while_members_are_too_few() {
        let node = |data_port| NodeAddress { data_port, ..NodeAddress::default() };
        let (sound, damaged, hollow) = (("CLOSED", 9), ("UNHEALTHY", 9), ("CLOSED", 0));
        for (replication, of_members, of_outsider, is_read) in [
            ("THREE", &[sound, sound][..], sound, false),
            ("THREE", &[sound], sound, true),
            ("THREE", &[damaged, damaged, hollow], sound, true),
            ("THREE", &[hollow, hollow], damaged, true),
            ("THREE", &[], damaged, true),
            ("THREE", &[], hollow, false),
            ("xor-2-1-1024k", &[], sound, false),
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
                replicas: (1..).zip(of_members.iter().copied()).chain([(4, of_outsider)]).map(report).collect(),
                ..Default::default()
            };
            let location = Location::of(info).unwrap();
            let (_, located) = location.locate(ContainerId::new(1).unwrap().block(1).unwrap());
            let expected: Vec<_> = (1..=3 + u32::from(is_read)).map(node).collect();
            assert_eq!(located.replicas, expected, "{replication} {of_members:?} {of_outsider:?}");
            assert_eq!(location.members.len(), 3, "a non-member must not receive writes");
        }
    }
}
