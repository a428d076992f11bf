//! Volumes and buckets: creation, properties, links, quotas, settings and shard assignment.

pub(super) mod admin_quota;
pub(crate) mod binding;
pub(super) mod bucket;
pub(crate) mod controls;
pub(crate) mod job;
pub(crate) mod link;
pub(crate) mod quota;
pub(super) mod replication;
pub(crate) mod setting;
pub(super) mod shard;
pub(crate) mod share;
pub(super) mod volume;

#[cfg(test)]
mod admin_quota_test;
#[cfg(test)]
mod controls_test;
