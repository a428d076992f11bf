//! Verifies ID tokens from the configured identity provider (OpenID Connect Core 1.0 §3.1.3.7). The tokens are JWTs
//! (RFC 7519), with signatures as in RFC 7515 and RFC 7518, and keys as in RFC 7517.
//!
//! The `jsonwebtoken` crate verifies signatures. This module checks the claims itself, because the crate's validation
//! reads the system clock instead of the injected one.

use std::time::Duration;

use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD as BASE64;
use jsonwebtoken::{Algorithm, DecodingKey};
use ozone_common::env::Env;
use parking_lot::Mutex;
use serde::Deserialize;
use serde_json::{Map, Value};
use tokio::sync::Mutex as AsyncMutex;

use super::fetch::fetch;
use crate::config::Oidc;
use crate::error::{S3Code, S3Error, S3Result};

/// How long the provider's keys are cached. A revoked key stays trusted for up to this long.
const CACHE_TTL: Duration = Duration::from_secs(300);
/// Minimum time before a token with an unknown key ID causes the keys to be fetched again.
const REFETCH_INTERVAL: Duration = Duration::from_secs(10);
/// The tolerated difference between the provider's clock and the gateway's, in seconds.
const CLOCK_SKEW_SECS: f64 = 60.0;
/// LIMIT: maximum length of a user name, and of all group names together, because session tokens contain them.
const USER_MAX: usize = 200;
const GROUPS_MAX: usize = 2048;
/// The prefix of user and group names, which prevents a provider from impersonating the cluster's own users and groups.
const PREFIX: &str = "oidc:";

/// A JSON Web Key (RFC 7517). Keys of other types are ignored.
#[derive(Clone, Deserialize)]
#[serde(tag = "kty")]
enum Jwk {
    #[serde(rename = "RSA")]
    Rsa { kid: Option<String>, n: String, e: String },
    #[serde(rename = "EC")]
    Ec { kid: Option<String>, crv: String, x: String, y: String },
    #[serde(other)]
    Other,
}

#[derive(Deserialize)]
struct JwkSet {
    keys: Vec<Value>,
}

#[derive(Deserialize)]
struct JwtHeader {
    alg: String,
    kid: Option<String>,
}

/// A user that the identity provider has authenticated.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(super) struct FederatedIdentity {
    pub user: String,
    pub groups: Vec<String>,
    /// The provider's ID for the user, from the `sub` claim.
    pub subject: String,
}

struct CachedKeys {
    keys: Vec<Jwk>,
    fetched_at: Duration,
}

/// An OpenID Connect provider, with a cache of its public keys.
pub(crate) struct OidcProvider {
    config: Oidc,
    env: Env,
    cache: Mutex<Option<CachedKeys>>,
    /// Held while the keys are fetched, so that concurrent requests wait for one fetch.
    fetch_lock: AsyncMutex<()>,
}

fn invalid(reason: impl Into<String>) -> S3Error {
    S3Error::new(S3Code::InvalidIdentityToken, reason.into())
}

fn malformed() -> S3Error {
    invalid("the token is not a valid JSON Web Token")
}

fn decode(text: &str) -> S3Result<Vec<u8>> {
    BASE64.decode(text).map_err(|_| malformed())
}

impl Jwk {
    fn id(&self) -> Option<&str> {
        match self {
            Self::Rsa { kid, .. } | Self::Ec { kid, .. } => kid.as_deref(),
            Self::Other => None,
        }
    }

    /// Returns whether this key made the signature. The key's type determines the algorithm, and the token's
    /// `algorithm` must match it.
    fn verifies(&self, algorithm: &str, message: &[u8], signature_base64: &str) -> bool {
        let (key, algorithm) = match (self, algorithm) {
            (Self::Rsa { n, e, .. }, "RS256") => (DecodingKey::from_rsa_components(n, e), Algorithm::RS256),
            (Self::Ec { crv, x, y, .. }, "ES256") if crv == "P-256" => {
                (DecodingKey::from_ec_components(x, y), Algorithm::ES256)
            }
            _ => return false,
        };
        // A malformed key verifies nothing.
        matches!(key.and_then(|key| jsonwebtoken::crypto::verify(signature_base64, message, &key, algorithm)), Ok(true))
    }
}

