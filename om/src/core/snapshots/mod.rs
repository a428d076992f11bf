//! Snapshots: their commands, the row history that they preserve, and scans of that history.

pub(super) mod gap_cache;
pub(super) mod history;
mod scan;
pub(super) mod skip_pointer;
pub(crate) mod snapshot;
pub(crate) mod snapshottable;

#[cfg(test)]
mod scan_test;
