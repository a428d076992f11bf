//! The store's background threads: maintenance with compaction, the scanner, the disk balancer with the drain,
//! and the watchdog.

pub(crate) mod balancer;
mod compaction;
pub(crate) mod drain;
pub(crate) mod maintenance;
pub(crate) mod scanner;
mod scheduled_compaction;
pub(crate) mod watchdog;