fn parse_jwks(document: &[u8]) -> Result<Vec<Jwk>, String> {
    let set: JwkSet = serde_json::from_slice(document).map_err(|error| format!("invalid JWKS document: {error}"))?;
    // Skip keys that do not parse, because keys for other purposes may lack the required fields.
    Ok(set.keys.into_iter().filter_map(|key| serde_json::from_value(key).ok()).collect())
}

fn string_values(value: Option<&Value>) -> Vec<&str> {
    match value {
        Some(Value::String(text)) => vec![text],
        Some(Value::Array(values)) => values.iter().filter_map(Value::as_str).collect(),
        _ => Vec::new(),
    }
}

/// Validates the claims of a token whose signature is verified, and returns the user's identity.
fn validate_claims(claims: &Map<String, Value>, config: &Oidc, now_ms: u64) -> S3Result<FederatedIdentity> {
    let now = now_ms as f64 / 1000.0;
    let time = |name: &str| claims.get(name).and_then(Value::as_f64);
    if claims.get("iss").and_then(Value::as_str) != Some(&config.issuer) {
        return Err(invalid("the token's issuer does not match the configured issuer"));
    }
    if !string_values(claims.get("aud")).contains(&&*config.client_id) {
        return Err(invalid("the token's audience does not include the configured client ID"));
    }
    let expires = time("exp").ok_or_else(|| invalid("the token has no valid `exp` claim"))?;
    if now >= expires + CLOCK_SKEW_SECS {
        return Err(S3Error::new(S3Code::ExpiredTokenException, "the token has expired"));
    }
    if time("nbf").is_some_and(|not_before| now + CLOCK_SKEW_SECS < not_before) {
        return Err(invalid("the token is not valid yet"));
    }
    // Apply the OM's rules for user names.
    let is_valid_name = |name: &str| {
        !name.is_empty() && name.bytes().all(|b| b.is_ascii_graphic() && !matches!(b, b'/' | b',' | b'=' | b'$'))
    };
    let claim = claims.get(&config.user_claim).and_then(Value::as_str);
    let user = claim.filter(|name| is_valid_name(name) && name.len() <= USER_MAX);
    let user =
        user.ok_or_else(|| invalid(format!("the claim `{}` is missing or not a valid user name", config.user_claim)))?;
    let groups: Vec<String> = string_values(claims.get(&config.groups_claim))
        .into_iter()
        .filter(|name| is_valid_name(name))
        .map(|name| [PREFIX, name].concat())
        .collect();
    if groups.iter().map(String::len).sum::<usize>() > GROUPS_MAX {
        return Err(invalid("the token's group names exceed the maximum total length"));
    }
    let subject = claims.get("sub").and_then(Value::as_str).unwrap_or(user).to_owned();
    Ok(FederatedIdentity { user: [PREFIX, user].concat(), groups, subject })
}

impl OidcProvider {
    pub fn new(config: Oidc, env: Env) -> Self {
        Self { config, env, cache: Mutex::default(), fetch_lock: AsyncMutex::default() }
    }

    /// Returns the issuer that tokens must name.
    pub fn issuer(&self) -> &str {
        &self.config.issuer
    }

    /// Returns the audience that tokens must name.
    pub fn audience(&self) -> &str {
        &self.config.client_id
    }

    /// Returns the keys that may have signed a token: the keys with the given ID, or all keys if the token has no key
    /// ID. Fetches the keys again if the cache has expired or lacks the ID.
    async fn keys(&self, id: Option<&str>) -> S3Result<Vec<Jwk>> {
        let find_cached = |refetch_interval: Duration| {
            let cache = self.cache.lock();
            let cached = cache.as_ref()?;
            let age = self.env.clock.boot().saturating_sub(cached.fetched_at);
            let found: Vec<Jwk> = cached.keys.iter().filter(|key| id.is_none() || key.id() == id).cloned().collect();
            (age < if found.is_empty() { refetch_interval } else { CACHE_TTL }).then_some(found)
        };
        if let Some(found) = find_cached(REFETCH_INTERVAL) {
            return Ok(found);
        }
        let _guard = self.fetch_lock.lock().await;
        if let Some(found) = find_cached(REFETCH_INTERVAL) {
            return Ok(found);
        }
        let fetched_at = self.env.clock.boot();
        let document = fetch(&self.config.keys, &self.env).await;
        let keys = document.and_then(|document| parse_jwks(&document)).map_err(|error| {
            tracing::warn!(location = self.config.keys, error, "failed to fetch the identity provider's keys");
            S3Error::new(S3Code::IDPCommunicationError, "failed to fetch the identity provider's keys")
        })?;
        *self.cache.lock() = Some(CachedKeys { keys, fetched_at });
        Ok(find_cached(REFETCH_INTERVAL).unwrap_or_default())
    }

