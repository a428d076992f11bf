//! Signs requests for tests. It follows the specification directly and shares no code with the authenticator.

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use ozone_client::proto::om::v1::{LookupSecret, Secret};
use ozone_common::{Error, ErrorCode};
use ring::{digest, hmac};

use super::SecretFetcher;

pub(crate) const ACCESS_KEY: &str = "AKIAIOSFODNN7EXAMPLE";
pub(crate) const SECRET: &str = "wJalrXUtnFEMI/K7MDENG/bPxRfiCYEXAMPLEKEY";
/// The timestamp of AWS's published examples.
pub(crate) const DATE: &str = "20130524T000000Z";
/// [`DATE`] in milliseconds since the Unix epoch.
pub(crate) const NOW_MS: u64 = 1_369_353_600_000;
pub(crate) const SCOPE: &str = "20130524/us-east-1/s3/aws4_request";

/// Returns a fake OM lookup with an access key of `alice` and one of the tenant `acme`, which share a secret.
pub(crate) fn lookup() -> SecretFetcher {
    Box::new(|LookupSecret { access_key, .. }| {
        Box::pin(async move {
            let (user, tenant) = match &*access_key {
                ACCESS_KEY => ("alice".into(), String::new()),
                "acme$bob" => ("acme$bob".into(), "acme".into()),
                _ => return Err(Error::new(ErrorCode::SecretNotFound, "no such key")),
            };
            Ok(Secret { access_key, secret_key: SECRET.into(), user, tenant, ..Secret::default() })
        })
    })
}

/// Returns the signing key for the date of the examples.
pub(crate) fn key() -> hmac::Key {
    key_for_scope(SCOPE)
}

/// Returns the signing key for a credential scope.
pub(crate) fn key_for_scope(scope: &str) -> hmac::Key {
    let mut key = format!("AWS4{SECRET}").into_bytes();
    for part in scope.split('/') {
        key = hmac::sign(&hmac::Key::new(hmac::HMAC_SHA256, &key), part.as_bytes()).as_ref().to_vec();
    }
    hmac::Key::new(hmac::HMAC_SHA256, &key)
}

/// Returns the hex-encoded HMAC of `text` under [`key`].
pub(crate) fn sign(text: &str) -> String {
    hex::encode(hmac::sign(&key(), text.as_bytes()))
}

/// Returns the version 2 signature of `text`.
pub(crate) fn sign_v2(text: &str) -> String {
    let key = hmac::Key::new(hmac::HMAC_SHA1_FOR_LEGACY_USE_ONLY, SECRET.as_bytes());
    STANDARD.encode(hmac::sign(&key, text.as_bytes()))
}

/// Returns the hex-encoded SHA-256 of `bytes`.
pub(crate) fn sha256(bytes: &[u8]) -> String {
    hex::encode(digest::digest(&digest::SHA256, bytes))
}

/// Returns the signature of a request whose path and query are already canonical. `signed` lists the signed headers.
pub(crate) fn signature(method: &str, path: &str, query: &str, headers: &[(String, String)], signed: &str) -> String {
    let get = |name: &str| headers.iter().find(|(header, _)| header == name).map_or("", |(_, value)| value.trim());
    let lines: String = signed.split(';').map(|name| format!("{name}:{}\n", get(name))).collect();
    let payload = get("x-amz-content-sha256");
    let canonical = format!("{method}\n{path}\n{query}\n{lines}\n{signed}\n{payload}");
    sign(&format!("AWS4-HMAC-SHA256\n{}\n{SCOPE}\n{}", get("x-amz-date"), sha256(canonical.as_bytes())))
}

/// Returns an `Authorization` header value with this signature.
pub(crate) fn authorization(signed: &str, signature: &str) -> String {
    format!("AWS4-HMAC-SHA256 Credential={ACCESS_KEY}/{SCOPE},SignedHeaders={signed},Signature={signature}")
}
