//! Bandwidth limits for background I/O, and the measurements that make replication and moves yield to clients.

mod client_latency;
mod client_load;
mod limiter;
mod link_share;
mod rates;

pub(crate) use client_latency::WaitKind;
pub(crate) use client_load::{ClientLoad, Direction};
pub(crate) use limiter::BandwidthLimiter;
pub(crate) use rates::{ScanCost, ScanPass, copy_bandwidth};
