//! The location cache while the SCM has no leader, has older state, or is unreachable.

use futures::FutureExt;
use futures::future::BoxFuture;
use ozone_common::env::ManualClock;
use ozone_proto::scm::v1::{scm_request, scm_response};

use super::*;
use crate::core::Limits;

const TTL_MS: u64 = 60_000;

#[derive(Clone, Copy)]
enum Behavior {
    Unresponsive,
    /// Returns `ContainerNotFound`, as an SCM on older state does.
    NotFound,
    /// Describes every container with this epoch.
    Epoch(u32),
}

struct FakeScm {
    behavior: Mutex<Behavior>,
    members: Vec<Arc<dyn Scm>>,
    calls: AtomicU64,
}

fn fake_scm(behavior: Behavior, members: &[Behavior]) -> Arc<FakeScm> {
    let members = members.iter().map(|member| fake_scm(*member, &[]) as Arc<dyn Scm>).collect();
    Arc::new(FakeScm { behavior: Mutex::new(behavior), members, calls: AtomicU64::new(0) })
}

impl Scm for FakeScm {
    fn call(&self, op: scm_request::Op) -> BoxFuture<'_, Result<scm_response::Op, Error>> {
        let (scm_request::Op::GetContainers(request) | scm_request::Op::LocateContainers(request)) = op else {
            panic!("unexpected {op:?}")
        };
        self.calls.fetch_add(1, Ordering::SeqCst);
        let response = match *self.behavior.lock() {
            Behavior::Unresponsive => return std::future::pending().boxed(),
            Behavior::NotFound => Err(Error::new(ErrorCode::ContainerNotFound, "scripted")),
            Behavior::Epoch(epoch) => {
                let members = vec![NodeAddress { datanode: vec![1; 16].into(), ..NodeAddress::default() }];
                let info = |id| scm::ContainerInfo { id, epoch, members: members.clone(), ..Default::default() };
                let containers = request.containers.into_iter().map(info).collect();
                Ok(scm_response::Op::Containers(scm::ContainerList { containers, ..Default::default() }))
            }
        };
        async move { response }.boxed()
    }

    fn members(&self) -> Vec<Arc<dyn Scm>> {
        self.members.clone()
    }
}

fn cache(scm: &Arc<FakeScm>) -> (LocationCache, Arc<ManualClock>) {
    let clock = Arc::new(ManualClock::at(1_000_000));
    (LocationCache::new(scm.clone(), clock.clone(), TTL_MS, metrics::Counter::noop(), metrics::Gauge::noop()), clock)
}

async fn epoch(cache: &LocationCache, id: u64, refresh: bool) -> Result<u32, Error> {
    Ok(cache.get(&[ContainerId::new(id).unwrap()], refresh).await?[0].epoch)
}

#[tokio::test]
async fn without_a_leader_the_member_with_the_highest_epoch_locates_an_uncached_container() {
    use Behavior::{Epoch, NotFound, Unresponsive};
    for leader in [Unresponsive, NotFound] {
        let (cache, _) = cache(&fake_scm(leader, &[Unresponsive, Epoch(2), NotFound, Epoch(3), Epoch(1)]));
        assert_eq!(epoch(&cache, 7, false).await.unwrap(), 3);
    }
}

#[tokio::test]
async fn keeps_cached_location_if_scm_is_unresponsive_or_has_older_state() {
    use Behavior::{Epoch, NotFound, Unresponsive};
    for later in [Unresponsive, NotFound, Epoch(1)] {
        let scm = fake_scm(Epoch(2), &[later]);
        let (cache, clock) = cache(&scm);
        assert_eq!(epoch(&cache, 7, false).await.unwrap(), 2);
        *scm.behavior.lock() = later;
        clock.advance(TTL_MS);
        assert_eq!(epoch(&cache, 7, false).await.unwrap(), 2);
        clock.advance(REFRESH_FLOOR_MS);
        assert_eq!(epoch(&cache, 7, true).await.unwrap(), 2);
        if matches!(later, Unresponsive) {
            assert_eq!(scm.calls.load(Ordering::SeqCst), 2, "only the first reader waits for an unresponsive SCM");
        }
        *scm.behavior.lock() = Epoch(3);
        clock.advance(OUTAGE_MS);
        assert_eq!(epoch(&cache, 7, true).await.unwrap(), 3);
    }
}

#[tokio::test]
async fn error_for_unknown_container_includes_its_id() {
    let (cache, _) = cache(&fake_scm(Behavior::NotFound, &[Behavior::NotFound]));
    let error = epoch(&cache, 7, false).await.unwrap_err();
    assert_eq!(error.code, ErrorCode::ContainerNotFound);
    assert!(error.message.contains("failed to locate container 7"), "{error}");
}

#[tokio::test]
async fn the_cache_is_bounded_and_stores_each_address_once() {
    for (store_memory, capacity) in [(0, Limits::SMALL.cached_locations), (4 << 20, 4096)] {
        let cache = cache(&fake_scm(Behavior::Epoch(1), &[])).0.sized_for(store_memory, &Limits::SMALL);
        for id in 1..=2 * capacity as u64 {
            epoch(&cache, id, false).await.unwrap();
        }
        let count = cache.entries.lock().len();
        assert!((capacity * 9 / 10..=capacity).contains(&count), "{count}");
        let addresses = cache.addresses.lock();
        assert_eq!(addresses.values().map(Arc::strong_count).collect::<Vec<_>>(), [count + 1]);
    }
}

#[tokio::test]
async fn reads_of_many_expired_containers_share_few_requests() {
    let scm = fake_scm(Behavior::Epoch(1), &[]);
    let (cache, clock) = cache(&scm);
    for id in 1..=1000 {
        epoch(&cache, id, false).await.unwrap();
    }
    *scm.behavior.lock() = Behavior::Epoch(2);
    scm.calls.store(0, Ordering::SeqCst);
    clock.advance(TTL_MS);
    // 10,000 reads a second, for a tenth of a second.
    for id in 1..=1000 {
        if id % 10 == 0 {
            clock.advance(1);
        }
        epoch(&cache, id, false).await.unwrap();
    }
    for id in 1..=1000 {
        assert_eq!(epoch(&cache, id, false).await.unwrap(), 2, "container {id}");
    }
    assert_eq!(scm.calls.load(Ordering::SeqCst), 11);
}

#[tokio::test]
async fn demanded_refresh_does_not_wait_for_the_next_batch() {
    let scm = fake_scm(Behavior::Epoch(1), &[]);
    let (cache, clock) = cache(&scm);
    for id in [1, 2] {
        epoch(&cache, id, false).await.unwrap();
    }
    *scm.behavior.lock() = Behavior::Epoch(2);
    clock.advance(TTL_MS);
    assert_eq!(epoch(&cache, 1, false).await.unwrap(), 2);
    assert_eq!(epoch(&cache, 2, false).await.unwrap(), 1);
    assert_eq!(epoch(&cache, 2, true).await.unwrap(), 2);
}
