//! Temporary credentials (STS sessions). They are stateless: any gateway can verify them, and no server stores them.
//!
//! ```text
//!   token        salt ‖ session claims, encrypted with AES-256-GCM under a key derived from the master key and salt
//!   access key   derived from the token by HMAC with the master key
//!   secret       derived in the same way, with a different label
//! ```
//! Credentials stop working when they expire, or within a second after the secret that created them is revoked. A
//! session always has the user's current permissions, restricted by the session policy.

use std::collections::HashMap;
use std::sync::Arc;

use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use ozone_common::env::Rng;
use ozone_iam::Policy;
use parking_lot::Mutex;
use prost::Message;
use ring::aead::{AES_256_GCM, Aad, LessSafeKey, NONCE_LEN, Nonce, UnboundKey};
use ring::hkdf::{HKDF_SHA256, Salt};
use ring::hmac;

use super::secret_cache::Secret;
use crate::error::{S3Code, S3Error, S3Result};

/// LIMIT: maximum number of cached sessions. The cache avoids decrypting a token for every request.
const SESSIONS_MAX: usize = 8192;
/// LIMIT: maximum length of a token, in bytes. The largest tokens hold a policy and a federated user's groups.
const TOKEN_MAX: usize = 8 << 10;
const SALT: usize = 16;
const SEAL: &[u8] = b"ozone session token v1";
const DIGITS: &[u8; 32] = b"ABCDEFGHIJKLMNOPQRSTUVWXYZ234567";

/// The contents of a session token. Tags 1–7 are in use. The format must stay compatible with gateways of adjacent
/// versions.
#[derive(Clone, PartialEq, ::prost::Message)]
pub(crate) struct Terms {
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
    pub proof: Vec<u8>,
    /// The federated user's name. Empty if the session was created with an access key.
    #[prost(string, tag = "6")]
    pub federated: String,
    /// The federated user's groups.
    #[prost(string, repeated, tag = "7")]
    pub groups: Vec<String>,
}

/// The temporary credentials returned to a client.
pub(crate) struct Credentials {
    pub access_key: String,
    pub secret_key: String,
    pub token: String,
}

/// A session decoded from its token.
pub(crate) struct Session {
    pub terms: Terms,
    pub access_key: String,
    pub policy: Option<Policy>,
    pub(super) secret: Arc<Secret>,
}

impl std::fmt::Debug for Session {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "Session({})", self.access_key)
    }
}

/// Issues and decodes session tokens.
pub(super) struct Sessions {
    master: [u8; 32],
    key: hmac::Key,
    known: Mutex<HashMap<Vec<u8>, Arc<Session>>>,
}

fn invalid() -> S3Error {
    S3Error::new(S3Code::InvalidToken, "the security token is malformed or was not issued by this cluster")
}

impl Sessions {
    pub fn new(master: [u8; 32]) -> Self {
        Self { master, key: hmac::Key::new(hmac::HMAC_SHA256, &master), known: Mutex::default() }
    }

    /// Derives the encryption key of one token from its salt. Each token has its own key, so a fixed nonce is safe.
    fn seal(&self, salt: &[u8]) -> LessSafeKey {
        let secret = Salt::new(HKDF_SHA256, salt).extract(&self.master);
        let key = secret.expand(&[SEAL], &AES_256_GCM).expect("one key is within HKDF's limit");
        LessSafeKey::new(UnboundKey::from(key))
    }

    fn derive(&self, purpose: &str, from: &[u8]) -> hmac::Tag {
        let mut context = hmac::Context::with_key(&self.key);
        context.update(purpose.as_bytes());
        context.update(from);
        context.sign()
    }

    /// Returns a MAC that identifies a secret without revealing it.
    pub fn proof(&self, secret: &Secret) -> Vec<u8> {
        self.derive("parent", secret.bytes()).as_ref()[..16].to_vec()
    }

    fn credentials(&self, token: &[u8]) -> (String, String) {
        // Use the same prefix and length as AWS's temporary access keys, because some clients check them.
        let digits = self.derive("access key", token);
        let digits = digits.as_ref()[..16].iter().map(|byte| char::from(DIGITS[usize::from(byte % 32)]));
        (["ASIA".to_owned(), digits.collect()].concat(), URL_SAFE_NO_PAD.encode(self.derive("secret", token)))
    }

