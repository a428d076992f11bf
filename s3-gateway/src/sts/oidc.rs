//! Who somebody is by the word of an identity provider that an admin chose (OpenID Connect Core 1.0 §3.1.3.7; its tokens are RFC 7519, signed by RFC 7515 and 7518 with keys of RFC 7517).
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

/// How long keys are taken as known: one that the provider took back is trusted for so long.
const LIFE: Duration = Duration::from_secs(300);
/// How soon they are asked for again, for a token of an unknown key.
const PAUSE: Duration = Duration::from_secs(10);
/// How far the provider's clock may be from ours, seconds.
const SKEW: f64 = 60.0;
/// LIMIT: characters of a user's name, and of all names of groups together: they travel in session tokens.
const USER_MAX: usize = 200;
const GROUPS_MAX: usize = 2048;
/// Before names, so that no provider makes somebody a user of the cluster, or a member of its groups.
const PREFIX: &str = "oidc:";

/// A key as RFC 7517 has it; those of other kinds are passed over.
#[derive(Clone, Deserialize)]
#[serde(tag = "kty")]
enum Key {
    #[serde(rename = "RSA")]
    Rsa { kid: Option<String>, n: String, e: String },
    #[serde(rename = "EC")]
    Ec { kid: Option<String>, crv: String, x: String, y: String },
    #[serde(other)]
    Other,
}

#[derive(Deserialize)]
struct KeySet {
    keys: Vec<Value>,
}

#[derive(Deserialize)]
struct Header {
    alg: String,
    kid: Option<String>,
}

/// Somebody for whom the provider vouches.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(super) struct Person {
    pub user: String,
    pub groups: Vec<String>,
    /// As the provider calls them.
    pub subject: String,
}

struct Known {
    keys: Vec<Key>,
    fetched: Duration,
}

/// A provider.
pub(crate) struct Provider {
    config: Oidc,
    env: Env,
    known: Mutex<Option<Known>>,
    /// One asks, the others wait for it.
    asking: AsyncMutex<()>,
}

fn invalid(why: impl Into<String>) -> S3Error {
    S3Error::new(S3Code::InvalidIdentityToken, why.into())
}

fn malformed() -> S3Error {
    invalid("the token is not in the form of a JSON Web Token")
}

fn decode(text: &str) -> S3Result<Vec<u8>> {
    BASE64.decode(text).map_err(|_| malformed())
}

impl Key {
    fn id(&self) -> Option<&str> {
        match self {
            Self::Rsa { kid, .. } | Self::Ec { kid, .. } => kid.as_deref(),
            Self::Other => None,
        }
    }

    /// Whether it made the signature. The algorithm is that of the key: what the token says must agree.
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

fn read_keys(document: &[u8]) -> Result<Vec<Key>, String> {
    let set: KeySet = serde_json::from_slice(document).map_err(|error| format!("it has no keys: {error}"))?;
    // Keys for other uses may lack what these need.
    Ok(set.keys.into_iter().filter_map(|key| serde_json::from_value(key).ok()).collect())
}

fn texts(value: Option<&Value>) -> Vec<&str> {
    match value {
        Some(Value::String(text)) => vec![text],
        Some(Value::Array(all)) => all.iter().filter_map(Value::as_str).collect(),
        _ => Vec::new(),
    }
}

/// What a token says, whose signature holds.
fn judge(claims: &Map<String, Value>, config: &Oidc, now_ms: u64) -> S3Result<Person> {
    let now = now_ms as f64 / 1000.0;
    let time = |name: &str| claims.get(name).and_then(Value::as_f64);
    if claims.get("iss").and_then(Value::as_str) != Some(&config.issuer) {
        return Err(invalid("the token is of another issuer"));
    }
    if !texts(claims.get("aud")).contains(&&*config.client_id) {
        return Err(invalid("the token is for another audience"));
    }
    let expires = time("exp").ok_or_else(|| invalid("the token says no time at which it ends"))?;
    if now >= expires + SKEW {
        return Err(S3Error::new(S3Code::ExpiredTokenException, "the token has expired"));
    }
    if time("nbf").is_some_and(|begins| now + SKEW < begins) {
        return Err(invalid("the token is not valid yet"));
    }
    // As the OM takes names.
    let is_name = |name: &str| {
        !name.is_empty() && name.bytes().all(|b| b.is_ascii_graphic() && !matches!(b, b'/' | b',' | b'=' | b'$'))
    };
    let claim = claims.get(&config.user_claim).and_then(Value::as_str);
    let user = claim.filter(|name| is_name(name) && name.len() <= USER_MAX);
    let user = user.ok_or_else(|| invalid(format!("the claim `{}` is no user's name", config.user_claim)))?;
    let groups: Vec<String> = texts(claims.get(&config.groups_claim))
        .into_iter()
        .filter(|name| is_name(name))
        .map(|name| [PREFIX, name].concat())
        .collect();
    if groups.iter().map(String::len).sum::<usize>() > GROUPS_MAX {
        return Err(invalid("the token names too many groups"));
    }
    let subject = claims.get("sub").and_then(Value::as_str).unwrap_or(user).to_owned();
    Ok(Person { user: [PREFIX, user].concat(), groups, subject })
}

impl Provider {
    pub fn new(config: Oidc, env: Env) -> Self {
        Self { config, env, known: Mutex::default(), asking: AsyncMutex::default() }
    }

