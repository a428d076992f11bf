//! The assessment of a cluster's health, which `ozone admin status` and the API share (docs/operations/monitoring.md).
//!
//! ```text
//!  OMs, SCMs ──▶ gather.rs ──Evidence──▶ assess.rs (pure; one module for each subject) ──▶ Status (model.rs)
//! ```
//!
//! `problem.rs` lists the problems. The console caches the status in `monitor.rs`, and the request rates in `series.rs`.

mod assess;
#[cfg(test)]
mod assess_test;
mod disks;
mod failing_tasks;
#[cfg(test)]
mod failures_test;
mod gather;
mod headline;
mod hosts;
mod managers;
mod model;
mod monitor;
mod problem;
pub(crate) mod series;
mod setup;
mod sites;
mod space;
mod storage;
mod survival;
mod tasks;
mod text;
mod upgrade;
mod work;

pub use assess::assess;
pub use gather::{Evidence, Gatherer};
pub use model::{
    CapacityStatus, ContainerTotals, ConversionStatus, DataState, DataVerdict, DatanodeTotals, DiskSpace, DrainStatus,
    FailureDomain, FullestDatanode, GatewayStatus, GroupStatus, HostTotals, Level, ManagerStatus, RepairState,
    RepairStatus, SpaceStatus, SpreadStatus, Status, Survival, UsableSpace,
};
pub(crate) use monitor::Monitor;
pub use problem::{Problem, ProblemCode, Severity};
pub use sites::{KeptSnapshot, SiteStatus};
pub use tasks::{BackgroundTask, BackgroundTasks};
pub use text::{count, duration, percent_full};
