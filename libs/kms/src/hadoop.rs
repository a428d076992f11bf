//! A client for Hadoop's KMS protocol, which Hadoop KMS and Ranger KMS implement (Hadoop Key Management Server
//! documentation, "KMS HTTP REST API").
//!
//! Generating and unwrapping a data key each cost a request, so both results are cached. While a data key is cached,
//! new objects share it, each with its own salt. A key that is revoked in the KMS keeps working until its cache entry
//! expires.
//!
//! Requests name the user in `doAs`, so that the KMS applies its key ACLs to that user. The caches are per user, so
//! a user never gets a key that the KMS released to another user.

use std::collections::HashMap;
use std::hash::Hash;
use std::sync::Arc;
use std::time::Duration;

use base64::Engine;
use base64::alphabet::URL_SAFE;
use base64::engine::{DecodePaddingMode, GeneralPurpose, GeneralPurposeConfig};
use bytes::Bytes;
use futures::FutureExt;
use futures::future::BoxFuture;
use http::header::{AUTHORIZATION, CONTENT_TYPE};
use http::{Method, Request, Response, StatusCode};
use ozone_common::Error;
use ozone_common::env::{Clock, Env};
use ozone_common::telemetry::RateLimit;
use ozone_encryption::DataKey;
use ozone_iam::is_federated_name;
use parking_lot::Mutex;
use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, utf8_percent_encode};
use serde::de::IgnoredAny;
use serde::{Deserialize, Serialize};

use super::credentials::CredentialCache;
use super::endpoint::Endpoint;
use super::kerberos::KerberosLogin;
use super::{Kms, KmsError};
use crate::settings::Impersonation;

/// How long a data key is cached.
pub const CACHE_TTL: Duration = Duration::from_secs(300);
/// LIMIT: maximum number of entries in each of the caches of generated and unwrapped data keys.
const KEYS_MAX: usize = 65_536;
/// LIMIT: maximum total length of a master key's name and a wrapped key whose data key is cached. A user can send
/// wrapped keys to the OM, and padding makes any number of long ones from a valid one.
const CACHED_LENGTH_MAX: usize = 1024;
/// Hadoop's name for a user who is not authenticated.
const ANONYMOUS_USER: &str = "dr.who";
/// URL-safe base64 that decodes with or without padding, because servers use both forms.
const BASE64: GeneralPurpose = GeneralPurpose::new(
    &URL_SAFE,
    GeneralPurposeConfig::new().with_decode_padding_mode(DecodePaddingMode::Indifferent),
);

/// A wrapped data key, as stored in an object's metadata.
#[derive(Serialize, Deserialize)]
struct WrappedKey {
    version: String,
    iv: String,
    material: String,
}

#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
struct GenerateResponse {
    version_name: String,
    iv: String,
    encrypted_key_version: KeyMaterial,
}

#[derive(Deserialize)]
struct KeyMaterial {
    material: String,
}

#[derive(Serialize)]
struct DecryptRequest<'a> {
    name: &'a str,
    iv: &'a str,
    material: &'a str,
}

/// A [`Kms`] that calls a Hadoop-compatible key management server.
pub struct HadoopKms {
    endpoint: Endpoint,
    credentials: CredentialCache,
    clock: Arc<dyn Clock>,
    /// Keyed by the user and the master key's name.
    generated: Mutex<HashMap<(String, String), (Duration, (DataKey, Bytes))>>,
    /// Keyed by the user, the master key's name and the wrapped key.
    unwrapped: Mutex<HashMap<(String, String, Bytes), (Duration, DataKey)>>,
}

/// Returns the cached value for `key`, unless it has expired.
fn cache_get<K: Hash + Eq, V: Clone>(cache: &Mutex<HashMap<K, (Duration, V)>>, key: &K, now: Duration) -> Option<V> {
    cache.lock().get(key).filter(|(expires, _)| now < *expires).map(|(_, value)| value.clone())
}

fn cache_insert<K: Hash + Eq, V>(cache: &Mutex<HashMap<K, (Duration, V)>>, key: K, value: V, now: Duration) {
    let mut entries = cache.lock();
    if entries.len() >= KEYS_MAX {
        entries.retain(|_, (expires, _)| now < *expires);
        if entries.len() >= KEYS_MAX {
            entries.clear();
        }
    }
    entries.insert(key, (now + CACHE_TTL, value));
}

