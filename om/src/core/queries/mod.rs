//! Read-only queries for volumes, buckets, keys and uploads: single lookups and paginated listings.

pub(super) mod contents;
pub mod list;
pub mod read;
pub(super) mod walk;

#[cfg(test)]
mod contents_test;
#[cfg(test)]
pub(super) mod list_test;
