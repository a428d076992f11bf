//! A client for Hadoop's KMS protocol, which Hadoop KMS and Ranger KMS implement (Hadoop Key Management Server
//! documentation, "KMS HTTP REST API").
//!
//! Generating and unwrapping a data key each cost a request, so both results are cached. While a data key is cached,
//! new objects share it, each with its own salt. A key that is revoked in the KMS keeps working until its cache entry
//! expires.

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
use http::header::CONTENT_TYPE;
use http::{Method, Request, StatusCode, Uri};
use ozone_common::env::{Clock, Env};
use ozone_http_client::{BodyLimit, Client};
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};

use super::{Kms, KmsError};
use crate::encryption::wrap::DataKey;
use crate::route::percent_encode;

/// How long a data key is cached.
const CACHE_TTL: Duration = Duration::from_secs(300);
/// The timeout for a request to the KMS.
const TIMEOUT: Duration = Duration::from_secs(10);
/// LIMIT: maximum number of entries in each of the caches of generated and unwrapped data keys.
const KEYS_MAX: usize = 65_536;
/// LIMIT: maximum size of a response in bytes.
const RESPONSE_MAX: usize = 64 << 10;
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
    authority: String,
    /// The service's base path, such as `/kms`.
    path: String,
    /// The query string that identifies the caller, such as `user.name=ozone`.
    query: String,
    clock: Arc<dyn Clock>,
    generated: Mutex<HashMap<String, (Duration, (DataKey, Bytes))>>,
    unwrapped: Mutex<HashMap<Bytes, (Duration, DataKey)>>,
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

fn encode_path_segment(name: &str) -> String {
    let mut out = Vec::new();
    percent_encode(name.as_bytes(), false, &mut out);
    String::from_utf8_lossy(&out).into_owned()
}

impl HadoopKms {
    /// Creates a client for `http://HOST:PORT/kms`, optionally followed by `?user.name=NAME`. Returns `None` if `url`
    /// is not an `http` URL.
    pub fn new(url: &str, env: &Env) -> Option<Self> {
        let uri: Uri = url.parse().ok()?;
        let authority = uri.authority().filter(|_| uri.scheme_str() == Some("http"))?;
        Some(Self {
            authority: authority.port().map_or_else(|| format!("{authority}:80"), |_| authority.to_string()),
            path: uri.path().trim_end_matches('/').to_owned(),
            query: uri.query().unwrap_or("user.name=ozone").to_owned(),
            clock: env.clock.clone(),
            generated: Mutex::default(),
            unwrapped: Mutex::default(),
        })
    }

    /// Sends a request for `endpoint`, which is relative to the API's root. `name` is the key's name, for error
    /// messages.
    async fn send_request(&self, name: &str, method: Method, endpoint: &str, body: Bytes) -> Result<Bytes, KmsError> {
        let failed = |error: String| KmsError::Failed(format!("KMS at {}: {error}", self.authority));
        let request = Request::builder()
            .method(method)
            .uri(format!("http://{}{}/v1/{endpoint}&{}", self.authority, self.path, self.query))
            .header(CONTENT_TYPE, "application/json")
            .body(body)
            .map_err(|error| failed(error.to_string()))?;
        let response = Client::new(TIMEOUT, BodyLimit::Reject(RESPONSE_MAX)).send(request).await;
        let response = response.map_err(|error| failed(error.to_string()))?;
        let (status, body) = (response.status(), response.into_body());
        let text = || String::from_utf8_lossy(&body);
        match status {
            StatusCode::OK => Ok(body),
            StatusCode::NOT_FOUND => Err(KmsError::KeyNotFound(name.to_owned())),
            StatusCode::UNAUTHORIZED | StatusCode::FORBIDDEN => Err(KmsError::Denied(name.to_owned())),
            _ if text().contains("No KeyVersion exists") => Err(KmsError::KeyNotFound(name.to_owned())),
            status => Err(failed(format!("{status}: {}", text().chars().take(200).collect::<String>()))),
        }
    }

    fn parse_json<'a, T: Deserialize<'a>>(&self, json: &'a [u8]) -> Result<T, KmsError> {
        serde_json::from_slice(json).map_err(|error| {
            KmsError::Failed(format!("KMS at {}: invalid JSON in a response or wrapped key: {error}", self.authority))
        })
    }
}

impl Kms for HadoopKms {
    fn generate_key<'a>(&'a self, name: &'a str) -> BoxFuture<'a, Result<(DataKey, Bytes), KmsError>> {
        async move {
            let now = self.clock.boot();
            if let Some(cached) = cache_get(&self.generated, &name.to_owned(), now) {
                return Ok(cached);
            }
            let endpoint = format!("key/{}/_eek?eek_op=generate&num_keys=1", encode_path_segment(name));
            let response = self.send_request(name, Method::GET, &endpoint, Bytes::new()).await?;
            let generated = self.parse_json::<Vec<GenerateResponse>>(&response)?.pop();
            let GenerateResponse { version_name: version, iv, encrypted_key_version: KeyMaterial { material } } =
                generated.ok_or_else(|| KmsError::KeyNotFound(name.to_owned()))?;
            let json =
                serde_json::to_vec(&WrappedKey { version, iv, material }).expect("strings always serialize to JSON");
            let wrapped = Bytes::from(json);
            let data_key = self.unwrap_key(name, &wrapped).await?;
            cache_insert(&self.generated, name.to_owned(), (data_key.clone(), wrapped.clone()), now);
            Ok((data_key, wrapped))
        }
        .boxed()
    }

