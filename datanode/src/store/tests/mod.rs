//! Tests of the store and all layers below it, on an in-memory disk.

mod crash;
pub(crate) mod fixture;
mod format;
mod full_disk;
mod hard_disk;
mod label;
mod operations;
mod ordering;
mod relocation;
mod replicas;
mod shard;
mod zero_fill;
