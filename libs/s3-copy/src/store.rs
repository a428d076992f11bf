//! Signs, sends and repeats the requests to one S3 store.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use base64::prelude::{BASE64_STANDARD, Engine};
use bytes::{Bytes, BytesMut};
use futures::TryStreamExt;
use futures::future::BoxFuture;
use http::header::{AUTHORIZATION, CONTENT_LENGTH, HOST};
use http::{HeaderMap, HeaderName, HeaderValue, Method, Response, Uri};
use ozone_common::backoff::{Backoff, BackoffPolicy};
use ozone_common::env::Env;
use ozone_http_client::{Body, Chunks, Pool, TlsConfig};
use ozone_s3::replica;
use ozone_s3::signature::{self, RESERVED, RESERVED_IN_PATH, Signer};
use percent_encoding::percent_encode;
use serde::Deserialize;
use serde::de::DeserializeOwned;
use tokio::time::Instant;

use crate::error::{Error, Result};

/// LIMIT: time without progress after which a request fails.
const STALL_TIMEOUT: Duration = Duration::from_secs(120);
/// LIMIT: time after its first failure for which a request is repeated.
const RETRY_TIME: Duration = Duration::from_secs(60);
/// LIMIT: bytes in a response that is read into memory. A page of 1,000 encoded keys takes up to 4 MiB.
const DOCUMENT_MAX: usize = 16 << 20;

/// The keys that sign requests. They contain a secret, so they do not implement `Debug`.
pub struct Credentials {
    /// The access key's ID.
    pub access_key: String,
    /// The access key's secret.
    pub secret_key: String,
    /// The token of a temporary key.
    pub session_token: Option<String>,
}

/// Responds to a request without a body, in this process.
pub type Handler = Box<dyn Fn(http::request::Parts) -> BoxFuture<'static, Response<Chunks>> + Send + Sync>;

enum Transport {
    Network { pool: Box<Pool>, host: HeaderValue, credentials: Credentials },
    Local(Handler),
}

/// An S3 store, whose buckets are addressed by path.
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
}

/// A bucket in a store.
pub(crate) struct Bucket {
    pub store: Arc<Store>,
    pub name: String,
    /// Whether writes are marked as those of site replication.
    pub is_site: bool,
}

/// A request without its body.
#[derive(Clone)]
pub(crate) struct Request<'a> {
    store: &'a Store,
    method: Method,
    path: String,
    query: Vec<(&'static str, Vec<u8>)>,
    headers: HeaderMap,
}

impl Store {
    /// Creates the client of a store, without connecting to it.
    ///
    /// # Errors
    /// Fails unless `endpoint` is `http://HOST` or `https://HOST`, with an optional port.
    pub fn new(endpoint: &str, region: &str, credentials: Credentials, tls: &TlsConfig, env: Env) -> Result<Self> {
        // The error omits the URL, which may contain a password.
        let invalid = || Error::invalid("expected http://HOST or https://HOST, with an optional port and no user");
        let uri: Uri = endpoint.parse().map_err(|_| invalid())?;
        let (Some(scheme @ ("http" | "https")), Some(host), "/", None) =
            (uri.scheme_str(), uri.authority(), uri.path(), uri.query())
        else {
            return Err(invalid());
        };
        if host.as_str().contains('@') || host.port().is_none() && host.as_str() != host.host() {
            return Err(invalid());
        }
        let pool = Box::new(Pool::new(tls, STALL_TIMEOUT));
        let transport = Transport::Network { pool, host: value(host.as_str())?, credentials };
        Ok(Self::with(format!("{scheme}://{host}"), region, transport, env))
    }

    /// Creates the client with which a gateway reads from itself. The gateway already repeats its calls.
    pub fn local(handler: Handler, env: Env) -> Self {
        Self { retry_time: Duration::ZERO, ..Self::with("this site".to_owned(), "", Transport::Local(handler), env) }
    }

    fn with(endpoint: String, region: &str, transport: Transport, env: Env) -> Self {
        let (region, has_responded) = (region.to_owned(), AtomicBool::new(false));
        Self {
            endpoint,
            retry_time: RETRY_TIME,
            region,
            transport,
            env,
            has_responded,
            encrypts: AtomicBool::new(false),
        }
    }

