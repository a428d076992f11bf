//! Container locations: members, addresses and epoch, as the SCM last reported them.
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
/// LIMIT: distinct datanode addresses that entries share. Beyond it, sharing starts over.
const ADDRESSES_MAX: usize = 1 << 16;
/// How long a reader waits for the SCM if it can fall back on cached entries,
const REFRESH_WAIT: Duration = Duration::from_secs(1);
/// and if it cannot.
const LOOKUP_WAIT: Duration = Duration::from_secs(10);
/// For this long after a failure of the SCM, readers do not wait for the same failure again.
const OUTAGE_MS: u64 = 5_000;
/// LIMIT: containers asked for in one call.
const ASK_MAX: usize = 1000;
/// A refresh asked for within this time of the last answer gets that answer.
const REFRESH_FLOOR_MS: u64 = 100;

/// A container's replicas that count, in order, and the epoch of that membership.
#[derive(Clone, PartialEq, Debug)]
pub struct Location {
    /// Copies, or shards.
    pub replication: Replication,
    /// In the container's order.
    pub members: Vec<Arc<NodeAddress>>,
    /// For reads only: nodes that have a copy without being members, while too few members have a sound one.
    pub outsiders: Vec<Arc<NodeAddress>>,
    /// Of the membership.
    pub epoch: u32,
    /// The container that has its blocks by now, and that all of this is about.
    pub packed: Option<ContainerId>,
}

impl Location {
    /// As the SCM describes a container.
    ///
    /// # Errors
    /// `InvalidArgument` where its replication is not known here.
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

    /// Under which id a block is read, and from whom.
    pub fn locate(&self, block: BlockId) -> (BlockId, LocatedBlock) {
        let scheme = self.replication.scheme();
        if let Some((packed, scheme)) = self.packed.zip(scheme)
            && let Some(id) = packed.block(block.local())
        {
            // One has it whole; those with parity compute it.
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

/// A copy becomes a member only when a member vouches for it, so the last member may die and leave nothing but outsiders. One may lack blocks, but
/// what it has is right: a block never changes. Shards need no voucher, and are read by their place.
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

/// See the module.
pub struct LocationCache {
    scm: Arc<dyn Scm>,
    clock: Arc<dyn Clock>,
    life_ms: u64,
    known: Mutex<HashMap<ContainerId, Known>>,
    /// The latest address of each datanode, shared by the entries.
    addresses: Mutex<HashMap<Bytes, Arc<NodeAddress>>>,
    /// Boot time until which the members are asked together with the leader.
    leaderless_until_ms: AtomicU64,
    /// Boot time until which cached entries are not refreshed, because no member responded.
    unreachable_until_ms: AtomicU64,
    misses: metrics::Counter,
    size: metrics::Gauge,
}

impl LocationCache {
    /// An empty one.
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

    /// Takes note of what the SCM said. An older epoch than the known one is ignored.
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
            // Arbitrary entries are evicted; those in use are requested again.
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

    /// The location of a container where it is known and young, and not asked to be fresh.
    pub fn peek(&self, container: ContainerId, refresh: bool) -> Option<Arc<Location>> {
        let now_ms = self.now_ms();
        let mut known = self.known.lock();
        let entry = known.get_mut(&container)?;
        let age = now_ms.saturating_sub(entry.at_ms);
        if refresh && age >= REFRESH_FLOOR_MS {
            return None;
        }
        if age >= self.life_ms {
            // This caller asks the SCM; those after it meet the entry as young.
            entry.at_ms = now_ms;
            return None;
        }
        Some(entry.location.clone())
    }

    /// Locations of containers, in their order.
    ///
    /// # Errors
    /// Only for a container that is not cached: the SCM's error, or `ReplicasUnknown` if it knows no replica yet.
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
        // A prompt refusal is no outage: the next request costs no waiting.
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
            assert_eq!(location.members.len(), 3, "nothing is written to an outsider");
        }
    }
}
