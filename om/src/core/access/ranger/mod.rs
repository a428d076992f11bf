//! Buckets whose permissions come from a service of Apache Ranger (docs/internals/ranger.md).
//!
//! ```text
//!   call      the engines that a request can use, and the record of its decisions
//!   decide    asks the engine about a path, under each name that it has
//!   ozone     the checks of Ranger's Ozone plugin; those of its HDFS plugin are in `ranger_hdfs`
//! ```

mod call;
mod decide;
mod ozone;

pub(crate) use self::call::Engines;
pub use self::call::RangerCall;
pub(crate) use self::decide::{Answer, Ranger};
