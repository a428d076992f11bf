//! Temporary credentials (STS sessions), whose format is in [`ozone_iam::session`].
//!
//! Credentials stop working when they expire, or within a second after the secret that created them is revoked. A
//! session always has the user's current permissions, restricted by the session policy.

use std::collections::HashMap;
use std::sync::Arc;

use ozone_common::env::Rng;
use ozone_common::keyring::KeyRing;
use ozone_iam::Policy;
pub(crate) use ozone_iam::session::{Credentials, SessionClaims};
use ozone_iam::session::{SessionKey, TOKEN_MAX};
use parking_lot::Mutex;

use super::secret_cache::Secret;
use crate::error::{S3Code, S3Error, S3Result};

/// LIMIT: maximum number of cached sessions. The cache avoids decrypting a token for every request.
const SESSIONS_MAX: usize = 8192;
/// LIMIT: maximum total length of the cached tokens, in bytes.
const CACHED_BYTES_MAX: usize = 32 << 20;

/// A session decoded from its token.
pub(crate) struct Session {
    pub claims: SessionClaims,
    pub access_key: String,
    pub policy: Option<Policy>,
    pub(super) secret: Arc<Secret>,
    /// The version of the session key that issued the token.
    pub(super) key: SessionKey,
}

impl std::fmt::Debug for Session {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "Session({})", self.access_key)
    }
}

/// Issues and decodes session tokens.
pub(super) struct Sessions {
    keys: KeyRing,
    cache: Mutex<SessionCache>,
}

#[derive(Default)]
struct SessionCache {
    sessions: HashMap<Vec<u8>, Arc<Session>>,
    /// The total length of the tokens.
    bytes: usize,
}

fn invalid_token() -> S3Error {
    S3Error::new(S3Code::InvalidToken, "the security token is malformed or was not issued by this cluster")
}

impl Sessions {
    pub fn new(keys: KeyRing) -> Self {
        Self { keys, cache: Mutex::default() }
    }

    /// Issues credentials for a new session, which ends if the secret `parent` is replaced.
    ///
    /// # Errors
    /// Fails if the gateway has no session key, or if the claims do not fit in a token.
    pub fn issue(&self, claims: &SessionClaims, parent: Option<&Secret>, rng: &dyn Rng) -> S3Result<Credentials> {
        let key = SessionKey::current(&self.keys)?;
        let secret_mac = parent.map(|secret| key.secret_mac(secret.bytes())).unwrap_or_default();
        let credentials = key.issue(&SessionClaims { secret_mac, ..claims.clone() }, rng);
        if credentials.token.len() > TOKEN_MAX {
            let text =
                format!("the session's policies and groups exceed a token's {TOKEN_MAX} bytes; shorten a policy");
            return Err(S3Error::new(S3Code::ValidationError, text));
        }
        Ok(credentials)
    }

    /// Decodes a token. The caller must check whether the session has expired.
    ///
    /// # Errors
    /// `InvalidToken` if the token is malformed or was not issued with one of this cluster's session keys.
    pub fn decode(&self, token: &[u8]) -> S3Result<Arc<Session>> {
        if let Some(session) = self.cache.lock().sessions.get(token) {
            return if session.key.is_in(&self.keys) { Ok(session.clone()) } else { Err(invalid_token()) };
        }
        let (key, claims) = SessionKey::open(&self.keys, token).ok_or_else(invalid_token)?;
        let policy = match &*claims.policy {
            "" => None,
            // Parsing can fail if a newer gateway issued the token with a policy feature that this version lacks.
            text => Some(Policy::parse_session_policy(text).map_err(|_| invalid_token())?),
        };
        let (access_key, secret_key) = key.derive_credentials(token);
        let session = Arc::new(Session { claims, access_key, policy, secret: Arc::new(Secret::new(secret_key)), key });
        let mut cache = self.cache.lock();
        if cache.sessions.len() >= SESSIONS_MAX || cache.bytes + token.len() > CACHED_BYTES_MAX {
            *cache = SessionCache::default();
        }
        cache.bytes += token.len();
        cache.sessions.insert(token.to_owned(), session.clone());
        Ok(session)
    }
}

/// Returns the keys of a cluster whose secret consists of the byte `seed`.
#[cfg(test)]
pub(crate) fn test_keys(seed: u8) -> KeyRing {
    let cluster = ozone_common::id::ClusterId::from_bytes([1; 16]);
    KeyRing::from_secret(&ozone_common::peer::ClusterSecret::new(cluster, [seed; 32]))
}

#[cfg(test)]
mod tests {
    use ozone_common::env::SeededRng;
    use ozone_common::keyring::{Key, Purpose};

