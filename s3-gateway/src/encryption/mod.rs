//! Objects that are stored encrypted (S3 User Guide, "Protecting data with server-side encryption"; docs/internals/decisions/0008-encryption.md).
//!
//! ```text
//!   master key: the cluster's, a KMS's, or the client's
//!      └─ data key, wrapped ──▶ kept with the object's metadata
//!            └─ key of one object or part, made with its salt ──▶ frames of 64 KiB ──▶ datanodes, or the commit itself
//! ```
//! Bytes are encrypted and opened here and nowhere else: the rest of the cluster, the client library included, has only what it cannot read.

mod frame;
mod headers;
mod keys;
mod kms;
mod opened;
mod wrap;

pub(crate) use frame::stored_length;
pub(crate) use headers::{Protection, brings_key, for_part, put_encryption, reading, source_key, writing};
pub(crate) use keys::{Keys, Lock};
pub(crate) use kms::find as find_kms;
pub(crate) use opened::{Reading, Writing};
