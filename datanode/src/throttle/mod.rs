//! Bandwidth limits for background I/O, and the client latency measurement that slows replication down.

mod client_latency;
mod limiter;
mod rates;

pub(crate) use client_latency::{ClientLatency, WaitKind};
pub(crate) use limiter::BandwidthLimiter;
pub(crate) use rates::{ScanCost, ScanPass, copy_bandwidth};