    pub(crate) fn now_ms(&self) -> u64 {
        self.env.clock.now_ms()
    }

    /// Starts a request for the store itself.
    pub(crate) fn request(&self, method: Method) -> Request<'_> {
        Request { store: self, method, path: "/".to_owned(), query: Vec::new(), headers: HeaderMap::new() }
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
        let (mut backoff, mut first_failure) = (Backoff::new(policy), None);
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
        #[derive(Deserialize)]
        #[serde(rename_all = "PascalCase")]
        struct Document {
            code: String,
            #[serde(default)]
            message: String,
        }
        let (head, body) = response.into_parts();
        // A HEAD has no document, and a proxy sends its own.
        let Document { code, mut message } =
            self.collect(body).await.and_then(|body| parse(&body)).unwrap_or(Document {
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
        Self { store: store.clone(), name: name.to_owned(), is_site: false }
    }

    /// Starts a request for the bucket itself.
    pub fn request(&self, method: Method) -> Request<'_> {
        Request { path: format!("/{}", percent_encode(self.name.as_bytes(), RESERVED)), ..self.store.request(method) }
    }

    /// Starts a request for a key.
    pub fn object(&self, method: Method, key: &[u8]) -> Request<'_> {
        let mut request = self.request(method);
        if self.is_site && !request.method.is_safe() {
            request.headers.insert(replica::OTHER_SITE, HeaderValue::from_static("true"));
        }
        Request { path: format!("{}/{}", request.path, percent_encode(key, RESERVED_IN_PATH)), ..request }
    }
}

impl Request<'_> {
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
            Ok(Response::from_parts(head, self.store.collect(chunks).await?))
        };
        self.store.retry(attempt).await
    }

    async fn send(self, body: Body, payload_hash: &str) -> Result<Response<Chunks>> {
        let Self { store, method, path, query, mut headers } = self;
        let resource = query.iter().find(|(_, value)| value.is_empty()).map(|(name, _)| *name);
        let (query, is_replica_write) = (signature::canonical_query(query), headers.contains_key(replica::VERSION_ID));
        let build = |endpoint: &str, headers| {
            let uri = format!("{endpoint}{path}{}{query}", if query.is_empty() { "" } else { "?" });
            let mut request = http::Request::builder().method(&method).uri(uri).body(body).map_err(Error::invalid)?;
            *request.headers_mut() = headers;
            Ok::<_, Error>(request)
        };
        let response = match &store.transport {
            Transport::Local(handler) => handler(build("", headers)?.into_parts().0).await,
            Transport::Network { pool, host, credentials: Credentials { access_key, secret_key, session_token } } => {
                let signer = Signer { region: &store.region, access_key, secret: secret_key, now_ms: store.now_ms() };
                headers.insert(HOST, host.clone());
                headers.insert("x-amz-date", value(&signer.date())?);
                headers.insert("x-amz-content-sha256", value(payload_hash)?);
                if let Some(token) = session_token.as_ref().filter(|token| !token.is_empty()) {
                    headers.insert("x-amz-security-token", value(token)?);
                }
                let authorization = signer.authorization(&method, &path, &query, &headers, payload_hash);
                headers.insert(AUTHORIZATION, value(&authorization)?);
                pool.send(build(&store.endpoint, headers)?).await.map_err(|error| store.connection_error(error))?
            }
        };
        store.has_responded.store(true, Ordering::Relaxed);
        if !response.status().is_success() {
            let resource = resource.map(|name| format!(" ?{name}")).unwrap_or_default();
            return Err(store.refusal(format!("{method}{resource} at {}", store.endpoint), response).await);
        }
        if is_replica_write && !response.headers().contains_key(replica::SUPPORTED) {
            return Err(Error::Unsupported);
        }
        Ok(response)
    }
}

/// The error omits the text, which may be a secret.
pub(crate) fn value(text: &str) -> Result<HeaderValue> {
    HeaderValue::from_str(text).map_err(|_| Error::invalid("a key, token or ID contains a control character"))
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
    let ms = chrono::DateTime::parse_from_rfc3339(text).ok().and_then(|time| time.timestamp_millis().try_into().ok());
    ms.ok_or_else(|| Error::invalid(format_args!("invalid S3 response: `{text}` is not a time after 1970")))
}
