//! The format of encrypted objects (docs/internals/formats/encrypted-object.md). This crate performs no I/O.
//!
//! ```text
//!   master key: from the cluster (SSE-S3), a KMS (SSE-KMS) or the client (SSE-C)
//!      └─ data key ──▶ stored, wrapped, in the object's metadata
//!            └─ frame key, derived with the salt of a segment ──▶ 64 KiB frames ──▶ datanodes or inline
//! ```
//! Only OMs and S3 gateways have master keys and data keys. The client library gets frame keys from the OM.

pub mod cluster_key;
mod decrypt;
mod frame;
pub mod segment;
pub mod wrap;

pub use decrypt::FrameDecryptor;
pub use frame::{FRAME_LEN, FrameEncryptor, FrameKey, SALT_LEN, WRAPPED_KEY_LEN, generate_salt, stored_length};
pub use wrap::DataKey;

/// The value of `Encryption::kind` for an object whose master key belongs to the cluster.
pub const SSE_S3: u32 = 1;
/// The value of `Encryption::kind` for an object whose master key is in a KMS.
pub const SSE_KMS: u32 = 2;
/// The value of `Encryption::kind` for an object whose master key the S3 client sends with each request.
pub const SSE_C: u32 = 3;
