//! Snapshots: their commands and schedules, the row history that they preserve, and scans and diffs of that history.

pub(super) mod charge;
pub(crate) mod diff;
mod exclusive;
pub(super) mod gap_cache;
pub(super) mod history;
pub(super) mod holder;
pub(super) mod moves;
pub(super) mod reclaim;
mod scan;
pub(crate) mod schedule;
pub(super) mod skip_pointer;
pub(crate) mod snapshot;
pub(crate) mod snapshottable;
pub(super) mod undo;

#[cfg(test)]
mod diff_test;
#[cfg(test)]
mod holder_test;
#[cfg(test)]
mod scan_test;
#[cfg(test)]
mod schedule_test;
#[cfg(test)]
mod undo_test;