    fn unwrap_key<'a>(&'a self, name: &'a str, wrapped: &'a [u8]) -> BoxFuture<'a, Result<DataKey, KmsError>> {
        async move {
            let now = self.clock.boot();
            let cache_key = Bytes::copy_from_slice(wrapped);
            if let Some(data_key) = cache_get(&self.unwrapped, &cache_key, now) {
                return Ok(data_key);
            }
            let WrappedKey { version, iv, material } = self.parse_json(wrapped)?;
            let body = serde_json::to_vec(&DecryptRequest { name, iv: &iv, material: &material });
            let endpoint = format!("keyversion/{}/_eek?eek_op=decrypt", encode_path_segment(&version));
            let response = self
                .send_request(name, Method::POST, &endpoint, body.expect("strings always serialize to JSON").into())
                .await?;
            let KeyMaterial { material } = self.parse_json(&response)?;
            let key = BASE64.decode(material.trim()).ok().filter(|key| key.len() >= 16);
            let key = key.ok_or_else(|| {
                KmsError::Failed("the KMS returned a data key that is invalid or under 128 bits".to_owned())
            })?;
            let data_key = DataKey::new(key);
            cache_insert(&self.unwrapped, cache_key, data_key.clone(), now);
            Ok(data_key)
        }
        .boxed()
    }
}

#[cfg(test)]
mod tests {
    use std::convert::Infallible;

    use super::*;
    use http_body_util::{BodyExt, Full};
    use hyper::body::Incoming;
    use hyper::server::conn::http1;
    use hyper::service::service_fn;
    use hyper_util::rt::TokioIo;
    use ozone_common::env::ManualClock;
    use tokio::net::TcpListener;

    /// Starts a fake KMS that follows Hadoop's documentation, and returns its URL and a log of its requests. Decryption
    /// returns `material` unchanged.
    async fn start_fake_kms() -> (String, Arc<Mutex<Vec<String>>>) {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let url = format!("http://{}/kms?user.name=gateway", listener.local_addr().unwrap());
        let requests = Arc::new(Mutex::new(Vec::new()));
        let request_log = requests.clone();
        tokio::spawn(async move {
            loop {
                let (stream, _) = listener.accept().await.unwrap();
                let service = service_fn(|request: Request<Incoming>| async {
                    let line = format!("{} {}", request.method(), request.uri());
                    let body = request.into_body().collect().await.unwrap().to_bytes();
                    let number = request_log.lock().len();
                    let (status, json) = if line.contains("/key/absent/") {
                        (500, r#"{"RemoteException":{"message":"No KeyVersion exists for key 'absent' "}}"#.to_owned())
                    } else if line.contains("/key/secret/") {
                        (403, String::new())
                    } else if line.starts_with("GET") {
                        let material = BASE64.encode([number as u8; 16]);
                        let eek = format!(r#"{{"versionName":"EEK","material":"{material}"}}"#);
                        (200, format!(r#"[{{"versionName":"k@0","iv":"aXY","encryptedKeyVersion":{eek}}}]"#))
                    } else {
                        let body: serde_json::Value = serde_json::from_slice(&body).unwrap();
                        assert_eq!((&body["name"], &body["iv"]), (&"a/b".into(), &"aXY".into()));
                        (200, format!(r#"{{"versionName":"EK","material":{}}}"#, body["material"]))
                    };
                    request_log.lock().push(line);
                    let response = http::Response::builder().status(status).body(Full::new(Bytes::from(json)));
                    Ok::<_, Infallible>(response.unwrap())
                });
                http1::Builder::new().serve_connection(TokioIo::new(stream), service).await.ok();
            }
        });
        (url, requests)
    }

    #[tokio::test]
    async fn generates_unwraps_and_caches_data_keys() {
        let (url, requests) = start_fake_kms().await;
        let clock = Arc::new(ManualClock::at(0));
        let env = Env { clock: clock.clone(), ..Env::system() };
        let kms = HadoopKms::new(&url, &env).unwrap();
        let (data_key, wrapped) = kms.generate_key("a/b").await.unwrap();
        assert_eq!(kms.generate_key("a/b").await.unwrap(), (data_key.clone(), wrapped.clone()));
        assert_eq!(kms.unwrap_key("a/b", &wrapped).await.unwrap(), data_key);
        let expected = [
            "GET /kms/v1/key/a%2Fb/_eek?eek_op=generate&num_keys=1&user.name=gateway",
            "POST /kms/v1/keyversion/k%400/_eek?eek_op=decrypt&user.name=gateway",
        ];
        assert_eq!(*requests.lock(), expected);
        // Another gateway, which has an empty cache, unwraps the same key.
        assert_eq!(HadoopKms::new(&url, &env).unwrap().unwrap_key("a/b", &wrapped).await.unwrap(), data_key);
        clock.advance(CACHE_TTL.as_millis() as u64);
        assert_ne!(kms.generate_key("a/b").await.unwrap().0, data_key);
        assert!(matches!(kms.generate_key("absent").await, Err(KmsError::KeyNotFound(_))));
        assert!(matches!(kms.generate_key("secret").await, Err(KmsError::Denied(_))));
        let unreachable_kms = HadoopKms::new("http://127.0.0.1:1/kms", &env).unwrap();
        assert!(matches!(unreachable_kms.generate_key("a/b").await, Err(KmsError::Failed(_))));
        for bad in ["", "file:keys", "https://kms:9600/kms", "kms:9600", "/kms"] {
            assert!(HadoopKms::new(bad, &env).is_none(), "{bad}");
        }
    }
}
