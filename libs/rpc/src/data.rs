//! The block transport, which carries framed calls between clients and datanodes. It uses TCP (see
//! docs/internals/decisions/0003-block-transport.md), or a Unix socket and shared memory within one host (see
//! docs/internals/decisions/0006-local-reads.md).
//!
//! ```text
//!  callers ─frames─▶ outbox ─▶ connection task ─writev─▶ socket ─▶ connection task ─▶ DataHandler::handle
//!     ◀──by call id── connection task ◀─ socket ◀─writev─ connection task ◀─ outbox ◀─frames─ Responder (any thread)
//! ```
//!
//! Invariants:
//! - One task serves both directions of a connection. A sender puts frames into the connection's outbox and wakes the
//!   task, which writes all queued frames in one vectored write without copying their payloads.
//! - A payload is copied only by the kernel. A large payload is read directly into its own buffer, and a small one is a
//!   slice of the read buffer. Large reads by a client on the same host are not copied at all.
//! - All resources are limited: the bytes in flight per connection on the client (its credit), the bytes being handled
//!   and the bytes queued on the server, and the server's connections.
//! - The requests of one connection reach the handler in the order in which they were sent. Responses may arrive in any
//!   order.

pub mod client;
mod connection;
pub(crate) mod io;
mod liveness;
mod local;
mod local_stream;
#[cfg(test)]
mod local_test;
mod memory;
mod meter;
mod payload;
mod send_queue;
pub mod server;

pub use client::{ConnectionClass, DataClient, DataOptions, Lane, Target};
pub use connection::{Connection, PendingResponse, ResponseStream};
pub use meter::Usage;
pub use payload::Payload;
pub use server::{DataHandler, DataServerConfig, Origin, PeerInfo, Responder, serve};
