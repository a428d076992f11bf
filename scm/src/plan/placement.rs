//! Selects the datanodes that are eligible for a new container, from which [`super::members`] chooses.
//!
//! A datanode is eligible if it is healthy, is not excluded and has enough free space. Suspect datanodes, such as one
//! whose stream just broke, are used only to reach `min_replicas`.
//!
//! Shards are not crowded onto the disks and machines that happen to be usable, if full replicas survive more there.

use std::fmt;

use ozone_common::id::DatanodeId;
use ozone_common::media::Media;
use ozone_common::replication::Replication;
use ozone_common::{Error, ErrorCode, RetryClass};

use super::spread::{FailureDomain, Level, Limits, count_colocated};

/// The properties of a datanode that placement uses.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Candidate {
    /// The datanode's id.
    pub id: DatanodeId,
    /// Whether its heartbeats arrive on time.
    pub healthy: bool,
    /// Whether its heartbeat stream is down, or a writer recently reported a failure on it.
    pub suspect: bool,
    /// Whether the caller excluded the datanode.
    pub excluded: bool,
    /// Free space on its disk volumes in bytes.
    pub available: u64,
    /// Free space in bytes on each media type, in the order of [`Media::ALL`].
    pub available_on: [u64; 2],
    /// Total capacity of its disk volumes in bytes, without the managers' space. It is 0 if no disk works.
    pub capacity: u64,
    /// Capacity in bytes of each media type, in the order of [`Media::ALL`].
    pub capacity_on: [u64; 2],
    /// The size of the replicas that must leave it in bytes, because managers on its disks lack free space.
    pub overfill: u64,
    /// The datanode's rack, machine and disk.
    pub failure_domain: FailureDomain,
    /// Number of its replicas that accept writes.
    pub open_replicas: usize,
}

impl Candidate {
    /// Returns the free bytes on disk volumes of type `media`, or on all disk volumes if `media` is `None`.
    pub fn free_space(&self, media: Option<Media>) -> u64 {
        let matching = Media::ALL.iter().zip(self.available_on).find(|(kind, _)| media == Some(**kind));
        matching.map_or(self.available, |(_, available)| available)
    }

    /// Returns the capacity of the disk volumes of type `media`, or of all disk volumes if `media` is `None`.
    pub fn capacity_of(&self, media: Option<Media>) -> u64 {
        let matching = Media::ALL.iter().zip(self.capacity_on).find(|(kind, _)| media == Some(**kind));
        matching.map_or(self.capacity, |(_, capacity)| capacity)
    }

    /// Returns the fraction of the datanode's capacity that is not free.
    pub fn utilization(&self) -> f64 {
        self.utilization_on(None)
    }

    /// Returns the fraction of [`Self::capacity_of`] that is not free.
    pub fn utilization_on(&self, media: Option<Media>) -> f64 {
        1.0 - self.free_space(media) as f64 / self.capacity_of(media).max(1) as f64
    }
}

/// Returns the utilization of each datanode that takes part in balancing. Datanodes that are not healthy or have no
/// working disk are left out.
pub fn utilizations(candidates: &[Candidate]) -> impl Iterator<Item = f64> + Clone {
    candidates.iter().filter(|candidate| candidate.healthy && candidate.capacity > 0).map(Candidate::utilization)
}

/// Returns the mean of [`utilizations`].
pub fn mean_utilization(candidates: &[Candidate]) -> f64 {
    mean_utilization_on(candidates, None)
}

/// Returns the same mean for the disk volumes of type `media`.
pub fn mean_utilization_on(candidates: &[Candidate], media: Option<Media>) -> f64 {
    let matching = candidates.iter().filter(|candidate| candidate.healthy && candidate.capacity_of(media) > 0);
    matching.clone().map(|candidate| candidate.utilization_on(media)).sum::<f64>() / matching.count().max(1) as f64
}

/// Where the replicas of a container belong.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Policy {
    /// The replication's media type, unless the container would lack replicas or survive less on it.
    pub media: Option<Media>,
    /// The limits on the datanodes that have space on `media`.
    pub limits: Limits,
}

