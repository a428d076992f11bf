//! Signs, sends and repeats the requests to one S3 store.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use base64::prelude::{BASE64_STANDARD, Engine};
use bytes::{Bytes, BytesMut};
use futures::future::BoxFuture;
use futures::{StreamExt, TryStreamExt, stream};
use http::header::{AUTHORIZATION, CONTENT_LENGTH, HOST};
use http::{HeaderMap, HeaderName, HeaderValue, Method, Response, Uri};
use ozone_common::backoff::{Backoff, BackoffPolicy};
use ozone_common::env::Env;
use ozone_http_client::{Body, Chunks, Pool, TlsConfig};
use ozone_s3::replica;
use ozone_s3::signature::{self, RESERVED, RESERVED_IN_PATH, Signer};
use parking_lot::Mutex;
use percent_encoding::percent_encode;
use serde::Deserialize;
use serde::de::DeserializeOwned;
use tokio::time::Instant;

use crate::access::{Access, Credentials, Keys, parse_endpoint, parse_proxy, regional_host};
use crate::error::{Error, Result};

/// LIMIT: time without progress after which a request fails.
const STALL_TIMEOUT: Duration = Duration::from_secs(120);
/// LIMIT: time after its first failure for which a request is repeated.
const RETRY_TIME: Duration = Duration::from_secs(60);
/// LIMIT: bytes in a response that is read into memory. A page of 1,000 encoded keys takes up to 4 MiB.
const DOCUMENT_MAX: usize = 16 << 20;
/// The first part of the path of O3's Iceberg catalog, which no bucket can have as its name.
const CATALOG: &str = "_iceberg";

/// Responds to a request without a body, in this process.
pub type Handler = Box<dyn Fn(http::request::Parts) -> BoxFuture<'static, Response<Chunks>> + Send + Sync>;

enum Transport {
    Network(Network),
    Local(Handler),
}

#[derive(Clone)]
struct Network {
    pool: Arc<Pool>,
    scheme: String,
    host: String,
    keys: Option<Arc<Keys>>,
    is_virtual_hosted: bool,
    pays: bool,
}

/// An S3 store.
pub struct Store {
    /// `SCHEME://HOST`.
    pub(crate) endpoint: String,
    pub(crate) retry_time: Duration,
    region: String,
    transport: Transport,
    env: Env,
    /// Until this is set, a failed connection is taken for a wrong address or certificate, and is not repeated.
    has_responded: AtomicBool,
    /// Whether the store has shown that it follows the headers for encryption.
    pub(crate) encrypts: AtomicBool,
    /// Whether the store has each storage class that was tried.
    pub(crate) classes: Mutex<BTreeMap<String, bool>>,
}

/// A bucket in a store.
pub(crate) struct Bucket {
    pub store: Arc<Store>,
    pub name: String,
    /// Whether writes are marked as those of site replication.
    pub is_site: bool,
    /// The volume, in a site that knows pairs.
    pub volume: Option<HeaderValue>,
}

/// A request without its body.
#[derive(Clone)]
pub(crate) struct Request<'a> {
    store: &'a Store,
    method: Method,
    /// The bucket and the key, percent-encoded. Either may be empty.
    bucket: String,
    key: String,
    query: Vec<(&'static str, Vec<u8>)>,
    headers: HeaderMap,
}

/// An error document.
#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
struct Failure {
    code: String,
    #[serde(default)]
    message: String,
}

impl Failure {
    /// Reads the XML of S3, or the JSON of the catalog.
    fn parse(document: &[u8]) -> Option<Self> {
        let of_catalog = || {
            let json = serde_json::from_slice::<serde_json::Value>(document).ok()?;
            let field = |name| json["error"][name].as_str().map(str::to_owned);
            Some(Self { code: field("type")?, message: field("message")? })
        };
        parse(document).ok().or_else(of_catalog)
    }
}

