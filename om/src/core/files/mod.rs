//! Filesystem semantics of keys: open files with their leases, and POSIX attributes.

pub(crate) mod attributes;
pub(crate) mod concat;
pub(crate) mod file;
mod spill;
pub(crate) mod storage;
pub(crate) mod stream;

#[cfg(test)]
mod file_test;