    /// Issues credentials for a new session.
    pub fn begin(&self, terms: &Terms, rng: &dyn Rng) -> Credentials {
        let mut bytes = vec![0; SALT];
        rng.fill(&mut bytes);
        let key = self.seal(&bytes);
        let mut sealed = terms.encode_to_vec();
        let nonce = Nonce::assume_unique_for_key([0; NONCE_LEN]);
        key.seal_in_place_append_tag(nonce, Aad::empty(), &mut sealed).expect("session claims are within GCM's limit");
        bytes.extend_from_slice(&sealed);
        let token = URL_SAFE_NO_PAD.encode(bytes);
        let (access_key, secret_key) = self.credentials(token.as_bytes());
        Credentials { access_key, secret_key, token }
    }

    /// Decodes a token. The caller must check whether the session has expired.
    ///
    /// # Errors
    /// `InvalidToken` if the token is malformed or was not issued by this cluster.
    pub fn open(&self, token: &[u8]) -> S3Result<Arc<Session>> {
        if token.len() > TOKEN_MAX {
            return Err(invalid());
        }
        if let Some(session) = self.known.lock().get(token) {
            return Ok(session.clone());
        }
        let mut bytes = URL_SAFE_NO_PAD.decode(token).map_err(|_| invalid())?;
        let (salt, sealed) = bytes.split_at_mut_checked(SALT).ok_or_else(invalid)?;
        let nonce = Nonce::assume_unique_for_key([0; NONCE_LEN]);
        let opened = self.seal(salt).open_in_place(nonce, Aad::empty(), sealed).map_err(|_| invalid())?;
        let terms = Terms::decode(&*opened).map_err(|_| invalid())?;
        let policy = match &*terms.policy {
            "" => None,
            // Parsing can fail if a newer gateway issued the token with a policy feature that this version lacks.
            text => Some(Policy::of_identity(text).map_err(|_| invalid())?),
        };
        let (access_key, secret_key) = self.credentials(token);
        let session = Arc::new(Session { terms, access_key, policy, secret: Arc::new(Secret::new(secret_key)) });
        let mut known = self.known.lock();
        if known.len() >= SESSIONS_MAX {
            known.clear();
        }
        known.insert(token.to_owned(), session.clone());
        Ok(session)
    }
}

#[cfg(test)]
mod tests {
    use ozone_common::env::SeededRng;

    use super::*;

    #[test]
    fn any_gateway_knows_a_token_and_none_that_was_changed() {
        let (one, other) = (Sessions::new([1; 32]), Sessions::new([1; 32]));
        let rng = SeededRng::new(1);
        let policy = r#"{"Statement": {"Effect": "Allow", "Action": "s3:Get*", "Resource": "*"}}"#.to_owned();
        let terms = Terms { expires_ms: 7, policy, access_key: "alice".into(), ..Terms::default() };
        let given = one.begin(&terms, &rng);
        let session = other.open(given.token.as_bytes()).unwrap();
        assert_eq!((&session.terms, &session.access_key), (&terms, &given.access_key));
        assert_eq!(session.secret.bytes(), given.secret_key.as_bytes());
        assert!(session.policy.is_some() && given.access_key.len() == 20);
        let again = one.begin(&terms, &rng);
        assert!(again.token != given.token && again.access_key != given.access_key);

        assert!(Sessions::new([2; 32]).open(given.token.as_bytes()).is_err(), "another cluster must reject the token");
        for at in 0..given.token.len() {
            let mut token = given.token.clone().into_bytes();
            token[at] = if token[at] == b'A' { b'B' } else { b'A' };
            assert!(other.open(&token).is_err(), "{at}");
        }
        for token in [&b""[..], b"x", b"AAAA", &[b'A'; 100], &[b'A'; TOKEN_MAX + 1]] {
            assert!(other.open(token).is_err());
        }
    }

    #[test]
    fn few_sessions_are_remembered() {
        let sessions = Sessions::new([1; 32]);
        let rng = SeededRng::new(1);
        for _ in 0..SESSIONS_MAX + 2 {
            sessions.open(sessions.begin(&Terms::default(), &rng).token.as_bytes()).unwrap();
        }
        assert!(sessions.known.lock().len() <= SESSIONS_MAX);
    }
}
