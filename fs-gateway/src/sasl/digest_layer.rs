//! The security layer of DIGEST-MD5 (RFC 2831, sections 2.3 and 2.4). Its algorithms are obsolete, but Hadoop's clients
//! have no others for tokens.
//!
//! ```text
//!   message │ padding (3DES only) │ 10 bytes: MAC │ 2 bytes: 1 │ 4 bytes: sequence number
//!   └───────────── encrypted with `privacy` ──────┘
//! ```

use std::io;

use cbc::cipher::{Array, BlockModeDecrypt, BlockModeEncrypt, KeyInit, KeyIvInit, StreamCipher};
use des::TdesEde2;
use md5::{Digest, Md5};
use ozone_common::delegation::verify_secret;
use rc4::Rc4;

use super::{SecurityLayer, Unwrap, Wrap, invalid_data};

const MAC_SIZE: usize = 10;
const DES_BLOCK_SIZE: usize = 8;
const MESSAGE_TYPE: [u8; 2] = [0, 1];
const TRAILER_SIZE: usize = 6;

/// The RFC's ciphers with full-length keys. Java clients choose 3DES, and some other clients have only RC4.
#[derive(Clone, Copy)]
pub(super) enum Cipher {
    TripleDes,
    Rc4,
}

impl Cipher {
    pub const ALL: [Self; 2] = [Self::TripleDes, Self::Rc4];

    pub const fn name(self) -> &'static str {
        match self {
            Self::TripleDes => "3des",
            Self::Rc4 => "rc4",
        }
    }
}

/// The end of the connection that a layer serves.
#[derive(Clone, Copy)]
pub(super) enum Side {
    Client,
    Server,
}

/// The state of one direction of a connection. Ciphers continue from one message to the next.
struct Direction<Cbc> {
    signing_key: [u8; 16],
    sequence: u32,
    sealing: Sealing<Cbc>,
}

enum Sealing<Cbc> {
    None,
    TripleDes(Cbc),
    Rc4(Rc4),
}

/// Creates the layer for a session. Without a cipher, it only signs.
pub(super) fn new(session_key: &[u8; 16], cipher: Option<Cipher>, side: Side) -> SecurityLayer {
    let (outgoing, incoming) = match side {
        Side::Client => ("client-to-server", "server-to-client"),
        Side::Server => ("server-to-client", "client-to-server"),
    };
    SecurityLayer {
        sender: Box::new(Direction::<cbc::Encryptor<TdesEde2>>::new(session_key, cipher, outgoing)),
        receiver: Box::new(Direction::<cbc::Decryptor<TdesEde2>>::new(session_key, cipher, incoming)),
    }
}

impl<Cbc: KeyIvInit> Direction<Cbc> {
    fn new(session_key: &[u8; 16], cipher: Option<Cipher>, direction: &str) -> Self {
        let derive = |label: String| hash(&[&session_key[..], label.as_bytes()]);
        let key = derive(format!("Digest H(A1) to {direction} sealing key magic constant"));
        let sealing = match cipher {
            None => Sealing::None,
            Some(Cipher::TripleDes) => {
                let keys = [des_key(&key[..7]), des_key(&key[7..14])].concat();
                Sealing::TripleDes(Cbc::new_from_slices(&keys, &key[8..]).expect("the sizes are those of two-key 3DES"))
            }
            Some(Cipher::Rc4) => Sealing::Rc4(Rc4::new_from_slice(&key).expect("RC4 takes keys of 16 bytes")),
        };
        let signing_key = derive(format!("Digest session key to {direction} signing key magic constant"));
        Self { signing_key, sequence: 0, sealing }
    }

    /// Returns the MAC and the trailer of the next message.
    fn sign(&mut self, message: &[u8]) -> io::Result<([u8; 16], Vec<u8>)> {
        let sequence = self.sequence.to_be_bytes();
        self.sequence = self.sequence.checked_add(1).ok_or_else(|| invalid_data("SASL: out of sequence numbers"))?;
        Ok((hmac_md5(&self.signing_key, &sequence, message), [&MESSAGE_TYPE[..], &sequence[..]].concat()))
    }
}

impl Wrap for Direction<cbc::Encryptor<TdesEde2>> {
    fn wrap_message(&mut self, message: &[u8]) -> io::Result<Vec<u8>> {
        let (mac, trailer) = self.sign(message)?;
        let mut token = Vec::with_capacity(message.len() + DES_BLOCK_SIZE + MAC_SIZE + TRAILER_SIZE);
        token.extend_from_slice(message);
        if matches!(self.sealing, Sealing::TripleDes(_)) {
            let padding = DES_BLOCK_SIZE - (message.len() + MAC_SIZE) % DES_BLOCK_SIZE;
            token.resize(message.len() + padding, padding as u8);
        }
        token.extend_from_slice(&mac[..MAC_SIZE]);
        match &mut self.sealing {
            Sealing::None => {}
            Sealing::TripleDes(cipher) => cipher.encrypt_blocks(Array::slice_as_chunks_mut(&mut token).0),
            Sealing::Rc4(cipher) => cipher.apply_keystream(&mut token),
        }
        token.extend(trailer);
        Ok(token)
    }
}