impl Policy {
    /// Returns the policy on the datanodes that a writer without exclusions would get. While there are too few of
    /// them, it is the policy on all healthy datanodes that have a disk.
    pub fn current(replication: Replication, min_available: u64, candidates: &[Candidate]) -> Self {
        match select_usable(replication, replication.replicas(), min_available, candidates) {
            Ok(usable) => Self::on(replication, min_available, &usable),
            Err(_) => {
                let with_disks = candidates.iter().filter(|node| node.healthy && node.capacity > 0);
                Self { media: None, limits: Limits::new(replication, with_disks.map(|node| node.failure_domain)) }
            }
        }
    }

    fn on(replication: Replication, min_available: u64, usable: &[Candidate]) -> Self {
        let anywhere = Limits::new(replication, usable.iter().map(|node| node.failure_domain));
        let matching = || usable.iter().filter(|node| node.free_space(replication.media) >= min_available.max(1));
        let is_enough = replication.media.is_some() && matching().count() >= replication.replicas();
        let on_media = is_enough.then(|| Limits::new(replication, matching().map(|node| node.failure_domain)));
        match on_media.filter(|limits| limits.survives >= anywhere.survives) {
            Some(limits) => Self { media: replication.media, limits },
            None => Self { media: None, limits: anywhere },
        }
    }
}

/// The datanode counts that explain why no container can be placed.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct InsufficientDatanodes {
    /// The requested replication.
    pub replication: Replication,
    /// Minimum number of usable datanodes.
    pub needed: usize,
    /// Number of candidates that have registered since the SCM started.
    pub known: usize,
    /// Number of registered datanodes that are healthy.
    pub healthy: usize,
    /// Number of healthy datanodes that have no working disk.
    pub diskless: usize,
    /// Number of the other healthy datanodes that the caller excluded.
    pub excluded: usize,
    /// Number of the remaining healthy datanodes that lack free space.
    pub full: usize,
    /// The failure that the shards should survive, if they cannot on the usable datanodes although full replicas can.
    pub crowded: Option<Level>,
}

impl InsufficientDatanodes {
    /// Returns whether only free space is lacking, and full replicas are no alternative.
    pub const fn is_only_space(&self) -> bool {
        self.healthy - self.diskless - self.excluded >= self.needed && self.crowded.is_none()
    }
}

impl fmt::Display for InsufficientDatanodes {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { replication, needed, known, healthy, diskless, excluded, full, crowded } = self;
        write!(f, "{replication} needs {needed} datanodes; ")?;
        write!(f, "{known} are known, {healthy} healthy, {excluded} excluded by the caller")?;
        for (count, state) in [(diskless, "without a working disk"), (full, "out of space")] {
            if *count > 0 {
                write!(f, ", {count} {state}")?;
            }
        }
        match crowded {
            None => Ok(()),
            Some(Level::Disk) => f.write_str("; on the others, it would not survive the loss of a disk"),
            Some(_) => f.write_str("; on the others, it would not survive the loss of a host"),
        }
    }
}

impl From<InsufficientDatanodes> for Error {
    fn from(error: InsufficientDatanodes) -> Self {
        if error.is_only_space() {
            // Only free space is lacking. An admin has to fix that, so callers should not retry.
            return Error::new(ErrorCode::DiskFull, error.to_string()).with_retry(RetryClass::Never);
        }
        let mut error = Error::new(ErrorCode::InsufficientDatanodes, error.to_string());
        error.retry_after_ms = Some(RETRY_AFTER_MS);
        error
    }
}

/// Delay after which a caller should retry a rejected allocation.
pub const RETRY_AFTER_MS: u32 = 200;

/// Returns the datanodes on which containers can be opened or written now, sorted by id.
///
/// If the replication names a media type and the [`Policy`] allows it, only the datanodes with free space on it are
/// returned.
///
/// # Errors
/// Fails if fewer than `needed` datanodes are usable.
pub fn select_usable(
    replication: Replication,
    needed: usize,
    min_available: u64,
    candidates: &[Candidate],
) -> Result<Vec<Candidate>, InsufficientDatanodes> {
    let mut pool = Vec::from_iter(with_space(min_available, candidates).copied());
    if pool.len() < needed {
        return Err(insufficient(replication, needed, min_available, candidates));
    }
    if replication.media.is_some() && Policy::on(replication, min_available, &pool).media.is_some() {
        pool.retain(|c| c.free_space(replication.media) >= min_available.max(1));
    }
    // Sort suspect datanodes last, and keep only as many of them as are needed.
    pool.sort_by_key(|c| (c.suspect, c.id));
    let trusted = pool.iter().filter(|c| !c.suspect).count();
    pool.truncate(trusted.max(needed));
    pool.sort_by_key(|c| c.id);
    Ok(pool)
}

