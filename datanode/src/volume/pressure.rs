//! Decides how much dead space a segment may keep, based on how full its disk volume is.
//!
//! Rewriting a segment copies its live records. With plenty of free space, a rewrite must free more bytes than it
//! copies. On a full disk, almost any gain is worthwhile, because writes are waiting for the space.

use crate::replica_state::Segment;

/// How long a rewritten segment is kept for reads that started before the rewrite.
pub(crate) const LINGER_MS: u64 = 60_000;
/// Replaces [`LINGER_MS`] while space is short. A read that takes even longer fails over to another replica.
const SHORT_LINGER_MS: u64 = 5_000;
/// A volume counts as full below 1 % of its capacity. This constant caps that threshold.
const FULL_BYTES_MAX: u64 = 8 << 30;
/// With plenty of free space, an active segment is ended early only if it has this much dead space, so that steady
/// overwrites do not split a container into many small files.
const ACTIVE_DEAD_MIN: u64 = 32 << 20;

/// How short of space a disk volume is.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(crate) enum Pressure {
    None,
    Low,
    Full,
}

/// The compaction action for a segment.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Action {
    Keep,
    /// End the active segment, so that it can be removed or rewritten.
    End,
    Remove,
    Rewrite,
}

impl Pressure {
    /// Classifies a volume by its capacity, the bytes available for new data, and its reserve.
    pub(crate) fn classify(capacity: u64, available: u64, reserved: u64) -> Self {
        let full = (capacity / 100).min(FULL_BYTES_MAX).max(reserved);
        match available {
            _ if available <= full => Self::Full,
            _ if available / 4 <= full => Self::Low,
            _ => Self::None,
        }
    }

    /// Returns how long a rewritten segment is kept.
    pub(crate) fn linger_ms(self) -> u64 {
        if self == Self::None { LINGER_MS } else { SHORT_LINGER_MS }
    }

    /// Returns the action for a segment. `overhead` is the part of its dead bytes that a rewrite would reproduce.
    pub(crate) fn action(self, segment: &Segment, overhead: u64) -> Action {
        let length = segment.row.applied;
        let live = segment.row.live;
        if !segment.active && live == 0 {
            return Action::Remove;
        }
        let dead = length.saturating_sub(live).saturating_sub(overhead);
        let (dead_min, share) = match self {
            Self::None if segment.active && live > length / 64 => (ACTIVE_DEAD_MIN, 2),
            Self::None => (4 << 20, 2),
            Self::Low => (32 << 10, 8),
            Self::Full => (16 << 10, 128),
        };
        // A bulk segment is never rewritten, because hole punching frees its dead pages.
        match dead >= dead_min && dead > length / share && (!segment.paged || live == 0) {
            false => Action::Keep,
            true if segment.active => Action::End,
            true => Action::Rewrite,
        }
    }
}

/// Returns the length at which a small-record segment is ended.
///
/// A full volume must have space to rewrite one such segment. The default reserve leaves 128 MiB for that, and a small
/// volume gets small segments regardless of its reserve.
pub(crate) fn small_segment_bytes(capacity: u64) -> u64 {
    (capacity / 64).clamp(256 << 10, 96 << 20)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::format::row::SegmentRow;

    const MIB: u64 = 1 << 20;

    #[test]
    fn pressure_depends_on_volume_size() {
        for (capacity, available, expected) in [
            (500, 0, Pressure::Full),
            (500, 64, Pressure::Full),
            (500, 200, Pressure::Low),
            (500, 300, Pressure::None),
            (20 << 20, 5 << 10, Pressure::Full),
            (20 << 20, 30 << 10, Pressure::Low),
            (20 << 20, 40 << 10, Pressure::None),
        ] {
            assert_eq!(
                Pressure::classify(capacity * MIB, available * MIB, 64 * MIB),
                expected,
                "{available} of {capacity}"
            );
        }
    }

    #[test]
    fn fuller_volume_keeps_less_dead_space() {
        use Action::{End, Keep, Remove, Rewrite};
        // Columns: paged, active, length in MiB, live MiB, and the actions from no pressure to a full volume.
        for (paged, active, length, live, expected) in [
            (false, false, 96, 96, [Keep, Keep, Keep]),
            (false, false, 96, 95, [Keep, Keep, Rewrite]),
            (false, false, 96, 60, [Keep, Rewrite, Rewrite]),
            (false, false, 96, 40, [Rewrite; 3]),
            (false, false, 96, 0, [Remove; 3]),
            (false, true, 20, 5, [Keep, End, End]),
            (false, true, 90, 40, [End; 3]),
            (false, true, 20, 0, [End; 3]),
            (false, true, 0, 0, [Keep; 3]),
            (true, false, 900, 1, [Keep; 3]),
            (true, true, 900, 1, [Keep; 3]),
            (true, true, 900, 0, [End; 3]),
        ] {
            let row = SegmentRow { applied: length * MIB, live: live * MIB, ..SegmentRow::default() };
            let segment = Segment { paged, active, row, file: Default::default() };
            let actions = [Pressure::None, Pressure::Low, Pressure::Full].map(|pressure| pressure.action(&segment, 0));
            assert_eq!(actions, expected, "{segment:?}");
        }
    }
}
