//! The assessment of a cluster's health, which `ozone admin status` and the API share (docs/operations/monitoring.md).
//!
//! ```text
//!  OMs, SCMs ──▶ gather.rs ──Evidence──▶ assess.rs (pure; managers.rs, storage.rs, space.rs) ──▶ Status (model.rs)
//! ```
//!
//! `problem.rs` lists the problems. The console caches the status in `monitor.rs`, and the request rates in `series.rs`.

mod assess;
#[cfg(test)]
mod assess_test;
mod gather;
mod managers;
mod model;
mod monitor;
mod problem;
pub(crate) mod series;
mod space;
mod storage;
mod text;

pub use assess::assess;
pub use gather::{Evidence, Gatherer};
pub use model::{
    CapacityStatus, ContainerTotals, DataState, DataVerdict, DatanodeTotals, DiskSpace, DrainStatus, FullestDatanode,
    GatewayStatus, GroupStatus, Level, ManagerStatus, RepairState, RepairStatus, SpaceStatus, Status,
};
pub(crate) use monitor::Monitor;
pub use problem::{Problem, ProblemCode, Severity};
pub use text::{count, duration, percent_full};
