//! Keys: commits, deletes, rewrites, preconditions and metadata changes.

pub(crate) mod checksum;
pub(crate) mod commit;
pub(super) mod condition;
pub(crate) mod encryption;
pub(crate) mod in_place;
pub(super) mod key;
pub(super) mod metadata;
pub(super) mod rewrite;

#[cfg(test)]
mod checksum_test;
#[cfg(test)]
mod replication_test;
#[cfg(test)]
mod rewrite_test;