    /// Verifies a token and returns the identity that it asserts.
    ///
    /// # Errors
    /// `InvalidIdentityToken` or `ExpiredTokenException` if the token is rejected, and `IDPCommunicationError` if the
    /// provider's keys cannot be fetched.
    pub(super) async fn verify(&self, token: &str) -> S3Result<FederatedIdentity> {
        let (message, signature) = token.rsplit_once('.').ok_or_else(malformed)?;
        let (header, claims) = message.split_once('.').ok_or_else(malformed)?;
        let header: JwtHeader = serde_json::from_slice(&decode(header)?)
            .map_err(|error| invalid(format!("the token's header is invalid: {error}")))?;
        // Reject a malformed signature before it can cause a request to the provider.
        decode(signature)?;
        let keys = self.keys(header.kid.as_deref()).await?;
        if !keys.iter().any(|key| key.verifies(&header.alg, message.as_bytes(), signature)) {
            return Err(invalid("the token is not signed by the identity provider with RS256 or ES256"));
        }
        let claims = serde_json::from_slice(&decode(claims)?)
            .map_err(|error| invalid(format!("the token's claims are invalid: {error}")))?;
        validate_claims(&claims, &self.config, self.env.clock.now_ms())
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use ozone_common::env::ManualClock;
    use ring::rand::SystemRandom;
    use ring::signature::{ECDSA_P256_SHA256_FIXED_SIGNING, EcdsaKeyPair, KeyPair};
    use serde_json::json;

    use super::*;

    const NOW_MS: u64 = 1_000_000_000;

    struct Signer(EcdsaKeyPair);

    impl Signer {
        fn new() -> Self {
            let rng = SystemRandom::new();
            let key = EcdsaKeyPair::generate_pkcs8(&ECDSA_P256_SHA256_FIXED_SIGNING, &rng).unwrap();
            Self(EcdsaKeyPair::from_pkcs8(&ECDSA_P256_SHA256_FIXED_SIGNING, key.as_ref(), &rng).unwrap())
        }

        fn key(&self, id: &str) -> Value {
            let point = self.0.public_key().as_ref();
            let (x, y) = (BASE64.encode(&point[1..33]), BASE64.encode(&point[33..]));
            json!({"kty": "EC", "kid": id, "crv": "P-256", "x": x, "y": y, "use": "sig"})
        }

        fn sign(&self, header: &Value, claims: &Value) -> String {
            let message = [header, claims].map(|part| BASE64.encode(part.to_string())).join(".");
            let signature = self.0.sign(&SystemRandom::new(), message.as_bytes()).unwrap();
            format!("{message}.{}", BASE64.encode(signature))
        }
    }

    fn claims() -> Value {
        json!({"iss": "https://idp", "aud": ["x", "o3"], "sub": "bob", "exp": 1_000_100, "groups": ["dev", "a b"]})
    }

    fn claims_with(name: &str, value: Value) -> Value {
        let mut claims = claims();
        claims[name] = value;
        claims
    }

    #[tokio::test]
    async fn accepts_only_valid_tokens_from_the_provider() {
        let dir = tempfile::tempdir().unwrap();
        let file = dir.path().join("keys.json");
        let (signer, other) = (Signer::new(), Signer::new());
        let publish = |keys: Value| std::fs::File::create(&file).map(|file| serde_json::to_writer(file, &keys));
        publish(json!({"keys": [{"kty": "oct", "k": "x"}, {"kty": "RSA"}, signer.key("1")]})).unwrap().unwrap();
        let clock = Arc::new(ManualClock::at(NOW_MS));
        let env = Env { clock: clock.clone(), ..Env::system() };
        let config = Oidc {
            issuer: "https://idp".into(),
            client_id: "o3".into(),
            keys: format!("file:{}", file.display()),
            ..Oidc::default()
        };
        let provider = OidcProvider::new(config, env);
        let header = json!({"alg": "ES256", "kid": "1"});
        let identity = provider.verify(&signer.sign(&header, &claims())).await.unwrap();
        let groups = vec!["oidc:dev".to_owned()];
        assert_eq!(identity, FederatedIdentity { user: "oidc:bob".into(), groups, subject: "bob".into() });
        provider.verify(&signer.sign(&json!({"alg": "ES256"}), &claims_with("aud", json!("o3")))).await.unwrap();

        let error_code = async |token: String| provider.verify(&token).await.unwrap_err().code;
        for claims in [
            claims_with("iss", json!("https://other")),
            claims_with("aud", json!("other")),
            claims_with("aud", Value::Null),
            claims_with("exp", Value::Null),
            claims_with("exp", json!("1000100")),
            claims_with("nbf", json!(1_000_061)),
            claims_with("sub", json!("acme$bob")),
            claims_with("sub", json!("a b")),
            claims_with("sub", json!("")),
            claims_with("groups", json!(vec!["x".repeat(100); 30])),
        ] {
            assert_eq!(error_code(signer.sign(&header, &claims)).await, S3Code::InvalidIdentityToken, "{claims}");
        }
        assert_eq!(
            error_code(signer.sign(&header, &claims_with("exp", json!(999_940)))).await,
            S3Code::ExpiredTokenException
        );
        let good = signer.sign(&header, &claims());
        let (message, _) = good.rsplit_once('.').unwrap();
        let none = signer.sign(&json!({"alg": "none", "kid": "1"}), &claims());
        for token in [
            other.sign(&header, &claims()),
            signer.sign(&json!({"alg": "HS256", "kid": "1"}), &claims()),
            none.rsplit_once('.').unwrap().0.to_owned() + ".",
            format!("{message}."),
            message.to_owned(),
            String::new(),
            "..".into(),
        ] {
            assert_eq!(error_code(token.clone()).await, S3Code::InvalidIdentityToken, "{token}");
        }

        // The provider rotates its key. The keys are fetched again, but not for every token with an unknown key ID.
        publish(json!({"keys": [other.key("2")]})).unwrap().unwrap();
        let rotated = other.sign(&json!({"alg": "ES256", "kid": "2"}), &claims());
        assert_eq!(error_code(rotated.clone()).await, S3Code::InvalidIdentityToken);
        clock.advance(REFETCH_INTERVAL.as_millis() as u64);
        provider.verify(&rotated).await.unwrap();
        assert_eq!(error_code(good).await, S3Code::InvalidIdentityToken, "the old key should no longer be trusted");
    }

    /// The test vector was generated with OpenSSL.
    #[test]
    fn verifies_rsa_signatures() {
        let modulus = "3nlIeSY3h4Uq-LmLaj_kqfFdr0wXubi8LATWkWihfFZjs9pL4S9-Z_UAG8S3rc7_QE85h67I9jZgcGVra57tGAhK2TtS4bf6AzNZ\
                       hCHtyxu86W7pwJn_DJ_OHcPRE2ED2EV-cmvn4p7E9dl3QCJyuK2tHfw-gUaOlbDa-sJMO9PdVKTFrk8f_hc6nTgHP_1jbnqWkDJV\
                       MyVWBOg_07bbeSjUPOZMI9m2OXra8Hw3AiOvsypzv74AfpFUgI6pAtdQmEBgVZpJl188N9CdSdJq4YHsMWKM-ppePuQOYv2En7zC\
                       4MZcJNIH9eRJ8g8A829kY3_5MraZNwnUXcIQza5Gyw";
        let signature = "PqEIfaq-DZyul83HHqLrRPYCWKLRvqV367F9ZYb0cylBJvdZ67NFw6TvxCsttU4D72s8l1yGZMa8hxPb1k9_cnr_mlxhlycpQz2F\
                         7G7GxqRmBLLLTNciFHzj8ev6dY4bWOPpI7cTaL8Zfk4eKF7r4iml05cIfIU5rNXmh8NtkX_TnkN5JxAAVHoX6y7qN2MpZ7AUkrC_\
                         AfaJqQg2dsC_DPjwC6GxlRZm8nPvaQ7GlMLQya48c37h39gOEWQoW7uslPQKuIWYa3oT5CWW-QWEOGklwaJYTaI00viyQMj5tvrm\
                         Q4Qptv96-QtAW7Jr9o9ijfT4gnM_4zKqVkhG_ALwnA";
        let key: Jwk = serde_json::from_value(json!({"kty": "RSA", "e": "AQAB", "n": modulus})).unwrap();
        let message = b"header.claims";
        assert!(key.verifies("RS256", message, signature));
        assert!(!key.verifies("ES256", message, signature) && !key.verifies("none", message, signature));
        assert!(!key.verifies("RS256", &message[1..], signature));
    }
}
