//! Multipart uploads and the checksums of the objects that they create.

pub(super) mod age;
pub(super) mod checksum;
pub(super) mod index;
pub(super) mod upload;

#[cfg(test)]
mod upload_test;
