//! Reading: located blocks to verified bytes.
//!
//! ```text
//!   KeyReader ── plans ──▶ Fetch, Fetch (prefetch) ── each from one replica at a time, a second one where the first is late
//!      │                          └─ of an erasure-coded block: StripeFetch ── several shards, computed from others where one fails
//!      ├ what is read again and again comes from the Cache, where there is one
//!      │ every window's CRC32C is checked here; a bad one goes to another replica and is reported to the bad one
//!      └ all replicas of a block failed, or tokens end: the key is looked up again under the same generation,
//!        or, if it was overwritten or deleted, its blocks are located through the ReadLease
//! ```

pub(crate) mod cache;
pub(crate) mod copy;
mod fetch;
mod key_reader;
pub(crate) mod latency;
pub(crate) mod lease;
pub(crate) mod stripe;

pub(crate) use fetch::Source;
pub use key_reader::{KeyReader, as_stored, is_fresh};
pub use lease::ReadLease;
