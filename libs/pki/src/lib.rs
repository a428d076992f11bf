//! The public key infrastructure of a cluster: certificates, the authority that issues them, and join tokens.
//!
//! A certificate names its holder in a URI ([`Subject`]) and not by a host name, so a role may change its address. This
//! crate performs no I/O and reads no clock.

mod authority;
mod certificate;
mod derived_key;
pub mod files;
mod https_name;
mod join_secret;
mod join_token;
mod key;
mod subject;

pub use authority::{Authority, BACKDATE_MS};
pub use certificate::{Certificate, Fingerprint};
pub use https_name::{HTTPS_NAMES_MAX, https_name};
pub use join_secret::JoinSecret;
pub use join_token::{JoinToken, TokenScope};
pub use key::{PrivateKey, SigningRequest};
pub use subject::{CertificateRole, ID_LENGTH_MAX, Subject};
