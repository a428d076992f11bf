//! Keeps two faults from changing the same aspect of a node, so that neither undoes the other.

use std::collections::BTreeMap;
use std::sync::Arc;

use ozone_sim_os::Host;
use parking_lot::Mutex;
use tokio::sync::OwnedMutexGuard;

/// The part of a host that a fault controls.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum Aspect {
    /// Whether the node keeps its data and stays in the cluster.
    Identity,
    /// The faults of its disks.
    Disks,
    /// Its wall clock.
    Clock,
    /// Whether it runs. ORDER: this is the only aspect for which a fault waits, so claims cannot deadlock.
    Process,
}

/// The control of one aspect of a host, until it is dropped.
pub type Claim = OwnedMutexGuard<()>;

/// The claims on all hosts.
#[derive(Default)]
pub struct Claims(Mutex<BTreeMap<(Host, Aspect), Arc<tokio::sync::Mutex<()>>>>);

impl Claims {
    /// Claims an aspect of a host, unless another fault has it.
    pub fn try_claim(&self, host: Host, aspect: Aspect) -> Option<Claim> {
        self.lock_of(host, aspect).try_lock_owned().ok()
    }

    /// Waits until no other fault controls the host's process, and claims it.
    pub async fn claim_process(&self, host: Host) -> Claim {
        self.lock_of(host, Aspect::Process).lock_owned().await
    }

    /// Returns whether a fault controls an aspect of a host.
    pub fn is_claimed(&self, host: Host, aspect: Aspect) -> bool {
        self.try_claim(host, aspect).is_none()
    }

    /// Returns whether any fault controls any host.
    pub fn is_any_claimed(&self) -> bool {
        self.0.lock().values().any(|lock| lock.try_lock().is_err())
    }

    fn lock_of(&self, host: Host, aspect: Aspect) -> Arc<tokio::sync::Mutex<()>> {
        self.0.lock().entry((host, aspect)).or_default().clone()
    }
}
