//! Keys: commits, deletes, preconditions and metadata changes.

pub(super) mod condition;
pub(super) mod key;
pub(super) mod metadata;

#[cfg(test)]
mod replication_test;
