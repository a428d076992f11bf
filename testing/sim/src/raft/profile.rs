//! The parameters of a run. They are generated from the seed, so some runs are calm and others have constant faults.

use std::time::Duration;

use ozone_consensus::core::{Config, MemberId};

use crate::network::NetworkFaults;
use crate::rng::SimRng;

/// Number of [`Fault`] kinds.
const FAULT_KINDS: usize = Fault::ALL.len();

/// A fault or an admin operation that the simulator injects.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Fault {
    /// A member loses power.
    Crash,
    /// All members lose power.
    CrashAll,
    /// Network links are cut, possibly in only one direction.
    CutLinks,
    /// All network links are restored.
    HealLinks,
    /// A disk becomes slow or returns to normal speed.
    Disk,
    /// A clock changes its speed or jumps ahead.
    Clock,
    /// A follower starts an election without a timeout or a pre-vote.
    Election,
    /// The leader is asked to transfer leadership.
    Transfer,
    /// The leader is asked to change the membership.
    Members,
    /// A member takes a snapshot and compacts its log.
    Snapshot,
    /// A member's state machine becomes durable.
    Flush,
}

impl Fault {
    /// All fault kinds.
    pub const ALL: [Self; 11] = [
        Self::Crash,
        Self::CrashAll,
        Self::CutLinks,
        Self::HealLinks,
        Self::Disk,
        Self::Clock,
        Self::Election,
        Self::Transfer,
        Self::Members,
        Self::Snapshot,
        Self::Flush,
    ];
}

/// The parameters of a run. Probabilities are per mille.
#[derive(Clone, Debug)]
pub struct Profile {
    /// Number of initial members.
    pub members: u64,
    /// The simulated time during which faults are injected.
    pub fault_phase: Duration,
    /// The fault rates of the network.
    pub network_faults: NetworkFaults,
    /// Maximum duration of a disk sync in microseconds.
    pub sync_us_max: u64,
    /// The relative frequency of each fault kind. A weight of 0 disables that kind.
    pub weights: [u64; FAULT_KINDS],
    /// Maximum time between two faults in microseconds.
    pub fault_us_max: u64,
    /// Maximum time between two client requests in microseconds.
    pub client_us_max: u64,
    /// Probability of a crash after an output's messages are sent and before the output is written.
    pub crash_before_write: u64,
    /// Probability that an iteration postpones applying committed entries.
    pub lazy_apply: u64,
    /// Whether leaders use leases. Spurious elections and clock jumps violate the assumptions of leases, so a run with
    /// leases has neither.
    pub leases: bool,
    append_bytes_max: usize,
    inflight_appends_max: usize,
    cache_bytes_max: usize,
    uncommitted_bytes_max: usize,
}

impl Profile {
    /// Generates a random profile.
    pub fn random(rng: &mut SimRng) -> Self {
        let lossy = rng.chance(600);
        // Swarm testing: disabling some fault kinds lets a run explore the others more deeply.
        let weights = [0; FAULT_KINDS].map(|_| rng.pick(&[0, 0, 1, 2, 5, 10]).unwrap_or(0));
        let weight = |fault: Fault| Fault::ALL.iter().position(|kind| *kind == fault).map_or(0, |index| weights[index]);
        Self {
            leases: weight(Fault::Election) == 0,
            members: rng.pick(&[1, 2, 3, 3, 3, 4, 5, 5]).unwrap_or(3),
            fault_phase: Duration::from_millis(rng.between(2000, 8000)),
            network_faults: NetworkFaults::random(rng, lossy),
            sync_us_max: rng.between(100, 40_000),
            weights,
            fault_us_max: rng.between(20_000, 600_000),
            client_us_max: rng.between(2_000, 40_000),
            crash_before_write: rng.pick(&[0, 0, 1, 5]).unwrap_or(0),
            lazy_apply: rng.pick(&[0, 300, 900]).unwrap_or(0),
            append_bytes_max: rng.pick(&[1, 100, 400, 1 << 20]).unwrap_or(1),
            inflight_appends_max: rng.pick(&[1, 2, 8, 64]).unwrap_or(1),
            cache_bytes_max: rng.pick(&[0, 200, 1 << 20]).unwrap_or(0),
            uncommitted_bytes_max: rng.pick(&[100, 2000, 1 << 20]).unwrap_or(100),
        }
    }

    /// Chooses the next fault according to the weights.
    pub(super) fn random_fault(&self, rng: &mut SimRng) -> Option<Fault> {
        let mut roll = rng.below(self.weights.iter().sum::<u64>().max(1));
        for (fault, weight) in Fault::ALL.into_iter().zip(self.weights) {
            if roll < weight {
                return Some(fault);
            }
            roll -= weight;
        }
        None
    }

    /// Returns the Raft configuration of a member.
    pub(super) fn config(&self, id: MemberId, seed: u64) -> Config {
        Config {
            election_timeout: Duration::from_millis(300),
            heartbeat_interval: Duration::from_millis(60),
            append_bytes_max: self.append_bytes_max,
            inflight_appends_max: self.inflight_appends_max,
            cache_bytes_max: self.cache_bytes_max,
            uncommitted_bytes_max: self.uncommitted_bytes_max,
            reads_max: 16,
            leases: self.leases,
            ..Config::new(id, seed)
        }
    }

    /// Returns a copy of this profile with a healthy network and disks, and no injected crashes.
    pub(super) fn healed(&self) -> Self {
        Self {
            network_faults: NetworkFaults::HEALED,
            sync_us_max: 2_000,
            client_us_max: 20_000,
            crash_before_write: 0,
            lazy_apply: 0,
            ..self.clone()
        }
    }
}
