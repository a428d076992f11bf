//! The tokens of STS sessions. They are stateless: S3 gateways issue them, gateways and OMs verify them, and no server
//! stores them.
//!
//! ```text
//!   token        salt ‖ session claims, encrypted with AES-256-GCM under a key derived from the session key and salt
//!   access key   derived from the token by HMAC with the session key
//!   secret       derived in the same way, with a different label
//! ```
//! A token does not name the version of the session key, so a verifier tries each of the few versions that exist.

use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use ozone_common::Error;
use ozone_common::env::Rng;
use ozone_common::keyring::{Key, KeyRing, Purpose};
use prost::Message;
use ring::aead::{AES_256_GCM, Aad, LessSafeKey, NONCE_LEN, Nonce, UnboundKey};
use ring::hkdf::{HKDF_SHA256, Salt};
use ring::hmac;

/// LIMIT: maximum length of a token, in bytes. The largest tokens hold a policy and a federated user's groups.
pub const TOKEN_MAX: usize = 20 << 10;
const SALT_LEN: usize = 16;
const TOKEN_KEY_INFO: &[u8] = b"ozone session token v1";
const BASE32_ALPHABET: &[u8; 32] = b"ABCDEFGHIJKLMNOPQRSTUVWXYZ234567";

/// The contents of a session token. Tags 1–13 are in use. The format must stay compatible with servers of adjacent
/// versions.
#[derive(Clone, PartialEq, ::prost::Message)]
pub struct SessionClaims {
    /// Expiry time, in milliseconds since the Unix epoch.
    #[prost(uint64, tag = "1")]
    pub expires_ms: u64,
    /// The session name chosen by the caller.
    #[prost(string, tag = "2")]
    pub name: String,
    /// The session policy as JSON. Empty means no restriction.
    #[prost(string, tag = "3")]
    pub policy: String,
    /// The access key that created the session. Empty for a federated user.
    #[prost(string, tag = "4")]
    pub access_key: String,
    /// A MAC of that access key's secret. Replacing the secret invalidates the session.
    #[prost(bytes = "vec", tag = "5")]
    pub secret_mac: Vec<u8>,
    /// The federated user's name. Empty if the session was created with an access key.
    #[prost(string, tag = "6")]
    pub federated_user: String,
    /// The federated user's groups.
    #[prost(string, repeated, tag = "7")]
    pub groups: Vec<String>,
    /// The user that `access_key` belonged to, so that the session ends if the key passes to another user. Empty for a
    /// federated user.
    #[prost(string, tag = "8")]
    pub user: String,
    /// The start of the session, in milliseconds since the Unix epoch.
    #[prost(uint64, tag = "9")]
    pub issued_ms: u64,
    /// Whether the user has logged in with the password of an LDAP directory.
    #[prost(bool, tag = "10")]
    pub is_password_login: bool,
    /// When that password was set, in milliseconds since the Unix epoch, or 0. A later change ends the session.
    #[prost(uint64, tag = "11")]
    pub password_changed_ms: u64,
    /// The number of the user's latest suspension before the session, or 0. A later one ends the session.
    #[prost(uint64, tag = "12")]
    pub suspension: u64,
    /// The time that tells `access_key` from a later key with the same secret. It is 0 in a session of release 0.3.0.
    #[prost(uint64, tag = "13")]
    pub key_origin_ms: u64,
}

/// The temporary credentials of a session. The type does not implement `Debug`, which keeps them out of logs.
pub struct Credentials {
    /// The temporary access key.
    pub access_key: String,
    /// Its secret.
    pub secret_key: String,
    /// The session token.
    pub token: String,
}

/// One version of the key that protects session tokens.
pub struct SessionKey(Key);

impl SessionKey {
    /// Returns the version that issues new tokens.
    ///
    /// # Errors
    /// Fails if `keys` has no session key.
    pub fn current(keys: &KeyRing) -> Result<Self, Error> {
        keys.current(Purpose::Session).map(Self)
    }

    /// Decrypts a token, and returns its claims with the version that issued it. Returns `None` if the token is
    /// malformed or none of `keys` issued it. The caller must check whether the session has expired.
    pub fn open(keys: &KeyRing, token: &[u8]) -> Option<(Self, SessionClaims)> {
        if token.len() > TOKEN_MAX {
            return None;
        }
        let bytes = URL_SAFE_NO_PAD.decode(token).ok()?;
        let (salt, ciphertext) = bytes.split_at_checked(SALT_LEN)?;
        keys.all(Purpose::Session).iter().cloned().map(Self).find_map(|key| {
            let nonce = Nonce::assume_unique_for_key([0; NONCE_LEN]);
            let mut buffer = ciphertext.to_vec();
            let plaintext = key.token_key(salt).open_in_place(nonce, Aad::empty(), &mut buffer).ok()?;
            Some((key, SessionClaims::decode(&*plaintext).ok()?))
        })
    }

