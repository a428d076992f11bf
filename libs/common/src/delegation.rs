//! Hadoop delegation tokens, in the formats that Hadoop clients read.
//!
//! A token consists of a public [`Identifier`] and a password. Only the OM knows which tokens are valid.
//! `docs/internals/formats/delegation-token.md` specifies the encoding.

use std::fmt;

use base64::Engine;
use base64::prelude::BASE64_URL_SAFE_NO_PAD;
use bytes::{Buf, Bytes};
use ring::hmac;

use crate::{Error, ErrorCode, Result};

/// The token kind that `hdfs://` and `ofs://` clients select.
pub const HDFS_KIND: &str = "HDFS_DELEGATION_TOKEN";
/// The token kind that `webhdfs://` clients select.
pub const WEBHDFS_KIND: &str = "WEBHDFS delegation";
/// The token kind that `swebhdfs://` clients select.
pub const SWEBHDFS_KIND: &str = "SWEBHDFS delegation";

/// The first byte of an identifier.
const IDENTIFIER_VERSION: u8 = 0;
/// The magic bytes and version at the start of a credentials file in Hadoop's Writable format.
const FILE_HEADER: &[u8] = b"HDTS\0";
/// A number above 127 is prefixed with this value minus the number's length in bytes.
const LONG_NUMBER_PREFIX: u8 = 0x90;

/// The public part of a token, equivalent to Hadoop's `AbstractDelegationTokenIdentifier`.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Identifier {
    /// The user that the token's holder acts as.
    pub owner: String,
    /// The user who may renew the token. If empty, the token cannot be renewed.
    pub renewer: String,
    /// The issue time, in milliseconds since the Unix epoch.
    pub issued_ms: u64,
    /// The latest expiry that a renewal can set, in milliseconds since the Unix epoch.
    pub expires_max_ms: u64,
    /// Distinguishes tokens that have the same issue time. Java clients read at most 31 bits.
    pub sequence: u64,
}

impl Identifier {
    /// Encodes the identifier in Hadoop's Writable format.
    pub fn encode(&self) -> Bytes {
        self.encode_with_real_user("")
    }

    /// Encodes the identifier of a token that the proxy user `real_user` obtained for the owner.
    pub fn encode_with_real_user(&self, real_user: &str) -> Bytes {
        let mut out = Self::owner_prefix(&self.owner);
        for name in [self.renewer.as_str(), real_user] {
            put_bytes(&mut out, name.as_bytes());
        }
        // O3 has no master keys, so the master key ID is 0.
        for number in [self.issued_ms, self.expires_max_ms, self.sequence, 0] {
            put_number(&mut out, number);
        }
        out.into()
    }

    /// Decodes an identifier without authenticating it.
    ///
    /// # Errors
    /// `InvalidToken` if the bytes are malformed.
    pub fn decode(bytes: &[u8]) -> Result<Self> {
        Ok(Self::decode_with_real_user(bytes)?.0)
    }

    /// Returns the proxy user that obtained a token, or an empty string if the owner did.
    ///
    /// # Errors
    /// `InvalidToken` if the bytes are malformed.
    pub fn real_user(bytes: &[u8]) -> Result<String> {
        Ok(Self::decode_with_real_user(bytes)?.1)
    }

    /// Returns the bytes with which the identifiers of `owner`, and no others, begin.
    pub fn owner_prefix(owner: &str) -> Vec<u8> {
        let mut out = vec![IDENTIFIER_VERSION];
        put_bytes(&mut out, owner.as_bytes());
        out
    }

    fn decode_with_real_user(bytes: &[u8]) -> Result<(Self, String)> {
        let input = &mut bytes.strip_prefix(&[IDENTIFIER_VERSION]).ok_or_else(|| malformed("unknown version"))?;
        let owner = take_text(input)?;
        let renewer = take_text(input)?;
        let real_user = take_text(input)?;
        let issued_ms = take_number(input)?;
        let expires_max_ms = take_number(input)?;
        let sequence = take_number(input)?;
        Ok((Self { owner, renewer, issued_ms, expires_max_ms, sequence }, real_user))
    }
}

impl fmt::Display for Identifier {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "token {} of {:.255}", self.sequence, self.owner)
    }
}

/// A token as a client stores it. The type does not implement `Debug`, which keeps the password out of logs.
#[derive(Clone)]
pub struct Token {
    /// An encoded [`Identifier`].
    pub identifier: Bytes,
    /// The secret that authenticates the token's holder.
    pub password: Bytes,
    /// The token kind, such as [`HDFS_KIND`]. Clients select a token by kind and service; servers ignore both.
    pub kind: String,
    /// The server that the token is for, usually `IP:PORT`.
    pub service: String,
}

impl Token {
    /// Encodes the token as a WebHDFS URL parameter.
    pub fn to_url_string(&self) -> String {
        let mut out = Vec::new();
        self.encode_into(&mut out);
        BASE64_URL_SAFE_NO_PAD.encode(out)
    }

