//! Snapshots: their commands, the row history that they preserve, and scans and diffs of that history.

pub(crate) mod diff;
pub(super) mod gap_cache;
pub(super) mod history;
pub(super) mod holder;
pub(super) mod moves;
pub(super) mod reclaim;
mod scan;
pub(super) mod skip_pointer;
pub(crate) mod snapshot;
pub(crate) mod snapshottable;

#[cfg(test)]
mod diff_test;
#[cfg(test)]
mod holder_test;
#[cfg(test)]
mod scan_test;
