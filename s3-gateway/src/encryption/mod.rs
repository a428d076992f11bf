//! Server-side encryption (S3 User Guide, "Protecting data with server-side encryption";
//! docs/internals/decisions/0008-encryption.md).
//!
//! The gateway has the master keys, so it encrypts and decrypts by itself and passes only ciphertext to the client
//! library. `ozone_encryption` implements the stored format.

mod headers;
mod keys;
#[cfg(test)]
mod kms_test;
mod stream;

pub(crate) use headers::{
    CustomerKey, EncryptionMode, customer_key_for_part, customer_key_for_read, customer_key_for_source,
    has_customer_key, put_encryption_headers, put_new_encryption_headers, request_default, requested_bucket_key,
    requested_encryption,
};
pub(crate) use keys::{EncryptionKey, Keyring};
pub(crate) use ozone_encryption::stored_length;
pub(crate) use stream::{EncryptingWriter, PlaintextReader};