fn url_encode(name: &str) -> String {
    const RESERVED: &AsciiSet = &NON_ALPHANUMERIC.remove(b'-').remove(b'.').remove(b'_').remove(b'~');
    utf8_percent_encode(name, RESERVED).to_string()
}

/// Returns whether the KMS rejected the role as a proxy user, as opposed to denying access to a key.
fn is_impersonation_refused(response: &Response<Bytes>) -> bool {
    let text = String::from_utf8_lossy(response.body());
    let reasons = ["is not allowed to impersonate", "Unauthorized connection for super-user"];
    response.status() == StatusCode::FORBIDDEN && reasons.iter().any(|reason| text.contains(reason))
}

fn summarize(response: &Response<Bytes>) -> String {
    let text = String::from_utf8_lossy(response.body());
    format!("{}: {:.300}", response.status(), text.split_whitespace().collect::<Vec<_>>().join(" "))
}

impl HadoopKms {
    /// Creates a client, and reads its certificates and token. Blocks on disk I/O.
    ///
    /// # Errors
    /// `InvalidArgument` if one of the files cannot be used.
    pub fn new(endpoint: Endpoint, env: &Env) -> Result<Self, Error> {
        endpoint.kerberos.as_ref().map_or(Ok(()), KerberosLogin::check_keytab)?;
        Ok(Self {
            credentials: CredentialCache::load(endpoint.files.clone(), env)?,
            endpoint,
            clock: env.clock.clone(),
            generated: Mutex::default(),
            unwrapped: Mutex::default(),
        })
    }

    /// Returns the `doAs` value for a user. It is empty if the role acts as itself.
    fn kms_user(&self, user: &str) -> String {
        match user {
            _ if self.endpoint.impersonation == Impersonation::Never => String::new(),
            "" => ANONYMOUS_USER.to_owned(),
            // Hadoop shortens `a/b@c` like a Kerberos principal, which would merge different federated users.
            _ if is_federated_name(user) => user.replace('%', "%25").replace('@', "%40").replace('/', "%2F"),
            _ => user.to_owned(),
        }
    }

    fn failed(&self, reason: impl std::fmt::Display) -> KmsError {
        KmsError::Failed(format!("KMS at {}: {reason}", self.endpoint.address))
    }

    /// Sends a request for `resource`, which is relative to the API's root. `body` is empty for a GET.
    async fn exchange(&self, kms_user: &str, resource: &str, body: Bytes) -> Result<Response<Bytes>, KmsError> {
        let Endpoint { root, query, .. } = &self.endpoint;
        let do_as = (!kms_user.is_empty()).then(|| format!("doAs={}", url_encode(kms_user)));
        let mut url = format!("{root}/v1/{resource}");
        for parameter in query.iter().chain(&do_as) {
            url.push(if url.contains('?') { '&' } else { '?' });
            url.push_str(parameter);
        }
        let mut request = Request::builder()
            .method(if body.is_empty() { Method::GET } else { Method::POST })
            .uri(url)
            .header(CONTENT_TYPE, "application/json")
            .body(body)
            .map_err(|error| self.failed(error))?;
        let credentials = self.credentials.get().await;
        request.headers_mut().extend(credentials.header.clone());
        if let Some(kerberos) = &self.endpoint.kerberos {
            let authorization = kerberos.authorization().await.map_err(|error| self.failed(error))?;
            request.headers_mut().insert(AUTHORIZATION, authorization);
        }
        credentials.client.send(request).await.map_err(|error| self.failed(error))
    }

    /// Sends a request about the key `name` on behalf of `kms_user`, and returns the body of a successful response.
    async fn send_request(&self, kms_user: &str, name: &str, resource: &str, body: Bytes) -> Result<Bytes, KmsError> {
        let response = self.exchange(kms_user, resource, body).await?;
        if is_impersonation_refused(&response) {
            return Err(KmsError::ImpersonationRefused(kms_user.to_owned()));
        }
        let status = response.status();
        let text = || String::from_utf8_lossy(response.body());
        // Hadoop's KMS wraps the denial of a generate request in an internal error.
        let is_denied = matches!(status, StatusCode::UNAUTHORIZED | StatusCode::FORBIDDEN)
            || status.is_server_error() && text().contains("AuthorizationException");
        match status {
            StatusCode::OK => Ok(response.into_body()),
            StatusCode::NOT_FOUND => Err(KmsError::KeyNotFound(name.to_owned())),
            _ if is_denied => {
                // Only the response shows whether the cause is a key ACL or the role's own credentials.
                static LIMIT: RateLimit = RateLimit::every_ms(10_000);
                if let Some(suppressed) = LIMIT.pass() {
                    let response = summarize(&response);
                    tracing::warn!(user = kms_user, key = name, response, suppressed, "the KMS denied access to a key");
                }
                Err(KmsError::Denied(name.to_owned()))
            }
            _ if text().contains("No KeyVersion exists") => Err(KmsError::KeyNotFound(name.to_owned())),
            _ => Err(self.failed(summarize(&response))),
        }
    }

