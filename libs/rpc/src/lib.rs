//! RPC plumbing: call sessions over gRPC, the framed block transport, peer authentication, deadlines.
//!
//! - [`session`]: numbered calls to the OM and the SCM, many on one gRPC stream, batched both ways.
//! - [`data`], [`frame`]: block data to and from datanodes, framed over TCP.
//! - [`channel`], [`listener`]: where connections are made and ports bound, and nowhere else.
//! - [`grpc`]: the gRPC server of the OM and the SCM, with its limits on connections and first messages.
//! - [`pacing`]: keeps the buffers of a slow client's connection small.
//! - [`socket`]: what TCP connections for payload are set to.
//! - [`stall`]: an end to clients that take nothing of what is sent to them.
//! - [`startup`]: the startup and shutdown steps that the roles share.
//! - [`status`]: our errors as gRPC statuses.
//! - [`status_http`]: metrics and health over HTTP.

pub mod channel;
pub mod data;
pub mod frame;
#[cfg(test)]
mod fuzz_test;
pub mod grpc;
pub mod listener;
pub mod pacing;
pub mod session;
pub mod socket;
pub mod stall;
pub mod startup;
pub mod status;
pub mod status_http;

/// Version of the software, told in greetings for logs.
pub const VERSION: &str = env!("CARGO_PKG_VERSION");