    /// Decodes a token from a WebHDFS URL parameter.
    ///
    /// # Errors
    /// `InvalidToken` if the text is malformed.
    pub fn from_url_string(text: &str) -> Result<Self> {
        let bytes =
            BASE64_URL_SAFE_NO_PAD.decode(text.trim_end_matches('=')).map_err(|_| malformed("invalid Base64"))?;
        Self::decode_from(&mut bytes.as_slice())
    }

    fn encode_into(&self, out: &mut Vec<u8>) {
        for part in [&self.identifier[..], &self.password[..], self.kind.as_bytes(), self.service.as_bytes()] {
            put_bytes(out, part);
        }
    }

    fn decode_from(input: &mut &[u8]) -> Result<Self> {
        let identifier = take_bytes(input)?;
        let password = take_bytes(input)?;
        Ok(Self { identifier, password, kind: take_text(input)?, service: take_text(input)? })
    }
}

/// Encodes tokens as a credentials file, the kind of file that `HADOOP_TOKEN_FILE_LOCATION` points to.
pub fn encode_credentials(tokens: &[Token]) -> Vec<u8> {
    let mut out = FILE_HEADER.to_vec();
    put_number(&mut out, tokens.len() as u64);
    for token in tokens {
        put_bytes(&mut out, token.service.as_bytes());
        token.encode_into(&mut out);
    }
    // The file ends with the number of secret keys, which is always 0.
    put_number(&mut out, 0);
    out
}

/// Decodes the tokens of a credentials file.
///
/// # Errors
/// `InvalidToken` if the file is malformed.
pub fn decode_credentials(file: &[u8]) -> Result<Vec<Token>> {
    let input =
        &mut file.strip_prefix(FILE_HEADER).ok_or_else(|| malformed("not a credentials file in Writable format"))?;
    let mut tokens = Vec::new();
    for _ in 0..take_number(input)? {
        let _alias = take_bytes(input)?;
        tokens.push(Token::decode_from(input)?);
    }
    Ok(tokens)
}

/// Compares a secret with the value that a client provided, in constant time.
///
/// # Errors
/// `InvalidToken` if the values differ.
pub fn verify_secret(secret: &[u8], provided: &[u8]) -> Result<()> {
    // `ring` exposes constant-time comparison only through HMAC verification. The key is irrelevant here.
    let key = hmac::Key::new(hmac::HMAC_SHA256, &[]);
    hmac::verify(&key, secret, hmac::sign(&key, provided).as_ref())
        .map_err(|_| Error::new(ErrorCode::InvalidToken, "the token's password does not match"))
}

fn malformed(reason: &str) -> Error {
    Error::new(ErrorCode::InvalidToken, format!("the token is malformed: {reason}"))
}

fn put_number(out: &mut Vec<u8>, number: u64) {
    let count = (8 - number.leading_zeros() as usize / 8).max(1);
    if number > 0x7f {
        out.push(LONG_NUMBER_PREFIX - count as u8);
    }
    out.extend_from_slice(&number.to_be_bytes()[8 - count..]);
}

fn take_number(input: &mut &[u8]) -> Result<u64> {
    let number = match input.try_get_u8() {
        Ok(small @ ..=0x7f) => Some(u64::from(small)),
        Ok(first @ 0x88..LONG_NUMBER_PREFIX) => input.try_get_uint(usize::from(LONG_NUMBER_PREFIX - first)).ok(),
        _ => None,
    };
    number.ok_or_else(|| malformed("a number is negative or truncated"))
}

fn put_bytes(out: &mut Vec<u8>, bytes: &[u8]) {
    put_number(out, bytes.len() as u64);
    out.extend_from_slice(bytes);
}

fn take_bytes(input: &mut &[u8]) -> Result<Bytes> {
    let length = take_number(input)?;
    if length > input.len() as u64 {
        return Err(malformed("a field is truncated"));
    }
    Ok(input.copy_to_bytes(length as usize))
}

fn take_text(input: &mut &[u8]) -> Result<String> {
    String::from_utf8(take_bytes(input)?.to_vec()).map_err(|_| malformed("a name is not valid UTF-8"))
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A credentials file written by Hadoop's own classes.
    const FILE: &[u8] = include_bytes!("../corpus/credentials/hadoop");

    #[test]
    fn encoding_matches_hadoop() {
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
    fn accepts_only_an_identical_secret() {
        let accepted =
            ["abc", "abd", "ab", "abc\0", ""].map(|provided| verify_secret(b"abc", provided.as_bytes()).is_ok());
        assert_eq!(accepted, [true, false, false, false, false]);
    }

    #[test]
    fn arbitrary_bytes_are_rejected_or_round_trip() {
        let read = |bytes: &[u8]| -> Result<()> {
            for token in decode_credentials(bytes)? {
                assert_eq!(Token::from_url_string(&token.to_url_string()).unwrap().password, token.password);
                let identifier = Identifier::decode(&token.identifier)?;
                assert_eq!(Identifier::decode(&identifier.encode()).unwrap(), identifier);
            }
            Ok(())
        };
        let corpus = concat!(env!("CARGO_MANIFEST_DIR"), "/corpus/credentials");
        ozone_fuzz::fuzz(corpus, &[FILE_HEADER], |bytes| read(bytes).map_err(|error| error.to_string()));
    }
}
