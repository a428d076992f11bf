//! Erasure coding: computes parity shards and reconstructs lost shards.
//!
//! A code computes `m` parity shards from `k` data shards, and any `k` of the `k + m` shards are enough to reconstruct
//! the rest. The parity is byte-identical to that of ISA-L and Apache Ozone, so each implementation can read and repair
//! the other's data.
//!
//! ```text
//!   a writer's byte stream ─────▶ stripe.rs ──▶ codec.rs ◀── whole shards: encode, reconstruct
//!                                                  │
//!              matrix.rs: the coefficients ◀───────┴───────▶ kernel/: SIMD multiply-accumulate
//! ```
//!
//! - Byte `i` of a shard depends only on byte `i` of the other shards. Reconstructing a range of a lost shard therefore
//!   needs only the same range of `k` other shards.
//! - A code repairs erasures, but does not detect corruption: a corrupt input byte produces corrupt output. Callers
//!   must verify the inputs (`common::checksum`), and verify the output against the checksums of the lost shard.
//!
//! This is a separate crate so that test builds can compile it with optimizations.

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
pub use group::{Group, PackedBlock};
pub use kernel::Kernel;
pub use layout::{Cell, Layout, Trailer, VERSION as SHARD_FORMAT_VERSION};
pub use ozone_common::scheme::{Code, Scheme};
pub use stripe::Stripe;
