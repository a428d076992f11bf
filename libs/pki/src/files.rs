//! The names of the files in the certificate directory of a role or an admin.

/// The trusted root certificates, in PEM.
pub const ROOTS: &str = "ca.pem";
/// The holder's private key followed by its certificate chain, in PEM. They share a file so that one rename replaces
/// both.
pub const IDENTITY: &str = "identity.pem";
/// The maximum size of each file, in bytes.
pub const SIZE_MAX: u64 = 1 << 20;
