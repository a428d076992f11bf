//! Bandwidth limits for background I/O, and the client latency measurement that slows replication down.

mod client_latency;
mod limiter;

pub(crate) use client_latency::{ClientLatency, WaitKind};
pub(crate) use limiter::BandwidthLimiter;