impl Store {
    /// Creates the client of a store, without connecting to it.
    ///
    /// # Errors
    /// Fails unless `endpoint` is `http://HOST` or `https://HOST`, with an optional port, and the proxy is valid.
    pub fn new(endpoint: &str, region: &str, access: Access, tls: &TlsConfig, env: Env) -> Result<Self> {
        let Access { credentials, renew, proxy, is_virtual_hosted, pays } = access;
        let (scheme, host) = parse_endpoint(endpoint)?;
        let pool = Arc::new(Pool::new(tls, proxy.as_deref().map(parse_proxy).transpose()?, STALL_TIMEOUT));
        let keys = credentials.map(|credentials| Arc::new(Keys::new(credentials, renew)));
        let endpoint = format!("{scheme}://{host}");
        let network = Network { pool, scheme, host, keys, is_virtual_hosted, pays };
        Ok(Self::with(endpoint, region, Transport::Network(network), env))
    }

    /// Returns the client for the buckets in another region.
    pub(crate) fn in_region(self: &Arc<Self>, region: &str) -> Arc<Self> {
        let is_name = !region.is_empty() && region.bytes().all(|byte| byte.is_ascii_alphanumeric() || byte == b'-');
        let Transport::Network(network) = &self.transport else { return self.clone() };
        if !is_name || region == self.region {
            return self.clone();
        }
        let network = Network { host: regional_host(&network.host, region), ..network.clone() };
        let endpoint = format!("{}://{}", network.scheme, network.host);
        Arc::new(Self::with(endpoint, region, Transport::Network(network), self.env.clone()))
    }

    /// Returns whether the requests are not signed.
    pub(crate) const fn is_anonymous(&self) -> bool {
        matches!(&self.transport, Transport::Network(Network { keys: None, .. }))
    }

    /// Creates the client with which a gateway reads from itself. The gateway already repeats its calls.
    pub fn local(handler: Handler, env: Env) -> Self {
        Self { retry_time: Duration::ZERO, ..Self::with("this site".to_owned(), "", Transport::Local(handler), env) }
    }

    fn with(endpoint: String, region: &str, transport: Transport, env: Env) -> Self {
        let region = region.to_owned();
        let has_responded = AtomicBool::new(false);
        Self {
            endpoint,
            retry_time: RETRY_TIME,
            region,
            transport,
            env,
            has_responded,
            encrypts: AtomicBool::new(false),
            classes: Mutex::default(),
        }
    }

    pub(crate) fn now_ms(&self) -> u64 {
        self.env.clock.now_ms()
    }

    /// Starts a request for the store itself.
    pub(crate) fn request(&self, method: Method) -> Request<'_> {
        let (bucket, key, query, headers) = Default::default();
        Request { store: self, method, bucket, key, query, headers }
    }

    /// Starts a request for a route of O3's Iceberg catalog.
    pub(crate) fn catalog<'a>(&self, method: Method, route: impl IntoIterator<Item = &'a str>) -> Request<'_> {
        let parts = ["v1"].into_iter().chain(route).map(|part| percent_encode(part.as_bytes(), RESERVED).to_string());
        Request { bucket: CATALOG.to_owned(), key: Vec::from_iter(parts).join("/"), ..self.request(method) }
    }

    pub(crate) fn connection_error(&self, source: ozone_http_client::Error) -> Error {
        Error::Connection { endpoint: self.endpoint.clone(), source }
    }

    /// Reads a body into memory.
    pub(crate) async fn collect(&self, mut chunks: Chunks) -> Result<Bytes> {
        let mut all = BytesMut::new();
        while let Some(chunk) = chunks.try_next().await.map_err(|error| self.connection_error(error))? {
            if all.len() + chunk.len() > DOCUMENT_MAX {
                return Err(Error::invalid(format_args!("{}: a response exceeds {DOCUMENT_MAX} bytes", self.endpoint)));
            }
            all.extend_from_slice(&chunk);
        }
        Ok(all.freeze())
    }

    /// Repeats `attempt` while its error is transient.
    pub(crate) async fn retry<T, F: Future<Output = Result<T>>>(&self, attempt: impl Fn() -> F) -> Result<T> {
        let policy = BackoffPolicy { initial: Duration::from_millis(100), max: RETRY_TIME / 12, ..Default::default() };
        let mut backoff = Backoff::new(policy);
        let mut first_failure = None;
        loop {
            match attempt().await {
                Err(error)
                    if error.is_transient()
                        && self.has_responded.load(Ordering::Relaxed)
                        && first_failure.get_or_insert_with(Instant::now).elapsed() < self.retry_time => {}
                result => return result,
            }
            tokio::time::sleep(backoff.next_pause(None, &*self.env.rng)).await;
        }
    }

    /// Takes only the code and the message, because AWS repeats the session token in other elements.
    async fn refusal(&self, request: String, response: Response<Chunks>) -> Error {
        let (head, body) = response.into_parts();
        // A HEAD has no document, and a proxy sends its own.
        let failure = self.collect(body).await.ok().and_then(|body| Failure::parse(&body));
        let Failure { code, mut message } = failure.unwrap_or(Failure {
            code: head.status.as_str().to_owned(),
            message: head.status.canonical_reason().unwrap_or_default().to_owned(),
        });
        if let Some(region) = text(&head.headers, "x-amz-bucket-region").filter(|region| *region != self.region) {
            message += &format!(" (the bucket is in the region {region})");
        }
        Error::Refused { request, status: head.status, code, message }
    }
}

