//! Decides how much of a disk volume's file system stays free for the OMs and SCMs that share it.
//!
//! A manager refuses all writes to the cluster when its disk is full, whereas a block can go to another disk.

/// The space for the managers' logs and for flushing their write buffers, which a small store needs too.
const BASE_BYTES: u64 = 256 << 20;
/// The managers get this fraction (1/n) of the disk in addition.
const DISK_DIVISOR: u64 = 100;
/// A manager counts its disk as full below the size of one step of compaction, which is at most this.
pub const COMPACTION_BYTES_MAX: u64 = 2 << 30;
/// Replicas leave once the managers have used this fraction (1/n) of their space. Blocks fill a disk up to that space,
/// so without a margin, each new key would move a replica.
const MARGIN_DIVISOR: u64 = 4;

/// The managers' claim on a disk volume, in bytes.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub(crate) struct ManagerSpace {
    /// The space that new blocks leave free.
    pub kept: u64,
    /// The size of the replicas that must leave the volume.
    pub overfill: u64,
}

impl ManagerSpace {
    /// Returns the claim of managers whose stores take `stores`, on a volume whose replicas take `used` and that has
    /// `free` left. Other programs' files do not enlarge the claim.
    pub(crate) fn new(stores: u64, used: u64, free: u64) -> Self {
        let disk = used.saturating_add(free);
        let base = (BASE_BYTES + disk / DISK_DIVISOR).min(disk / 2);
        // A member that has fallen behind fetches a second copy of its store.
        let kept = base.saturating_add(stores).saturating_add(stores.min(COMPACTION_BYTES_MAX));
        Self { kept, overfill: (kept - kept / MARGIN_DIVISOR).saturating_sub(free).min(used) }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_claim_grows_with_the_disk_and_the_stores() {
        // All values are in MiB.
        for (stores, used, free, kept, overfill) in [
            (0, 0, 300, 150, 0),
            (0, 0, 100_000, 1256, 0),
            (0, 99_000, 1000, 1256, 0),
            (0, 99_500, 500, 1256, 442),
            (1000, 98_744, 1256, 3256, 1186),
            (50_000, 0, 100_000, 53_304, 0),
            (50_000, 100, 100, 52_148, 100),
            (0, 0, 0, 0, 0),
        ] {
            let expected = ManagerSpace { kept: kept << 20, overfill: overfill << 20 };
            assert_eq!(ManagerSpace::new(stores << 20, used << 20, free << 20), expected, "{stores} {used} {free}");
        }
    }
}
