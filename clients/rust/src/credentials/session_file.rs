//! The file in which `ozone login` saves a session. It has the syntax of AWS's shared credentials file, so S3 clients
//! can use an STS session from it too.

use std::fs::DirBuilder;
use std::io;
use std::os::unix::fs::DirBuilderExt;
use std::path::Path;

use ozone_common::Error;
use ozone_common::delegation::Token;
use ozone_common::peer::{SecretFileError, read_private, write_private};

use super::UserCredential;
use super::profile::{self, FILE_MAX};

/// The settings that hold an access key, its secret and a session token.
pub(super) const KEY_NAMES: [&str; 3] = ["aws_access_key_id", "aws_secret_access_key", "aws_session_token"];
const TOKEN_NAME: &str = "delegation_token";

/// The result of a login. The type does not implement `Debug`, which keeps its secrets out of logs.
#[derive(Clone)]
#[non_exhaustive]
pub enum SavedSession {
    /// An STS session.
    Sts {
        /// The temporary access key.
        access_key: String,
        /// Its secret.
        secret_key: String,
        /// The session token.
        token: String,
    },
    /// A delegation token.
    DelegationToken(Token),
}

impl SavedSession {
    /// Reads a session, or returns `None` if the file does not exist.
    ///
    /// # Errors
    /// `InvalidArgument` if the file is malformed, or if other users have access to it.
    pub fn read(path: &Path) -> Result<Option<Self>, Error> {
        let invalid = |reason: &dyn std::fmt::Display| {
            Error::invalid(format!("cannot use the login session in `{}`: {reason}; run `ozone login`", path.display()))
        };
        let text = match read_private(path, FILE_MAX) {
            Ok(text) => text,
            Err(SecretFileError::Io { source, .. }) if source.kind() == io::ErrorKind::NotFound => return Ok(None),
            Err(SecretFileError::Exposed { .. }) => return Err(invalid(&"other users have access to the file")),
            Err(error) => return Err(invalid(&error)),
        };
        let mut section = profile::section(path, text, &["default"])?.unwrap_or_default();
        if let Some(text) = section.get(TOKEN_NAME) {
            let token = Token::from_url_string(text).map_err(|error| invalid(&error.message))?;
            return Ok(Some(Self::DelegationToken(token)));
        }
        match KEY_NAMES.map(|name| section.remove(name)) {
            [Some(access_key), Some(secret_key), Some(token)] => Ok(Some(Self::Sts { access_key, secret_key, token })),
            _ => Err(invalid(&"the file is incomplete")),
        }
    }

    /// Saves the session in a file that only this user can read, and creates its directory if necessary.
    ///
    /// # Errors
    /// `InvalidArgument` if a value is not printable ASCII, or if the file cannot be written.
    pub fn write(&self, path: &Path) -> Result<(), Error> {
        let invalid = |reason: &dyn std::fmt::Display| {
            Error::invalid(format!("cannot save the login session in `{}`: {reason}", path.display()))
        };
        let settings = match self {
            Self::Sts { access_key, secret_key, token } => {
                KEY_NAMES.into_iter().zip([access_key, secret_key, token].map(String::clone)).collect()
            }
            Self::DelegationToken(token) => vec![(TOKEN_NAME, token.to_url_string())],
        };
        let mut text = String::from("[default]\n");
        for (name, value) in settings {
            // A line break would let the server add settings, such as a program for S3 clients to run.
            if value.is_empty() || !value.bytes().all(|byte| byte.is_ascii_graphic()) {
                return Err(invalid(&format_args!("`{name}` is empty or not printable ASCII")));
            }
            text.extend([name, " = ", &value, "\n"]);
        }
        if let Some(directory) = path.parent() {
            DirBuilder::new().recursive(true).mode(0o700).create(directory).map_err(|error| invalid(&error))?;
        }
        write_private(path, text.as_bytes()).map_err(|error| invalid(&error))
    }

    /// Returns the session's credential.
    pub fn credential(&self) -> UserCredential {
        match self {
            Self::Sts { secret_key, token, .. } => super::session(token, secret_key),
            Self::DelegationToken(token) => super::delegation_token(token),
        }
    }
}
