//! Hadoop's delegation tokens in the forms that its clients read; docs/internals/formats/delegation-token.md has the bytes.
//!
//! A token is an [`Identifier`], which anybody may see, and a password. Which tokens are valid is known to the key-space manager only.

use std::fmt;

use base64::Engine;
use base64::prelude::BASE64_URL_SAFE_NO_PAD;
use bytes::{Buf, Bytes};
use ring::hmac;

use crate::{Error, ErrorCode, Result};

/// The kind of token that clients of `hdfs://` and `ofs://` look for.
pub const HDFS_KIND: &str = "HDFS_DELEGATION_TOKEN";
/// The kind that clients of `webhdfs://` look for.
pub const WEBHDFS_KIND: &str = "WEBHDFS delegation";

/// The first byte of an identifier.
const IDENTIFIER_VERSION: u8 = 0;
/// How a credentials file in Writable format begins.
const FILE_HEAD: &[u8] = b"HDTS\0";
/// A number above 127 begins with this byte less the count of its bytes.
const LONG_NUMBER: u8 = 0x90;

/// What a token says: Hadoop's `AbstractDelegationTokenIdentifier`.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Identifier {
    /// As whom its holder acts.
    pub owner: String,
    /// Who may renew it; empty = nobody.
    pub renewer: String,
    /// UTC.
    pub issued_ms: u64,
    /// UTC: no renewal reaches beyond.
    pub expires_max_ms: u64,
    /// Tells tokens of the same moment apart; Java reads at most 31 bits.
    pub sequence: u64,
}

impl Identifier {
    /// Encodes it.
    pub fn encode(&self) -> Bytes {
        let mut out = vec![IDENTIFIER_VERSION];
        // There is no real user behind a proxy, and no master key.
        for name in [self.owner.as_str(), self.renewer.as_str(), ""] {
            put_bytes(&mut out, name.as_bytes());
        }
        for number in [self.issued_ms, self.expires_max_ms, self.sequence, 0] {
            put_number(&mut out, number);
        }
        out.into()
    }

    /// Decodes one, which proves nothing.
    ///
    /// # Errors
    /// `InvalidToken`.
    pub fn decode(bytes: &[u8]) -> Result<Self> {
        let from = &mut bytes.strip_prefix(&[IDENTIFIER_VERSION]).ok_or_else(|| malformed("an unknown version"))?;
        let (owner, renewer, _real_user) = (take_text(from)?, take_text(from)?, take_text(from)?);
        let (issued_ms, expires_max_ms, sequence) = (take_number(from)?, take_number(from)?, take_number(from)?);
        Ok(Self { owner, renewer, issued_ms, expires_max_ms, sequence })
    }
}

impl fmt::Display for Identifier {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "token {} of {:.255}", self.sequence, self.owner)
    }
}

/// A token as a client keeps it. It has no `Debug` form, which keeps the password out of logs.
#[derive(Clone)]
pub struct Token {
    /// An encoded [`Identifier`].
    pub identifier: Bytes,
    /// The secret.
    pub password: Bytes,
    /// Clients choose a token by kind and service; servers look at neither.
    pub kind: String,
    /// The server that it is for, usually `IP:PORT`.
    pub service: String,
}

impl Token {
    /// Encodes it for WebHDFS.
    pub fn to_url_string(&self) -> String {
        let mut out = Vec::new();
        self.put(&mut out);
        BASE64_URL_SAFE_NO_PAD.encode(out)
    }

    /// Decodes a parameter of WebHDFS.
    ///
    /// # Errors
    /// `InvalidToken`.
    pub fn from_url_string(text: &str) -> Result<Self> {
        let bytes = BASE64_URL_SAFE_NO_PAD.decode(text.trim_end_matches('=')).map_err(|_| malformed("not Base64"))?;
        Self::take(&mut bytes.as_slice())
    }

    fn put(&self, out: &mut Vec<u8>) {
        for part in [&self.identifier[..], &self.password[..], self.kind.as_bytes(), self.service.as_bytes()] {
            put_bytes(out, part);
        }
    }

    fn take(from: &mut &[u8]) -> Result<Self> {
        let (identifier, password) = (take_bytes(from)?, take_bytes(from)?);
        Ok(Self { identifier, password, kind: take_text(from)?, service: take_text(from)? })
    }
}

/// Encodes a credentials file, as `HADOOP_TOKEN_FILE_LOCATION` names one.
pub fn encode_credentials(tokens: &[Token]) -> Vec<u8> {
    let mut out = FILE_HEAD.to_vec();
    put_number(&mut out, tokens.len() as u64);
    for token in tokens {
        put_bytes(&mut out, token.service.as_bytes());
        token.put(&mut out);
    }
    // No secret keys follow.
    put_number(&mut out, 0);
    out
}