    fn parse_json<'a, T: Deserialize<'a>>(&self, json: &'a [u8]) -> Result<T, KmsError> {
        serde_json::from_slice(json)
            .map_err(|error| self.failed(format!("invalid JSON in a response or wrapped key: {error}")))
    }
}

impl Kms for HadoopKms {
    fn check(&self) -> BoxFuture<'_, Result<(), KmsError>> {
        async move {
            // This asks for the metadata of no key. Ranger KMS reloads all its keys to list them, or to look for one
            // that does not exist.
            let response = self.exchange("", "keys/metadata", Bytes::new()).await?;
            // The ACLs apply only after a successful login. A refused login has the status 403 too.
            let is_refused_by_acl = String::from_utf8_lossy(response.body()).contains("AuthorizationException");
            // A wrong path gets 404 too, but as a web page.
            let is_answer = matches!(response.status(), StatusCode::OK | StatusCode::NOT_FOUND)
                && serde_json::from_slice::<IgnoredAny>(response.body()).is_ok();
            if is_answer || is_refused_by_acl { Ok(()) } else { Err(self.failed(summarize(&response))) }
        }
        .boxed()
    }

    fn generate_key<'a>(&'a self, user: &'a str, name: &'a str) -> BoxFuture<'a, Result<(DataKey, Bytes), KmsError>> {
        async move {
            let now = self.clock.boot();
            let cache_key = (self.kms_user(user), name.to_owned());
            if let Some(cached) = cache_get(&self.generated, &cache_key, now) {
                return Ok(cached);
            }
            let resource = format!("key/{}/_eek?eek_op=generate&num_keys=1", url_encode(name));
            let response = self.send_request(&cache_key.0, name, &resource, Bytes::new()).await?;
            let generated = self.parse_json::<Vec<GenerateResponse>>(&response)?.pop();
            let GenerateResponse { version_name: version, iv, encrypted_key_version: KeyMaterial { material } } =
                generated.ok_or_else(|| KmsError::KeyNotFound(name.to_owned()))?;
            let json =
                serde_json::to_vec(&WrappedKey { version, iv, material }).expect("strings always serialize to JSON");
            let wrapped = Bytes::from(json);
            let data_key = self.unwrap_key(user, name, &wrapped).await?;
            cache_insert(&self.generated, cache_key, (data_key.clone(), wrapped.clone()), now);
            Ok((data_key, wrapped))
        }
        .boxed()
    }

    fn unwrap_key<'a>(
        &'a self,
        user: &'a str,
        name: &'a str,
        wrapped: &'a [u8],
    ) -> BoxFuture<'a, Result<DataKey, KmsError>> {
        async move {
            let now = self.clock.boot();
            let cache_key = (self.kms_user(user), name.to_owned(), Bytes::copy_from_slice(wrapped));
            if let Some(data_key) = cache_get(&self.unwrapped, &cache_key, now) {
                return Ok(data_key);
            }
            let WrappedKey { version, iv, material } = self.parse_json(wrapped)?;
            let body = serde_json::to_vec(&DecryptRequest { name, iv: &iv, material: &material });
            let resource = format!("keyversion/{}/_eek?eek_op=decrypt", url_encode(&version));
            let response = self
                .send_request(&cache_key.0, name, &resource, body.expect("strings always serialize to JSON").into())
                .await?;
            let KeyMaterial { material } = self.parse_json(&response)?;
            let key = BASE64.decode(material.trim()).ok().filter(|key| key.len() >= 16);
            let key = key.ok_or_else(|| {
                KmsError::Failed("the KMS returned a data key that is invalid or under 128 bits".to_owned())
            })?;
            let data_key = DataKey::new(key);
            if name.len() + wrapped.len() <= CACHED_LENGTH_MAX {
                cache_insert(&self.unwrapped, cache_key, data_key.clone(), now);
            }
            Ok(data_key)
        }
        .boxed()
    }
}
