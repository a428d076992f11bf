//! Server-side encryption (S3 User Guide, "Protecting data with server-side encryption";
//! docs/internals/decisions/0008-encryption.md).
//!
//! ```text
//!   master key: from the cluster (SSE-S3), a KMS (SSE-KMS) or the client (SSE-C)
//!      └─ data key ──▶ stored, wrapped, in the object's metadata
//!            └─ frame key, derived with the salt of an object or part ──▶ 64 KiB frames ──▶ datanodes or inline
//! ```
//! Only this module encrypts and decrypts data. The rest of the cluster, including the client library, sees only
//! ciphertext.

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
