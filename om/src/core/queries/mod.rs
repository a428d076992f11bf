//! Read-only queries for volumes, buckets, keys and uploads: single lookups and paginated listings.

pub mod list;
pub mod read;
pub(super) mod walk;

#[cfg(test)]
pub(super) mod list_test;
