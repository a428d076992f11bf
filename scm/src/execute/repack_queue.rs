//! Decides which packed containers are repacked or deleted, and in which order.
//!
//! A packed container is checked when blocks are deleted from it, and when its oldest delete is `scm.repack_after` old.
//! A slow review of all packings finds any whose hint was lost. A container without live blocks is deleted without a
//! repacking, which would need free space and all shards.

use std::collections::{BTreeMap, BTreeSet};

use ozone_common::Result;
use ozone_common::id::ContainerId;

use super::live_blocks::{Count, LiveCounts};
use super::packer::{accepted_columns, is_complete};
use super::repack_obstacles::Obstacles;
use crate::observe::usage::Usage;
use crate::plan::container_close::elapsed_ms;
use crate::scm::{Scm, storage_error};
use crate::tables::container::{self, Container, ContainerState};
use crate::tables::packing::{self, Packing};

/// LIMIT: maximum number of packed containers that are checked in one iteration.
const CHECKS_MAX: usize = 5000;
/// LIMIT: the review advances by this many packings once per [`REVIEW_INTERVAL_MS`].
const REVIEW_STEP: usize = 1000;
const REVIEW_INTERVAL_MS: u64 = 60_000;
/// LIMIT: maximum number of repackings that the packer tries to begin in one step.
pub(super) const ATTEMPTS_MAX: usize = 200;
/// Delay before a container is checked again that could not be repacked, for example because it lacks a shard.
const RETRY_MS: u64 = 15_000;
/// A container is repacked when at least one in this many of its blocks has been deleted.
const SPARSE_DIVISOR: u64 = 3;
/// The same, while one of its datanodes is full.
const FULL_SPARSE_DIVISOR: u64 = 16;

/// Original containers, each with one time, in the order of those times.
#[derive(Default)]
struct Timetable {
    times: BTreeMap<ContainerId, u64>,
    order: BTreeSet<(u64, ContainerId)>,
}

impl Timetable {
    /// Sets a container's time, or removes the container.
    fn set(&mut self, id: ContainerId, time_ms: Option<u64>) {
        if let Some(before) = self.times.remove(&id) {
            self.order.remove(&(before, id));
        }
        self.times.extend(time_ms.map(|ms| (id, ms)));
        self.order.extend(time_ms.map(|ms| (ms, id)));
    }

    /// Sets a container's time, unless it already has an earlier one.
    fn set_at_most(&mut self, id: ContainerId, time_ms: u64) {
        self.set(id, Some(self.times.get(&id).map_or(time_ms, |before| time_ms.min(*before))));
    }

    /// Returns the first container if its time is at most `time_ms`.
    fn first_by(&self, time_ms: u64) -> Option<(u64, ContainerId)> {
        self.order.first().copied().filter(|(first, _)| *first <= time_ms)
    }
}

/// The packed containers with deleted blocks, by the ID of their original container. Times are those of the group.
#[derive(Default)]
pub(super) struct RepackQueue {
    /// When each is checked next.
    checks: Timetable,
    /// When the repacking of each must begin.
    deadlines: Timetable,
    /// Those that should be repacked now, with their deadlines.
    ready: Timetable,
    /// The review continues after this container.
    review_cursor: Option<ContainerId>,
    reviewed_ms: u64,
    pub counts: LiveCounts,
    pub obstacles: Obstacles,
}

impl RepackQueue {
    /// Schedules a check of a container whose packing has changed.
    pub fn mark_changed(&mut self, id: ContainerId, now_ms: u64) {
        self.checks.set_at_most(id, now_ms);
    }

    /// Runs the checks that are due. Returns the containers that have no blocks left.
    pub fn check_due(&mut self, scm: &Scm, now_ms: u64) -> Result<Vec<ContainerId>> {
        if now_ms.abs_diff(self.reviewed_ms) >= REVIEW_INTERVAL_MS {
            let page = packing::page(&scm.log.view(), self.review_cursor, REVIEW_STEP).map_err(storage_error)?;
            self.review_cursor = page.get(REVIEW_STEP - 1).map(|packing| packing.container);
            self.reviewed_ms = now_ms;
            page.iter().for_each(|packing| self.mark_changed(packing.container, now_ms));
        }
        let mut emptied = Vec::new();
        for _ in 0..CHECKS_MAX {
            let Some((_, id)) = self.checks.first_by(now_ms) else { break };
            // ORDER: postpone the check first, so that an error neither loses it nor blocks the others.
            self.checks.set(id, Some(now_ms + RETRY_MS));
            if self.check(scm, id, now_ms)? {
                emptied.push(id);
            }
        }
        Ok(emptied)
    }