    /// As its tokens name it.
    pub fn issuer(&self) -> &str {
        &self.config.issuer
    }

    /// For whom they must be.
    pub fn audience(&self) -> &str {
        &self.config.client_id
    }

    /// The keys that may have signed a token: those of its id, or all where it names none. They are asked for anew where that id is not known.
    async fn keys(&self, id: Option<&str>) -> S3Result<Vec<Key>> {
        let find = |patience: Duration| {
            let known = self.known.lock();
            let known = known.as_ref()?;
            let age = self.env.clock.boot().saturating_sub(known.fetched);
            let found: Vec<Key> = known.keys.iter().filter(|key| id.is_none() || key.id() == id).cloned().collect();
            (age < if found.is_empty() { patience } else { LIFE }).then_some(found)
        };
        if let Some(found) = find(PAUSE) {
            return Ok(found);
        }
        let _turn = self.asking.lock().await;
        if let Some(found) = find(PAUSE) {
            return Ok(found);
        }
        let fetched = self.env.clock.boot();
        let document = fetch(&self.config.keys, &self.env).await;
        let keys = document.and_then(|document| read_keys(&document)).map_err(|error| {
            tracing::warn!(from = self.config.keys, error, "the keys of the identity provider cannot be had");
            S3Error::new(S3Code::IDPCommunicationError, "the identity provider's keys cannot be had")
        })?;
        *self.known.lock() = Some(Known { keys, fetched });
        Ok(find(PAUSE).unwrap_or_default())
    }

