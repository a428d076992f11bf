//! The crate's error type.

use std::fmt;

use crate::principal::Principal;

/// A Kerberos failure. Its message names the cause and contains no key material.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Error {
    message: String,
    client: Option<String>,
}

impl Error {
    pub(crate) fn new(message: impl Into<String>) -> Self {
        Self { message: message.into(), client: None }
    }

    pub(crate) fn context(self, context: impl fmt::Display) -> Self {
        Self { message: format!("{context}: {}", self.message), ..self }
    }

    pub(crate) fn with_client(self, client: &Principal) -> Self {
        Self { client: Some(client.to_string()), ..self }
    }

    /// Returns the client's principal, if the client presented an authentic ticket but was refused anyway.
    pub fn client(&self) -> Option<&str> {
        self.client.as_deref()
    }
}

impl fmt::Display for Error {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.message)
    }
}

impl std::error::Error for Error {}