    /// Schedules the next step of a container. Returns true if it has no blocks left.
    fn check(&mut self, scm: &Scm, id: ContainerId, now_ms: u64) -> Result<bool> {
        self.ready.set(id, None);
        let Some((packing, packed)) = read_packed(scm, id)? else {
            self.checks.set(id, None);
            self.deadlines.set(id, None);
            self.forget(scm, id);
            return Ok(false);
        };
        let repack_after = scm.config.repack_after.as_millis();
        // A delete that a wrong clock dated in the future is due at once.
        let deadline_of =
            |ms| if elapsed_ms(ms, now_ms) == u64::MAX { now_ms } else { repack_after.saturating_add(ms) };
        let deadline = packing.oldest_delete_ms(&packed).map(deadline_of);
        self.deadlines.set(id, deadline);
        let is_due = deadline.is_some_and(|deadline| deadline <= now_ms);
        // The packer marks the container as changed when that packing ends.
        if packing.next.is_some() {
            self.checks.set(id, None);
            return Ok(false);
        }
        let stored = packed.packed_blocks();
        let deleted = u64::from(packing.deleted);
        let may_be_empty = stored.is_some_and(|stored| deleted >= stored);
        // After each `true`, the retry finds the packing gone, unless the deletion failed.
        if stored == Some(0) && packed.state == ContainerState::Closed && is_complete(scm, &packed) {
            return Ok(true);
        }
        match if may_be_empty { self.counts.get(scm, &packing, &packed, now_ms)? } else { Count::Unknown } {
            Count::AtMost(counted) if counted.live == 0 => return Ok(true),
            Count::Pending => {
                self.checks.set(id, Some(now_ms + 1));
                return Ok(false);
            }
            Count::AtMost(_) | Count::Unknown => {}
        }
        let divisor = if deleted > 0 && has_full_member(scm, &packed) { FULL_SPARSE_DIVISOR } else { SPARSE_DIVISOR };
        let is_sparse = stored.is_some_and(|stored| deleted * divisor >= stored);
        if is_due || is_sparse || accepted_columns(scm, &packed).is_some() {
            self.ready.set(id, deadline.or(Some(now_ms)));
            // Its last blocks may be counted while it waits for a slot.
            self.checks.set(id, may_be_empty.then_some(now_ms + RETRY_MS));
        } else {
            self.checks.set(id, if stored.is_some() { deadline } else { deadline.map(|_| now_ms + RETRY_MS) });
            self.forget(scm, id);
        }
        Ok(false)
    }

    /// Takes the container with the earliest deadline that is ready. It is checked again later, in case its repacking
    /// does not begin.
    pub fn take_ready(&mut self, now_ms: u64) -> Option<ContainerId> {
        let (_, id) = self.ready.first_by(u64::MAX)?;
        self.ready.set(id, None);
        // The blocked containers must not use up all attempts, however many they are.
        self.checks.set_at_most(id, now_ms + RETRY_MS * (1 + self.obstacles.count() / ATTEMPTS_MAX) as u64);
        Some(id)
    }

    /// Forgets the count and the obstacle of a container that needs no repacking any more.
    pub fn forget(&mut self, scm: &Scm, id: ContainerId) {
        self.counts.forget(scm, id);
        self.obstacles.forget(id);
    }

    /// Returns for how long the oldest deadline has passed without a completed repacking, in milliseconds.
    pub fn lag_ms(&self, now_ms: u64) -> u64 {
        self.deadlines.first_by(now_ms).map_or(0, |(deadline, _)| now_ms - deadline)
    }
}

/// Returns the packing of an original container and the packed container that serves its reads, if there is one.
pub(super) fn read_packed(scm: &Scm, id: ContainerId) -> Result<Option<(Packing, Container)>> {
    let view = scm.log.view();
    let Some(packing) = packing::get(&view, id).map_err(storage_error)? else { return Ok(None) };
    let Some(packed) = packing.packed else { return Ok(None) };
    Ok(container::get(&view, packed).map_err(storage_error)?.map(|packed| (packing, packed)))
}

/// Returns whether a member has working disks, but less than 1 % of them or `scm.min_free_space` is free.
fn has_full_member(scm: &Scm, packed: &Container) -> bool {
    let seen = scm.observed.lock();
    let mut usages =
        packed.members.iter().filter_map(|id| seen.nodes.get(*id)).map(|it| Usage::from_volumes(&it.volumes));
    usages
        .any(|usage| usage.capacity > 0 && usage.available < scm.config.min_free_space.get().max(usage.capacity / 100))
}
