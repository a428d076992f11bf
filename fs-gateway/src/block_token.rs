//! HDFS block tokens. A token identifies the file and byte range of its block, so any gateway can serve the block
//! without shared state.
//!
//! An HDFS client passes the token from the NameNode to a DataNode and never parses it. The token is signed with
//! HMAC-SHA-256 under a key that all gateways of the cluster share. The signature is the token's password.
//!
//! The identifier contains only a digest of the claims, which are in the `service` field, because a SASL handshake
//! sends the identifier unencrypted and limits its size.

use base64::Engine;
use base64::prelude::BASE64_STANDARD;
use bytes::Bytes;
use ozone_client::proto::om::v1::BucketAddress;
use ozone_common::delegation::verify_secret;
use ozone_common::keyring::{Key, KeyRing, Purpose};
use ozone_common::{Error, ErrorCode};
use prost::Message;
use ring::digest::{SHA256, digest};
use ring::hmac;

use crate::hadoop::Token;

/// Time for which a block token is valid. This is HDFS's default.
pub(crate) const TOKEN_TTL_MS: u64 = 10 * 3_600_000;
/// The token's kind. No client knows this kind, so no client tries to parse the token.
const KIND: &str = "ozone-block";

/// The signed contents of an HDFS block token.
#[derive(Clone, PartialEq, Message)]
pub(crate) struct BlockClaims {
    #[prost(string, tag = "1")]
    pub volume: String,
    #[prost(string, tag = "2")]
    pub bucket: String,
    /// The file's path within the bucket.
    #[prost(bytes = "bytes", tag = "3")]
    pub path: Bytes,
    /// For reads: the ID of the file's content (`KeyInfo::content`), which detects that the file was replaced.
    #[prost(uint64, tag = "4")]
    pub content: u64,
    /// Offset of the block in the file.
    #[prost(uint64, tag = "5")]
    pub start: u64,
    /// For reads: length of the block in bytes.
    #[prost(uint64, tag = "6")]
    pub length: u64,
    /// The user to whom the token was issued.
    #[prost(string, tag = "7")]
    pub user: String,
    /// Expiry time in milliseconds since the Unix epoch.
    #[prost(uint64, tag = "8")]
    pub expires_ms: u64,
    /// For writes: the file's lease. 0 means that the token is for reading.
    #[prost(uint64, tag = "9")]
    pub lease: u64,
    /// For writes: the size in bytes at which the block is full. 0 means pipeline recovery, in which the OM supplies
    /// the size.
    #[prost(uint64, tag = "10")]
    pub block_size: u64,
    /// For writes: the file's replication, as `Replication::number`. 0 means the bucket's replication.
    #[prost(uint32, tag = "11")]
    pub replication: u32,
    /// For writes: `host:port` of the standby gateway in the pipeline, or empty if there is no standby.
    #[prost(string, tag = "12")]
    pub standby: String,
    /// The proxy user that acted for `user`, or empty.
    #[prost(string, tag = "13")]
    pub real_user: String,
    /// The ID of the access key from which the client's delegation token comes, or empty.
    #[prost(string, tag = "31")]
    pub access_key: String,
    /// The identifier of the client's delegation token, or empty. The block token ends with it.
    #[prost(bytes = "bytes", tag = "32")]
    pub delegation_token: Bytes,
    /// The IP address of the client to which the token was issued.
    #[prost(string, tag = "14")]
    pub client_address: String,
    /// Whether the token was issued over a transport that policies treat as secure.
    #[prost(bool, tag = "17")]
    pub is_secure_transport: bool,
    /// The ID of the signing key.
    #[prost(uint32, tag = "16")]
    pub key_id: u32,
    /// In a token's identifier: the SHA-256 of the claims. hdfs-native parses an identifier as Hadoop's before a
    /// handshake, so the first tag must be above Hadoop's 9 and fit in one byte.
    #[prost(bytes = "bytes", tag = "15")]
    pub detached_digest: Bytes,
    /// The file's inode ID, by which it is found after a rename.
    #[prost(uint64, tag = "20")]
    pub inode: u64,
    /// For writes: whether the file is encrypted.
    #[prost(bool, tag = "30")]
    pub is_encrypted: bool,
}

impl BlockClaims {
    pub fn address(&self) -> BucketAddress {
        BucketAddress { volume: self.volume.clone(), bucket: self.bucket.clone() }
    }

    /// Returns the time at which the token was issued, in milliseconds since the Unix epoch.
    pub fn issued_ms(&self) -> u64 {
        self.expires_ms.saturating_sub(TOKEN_TTL_MS)
    }

    /// For writes: returns whether the token was issued for pipeline recovery.
    pub fn is_recovery(&self) -> bool {
        self.block_size == 0
    }

    /// For writes: returns the writer's epoch, which increases with each block of the file and with a block's recovery.
    pub fn epoch(&self) -> u64 {
        self.start.saturating_mul(2).saturating_add(1 + u64::from(self.is_recovery()))
    }

    /// Signs the claims and returns the token that is sent to the client.
    pub fn sign(&self, key: &Key) -> Token {
        let encoded = self.encode_to_vec();
        let detached_digest = Bytes::copy_from_slice(digest(&SHA256, &encoded).as_ref());
        let identifier = Bytes::from(Self { key_id: key.id, detached_digest, ..Self::default() }.encode_to_vec());
        let service = BASE64_STANDARD.encode(encoded);
        Token { password: signature(key, &identifier), identifier, kind: KIND.into(), service }
    }

