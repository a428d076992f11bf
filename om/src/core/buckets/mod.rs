//! Volumes and buckets: creation, properties, links, quotas, settings and shard assignment.

pub(super) mod bucket;
pub(crate) mod link;
pub(crate) mod quota;
pub(super) mod replication;
pub(crate) mod setting;
pub(super) mod shard;
pub(super) mod volume;
