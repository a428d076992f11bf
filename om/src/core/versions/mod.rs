//! S3 object versions, and the object locks that protect them.

pub(super) mod assigned_id;
mod hidden;
pub(super) mod object_lock;
pub(crate) mod periods;
pub(super) mod replica;
#[cfg(test)]
mod replica_test;
pub(crate) mod version;

#[cfg(test)]
mod version_test;
