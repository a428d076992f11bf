//! The block transport: framed calls between clients and datanodes (docs/internals/decisions/0003-block-transport.md), over TCP or, on one host, over a
//! Unix socket and shared memory (docs/internals/decisions/0006-local-reads.md).
//!
//! ```text
//!  callers ─frames─▶ outbox ─▶ connection task ─writev─▶ socket ─▶ connection task ─▶ DataHandler::handle
//!     ◀──by call id── connection task ◀─ socket ◀─writev─ connection task ◀─ outbox ◀─frames─ Responder (any thread)
//! ```
//!
//! Invariants:
//! - One task serves a connection, both ways. Whoever has something to send puts frames into its outbox and wakes it;
//!   everything queued goes out in one vectored write, payloads uncopied.
//! - A payload is copied once by the kernel: large ones are read straight into a buffer of their own size, small ones
//!   are slices of the read buffer. What a client on the same host reads in large pieces is not copied at all.
//! - Everything is bounded: bytes in flight per connection at the client (credit), bytes being handled and bytes queued
//!   at the server, connections of a server.
//! - Requests of one connection reach the handler in the order in which they were sent; answers come in any order.

pub mod client;
mod connection;
pub(crate) mod io;
mod local;
#[cfg(test)]
mod local_test;
mod memory;
mod payload;
pub mod server;

pub use client::{DataClient, DataOptions, Lane, Target};
pub use connection::{Connection, PendingAnswer, ResponseStream};
pub use payload::Payload;
pub use server::{DataHandler, DataServerConfig, Origin, PeerInfo, Responder, serve};