/// Decodes the tokens of a credentials file.
///
/// # Errors
/// `InvalidToken`.
pub fn decode_credentials(file: &[u8]) -> Result<Vec<Token>> {
    let from = &mut file.strip_prefix(FILE_HEAD).ok_or_else(|| malformed("no credentials file in Writable format"))?;
    let mut tokens = Vec::new();
    for _ in 0..take_number(from)? {
        let _alias = take_bytes(from)?;
        tokens.push(Token::take(from)?);
    }
    Ok(tokens)
}

/// Compares a secret with what a client offers, in a time that does not depend on where they differ.
///
/// # Errors
/// `InvalidToken`.
pub fn verify_secret(secret: &[u8], offered: &[u8]) -> Result<()> {
    // `ring` compares in constant time only as a part of verifying, for which any key will do.
    let key = hmac::Key::new(hmac::HMAC_SHA256, &[]);
    hmac::verify(&key, secret, hmac::sign(&key, offered).as_ref())
        .map_err(|_| Error::new(ErrorCode::InvalidToken, "the token's password does not match"))
}

fn malformed(why: &str) -> Error {
    Error::new(ErrorCode::InvalidToken, format!("the token is malformed: {why}"))
}

fn put_number(out: &mut Vec<u8>, number: u64) {
    let count = (8 - number.leading_zeros() as usize / 8).max(1);
    if number > 0x7f {
        out.push(LONG_NUMBER - count as u8);
    }
    out.extend_from_slice(&number.to_be_bytes()[8 - count..]);
}

fn take_number(from: &mut &[u8]) -> Result<u64> {
    let number = match from.try_get_u8() {
        Ok(small @ ..=0x7f) => Some(u64::from(small)),
        Ok(first @ 0x88..LONG_NUMBER) => from.try_get_uint(usize::from(LONG_NUMBER - first)).ok(),
        _ => None,
    };
    number.ok_or_else(|| malformed("a number is negative or cut short"))
}

fn put_bytes(out: &mut Vec<u8>, bytes: &[u8]) {
    put_number(out, bytes.len() as u64);
    out.extend_from_slice(bytes);
}

fn take_bytes(from: &mut &[u8]) -> Result<Bytes> {
    let length = take_number(from)?;
    if length > from.len() as u64 {
        return Err(malformed("a field is cut short"));
    }
    Ok(from.copy_to_bytes(length as usize))
}

fn take_text(from: &mut &[u8]) -> Result<String> {
    String::from_utf8(take_bytes(from)?.to_vec()).map_err(|_| malformed("a name is not UTF-8"))
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Written by Hadoop's own classes.
    const FILE: &[u8] = include_bytes!("../corpus/credentials/hadoop");

    #[test]
    fn the_forms_are_those_of_hadoop() {
        let (owner, renewer) = ("alice".into(), "yarn".into());
        let identifier = Identifier { owner, renewer, issued_ms: 1000, expires_max_ms: 604_801_000, sequence: 128 };
        let tokens = decode_credentials(FILE).unwrap();
        assert_eq!(encode_credentials(&tokens), FILE);
        assert_eq!(tokens[0].kind, HDFS_KIND);
        assert_eq!(tokens[0].identifier, identifier.encode());
        assert_eq!(Identifier::decode(&tokens[0].identifier).unwrap(), identifier);
        let doc = include_str!("../../../docs/internals/formats/delegation-token.md");
        assert!(doc.contains(&hex::encode(identifier.encode())));
        assert!(doc.contains(&tokens[0].to_url_string()));
    }

    #[test]
    fn only_the_same_secret_passes() {
        let passes = ["abc", "abd", "ab", "abc\0", ""].map(|offered| verify_secret(b"abc", offered.as_bytes()).is_ok());
        assert_eq!(passes, [true, false, false, false, false]);
    }

    #[test]
    fn any_bytes_are_refused_or_read_back() {
        let read = |bytes: &[u8]| -> Result<()> {
            for token in decode_credentials(bytes)? {
                assert_eq!(Token::from_url_string(&token.to_url_string()).unwrap().password, token.password);
                let identifier = Identifier::decode(&token.identifier)?;
                assert_eq!(Identifier::decode(&identifier.encode()).unwrap(), identifier);
            }
            Ok(())
        };
        let corpus = concat!(env!("CARGO_MANIFEST_DIR"), "/corpus/credentials");
        ozone_fuzz::fuzz(corpus, &[FILE_HEAD], |bytes| read(bytes).map_err(|error| error.to_string()));
    }
}
