//! On-disk formats: segment records, index rows, replica manifests and replica digests.
//!
//! docs/internals/formats/segment.md specifies them.

pub(crate) mod digest;
pub(crate) mod manifest;
pub(crate) mod record;
pub(crate) mod row;
