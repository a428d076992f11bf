//! Records why repackings do not run, for the status, and delays those that keep failing.

use std::collections::BTreeMap;

use ozone_common::backoff::Doubling;
use ozone_common::id::ContainerId;

use crate::plan::packing::Obstacle;

/// A container is reported once it has been blocked for this long, so that a restart raises no alarm.
const REPORT_AFTER_MS: u64 = 60_000;
/// A repacking counts as failing after this many aborted attempts in a row.
const FAILURES_MIN: u32 = 3;
/// The delays of a failing repacking.
const BACKOFF: Doubling = Doubling::from_ms(15_000, 300_000);

struct Blocked {
    obstacle: Obstacle,
    since_ms: u64,
    packed: ContainerId,
    shard_bytes: u64,
}

/// The repackings that cannot run, by the ID of their original container.
#[derive(Default)]
pub(super) struct Obstacles {
    blocked: BTreeMap<ContainerId, Blocked>,
    /// The number of aborted attempts in a row, and the time of the last.
    failures: BTreeMap<ContainerId, (u32, u64)>,
}

impl Obstacles {
    /// Returns the number of blocked containers.
    pub fn count(&self) -> usize {
        self.blocked.len()
    }

    /// Records that `packed` cannot be repacked now. It needs `shard_bytes` on each datanode.
    pub fn block(&mut self, id: ContainerId, packed: ContainerId, obstacle: Obstacle, shard_bytes: u64, now_ms: u64) {
        let since_ms = self.blocked.get(&id).map_or(now_ms, |before| before.since_ms);
        self.blocked.insert(id, Blocked { obstacle, since_ms, packed, shard_bytes });
    }

    /// Records that a repacking has begun or waits only for others. One that keeps failing stays blocked.
    pub fn unblock(&mut self, id: ContainerId) {
        if self.blocked.get(&id).is_some_and(|blocked| blocked.obstacle != Obstacle::Failing) {
            self.blocked.remove(&id);
        }
    }

    /// Records that an attempt to repack `packed` was aborted.
    pub fn record_failure(&mut self, id: ContainerId, packed: ContainerId, now_ms: u64) {
        let count = self.failures.get(&id).map_or(1, |(count, _)| count.saturating_add(1));
        self.failures.insert(id, (count, now_ms));
        if count >= FAILURES_MIN {
            self.block(id, packed, Obstacle::Failing, 0, now_ms);
        }
    }

    /// Returns whether the last attempt was aborted.
    pub fn has_failed(&self, id: ContainerId) -> bool {
        self.failures.contains_key(&id)
    }

    /// Returns whether the next attempt of a failing repacking must still wait.
    pub fn is_backing_off(&self, id: ContainerId, now_ms: u64) -> bool {
        self.failures.get(&id).is_some_and(|(count, failed_ms)| {
            let delay_ms = |doublings: u32| BACKOFF.nth(doublings).as_millis() as u64;
            count.checked_sub(FAILURES_MIN).is_some_and(|doublings| now_ms.abs_diff(*failed_ms) < delay_ms(doublings))
        })
    }

    /// Forgets a container that needs no repacking any more.
    pub fn forget(&mut self, id: ContainerId) {
        self.blocked.remove(&id);
        self.failures.remove(&id);
    }

    /// Returns one clause for each obstacle, which names the container that needs the least space.
    pub fn describe(&self, now_ms: u64) -> Vec<String> {
        let mut groups: BTreeMap<Obstacle, (u64, &Blocked)> = BTreeMap::new();
        for blocked in self.blocked.values().filter(|it| now_ms.abs_diff(it.since_ms) >= REPORT_AFTER_MS) {
            let (count, example) = groups.entry(blocked.obstacle).or_insert((0, blocked));
            *count += 1;
            if blocked.shard_bytes < example.shard_bytes {
                *example = blocked;
            }
        }
        let describe = |(count, example): (u64, &Blocked)| {
            let packed = example.packed;
            let mib = example.shard_bytes.div_ceil(1 << 20);
            let subject = match count {
                1 => format!("container {packed}"),
                _ => format!("container {packed} and {} more", count - 1),
            };
            let cause = match example.obstacle {
                Obstacle::ShardMissing => "a shard is missing".to_owned(),
                Obstacle::TooFewDatanodes => "too few datanodes are healthy and in service".to_owned(),
                Obstacle::NoSpace => format!("each shard needs {mib} MiB of free space"),
                Obstacle::Failing => "the attempts fail, see the datanodes' logs".to_owned(),
            };
            format!("{cause} ({subject})")
        };
        groups.into_values().map(describe).collect()
    }
}