impl Unwrap for Direction<cbc::Decryptor<TdesEde2>> {
    fn unwrap_token(&mut self, mut token: Vec<u8>) -> io::Result<Vec<u8>> {
        // Java sends an empty token for an empty write.
        if token.is_empty() {
            return Ok(token);
        }
        // All failures look the same, so that they reveal nothing about the padding.
        let invalid = || invalid_data("SASL: a message failed its integrity check");
        let length = token.len().checked_sub(MAC_SIZE + TRAILER_SIZE).ok_or_else(invalid)?;
        let trailer = token.split_off(length + MAC_SIZE);
        let padding = match &mut self.sealing {
            Sealing::None => 0,
            Sealing::TripleDes(cipher) => {
                if !token.len().is_multiple_of(DES_BLOCK_SIZE) {
                    return Err(invalid());
                }
                cipher.decrypt_blocks(Array::slice_as_chunks_mut(&mut token).0);
                token[..length].last().map_or(0, |size| usize::from(*size).min(DES_BLOCK_SIZE))
            }
            Sealing::Rc4(cipher) => {
                cipher.apply_keystream(&mut token);
                0
            }
        };
        let mac = token.split_off(length);
        token.truncate(length.saturating_sub(padding));
        let (expected_mac, expected_trailer) = self.sign(&token)?;
        if verify_secret(&expected_mac[..MAC_SIZE], &mac).is_err() || trailer != expected_trailer {
            return Err(invalid());
        }
        Ok(token)
    }
}

/// Spreads 7 bytes over the upper 7 bits of 8 bytes. DES ignores each byte's lowest bit.
fn des_key(bytes: &[u8]) -> [u8; 8] {
    let bits = bytes.iter().fold(0_u64, |bits, byte| (bits << 8) | u64::from(*byte));
    std::array::from_fn(|index| ((bits >> (49 - 7 * index)) as u8) << 1)
}

fn hash(parts: &[&[u8]]) -> [u8; 16] {
    parts.iter().fold(Md5::new(), |hasher, part| hasher.chain_update(part)).finalize().into()
}

/// Computes the HMAC (RFC 2104) of `prefix` followed by `message`. ring has no HMAC-MD5.
fn hmac_md5(key: &[u8; 16], prefix: &[u8], message: &[u8]) -> [u8; 16] {
    let padded = |pad: u8| -> [u8; 64] { std::array::from_fn(|index| key.get(index).map_or(pad, |byte| byte ^ pad)) };
    hash(&[&padded(0x5c)[..], &hash(&[&padded(0x36)[..], prefix, message])[..]])
}

#[cfg(test)]
mod tests {
    use super::*;

    const CIPHERS: [Option<Cipher>; 3] = [None, Some(Cipher::TripleDes), Some(Cipher::Rc4)];

    fn layer(cipher: Option<Cipher>, side: Side) -> SecurityLayer {
        new(b"0123456789abcdef", cipher, side)
    }

    #[test]
    fn hmac_matches_rfc_2202() {
        assert_eq!(hex::encode(hmac_md5(&[0x0b; 16], b"Hi ", b"There")), "9294727a3638bb1c13f48ef8158bfc9d");
    }

    #[test]
    fn messages_of_every_length_round_trip_and_only_ciphers_hide_them() {
        for cipher in CIPHERS {
            let (mut client, mut server) = (layer(cipher, Side::Client), layer(cipher, Side::Server));
            for length in 8..40 {
                let message: Vec<u8> = (0..length).collect();
                let token = client.sender.wrap_message(&message).unwrap();
                assert_eq!(token.starts_with(&message), cipher.is_none());
                assert_eq!(server.receiver.unwrap_token(token).unwrap(), message);
                let token = server.sender.wrap_message(&message).unwrap();
                assert_eq!(client.receiver.unwrap_token(token).unwrap(), message);
            }
        }
    }

    #[test]
    fn refuses_altered_truncated_reordered_replayed_and_reflected_tokens() {
        for cipher in CIPHERS {
            let mut client = layer(cipher, Side::Client);
            let [first, second] = [b"message 1", b"message 2"].map(|text| client.sender.wrap_message(text).unwrap());
            let is_refused = |token: &[u8]| layer(cipher, Side::Server).receiver.unwrap_token(token.to_vec()).is_err();
            for index in 0..first.len() {
                let mut altered = first.clone();
                altered[index] ^= 1;
                assert!(is_refused(&altered), "byte {index}");
                assert!(index == 0 || is_refused(&first[..index]), "length {index}");
            }
            assert!(is_refused(&second));
            assert!(client.receiver.unwrap_token(first.clone()).is_err());
            let mut server = layer(cipher, Side::Server);
            server.receiver.unwrap_token(first.clone()).unwrap();
            assert!(server.receiver.unwrap_token(first).is_err());
        }
    }

    #[test]
    fn arbitrary_tokens_never_yield_data() {
        let corpus = concat!(env!("CARGO_MANIFEST_DIR"), "/src/sasl/corpus/stream");
        let dictionary: [&[u8]; 1] = [b"\0\x01\0\0\0\0"];
        ozone_fuzz::fuzz(corpus, &dictionary, |bytes| {
            for cipher in CIPHERS {
                assert_eq!(layer(cipher, Side::Server).receiver.unwrap_token(bytes.to_vec()).is_ok(), bytes.is_empty());
            }
            bytes.len().min(64)
        });
    }
}
