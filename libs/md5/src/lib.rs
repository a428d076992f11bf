//! MD5 of several messages at once.
//!
//! S3 wants the MD5 of every object, and on a large PUT nothing takes as long: each step of MD5 waits for the one before, which leaves most
//! of a core idle. Steps of other messages fill it at hardly any cost, so bodies that arrive at the same time are hashed together.
//!
//! ```text
//!   body ──(Context, batch)──▶ pool.rs: up to eight that are there ──▶ lanes.rs: blocks of each in one pass ──▶ avx2.rs
//!     ◀──────(Context)───────────┘                                       └─ of one alone: crate `md-5`
//! ```
//! A [`Context`] is a message's state between its pieces. Whoever holds it takes the message on, alone ([`Context::update`]) or beside
//! others ([`Pool::update`]); what comes of a message never depends on the others.
//!
//! This is a crate of its own so that builds for tests can optimise it: there the vectors would be fifty times slower than `md-5`.

#[cfg(target_arch = "x86_64")]
mod avx2;
mod context;
mod lanes;
mod pool;

pub use context::{Context, md5};
pub use pool::{Batch, Pool};

const BLOCK: usize = 64;

/// What MD5 takes at a time.
type Block = [u8; BLOCK];
/// What it knows of the blocks so far.
type State = [u32; 4];
