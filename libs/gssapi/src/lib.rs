//! Kerberos authentication through MIT's GSSAPI library (RFC 2743, RFC 4121), and the mapping of principals to users.
//!
//! ```text
//!   Initiator::start ── token ──▶ Acceptor::accept ──▶ user, Context
//!   Initiator::finish ◀── reply ──┘
//! ```
//! The library is loaded at its first use, so a program that does not use Kerberos runs without it. It takes its realms
//! and KDCs from `/etc/krb5.conf`, or from the file that `KRB5_CONFIG` names.
//!
//! [`Acceptor`] and [`Initiator`] read files and may contact the KDC, so async code must call them on a blocking
//! thread. The methods of [`Context`] only compute.

mod acceptor;
mod config;
mod error;
mod ffi;
mod initiator;
mod principal;
mod rules;

pub use acceptor::{Accepted, Acceptor, TOKEN_MAX};
pub use config::Config;
pub use error::Error;
pub use ffi::{Context, Mechanism, Unwrapped};
pub use initiator::{ClientCredentials, Initiator};
pub use principal::Principal;