fn with_space(min_available: u64, candidates: &[Candidate]) -> impl Iterator<Item = &Candidate> {
    candidates.iter().filter(move |c| c.healthy && !c.excluded && c.capacity > 0 && c.available >= min_available)
}

fn insufficient(
    replication: Replication,
    needed: usize,
    min_available: u64,
    candidates: &[Candidate],
) -> InsufficientDatanodes {
    let healthy = candidates.iter().filter(|c| c.healthy).count();
    let diskless = candidates.iter().filter(|c| c.healthy && c.capacity == 0).count();
    let excluded = candidates.iter().filter(|c| c.healthy && c.capacity > 0 && c.excluded).count();
    let full = healthy - diskless - excluded - with_space(min_available, candidates).count();
    let known = candidates.len();
    InsufficientDatanodes { replication, needed, known, healthy, diskless, excluded, full, crowded: None }
}

/// Returns the failure that shards must survive when they are written to a cluster of the `installed` datanodes. An
/// outage of a rack does not hold writes back, because it would multiply the size of a large cluster's new data.
pub fn required_level(replication: Replication, installed: Vec<FailureDomain>) -> Option<Level> {
    Limits::new(replication, installed).survives.min(Some(Level::Machine))
}

/// Like [`select_usable`], but refuses shards in favor of full replicas if these survive more. `installed` returns all
/// datanodes that are expected to work, including those that are down now; it is called only if a host is in question.
///
/// # Errors
/// The outer error is that of `installed`.
pub fn select_writable<E>(
    replication: Replication,
    needed: usize,
    min_available: u64,
    candidates: &[Candidate],
    installed: impl FnOnce() -> Result<Vec<FailureDomain>, E>,
) -> Result<Result<Vec<Candidate>, InsufficientDatanodes>, E> {
    let selected = select_usable(replication, needed, min_available, candidates);
    let survives = |replication: Replication, usable: &Result<Vec<Candidate>, _>| {
        Limits::new(replication, usable.as_ref().ok()?.iter().map(|node| node.failure_domain)).survives
    };
    if replication.scheme().is_none() || selected.as_ref().is_err_and(|lack| !lack.is_only_space()) {
        return Ok(selected);
    }
    // Replicas would only fill a full cluster faster. They stand in only for a full host.
    let is_full_host = |machine: u32| {
        let on_it = || candidates.iter().filter(move |node| node.failure_domain.machine == machine);
        on_it().count() > 1 && on_it().all(|node| node.available < min_available)
    };
    let may_fall_back = match &selected {
        Ok(_) => survives(replication, &selected) < Some(Level::Machine),
        Err(_) => candidates.iter().any(|node| is_full_host(node.failure_domain.machine)),
    };
    if !may_fall_back {
        return Ok(selected);
    }
    let small = replication.small();
    let as_replicas = survives(small, &select_usable(small, small.replicas(), min_available, candidates));
    let crowded = required_level(replication, installed()?).min(as_replicas);
    Ok(match survives(replication, &selected) < crowded {
        true => Err(InsufficientDatanodes { crowded, ..insufficient(replication, needed, min_available, candidates) }),
        false => selected,
    })
}

/// Ranks a datanode for a new replica of a container that has `others`. The lowest rank spreads it best.
pub fn spread_rank(limits: &Limits, domain: FailureDomain, others: &[FailureDomain]) -> (bool, [usize; 3]) {
    (!limits.fits(domain, others), count_colocated(domain, others))
}

