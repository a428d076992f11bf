//! The read path, which fetches a key's blocks from datanodes and verifies them. Start with
//! [`Client::reader`](crate::Client::reader).
//!
//! ```text
//!   KeyReader ── plans and prefetches ──┬─▶ Fetch: a replicated block, hedged to a second replica if the first is slow
//!                                       ├─▶ StripeFetch: an erasure-coded block, reconstructed if a shard fails
//!                                       └─▶ Cache: data that is read repeatedly, if the cache is enabled
//! ```
//!
//! The client verifies the CRC32C of every checksum window. On a mismatch it reports the corrupt replica to its
//! datanode and reads from another replica. It then decrypts the data of an encrypted key.
//!
//! If all replicas of a block fail or its token expires, the reader looks up the same generation of the key again. If
//! the key was overwritten or deleted, the reader locates its blocks through its [`ReadLease`].

pub(crate) mod cache;
pub(crate) mod copy;
pub(crate) mod decrypt;
mod fetch;
mod key_reader;
pub(crate) mod latency;
pub(crate) mod lease;
pub(crate) mod stripe;
mod verify;

pub use decrypt::{check_readable, covers};
pub(crate) use fetch::BlockSource;
pub use key_reader::{KeyReader, as_stored, is_fresh};
pub use lease::ReadLease;
