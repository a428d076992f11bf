//! Plain value types that all layers share. The `store` module re-exports them as part of its API.

mod report;

pub use report::{Changes, CorruptBlock, ReplicaReport, ReplicaState, VolumeReport};
