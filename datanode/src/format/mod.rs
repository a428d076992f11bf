//! On-disk formats: segment records, index rows, and the manifests, labels and digests of replicas.
//!
//! docs/internals/formats/segment.md specifies them.

pub(crate) mod digest;
pub(crate) mod label;
pub(crate) mod manifest;
pub(crate) mod record;
pub(crate) mod row;
