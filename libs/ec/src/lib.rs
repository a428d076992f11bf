//! Erasure codes: parity for data, and what was lost from what is left.
//!
//! A code makes `m` parity shards for `k` data shards, and any `k` of these `k + m` give back the others. Parity is byte for byte what
//! ISA-L and Apache Ozone make of the same data, so either side reads and repairs what the other wrote.
//!
//! ```text
//!   a writer, as bytes arrive ──▶ stripe.rs ──▶ codec.rs ◀── whole shards: encode, reconstruct
//!                                                  │
//!           matrix.rs: by what to multiply ◀───────┴───────▶ kernel/: sums of products, as fast as the processor can
//! ```
//! - Byte `i` of a shard depends on byte `i` of others only. So a range of a lost shard needs just that range of `k` others.
//! - A code brings back what is known to be lost. It does not notice a wrong byte, and makes others of it. So callers check what they put in
//!   (`common::checksum`), and what comes out against the checksums of what was lost.
//!
//! This is a crate of its own so that builds for tests can optimise it.

mod codec;
#[cfg(test)]
mod codec_test;
mod field;
mod group;
mod kernel;
mod layout;
mod matrix;
mod stripe;

pub use codec::Codec;
pub use group::{Group, Member};
pub use kernel::Kernel;
pub use layout::{Cell, Layout, Trailer};
pub use ozone_common::scheme::{Code, Scheme};
pub use stripe::Stripe;