impl Bucket {
    pub fn new(store: &Arc<Store>, name: &str) -> Self {
        Self { store: store.clone(), name: name.to_owned(), is_site: false, volume: None }
    }

    /// Starts a request for the bucket itself.
    pub fn request(&self, method: Method) -> Request<'_> {
        let mut request = self.store.request(method);
        request.headers.extend(self.volume.clone().map(|volume| (HeaderName::from_static(replica::VOLUME), volume)));
        Request { bucket: percent_encode(self.name.as_bytes(), RESERVED).to_string(), ..request }
    }

    /// Starts a request for a key.
    pub fn object(&self, method: Method, key: &[u8]) -> Request<'_> {
        let mut request = self.request(method);
        if self.is_site && !request.method.is_safe() {
            request.headers.insert(replica::OTHER_SITE, HeaderValue::from_static("true"));
        }
        Request { key: percent_encode(key, RESERVED_IN_PATH).to_string(), ..request }
    }
}

impl Request<'_> {
    pub const fn is_anonymous(&self) -> bool {
        self.store.is_anonymous()
    }

    pub fn query(mut self, name: &'static str, value: impl AsRef<[u8]>) -> Self {
        self.query.push((name, value.as_ref().to_vec()));
        self
    }

    /// Like [`Self::query`], but omits an empty value.
    pub fn optional_query(self, name: &'static str, value: impl AsRef<[u8]>) -> Self {
        if value.as_ref().is_empty() { self } else { self.query(name, value) }
    }

    pub fn headers(mut self, headers: HeaderMap) -> Self {
        self.headers.extend(headers);
        self
    }

    /// Adds a header, unless its value is empty.
    pub fn header(mut self, name: &'static str, text: &str) -> Result<Self> {
        if !text.is_empty() {
            self.headers.insert(HeaderName::from_static(name), value(text)?);
        }
        Ok(self)
    }

    /// Sends the request once, without a body.
    pub async fn open(self) -> Result<Response<Chunks>> {
        self.send(Body::Whole(Bytes::new()), &signature::sha256_hex(b"")).await
    }

    /// Sends the request once, with `length` bytes of data.
    pub async fn upload(mut self, length: u64, body: Body) -> Result<Response<Chunks>> {
        self.headers.insert(CONTENT_LENGTH, length.into());
        self.send(body, "UNSIGNED-PAYLOAD").await
    }

    /// Sends the request until it has a final response, and reads that.
    pub async fn fetch(self) -> Result<Response<Bytes>> {
        self.submit("").await
    }

    /// Sends a HEAD, and returns the headers of the key's latest version or delete marker, if it has one.
    pub async fn find_latest(self) -> Result<Option<HeaderMap>> {
        let attempt = || async {
            let response = self.clone().exchange(Body::Whole(Bytes::new()), &signature::sha256_hex(b"")).await?;
            let is_marker = text(response.headers(), "x-amz-delete-marker") == Some("true");
            match response.status().as_u16() {
                404 if !is_marker => Ok(None),
                200 | 404 | 405 => Ok(Some(response.into_parts().0.headers)),
                _ => Err(self.store.refusal(format!("HEAD at {}", self.store.endpoint), response).await),
            }
        };
        self.store.retry(attempt).await
    }

    /// Like [`Self::fetch`], and parses the response.
    pub async fn fetch_document<T: DeserializeOwned>(self) -> Result<T> {
        parse(self.fetch().await?.body())
    }

    /// Like [`Self::fetch`], with a document as the body.
    pub async fn submit(mut self, document: &str) -> Result<Response<Bytes>> {
        let body = Bytes::copy_from_slice(document.as_bytes());
        if matches!(self.method, Method::PUT | Method::POST) {
            self.headers.insert(CONTENT_LENGTH, body.len().into());
            self = self.header("content-md5", &BASE64_STANDARD.encode(ozone_md5::md5(&body)))?;
        }
        let hash = signature::sha256_hex(&body);
        let attempt = || async {
            let (head, chunks) = self.clone().send(Body::Whole(body.clone()), &hash).await?.into_parts();
            let response = self.store.collect(chunks).await?;
            let is_post = self.method == Method::POST;
            // S3 sends the status of a completion before it knows the outcome.
            if is_post && parse::<Failure>(&response).is_ok() {
                let response = Response::from_parts(head, stream::iter([Ok(response)]).boxed());
                return Err(self.store.refusal(format!("POST at {}", self.store.endpoint), response).await);
            }
            Ok(Response::from_parts(head, response))
        };
        self.store.retry(attempt).await
    }

    async fn send(self, body: Body, payload_hash: &str) -> Result<Response<Chunks>> {
        let store = self.store;
        let method = self.method.clone();
        let resource = self.query.iter().find(|(_, value)| value.is_empty()).map(|(name, _)| *name);
        let is_replica_write = self.headers.contains_key(replica::VERSION_ID);
        let response = self.exchange(body, payload_hash).await?;
        if !response.status().is_success() {
            let resource = resource.map(|name| format!(" ?{name}")).unwrap_or_default();
            return Err(store.refusal(format!("{method}{resource} at {}", store.endpoint), response).await);
        }
        if is_replica_write && !response.headers().contains_key(replica::SUPPORTED) {
            return Err(Error::Unsupported);
        }
        Ok(response)
    }

    /// Sends the request once, and returns the response whatever its status.
    async fn exchange(self, body: Body, payload_hash: &str) -> Result<Response<Chunks>> {
        let Self { store, method, bucket, key, query, headers } = self;
        let query = signature::canonical_query(query);
        let mut request = http::Request::new(body);
        *request.method_mut() = method;
        *request.headers_mut() = headers;
        let address = Address { bucket: &bucket, key: &key, query: &query };
        let response = match &store.transport {
            Transport::Local(handler) => {
                *request.uri_mut() = address.uri("", &address.path())?;
                handler(request.into_parts().0).await
            }
            Transport::Network(network) => network.send(store, request, address, payload_hash).await?,
        };
        store.has_responded.store(true, Ordering::Relaxed);
        Ok(response)
    }
}