/// Returns the failure domains of a container that is placed on some of `datanodes`.
pub fn choose_domains(replication: Replication, mut datanodes: Vec<FailureDomain>) -> Vec<FailureDomain> {
    let limits = Limits::new(replication, datanodes.iter().copied());
    let mut chosen = Vec::new();
    while chosen.len() < replication.replicas()
        && let Some(best) = (0..datanodes.len()).min_by_key(|at| spread_rank(&limits, datanodes[*at], &chosen))
    {
        chosen.push(datanodes.swap_remove(best));
    }
    chosen
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;
    use crate::plan::members::choose_members;

    fn node(n: u8) -> Candidate {
        let id = DatanodeId::from_bytes([n; 16]);
        let failure_domain = FailureDomain { rack: 0, machine: n.into(), disk: n.into() };
        let (healthy, suspect, excluded) = (true, false, false);
        Candidate {
            id,
            healthy,
            suspect,
            excluded,
            available: 100,
            available_on: [0, 100],
            capacity: 1000,
            capacity_on: [0, 1000],
            overfill: 0,
            failure_domain,
            open_replicas: 0,
        }
    }

    fn candidates() -> impl Strategy<Value = Vec<Candidate>> {
        let properties = (any::<[bool; 3]>(), 0..3u64, 0..4_usize);
        prop::collection::vec(properties, 0..9).prop_map(|all| {
            let make_candidate =
                |(n, ([healthy, suspect, excluded], available, open_replicas)): (u8, ([bool; 3], u64, usize))| {
                    Candidate { healthy, suspect, excluded, available: available * 50, open_replicas, ..node(n) }
                };
            (0..).zip(all).map(make_candidate).collect()
        })
    }

    #[test]
    fn mean_utilization_ignores_unhealthy_and_diskless_datanodes() {
        let candidate = |n, healthy, available, capacity| Candidate { healthy, available, capacity, ..node(n) };
        let all = [
            candidate(1, true, 60, 100),
            candidate(2, true, 40, 100),
            candidate(3, false, 0, 100),
            candidate(4, true, 0, 0),
        ];
        assert_eq!(mean_utilization(&all), 0.5);
        assert_eq!(mean_utilization(&all[2..]), 0.0);
    }

    proptest! {
        #![proptest_config(ProptestConfig { cases: 256, failure_persistence: None, ..ProptestConfig::default() })]
        #[test]
        fn chooses_as_many_distinct_usable_members_as_possible(all in candidates(), three in any::<bool>(), seed in any::<u64>()) {
            let replication = if three { Replication::THREE } else { Replication::ONE };
            let needed = replication.min_replicas();
            let fit = |c: &&Candidate| c.healthy && !c.excluded && c.available >= 50;
            let (fitting, trusted) = (all.iter().filter(fit).count(), all.iter().filter(fit).filter(|c| !c.suspect).count());
            match select_usable(replication, needed, 50, &all) {
                Err(error) => {
                    prop_assert!(fitting < needed);
                    prop_assert_eq!(error.known, all.len());
                    prop_assert_eq!(error.healthy - error.excluded - error.full, fitting, "the counts in the error add up");
                }
                Ok(pool) => {
                    prop_assert!(pool.iter().all(|c| fit(&c)));
                    prop_assert_eq!(pool.len(), trusted.max(needed));
                    prop_assert!(pool.iter().filter(|c| !c.suspect).count() == trusted, "every usable datanode that is not suspect is included");
                    prop_assert!(pool.is_sorted_by(|a, b| a.id < b.id));
                    let mut state = seed;
                    let members = choose_members(replication, &pool, &mut |n| {
                        state = state.wrapping_mul(6364136223846793005).wrapping_add(1);
                        (state >> 33) % n
                    });
                    prop_assert_eq!(members.len(), replication.replicas().min(pool.len()));
                    prop_assert!(members.len() >= needed);
                    let mut distinct = members.clone();
                    distinct.sort_unstable();
                    distinct.dedup();
                    prop_assert_eq!(distinct.len(), members.len());
                    prop_assert!(members.iter().all(|id| pool.iter().any(|c| c.id == *id)));
                }
            }
        }
    }

    #[test]
    fn spreads_containers_evenly_by_load() {
        let mut nodes: Vec<Candidate> = (0..6).map(node).collect();
        nodes[5].available = 200;
        let mut state = 1u64;
        let mut random_below = |n| {
            state = state.wrapping_mul(6364136223846793005).wrapping_add(1442695040888963407);
            (state >> 33) % n
        };
        for _ in 0..100 {
            for id in choose_members(Replication::THREE, &nodes, &mut random_below) {
                nodes.iter_mut().find(|c| c.id == id).unwrap().open_replicas += 1;
            }
        }
        let loads: Vec<usize> = nodes.iter().map(|c| c.open_replicas).collect();
        assert_eq!(loads.iter().sum::<usize>(), 300);
        assert_eq!(loads, [50; 6]);
    }

    #[test]
    fn uses_requested_media_if_enough_datanodes_have_it() {
        let with_ssd = |ssd: &[u8]| -> Vec<Candidate> {
            let free_space = |n| if ssd.contains(&n) { [50, 50] } else { [0, 100] };
            (0..6).map(|n| Candidate { available_on: free_space(n), ..node(n) }).collect()
        };
        let chosen = |replication: &str, nodes: &[Candidate]| -> Vec<u8> {
            let usable = select_usable(replication.parse().unwrap(), 2, 50, nodes).unwrap();
            usable.iter().map(|candidate| candidate.id.as_bytes()[0]).collect()
        };
        assert_eq!(chosen("THREE@SSD", &with_ssd(&[1, 2, 4])), [1, 2, 4]);
        assert_eq!(chosen("THREE@SSD", &with_ssd(&[1, 4])), [0, 1, 2, 3, 4, 5]);
        assert_eq!(chosen("THREE@HDD", &with_ssd(&[1, 4])), [0, 1, 2, 3, 4, 5]);
        assert_eq!(chosen("THREE", &with_ssd(&[1, 2, 4])), [0, 1, 2, 3, 4, 5]);
    }

    #[test]
    fn spreads_replicas_evenly_over_racks() {
        let nodes: Vec<Candidate> = (0..9)
            .map(|n| Candidate {
                failure_domain: FailureDomain {
                    rack: u32::from(n) / 3,
                    machine: u32::from(n) / 3 * 2 + u32::from(n) % 2,
                    disk: n.into(),
                },
                ..node(n)
            })
            .collect();
        let mut state = 1u64;
        let mut random_below = |n| {
            state = state.wrapping_mul(6364136223846793005).wrapping_add(1442695040888963407);
            (state >> 33) % n
        };
        for _ in 0..50 {
            let racks = |replication: &str, random_below: &mut dyn FnMut(u64) -> u64| {
                let mut counts = [0; 3];
                for id in choose_members(replication.parse().unwrap(), &nodes, random_below) {
                    counts[usize::from(id.as_bytes()[0]) / 3] += 1;
                }
                counts
            };
            assert_eq!(racks("THREE", &mut random_below), [1, 1, 1]);
            assert_eq!(racks("rs-6-3-1024k", &mut random_below), [3, 3, 3]);
        }
    }

    #[test]
    fn error_includes_datanode_counts() {
        let mut nodes: Vec<Candidate> = (0..4).map(node).collect();
        nodes[0].healthy = false;
        nodes[1].excluded = true;
        nodes[2].available = 0;
        let placement_error =
            |nodes: &[Candidate]| Error::from(select_usable(Replication::THREE, 2, 1, nodes).unwrap_err());
        let error = placement_error(&nodes);
        assert_eq!(error.code, ErrorCode::DiskFull, "only free space is lacking");
        assert_eq!(
            error.message,
            "RATIS/THREE needs 2 datanodes; 4 are known, 3 healthy, 1 excluded by the caller, 1 out of space"
        );
        nodes[3].healthy = false;
        assert_eq!(placement_error(&nodes).code, ErrorCode::InsufficientDatanodes);
        (nodes[1].capacity, nodes[2].capacity, nodes[3].healthy) = (0, 0, true);
        let error = placement_error(&nodes);
        assert_eq!(error.code, ErrorCode::InsufficientDatanodes, "a failed disk is not full");
        assert!(error.message.ends_with("3 healthy, 0 excluded by the caller, 2 without a working disk"), "{error}");
    }
}