    /// Returns whether `keys` still contains this version.
    pub fn is_in(&self, keys: &KeyRing) -> bool {
        keys.get(Purpose::Session, self.0.id).is_ok()
    }

    /// Issues credentials for a new session.
    pub fn issue(&self, claims: &SessionClaims, rng: &dyn Rng) -> Credentials {
        let mut bytes = vec![0; SALT_LEN];
        rng.fill(&mut bytes);
        let mut ciphertext = claims.encode_to_vec();
        self.token_key(&bytes)
            .seal_in_place_append_tag(Nonce::assume_unique_for_key([0; NONCE_LEN]), Aad::empty(), &mut ciphertext)
            .expect("session claims are within GCM's limit");
        bytes.extend_from_slice(&ciphertext);
        let token = URL_SAFE_NO_PAD.encode(bytes);
        let (access_key, secret_key) = self.derive_credentials(token.as_bytes());
        Credentials { access_key, secret_key, token }
    }

    /// Returns the access key and the secret of a token that this version issued.
    pub fn derive_credentials(&self, token: &[u8]) -> (String, String) {
        // Use the same prefix and length as AWS's temporary access keys, because some clients check them.
        let digits = self.derive("access key", token);
        let digits = digits.as_ref()[..16].iter().map(|byte| char::from(BASE32_ALPHABET[usize::from(byte % 32)]));
        (["ASIA".to_owned(), digits.collect()].concat(), URL_SAFE_NO_PAD.encode(self.derive("secret", token)))
    }

    /// Returns the value of [`SessionClaims::secret_mac`], which identifies a secret without revealing it.
    pub fn secret_mac(&self, secret: &[u8]) -> Vec<u8> {
        self.derive("parent", secret).as_ref()[..16].to_vec()
    }

    /// Returns whether the access key that created a session, which now has these properties, is unchanged. An OM of
    /// release 0.3.0 reports an `origin_ms` of 0.
    pub fn is_parent_unchanged(&self, claims: &SessionClaims, user: &str, secret: &[u8], origin_ms: u64) -> bool {
        let is_same_key = claims.key_origin_ms == origin_ms || claims.key_origin_ms == 0 || origin_ms == 0;
        is_same_key && claims.user == user && self.secret_mac(secret) == claims.secret_mac
    }

    /// Derives the encryption key of one token from its salt. Each token has its own key, so a fixed nonce is safe.
    fn token_key(&self, salt: &[u8]) -> LessSafeKey {
        let secret = Salt::new(HKDF_SHA256, salt).extract(self.0.bytes());
        let key = secret.expand(&[TOKEN_KEY_INFO], &AES_256_GCM).expect("one key is within HKDF's limit");
        LessSafeKey::new(UnboundKey::from(key))
    }

    fn derive(&self, purpose: &str, input: &[u8]) -> hmac::Tag {
        let mut context = hmac::Context::with_key(self.0.hmac());
        context.update(purpose.as_bytes());
        context.update(input);
        context.sign()
    }
}

#[cfg(test)]
mod tests {
    use ozone_common::peer::ClusterSecret;

    use super::*;

    #[test]
    fn opens_a_token_of_release_d36e603_after_a_rotation() {
        let token = b"IXxo9yP_lkOjIbnvo8CqYtT5hI_OTokx0FC-GgWcxqJMi5jAnOPGuLieVjxPzrUGdUaYhGpvGTkKHLcoLm1iNaAOyw";
        let cluster = "5f0da970-3715-448a-970e-ab8c1ba5d278".parse().unwrap();
        let keys = KeyRing::from_secret(&ClusterSecret::new(cluster, [7; 32]));
        let derived = keys.current(Purpose::Session).unwrap();
        keys.update(Purpose::Session, 1, vec![derived, Key::new(1, [1; 32])]).unwrap();
        let (key, claims) = SessionKey::open(&keys, token).unwrap();
        assert_eq!((&*claims.access_key, &*claims.name, claims.expires_ms), ("root", "me", 1_798_300_424_050));
        let (access_key, secret_key) = key.derive_credentials(token);
        assert_eq!((&*access_key, &secret_key[..8]), ("ASIAP6DFXPZ7H4OJDYVD", "NVXYRQkq"));
    }
}