/// What a request is for. All parts are percent-encoded.
#[derive(Clone, Copy)]
struct Address<'a> {
    bucket: &'a str,
    key: &'a str,
    query: &'a str,
}

impl Address<'_> {
    fn path(self) -> String {
        if self.key.is_empty() { format!("/{}", self.bucket) } else { format!("/{}/{}", self.bucket, self.key) }
    }

    fn uri(self, endpoint: &str, path: &str) -> Result<Uri> {
        let separator = if self.query.is_empty() { "" } else { "?" };
        format!("{endpoint}{path}{separator}{}", self.query).parse().map_err(Error::invalid)
    }
}

impl Network {
    /// Addresses, signs and sends a request.
    async fn send(
        &self,
        store: &Store,
        mut request: http::Request<Body>,
        address: Address<'_>,
        payload_hash: &str,
    ) -> Result<Response<Chunks>> {
        let (host, path) = match self.is_virtual_hosted && !address.bucket.is_empty() {
            true => (format!("{}.{}", address.bucket, self.host), format!("/{}", address.key)),
            false => (self.host.clone(), address.path()),
        };
        // A tunnel takes a missing port for that of HTTPS.
        let lacks_port = self.scheme == "http" && (host.ends_with(']') || !host.contains(':'));
        let endpoint = format!("{}://{host}{}", self.scheme, if lacks_port { ":80" } else { "" });
        *request.uri_mut() = address.uri(&endpoint, &path)?;
        let method = request.method().clone();
        let credentials = self.keys.as_ref().map(|keys| keys.current());
        let headers = request.headers_mut();
        headers.insert(HOST, value(&host)?);
        if self.pays {
            headers.insert("x-amz-request-payer", HeaderValue::from_static("requester"));
        }
        if let Some(Credentials { access_key, secret_key, session_token }) = credentials.as_deref() {
            let signer = Signer { region: &store.region, access_key, secret: secret_key, now_ms: store.now_ms() };
            headers.insert("x-amz-date", value(&signer.date())?);
            headers.insert("x-amz-content-sha256", value(payload_hash)?);
            if let Some(token) = session_token.as_ref().filter(|token| !token.is_empty()) {
                headers.insert("x-amz-security-token", value(token)?);
            }
            // Outside of S3's own API, a signer encodes the path a second time.
            let path = match address.bucket {
                CATALOG => percent_encode(path.as_bytes(), RESERVED_IN_PATH).to_string(),
                _ => path,
            };
            let authorization =
                signer.authorization(&signer.key(), &method, &path, address.query, headers, payload_hash);
            headers.insert(AUTHORIZATION, value(&authorization)?);
        }
        let response = self.pool.send(request).await.map_err(|error| store.connection_error(error))?;
        // Stores differ in their code for expired keys, and a HEAD has none.
        if let Some((keys, used)) = self.keys.as_ref().zip(credentials)
            && matches!(response.status().as_u16(), 400 | 403)
            && keys.replace(&used).await?
        {
            store.has_responded.store(true, Ordering::Relaxed);
            return Err(Error::Renewed);
        }
        Ok(response)
    }
}

/// The error omits the text, which may be a secret.
pub(crate) fn value(text: &str) -> Result<HeaderValue> {
    HeaderValue::from_bytes(text.as_bytes())
        .map_err(|_| Error::invalid("a key, token or ID contains a control character"))
}

pub(crate) fn text<'h>(headers: &'h HeaderMap, name: &str) -> Option<&'h str> {
    headers.get(name)?.to_str().ok()
}

/// The parser's error is omitted, because it may quote an object that a store has sent instead of a document.
pub(crate) fn parse<T: DeserializeOwned>(document: &[u8]) -> Result<T> {
    let name = std::any::type_name::<T>().rsplit("::").next().unwrap_or_default();
    quick_xml::de::from_reader(document)
        .map_err(|_| Error::invalid(format_args!("invalid S3 response: expected {name}")))
}

/// Parses a time of RFC 3339 into milliseconds since the Unix epoch.
pub(crate) fn parse_time(text: &str) -> Result<u64> {
    let ms = ozone_common::time::parse_iso_8601(text);
    ms.ok_or_else(|| Error::invalid(format_args!("invalid S3 response: `{text}` is not a time after 1970")))
}