    /// Who a token speaks of.
    ///
    /// # Errors
    /// `InvalidIdentityToken`, `ExpiredTokenException`, `IDPCommunicationError`.
    pub(super) async fn verify(&self, token: &str) -> S3Result<Person> {
        let (message, signature) = token.rsplit_once('.').ok_or_else(malformed)?;
        let (header, claims) = message.split_once('.').ok_or_else(malformed)?;
        let header: Header =
            serde_json::from_slice(&decode(header)?).map_err(|_| invalid("the token's header is none"))?;
        // Reject a malformed signature before it can cause a request to the provider.
        decode(signature)?;
        let keys = self.keys(header.kid.as_deref()).await?;
        if !keys.iter().any(|key| key.verifies(&header.alg, message.as_bytes(), signature)) {
            return Err(invalid("the token is not signed by the identity provider with RS256 or ES256"));
        }
        let claims = serde_json::from_slice(&decode(claims)?).map_err(|_| invalid("the token has no claims"))?;
        judge(&claims, &self.config, self.env.clock.now_ms())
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

    fn with(name: &str, value: Value) -> Value {
        let mut claims = claims();
        claims[name] = value;
        claims
    }

    #[tokio::test]
    async fn only_what_the_provider_signed_for_us_is_believed() {
        let folder = tempfile::tempdir().unwrap();
        let file = folder.path().join("keys.json");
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
        let provider = Provider::new(config, env);
        let header = json!({"alg": "ES256", "kid": "1"});
        let person = provider.verify(&signer.sign(&header, &claims())).await.unwrap();
        let groups = vec!["oidc:dev".to_owned()];
        assert_eq!(person, Person { user: "oidc:bob".into(), groups, subject: "bob".into() });
        provider.verify(&signer.sign(&json!({"alg": "ES256"}), &with("aud", json!("o3")))).await.unwrap();

        let refused = async |token: String| provider.verify(&token).await.unwrap_err().code;
        for claims in [
            with("iss", json!("https://other")),
            with("aud", json!("other")),
            with("aud", Value::Null),
            with("exp", Value::Null),
            with("exp", json!("1000100")),
            with("nbf", json!(1_000_061)),
            with("sub", json!("acme$bob")),
            with("sub", json!("a b")),
            with("sub", json!("")),
            with("groups", json!(vec!["x".repeat(100); 30])),
        ] {
            assert_eq!(refused(signer.sign(&header, &claims)).await, S3Code::InvalidIdentityToken, "{claims}");
        }
        assert_eq!(refused(signer.sign(&header, &with("exp", json!(999_940)))).await, S3Code::ExpiredTokenException);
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
            assert_eq!(refused(token.clone()).await, S3Code::InvalidIdentityToken, "{token}");
        }

        // The provider has a new key: it is asked for, but not for every token that names an unknown one.
        publish(json!({"keys": [other.key("2")]})).unwrap().unwrap();
        let renewed = other.sign(&json!({"alg": "ES256", "kid": "2"}), &claims());
        assert_eq!(refused(renewed.clone()).await, S3Code::InvalidIdentityToken);
        clock.advance(PAUSE.as_millis() as u64);
        provider.verify(&renewed).await.unwrap();
        assert_eq!(refused(good).await, S3Code::InvalidIdentityToken, "the old key is gone");
    }

    /// Made by OpenSSL.
    #[test]
    fn signatures_of_rsa() {
        let modulus = "3nlIeSY3h4Uq-LmLaj_kqfFdr0wXubi8LATWkWihfFZjs9pL4S9-Z_UAG8S3rc7_QE85h67I9jZgcGVra57tGAhK2TtS4bf6AzNZ\
                       hCHtyxu86W7pwJn_DJ_OHcPRE2ED2EV-cmvn4p7E9dl3QCJyuK2tHfw-gUaOlbDa-sJMO9PdVKTFrk8f_hc6nTgHP_1jbnqWkDJV\
                       MyVWBOg_07bbeSjUPOZMI9m2OXra8Hw3AiOvsypzv74AfpFUgI6pAtdQmEBgVZpJl188N9CdSdJq4YHsMWKM-ppePuQOYv2En7zC\
                       4MZcJNIH9eRJ8g8A829kY3_5MraZNwnUXcIQza5Gyw";
        let signature = "PqEIfaq-DZyul83HHqLrRPYCWKLRvqV367F9ZYb0cylBJvdZ67NFw6TvxCsttU4D72s8l1yGZMa8hxPb1k9_cnr_mlxhlycpQz2F\
                         7G7GxqRmBLLLTNciFHzj8ev6dY4bWOPpI7cTaL8Zfk4eKF7r4iml05cIfIU5rNXmh8NtkX_TnkN5JxAAVHoX6y7qN2MpZ7AUkrC_\
                         AfaJqQg2dsC_DPjwC6GxlRZm8nPvaQ7GlMLQya48c37h39gOEWQoW7uslPQKuIWYa3oT5CWW-QWEOGklwaJYTaI00viyQMj5tvrm\
                         Q4Qptv96-QtAW7Jr9o9ijfT4gnM_4zKqVkhG_ALwnA";
        let key: Key = serde_json::from_value(json!({"kty": "RSA", "e": "AQAB", "n": modulus})).unwrap();
        let message = b"header.claims";
        assert!(key.verifies("RS256", message, signature));
        assert!(!key.verifies("ES256", message, signature) && !key.verifies("none", message, signature));
        assert!(!key.verifies("RS256", &message[1..], signature));
    }
}
