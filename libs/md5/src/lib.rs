//! Multi-buffer MD5, which hashes several messages in parallel.
//!
//! S3 requires the MD5 of every object, and computing it is the slowest part of a large PUT. Each MD5 step depends on
//! the previous one, which leaves most of a core idle. Steps of other messages can use that capacity almost for free,
//! so this crate hashes concurrent request bodies together.
//!
//! ```text
//!   body ──(Context, batch)──▶ pool.rs: groups up to eight batches ──▶ lanes.rs: one pass over all ──▶ avx2.rs
//!     ◀──────(Context)───────────┘                                       └─ a single message: crate `md-5`
//! ```
//! A [`Context`] holds a message's state between chunks. Its owner hashes further chunks either directly
//! ([`Context::update`]) or together with other messages ([`Pool::update`]). A message's digest never depends on the
//! other messages.
//!
//! This is a separate crate so that test builds can compile it with optimizations. Unoptimized, the SIMD code would be
//! fifty times slower than `md-5`.

#[cfg(target_arch = "x86_64")]
mod avx2;
mod context;
mod lanes;
mod pool;

pub use context::{Context, md5};
pub use pool::{Batch, Pool};

const BLOCK_BYTES: usize = 64;

/// The unit of input that MD5 processes at a time.
type Block = [u8; BLOCK_BYTES];
/// The MD5 chaining state after the blocks processed so far.
type State = [u32; 4];
