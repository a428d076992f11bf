//! RPC sessions, which multiplex many numbered calls on one gRPC stream and batch them in both directions.
//!
//! ```text
//!   callers ──call()──▶ queue ──CallBatch──▶ stream ──▶ CallHandler::call (concurrent, polled by the stream's task)
//!      ◀──by sequence── reader ◀──ReplyBatch── stream ◀── replies that were ready at one wakeup
//! ```
//!
//! Invariants:
//! - `(client ID, sequence)` identifies a call uniquely. After a connection failure, the client resends outstanding
//!   calls with the same identity until their deadline. The server executes each call at most once, because the
//!   consensus layer stores the replies.
//! - `lowest_unanswered` never decreases. The server may discard the replies below it, because no caller waits for them
//!   any more.
//! - No call is accepted until both ends have authenticated (see [`hello`] and [`user`]). A client without
//!   credentials is served only over loopback and only in insecure mode.
//! - All resources are limited: the calls in flight and their bytes on both ends, the span of outstanding sequence
//!   numbers, and the size of a batch.

pub mod client;
mod client_state;
pub mod hello;
pub mod server;
pub mod user;
pub(crate) mod user_sessions;

pub use client::{CallOptions, SessionClient, SessionOptions};
pub use hello::{ConnectionInfo, Identity, Peer, PeerCredential};
pub use server::{CallHandler, IncomingCall, SessionConfig, service};
pub use user::{ReceivedProof, UserCredential, UserMethod, UserVerifier, VerifiedUser};

/// The sequence number of a call that is never resent. A group stores no reply for it.
pub const UNNUMBERED: u64 = u64::MAX;

/// The size of its requests or responses, in bytes, at which a batch is sent even if more are queued.
const BATCH_BYTES: usize = 1 << 20;

/// The maximum size of one request or response in bytes, chosen so that a batch always fits in one gRPC message.
pub const CALL_BYTES_MAX: usize = ozone_common::limits::RPC_MESSAGE_MAX - BATCH_BYTES - 4096;

const _: () = assert!(CALL_BYTES_MAX > ozone_common::limits::INLINE_LENGTH_MAX * 2);