    use super::*;

    #[test]
    fn other_gateways_accept_only_unmodified_tokens() {
        let (issuer, verifier) = (Sessions::new(test_keys(1)), Sessions::new(test_keys(1)));
        let rng = SeededRng::new(1);
        let policy = r#"{"Statement": {"Effect": "Allow", "Action": "s3:Get*", "Resource": "*"}}"#.to_owned();
        let claims = SessionClaims { expires_ms: 7, policy, access_key: "alice".into(), ..SessionClaims::default() };
        let credentials = issuer.issue(&claims, None, &rng).unwrap();
        let session = verifier.decode(credentials.token.as_bytes()).unwrap();
        assert_eq!((&session.claims, &session.access_key), (&claims, &credentials.access_key));
        assert_eq!(session.secret.bytes(), credentials.secret_key.as_bytes());
        assert!(session.policy.is_some() && credentials.access_key.len() == 20);
        let second = issuer.issue(&claims, None, &rng).unwrap();
        assert!(second.token != credentials.token && second.access_key != credentials.access_key);

        assert!(
            Sessions::new(test_keys(2)).decode(credentials.token.as_bytes()).is_err(),
            "another cluster must reject the token"
        );
        for index in 0..credentials.token.len() {
            let mut token = credentials.token.clone().into_bytes();
            token[index] = if token[index] == b'A' { b'B' } else { b'A' };
            assert!(verifier.decode(&token).is_err(), "{index}");
        }
        for token in [&b""[..], b"x", b"AAAA", &[b'A'; 100], &[b'A'; TOKEN_MAX + 1]] {
            assert!(verifier.decode(token).is_err());
        }
    }

    #[test]
    fn session_survives_a_rotation_until_its_key_is_dropped() {
        let (keys, rng) = (test_keys(1), SeededRng::new(1));
        let (sessions, parent) = (Sessions::new(keys.clone()), Secret::new("parent".to_owned()));
        let issue = || sessions.issue(&SessionClaims::default(), Some(&parent), &rng).unwrap().token;
        let is_valid = |token: &String| {
            let decoded = sessions.decode(token.as_bytes());
            decoded.is_ok_and(|session| session.key.is_parent_unchanged(&session.claims, "", parent.bytes(), 0))
        };
        let (old_token, old_key, new_key) = (issue(), keys.current(Purpose::Session).unwrap(), Key::new(1, [9; 32]));
        keys.update(Purpose::Session, 1, vec![old_key, new_key.clone()]).unwrap();
        let tokens = [old_token, issue()];
        assert_eq!(tokens.each_ref().map(is_valid), [true, true]);
        keys.update(Purpose::Session, 1, vec![new_key]).unwrap();
        assert_eq!(tokens.each_ref().map(is_valid), [false, true]);
    }

    #[test]
    fn session_cache_is_bounded() {
        let sessions = Sessions::new(test_keys(1));
        let rng = SeededRng::new(1);
        for _ in 0..SESSIONS_MAX + 2 {
            sessions.decode(sessions.issue(&SessionClaims::default(), None, &rng).unwrap().token.as_bytes()).unwrap();
        }
        assert!(sessions.cache.lock().sessions.len() <= SESSIONS_MAX);
        sessions.cache.lock().bytes = CACHED_BYTES_MAX;
        sessions.decode(sessions.issue(&SessionClaims::default(), None, &rng).unwrap().token.as_bytes()).unwrap();
        assert_eq!(sessions.cache.lock().sessions.len(), 1);
    }

    #[test]
    fn largest_claims_fit_in_a_token() {
        use crate::sts::{GROUPS_MAX, POLICY_LENGTH_MAX};
        let policy = r#"{"Statement": {"Effect": "Allow", "Action": "s3:*", "Resource": "*"}}"#;
        let claims = SessionClaims {
            expires_ms: u64::MAX,
            name: "n".repeat(64),
            policy: format!("{policy:POLICY_LENGTH_MAX$}"),
            federated_user: "u".repeat(ozone_common::limits::USER_LENGTH_MAX),
            groups: vec!["g".repeat(253); GROUPS_MAX / 256],
            ..SessionClaims::default()
        };
        let sessions = Sessions::new(test_keys(1));
        let token = sessions.issue(&claims, None, &SeededRng::new(1)).unwrap().token;
        assert_eq!(sessions.decode(token.as_bytes()).unwrap().claims, claims);
        let with_role = SessionClaims { policy: claims.policy.repeat(3), ..claims };
        let refusal = sessions.issue(&with_role, None, &SeededRng::new(1)).err().map(|error| error.code);
        assert_eq!(refusal, Some(S3Code::ValidationError));
    }
}