    /// Verifies a token that a client presents and returns its claims.
    ///
    /// # Errors
    /// `InvalidToken` if the token is missing, has an invalid signature, is malformed or has expired.
    pub fn verify(token: Option<&Token>, keys: &KeyRing, now_ms: u64) -> Result<Self, Error> {
        let token = token.ok_or_else(|| invalid("is missing"))?;
        let (mut claims, key) = Self::read_identifier(&token.identifier, keys)?;
        if hmac::verify(key.hmac(), &token.identifier, &token.password).is_err() {
            return Err(invalid("has an invalid signature or is from another cluster"));
        }
        // A gateway of release 0.3.0 may put the claims into the identifier itself. During a rolling upgrade, clients
        // bring such tokens to every gateway.
        if !claims.detached_digest.is_empty() {
            let encoded = BASE64_STANDARD.decode(&token.service).map_err(malformed)?;
            verify_secret(&claims.detached_digest, digest(&SHA256, &encoded).as_ref())
                .map_err(|_| invalid("has claims that its signature does not cover"))?;
            claims = Self::decode(encoded.as_slice()).map_err(malformed)?;
        }
        if claims.expires_ms < now_ms {
            return Err(invalid("has expired"));
        }
        Ok(claims)
    }

    /// Returns the password that the holder of a token with this identifier must know.
    ///
    /// # Errors
    /// `InvalidToken` if the identifier is malformed or names an unknown key.
    pub fn password(identifier: &[u8], keys: &KeyRing) -> Result<Bytes, Error> {
        Self::read_identifier(identifier, keys).map(|(_, key)| signature(&key, identifier))
    }

    /// Returns the unverified contents of an identifier, and the key that it names.
    fn read_identifier(identifier: &[u8], keys: &KeyRing) -> Result<(Self, Key), Error> {
        let claims = Self::decode(identifier).map_err(malformed)?;
        let key = keys.get(Purpose::HdfsToken, claims.key_id);
        Ok((claims, key.map_err(|_| invalid("was signed with an unknown or retired key"))?))
    }
}

fn signature(key: &Key, identifier: &[u8]) -> Bytes {
    Bytes::copy_from_slice(hmac::sign(key.hmac(), identifier).as_ref())
}

fn invalid(reason: &str) -> Error {
    Error::new(ErrorCode::InvalidToken, format!("the block token {reason}"))
}

fn malformed(error: impl std::fmt::Display) -> Error {
    invalid(&format!("is malformed: {error}"))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn key(id: u32) -> Key {
        Key::new(id, [id as u8; 32])
    }

    fn ring(keys: Vec<Key>) -> KeyRing {
        let ring = KeyRing::default();
        ring.update(Purpose::HdfsToken, keys[0].id, keys).unwrap();
        ring
    }

    fn claims() -> BlockClaims {
        BlockClaims { path: "secret/plan".into(), start: 7, expires_ms: 100, ..BlockClaims::default() }
    }

    /// Returns a token of this gateway, and one whose identifier is the claims, as in the previous release.
    fn tokens(key: &Key) -> [Token; 2] {
        let identifier = Bytes::from(BlockClaims { key_id: key.id, ..claims() }.encode_to_vec());
        let password = signature(key, &identifier);
        [claims().sign(key), Token { password, identifier, kind: KIND.into(), service: String::new() }]
    }

    fn verify(token: &Token, keys: &KeyRing, now_ms: u64) -> Result<u64, ErrorCode> {
        BlockClaims::verify(Some(token), keys, now_ms).map(|claims| claims.start).map_err(|error| error.code)
    }

    #[test]
    fn rejects_tampered_and_expired_tokens() {
        let keys = ring(vec![key(0)]);
        for token in tokens(&key(0)) {
            assert_eq!(BlockClaims::verify(Some(&token), &keys, 100).unwrap(), claims());
            assert_eq!(verify(&token, &keys, 101), Err(ErrorCode::InvalidToken));
            assert_eq!(verify(&token, &ring(vec![Key::new(0, [9; 32])]), 1), Err(ErrorCode::InvalidToken));
            for index in 0..token.identifier.len() {
                let mut identifier = token.identifier.to_vec();
                identifier[index] ^= 1;
                let forged = Token { identifier: identifier.into(), ..token.clone() };
                assert_eq!(verify(&forged, &keys, 1), Err(ErrorCode::InvalidToken));
            }
        }
        let service = BlockClaims { start: 8, ..claims() }.sign(&key(0)).service;
        let forged = Token { service, ..claims().sign(&key(0)) };
        assert_eq!(verify(&forged, &keys, 1), Err(ErrorCode::InvalidToken));
        assert!(BlockClaims::verify(None, &keys, 1).is_err());
    }

    #[test]
    fn a_token_is_valid_until_its_key_leaves_the_ring() {
        for token in tokens(&key(1)) {
            let rotated = ring(vec![key(2), key(1)]);
            assert_eq!(verify(&token, &rotated, 1), Ok(7));
            assert_eq!(BlockClaims::password(&token.identifier, &rotated).unwrap(), token.password);
            assert_eq!(verify(&token, &ring(vec![key(3), key(2)]), 1), Err(ErrorCode::InvalidToken));
        }
    }

    #[test]
    fn the_identifier_of_a_handshake_is_short_hides_the_path_and_grants_nothing() {
        let claims = BlockClaims { path: "secret/".repeat(1100).into(), ..claims() };
        let token = claims.sign(&key(0));
        assert!(token.identifier.len() < 64 && !String::from_utf8_lossy(&token.identifier).contains("secret"));
        assert!((10..16).contains(&(token.identifier[0] >> 3)), "the first tag is one that Hadoop does not use");
        let observed = Token { password: Bytes::new(), ..token };
        assert_eq!(verify(&observed, &ring(vec![key(0)]), 1), Err(ErrorCode::InvalidToken));
    }
}
