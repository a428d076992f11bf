//! Counts when damage to stored data begins and ends, to find the operations that overlap it.

use std::sync::Arc;
use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::Relaxed;

/// The damage to all disks of a cluster. Clones share the same state.
#[derive(Clone, Default)]
pub struct DamageLog(Arc<Counts>);

#[derive(Default)]
struct Counts {
    begun: AtomicU64,
    ended: AtomicU64,
}

/// Damage that is active until this value is dropped.
pub struct ActiveDamage(DamageLog);

/// A position in a [`DamageLog`]: the number of damages that had ended.
#[derive(Clone, Copy)]
pub struct DamagePosition(u64);

impl DamageLog {
    /// Records the beginning of damage.
    pub fn begin(&self) -> ActiveDamage {
        self.0.begun.fetch_add(1, Relaxed);
        ActiveDamage(self.clone())
    }

    /// Returns the present position.
    pub fn position(&self) -> DamagePosition {
        DamagePosition(self.0.ended.load(Relaxed))
    }

    /// Returns whether any damage has been active at or after `position`.
    pub fn has_damage_since(&self, position: DamagePosition) -> bool {
        self.0.begun.load(Relaxed) > position.0
    }
}

impl Drop for ActiveDamage {
    fn drop(&mut self) {
        self.0.0.ended.fetch_add(1, Relaxed);
    }
}
