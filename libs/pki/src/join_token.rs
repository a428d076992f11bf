//! Join tokens, with which a new node gets its first certificate.
//!
//! The text form is `o3join-ROOT-SECRET`, with both parts in hexadecimal. The root's fingerprint lets the node
//! authenticate the SCM before it sends the secret.

use std::fmt;
use std::str::FromStr;

use ozone_common::Error;

use crate::{CertificateRole, Fingerprint};

const PREFIX: &str = "o3join-";

/// A join token.
#[derive(Clone, PartialEq, Eq)]
pub struct JoinToken {
    /// The fingerprint of a root certificate of the cluster.
    pub root: Fingerprint,
    /// The random value that authorizes the join.
    pub secret: [u8; 32],
}

impl JoinToken {
    /// Returns the text form, which includes the secret.
    pub fn expose(&self) -> String {
        format!("{PREFIX}{}-{}", self.root, hex::encode(self.secret))
    }

    /// Returns the hash of the secret, by which the SCM knows the token.
    pub fn hash(&self) -> [u8; 32] {
        Fingerprint::of(&self.secret).0
    }
}

impl fmt::Debug for JoinToken {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "JoinToken(root {})", self.root)
    }
}

impl FromStr for JoinToken {
    type Err = Error;

    fn from_str(text: &str) -> Result<Self, Error> {
        let parse = || {
            let (root, digits) = text.trim().strip_prefix(PREFIX)?.split_once('-')?;
            let mut secret = [0; 32];
            hex::decode_to_slice(digits, &mut secret).ok()?;
            Some(Self { root: root.parse().ok()?, secret })
        };
        parse().ok_or_else(|| {
            Error::invalid(format!(
                "invalid join token: copy the whole word that starts with `{PREFIX}` from `ozone admin token create`"
            ))
        })
    }
}

/// The certificates that one use of a join token obtains.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum TokenScope {
    /// One certificate for this role.
    Role(CertificateRole),
    /// The certificates of a datanode and of both gateways.
    Host,
    /// The certificates of an OM, an SCM and a console, and those of [`Self::Host`].
    Manager,
}

impl TokenScope {
    /// Returns all scopes.
    pub fn all() -> impl Iterator<Item = Self> {
        [Self::Host, Self::Manager].into_iter().chain(CertificateRole::ALL.map(Self::Role))
    }

    /// Returns the name in commands and in the SCM's records.
    pub const fn name(self) -> &'static str {
        match self {
            Self::Role(role) => role.name(),
            Self::Host => "host",
            Self::Manager => "manager",
        }
    }

    /// Returns whether the token obtains a certificate for `role`.
    pub fn includes(self, role: CertificateRole) -> bool {
        use CertificateRole::{Admin, Console, Datanode, FsGateway, Om, S3Gateway, Scm};
        match (self, role) {
            (Self::Role(own), _) => own == role,
            (Self::Host | Self::Manager, Datanode | S3Gateway | FsGateway) | (Self::Manager, Om | Scm | Console) => {
                true
            }
            (Self::Host, Om | Scm | Console) | (Self::Host | Self::Manager, Admin) => false,
        }
    }
}

impl FromStr for TokenScope {
    type Err = Error;

    fn from_str(text: &str) -> Result<Self, Error> {
        Self::all().find(|scope| scope.name() == text).ok_or_else(|| {
            let names = Self::all().map(Self::name).collect::<Vec<_>>().join(", ");
            Error::invalid(format!("unknown role `{}`; expected one of {names}", text.escape_debug()))
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn round_trips_and_rejects_a_truncated_token() {
        let token = JoinToken { root: Fingerprint([1; 32]), secret: [0xab; 32] };
        let text = token.expose();
        assert_eq!(format!(" {text}\r\n").parse::<JoinToken>().unwrap(), token);
        for length in 0..text.len() {
            assert!(!text[..length].parse::<JoinToken>().unwrap_err().message.contains("abab"));
        }
        let in_command = format!("ozone join h1 {text}").parse::<JoinToken>().unwrap_err();
        assert!(in_command.message.contains("word that starts with `o3join-`"), "{in_command}");
        assert!(!format!("{token:?}").contains("abab"));
    }
}
