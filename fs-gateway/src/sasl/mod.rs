//! The SASL mechanisms (RFC 4422) that Hadoop uses, and the security layers that they negotiate. The protocols in `rpc`
//! and `data` carry their messages.

pub(crate) mod digest;
mod digest_layer;
pub(crate) mod gssapi;
pub(crate) mod stream;

use std::io;

use ozone_common::{Error, ErrorCode};

use crate::protection::Protection;

/// The sending half of a security layer.
pub(crate) trait Wrap: Send + Sync {
    /// Returns the token that carries the next message to the peer.
    fn wrap_message(&mut self, message: &[u8]) -> io::Result<Vec<u8>>;
}

/// The receiving half of a security layer.
pub(crate) trait Unwrap: Send + Sync {
    /// Returns the message in the peer's next token. After an error, the connection must be closed.
    fn unwrap_token(&mut self, token: Vec<u8>) -> io::Result<Vec<u8>>;
}

/// Signs or encrypts the messages of one connection.
pub(crate) struct SecurityLayer {
    pub sender: Box<dyn Wrap>,
    pub receiver: Box<dyn Unwrap>,
}

/// The outcome of a successful handshake.
pub(crate) struct Negotiated {
    pub level: Protection,
    /// The layer, unless the level is [`Protection::Authentication`].
    pub layer: Option<SecurityLayer>,
}

/// Returns the error for a handshake that failed.
pub(crate) fn refusal(reason: impl std::fmt::Display) -> Error {
    Error::new(ErrorCode::Unauthenticated, format!("SASL: {reason}"))
}

/// Lists levels as in Hadoop's settings.
pub(crate) fn level_names(levels: &[Protection]) -> String {
    levels.iter().map(|level| level.name()).collect::<Vec<_>>().join(",")
}

fn check_level(chosen: Protection, accepted: &[Protection]) -> Result<(), Error> {
    if accepted.contains(&chosen) {
        return Ok(());
    }
    let chosen = chosen.name();
    let accepted = level_names(accepted);
    Err(refusal(format!("no common protection level: the client chose {chosen}, but the server accepts {accepted}")))
}

fn invalid_data(error: impl Into<Box<dyn std::error::Error + Send + Sync>>) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, error)
}
