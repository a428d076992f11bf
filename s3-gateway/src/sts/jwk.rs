//! JSON Web Keys (RFC 7517), and the verification of signatures with them (RFC 7518, RFC 8037).

use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD as BASE64;
use ring::signature::{self, RsaPublicKeyComponents, UnparsedPublicKey};
use serde::Deserialize;
use serde_json::Value;

/// The supported algorithms. ES512 is missing because `ring` does not implement the curve P-521.
pub(super) const ALGORITHMS: [&str; 9] =
    ["RS256", "RS384", "RS512", "PS256", "PS384", "PS512", "ES256", "ES384", "EdDSA"];

/// A public key.
#[derive(Clone, Deserialize)]
pub(super) struct Jwk {
    pub kid: Option<String>,
    /// If set, the only algorithm that the key may be used with.
    alg: Option<String>,
    #[serde(rename = "use")]
    usage: Option<String>,
    #[serde(flatten)]
    material: Material,
}

#[derive(Clone, Deserialize)]
#[serde(tag = "kty")]
enum Material {
    #[serde(rename = "RSA")]
    Rsa { n: String, e: String },
    #[serde(rename = "EC")]
    Ec { crv: String, x: String, y: String },
    #[serde(rename = "OKP")]
    Okp { crv: String, x: String },
}

#[derive(Deserialize)]
#[serde(expecting = "an object with the member `keys`")]
struct JwkSet {
    keys: Vec<Value>,
}

/// Returns the signing keys of a key set. Keys of other types or for other purposes are skipped.
pub(super) fn parse_key_set(document: &str) -> Result<Vec<Jwk>, String> {
    let set: JwkSet = serde_json::from_str(document).map_err(|error| format!("invalid JWKS document: {error}"))?;
    let keys = set.keys.into_iter().filter_map(|key| serde_json::from_value::<Jwk>(key).ok());
    Ok(keys.filter(|key| key.usage.as_deref().is_none_or(|usage| usage == "sig")).collect())
}

/// Decodes a parameter of a key. Some providers add padding.
fn decode(text: &str) -> Option<Vec<u8>> {
    BASE64.decode(text.trim_end_matches('=')).ok()
}

/// Decodes an RSA parameter. Some providers add a leading zero byte.
fn decode_integer(text: &str) -> Option<Vec<u8>> {
    Some(decode(text)?.into_iter().skip_while(|byte| *byte == 0).collect())
}

impl Material {
    /// Returns `None` if the signature is wrong, or if the key is malformed or does not fit `algorithm`.
    fn verify(&self, algorithm: &str, message: &[u8], signed: &[u8]) -> Option<()> {
        let verified = match self {
            Self::Rsa { n, e } => {
                let parameters = match algorithm {
                    "RS256" => &signature::RSA_PKCS1_2048_8192_SHA256,
                    "RS384" => &signature::RSA_PKCS1_2048_8192_SHA384,
                    "RS512" => &signature::RSA_PKCS1_2048_8192_SHA512,
                    "PS256" => &signature::RSA_PSS_2048_8192_SHA256,
                    "PS384" => &signature::RSA_PSS_2048_8192_SHA384,
                    "PS512" => &signature::RSA_PSS_2048_8192_SHA512,
                    _ => return None,
                };
                RsaPublicKeyComponents { n: decode_integer(n)?, e: decode_integer(e)? }
                    .verify(parameters, message, signed)
            }
            Self::Ec { crv, x, y } => {
                let curve = match (crv.as_str(), algorithm) {
                    ("P-256", "ES256") => &signature::ECDSA_P256_SHA256_FIXED,
                    ("P-384", "ES384") => &signature::ECDSA_P384_SHA384_FIXED,
                    _ => return None,
                };
                // SEC 1 starts an uncompressed point with 4.
                UnparsedPublicKey::new(curve, [vec![4], decode(x)?, decode(y)?].concat()).verify(message, signed)
            }
            Self::Okp { crv, x } if crv == "Ed25519" && algorithm == "EdDSA" => {
                UnparsedPublicKey::new(&signature::ED25519, decode(x)?).verify(message, signed)
            }
            Self::Okp { .. } => return None,
        };
        verified.ok()
    }
}

impl Jwk {
    /// Returns whether this key made the signature. The token's `algorithm` must fit the key's type.
    pub fn verifies(&self, algorithm: &str, message: &[u8], signature_base64: &str) -> bool {
        self.alg.as_deref().is_none_or(|own| own == algorithm)
            && BASE64.decode(signature_base64).is_ok_and(|it| self.material.verify(algorithm, message, &it).is_some())
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    /// The vectors were generated with OpenSSL. Each has a public key and its signatures of `header.claims`.
    #[test]
    fn each_signature_verifies_only_with_its_algorithm_key_and_message() {
        let vectors: Vec<(Value, Value)> = serde_json::from_str(include_str!("../../testdata/jws.json")).unwrap();
        let keys = parse_key_set(&json!({"keys": vectors.iter().map(|(key, _)| key).collect::<Vec<_>>()}).to_string())
            .unwrap();
        let mut verified = Vec::new();
        for (signer, (_, signatures)) in vectors.iter().enumerate() {
            for (algorithm, signature) in signatures.as_object().unwrap() {
                let signature = signature.as_str().unwrap();
                for (index, key) in keys.iter().enumerate() {
                    for claimed in ALGORITHMS.into_iter().chain(["none", "HS256", "ES512"]) {
                        let expected = index == signer && claimed == algorithm;
                        assert_eq!(
                            key.verifies(claimed, b"header.claims", signature),
                            expected,
                            "{algorithm} {claimed}"
                        );
                    }
                }
                assert!(!keys[signer].verifies(algorithm, b"header.other", signature));
                let restricted = Jwk { alg: Some("RSA-OAEP".into()), ..keys[signer].clone() };
                assert!(!restricted.verifies(algorithm, b"header.claims", signature));
                verified.push(algorithm.as_str());
            }
        }
        assert!(ALGORITHMS.iter().all(|algorithm| verified.contains(algorithm)), "{verified:?}");
    }

    #[test]
    fn skips_keys_for_other_purposes() {
        let rsa = |usage: &str| json!({"kty": "RSA", "n": "AA", "e": "AQAB", "use": usage, "kid": usage});
        let set = json!({"keys": [{"kty": "oct", "k": "x"}, {"kty": "RSA"}, rsa("enc"), rsa("sig")]});
        let ids: Vec<_> = parse_key_set(&set.to_string()).unwrap().into_iter().map(|key| key.kid).collect();
        assert_eq!(ids, [Some("sig".to_owned())]);
        assert_eq!(decode_integer("AAEAAQ=="), Some(vec![1, 0, 1]));
    }
}
