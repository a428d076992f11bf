//! `ozone freon s3kg`: sends a configurable mix of signed S3 requests over HTTP.
//!
//! Keys are numbered. Keys below [`Options::keys`] must already exist, and PUT creates new keys from that number on.
//! GET and HEAD choose existing keys at random, and DELETE removes existing keys in order from the first. If a mix
//! contains both reads and deletes, deletes use the lower half of the keys and reads use the upper half, so that no
//! read requests a deleted key.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use anyhow::{Context, Result, bail};
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use bytes::Bytes;
use clap::Args;
use hyper::{Method, StatusCode};
use ozone_common::config::ByteSize;
use ozone_common::limits::{DELETE_KEYS_MAX, LIST_LIMIT_MAX};
use quick_xml::escape::{partial_escape, unescape};
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use ring::digest;

use crate::content::KeyContents;
use crate::driver::{CompletedOperation, LoadOptions, StepOutcome, Worker, run_workers};
use crate::s3::{Connection, Credentials, Endpoint, Request};
use crate::{KeySpace, Naming, Report};

/// Options that select the gateway, the credentials and the requests to send.
#[derive(Args, Clone, Debug)]
pub struct Options {
    /// Send requests to the S3 gateway at this URL
    #[arg(short, long, env = "OZONE_S3_ENDPOINT", default_value = "http://127.0.0.1:9878", value_name = "URL")]
    pub endpoint: String,
    /// Use this bucket, and create it if it does not exist
    #[arg(short, long, default_value = "freon")]
    pub bucket: String,
    /// Send this request type (put, get, head, delete, delete-many or list), or a weighted mix such as
    /// `get=45,head=30,put=25`
    #[arg(short, long, default_value = "put", value_name = "MIX", value_parser = Mix::parse)]
    pub mix: Mix,
    /// Assume that this many keys with the prefix already exist, numbered from 0
    #[arg(short, long, default_value_t = 0, value_name = "COUNT")]
    pub keys: u64,
    /// Validate the content of every GET response, not only its length
    #[arg(long)]
    pub validate: bool,
    /// Do not include the hash of the request body in the signature
    #[arg(long)]
    pub unsigned_payload: bool,
    /// Sign requests with this access key
    #[arg(long, env = "AWS_ACCESS_KEY_ID", value_name = "KEY")]
    pub access_key: String,
    /// Sign requests with this secret key
    #[arg(long, env = "AWS_SECRET_ACCESS_KEY", hide_env_values = true, value_name = "KEY")]
    pub secret_key: String,
    /// Sign requests for this region
    #[arg(long, env = "AWS_REGION", default_value = "us-east-1")]
    pub region: String,
}

/// A type of S3 request.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum RequestKind {
    Put,
    Get,
    Head,
    Delete,
    DeleteMany,
    List,
}

/// The name in `--mix`, the name in reports, and the variant of each request type.
const REQUEST_KINDS: [(&str, &str, RequestKind); 6] = [
    ("put", "PUT", RequestKind::Put),
    ("get", "GET", RequestKind::Get),
    ("head", "HEAD", RequestKind::Head),
    ("delete", "DELETE", RequestKind::Delete),
    ("delete-many", "DELETE-MANY", RequestKind::DeleteMany),
    ("list", "LIST", RequestKind::List),
];

impl RequestKind {
    fn name(self) -> &'static str {
        REQUEST_KINDS.iter().find(|(_, _, kind)| *kind == self).map_or("", |(_, name, _)| name)
    }
    fn is_read(self) -> bool {
        matches!(self, Self::Get | Self::Head)
    }
    fn is_delete(self) -> bool {
        matches!(self, Self::Delete | Self::DeleteMany)
    }
}

/// A weighted mix of request types.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Mix(Vec<(RequestKind, u32)>);

impl Mix {
    /// Parses a mix such as `put` or `get=45,head=30,put=25`.
    ///
    /// # Errors
    /// Fails if a request type is unknown, a weight is not an integer from 0 to 1,000,000, or all weights are 0.
    pub fn parse(text: &str) -> Result<Self> {
        let mut weights = Vec::new();
        for word in text.split(',') {
            let (name, weight) = word.split_once('=').unwrap_or((word, "1"));
            let entry = REQUEST_KINDS.iter().find(|(entry, _, _)| *entry == name.trim());
            let (_, _, kind) = entry.with_context(|| {
                format!(
                    "unknown request type `{name}`; expected one of: {}",
                    REQUEST_KINDS.map(|(known, _, _)| known).join(", ")
                )
            })?;
            let weight: u32 = weight
                .trim()
                .parse()
                .ok()
                .filter(|weight| *weight <= 1_000_000)
                .with_context(|| format!("invalid weight in `{word}`: expected an integer from 0 to 1000000"))?;
            weights.push((*kind, weight));
        }
        if weights.iter().all(|(_, weight)| *weight == 0) {
            bail!("invalid mix `{text}`: at least one weight must be greater than 0");
        }
        Ok(Self(weights))
    }

    fn any(&self, predicate: impl Fn(RequestKind) -> bool) -> bool {
        self.0.iter().any(|(kind, weight)| *weight > 0 && predicate(*kind))
    }

    fn sample(&self, rng: &mut StdRng) -> RequestKind {
        let total: u32 = self.0.iter().map(|(_, weight)| weight).sum();
        let mut remaining = rng.random_range(0..total);
        for (kind, weight) in &self.0 {
            match remaining.checked_sub(*weight) {
                Some(rest) => remaining = rest,
                None => return *kind,
            }
        }
        unreachable!("the random number is less than the sum of the weights")
    }
}

/// The state that all workers share.
struct SharedState {
    options: Options,
    keys: KeySpace,
    contents: KeyContents,
    naming: Naming,
    /// The number of parts of each key, if PUT uses multipart uploads.
    parts: Option<u16>,
    /// Number of the next key to write.
    next_put: AtomicU64,
    /// Number of the next key to delete.
    next_delete: AtomicU64,
    /// Exclusive upper bound of the key numbers to delete.
    delete_end: u64,
    /// Reads choose a random key number in `read_start..options.keys`.
    read_start: u64,
}

impl SharedState {
    fn name(&self, n: u64) -> Bytes {
        self.naming.name(&self.keys.prefix, n).into()
    }
}

struct S3Worker {
    shared: Arc<SharedState>,
    connection: Connection,
    rng: StdRng,
    /// Continuation token for this worker's next list request.
    continuation_token: Option<String>,
}

/// Creates the bucket if it does not exist, and then runs the load.
///
/// # Errors
/// Fails if the options are inconsistent, the bucket cannot be created, or a monitored process has exited. Failed
/// requests are counted in the report instead.
pub async fn run(
    load: &LoadOptions,
    keys: &KeySpace,
    options: &Options,
    progress: impl Fn(u64) + Send + Sync + 'static,
) -> Result<Report> {
    run_with(load, keys, options, Naming::Padded, None, progress).await
}

/// Like [`run`], with a choice of names. With `parts`, a key is a multipart upload whose parts have `keys.size` bytes.
///
/// # Errors
/// The same as [`run`].
pub async fn run_with(
    load: &LoadOptions,
    keys: &KeySpace,
    options: &Options,
    naming: Naming,
    parts: Option<u16>,
    progress: impl Fn(u64) + Send + Sync + 'static,
) -> Result<Report> {
    let size = keys.size.get().checked_mul(parts.unwrap_or(1).into()).context("--size is too large for --parts")?;
    let keys = &KeySpace { size: ByteSize(size), ..keys.clone() };
    let mix = &options.mix;
    if options.keys == 0 && mix.any(|kind| kind.is_read() || kind.is_delete()) {
        bail!("a mix with reads or deletes requires --keys, the number of existing keys with the prefix");
    }
    let deletable_keys = if mix.any(RequestKind::is_read) { options.keys / 2 } else { options.keys };
    let delete_end = if mix.any(RequestKind::is_delete) { deletable_keys } else { 0 };
    let endpoint = Endpoint::parse(&options.endpoint)?;
    let credentials = Credentials {
        access_key: options.access_key.clone(),
        secret_key: options.secret_key.clone(),
        region: options.region.clone(),
        sign_payload: !options.unsigned_payload,
    };
    let shared = Arc::new(SharedState {
        options: options.clone(),
        keys: keys.clone(),
        contents: keys.contents(),
        naming,
        parts,
        next_put: AtomicU64::new(options.keys),
        next_delete: AtomicU64::new(0),
        delete_end,
        read_start: delete_end,
    });
    let accepted = [StatusCode::OK, StatusCode::CONFLICT];
    create_bucket(&mut Connection::new(&endpoint, &credentials), &options.bucket, &accepted).await?;
    let workers = (0..u64::from(load.threads)).map(|worker| S3Worker {
        shared: shared.clone(),
        connection: Connection::new(&endpoint, &credentials),
        rng: StdRng::seed_from_u64(keys.seed.wrapping_mul(1_000_003).wrapping_add(worker)),
        continuation_token: None,
    });
    let measured = run_workers(load, workers, progress).await?;
    Ok(Report::new("s3kg", load, keys.size.get(), &measured))
}

/// Sends CreateBucket, and fails unless the response has an `accepted` status.
pub(crate) async fn create_bucket(connection: &mut Connection, bucket: &str, accepted: &[StatusCode]) -> Result<()> {
    let request =
        Request { method: Method::PUT, bucket, key: b"", query: &[], headers: &[], body: std::iter::empty().collect() };
    let response = connection.send(request, accepted).await;
    response.with_context(|| format!("failed to create bucket {bucket}"))?.drain().await
}

impl S3Worker {
    fn new_request<'a>(&self, method: Method, bucket: &'a str, key: &'a [u8]) -> Request<'a> {
        Request { method, bucket, key, query: &[], headers: &[], body: std::iter::empty().collect() }
    }

    /// Sends one request of type `kind`. Returns `None` if no keys are left to delete.
    async fn execute(&mut self, kind: RequestKind) -> Result<Option<CompletedOperation>> {
        let shared = self.shared.clone();
        let bucket = shared.options.bucket.as_str();
        let size = shared.keys.size.get();
        let completed = |items, bytes| Ok(Some(CompletedOperation { operation: kind.name(), items, bytes }));
        match kind {
            RequestKind::Put => {
                let key = shared.name(shared.next_put.fetch_add(1, Ordering::Relaxed));
                if let Some(parts) = shared.parts {
                    self.upload_parts(&key, parts.into()).await?;
                    return completed(1, size);
                }
                let body = shared.contents.slices(&key, size).collect();
                let request = Request { body, ..self.new_request(Method::PUT, bucket, &key) };
                self.connection.send(request, &[StatusCode::OK]).await?.drain().await?;
                completed(1, size)
            }
            RequestKind::Get => {
                let key = self.random_key();
                self.get(&key).await?;
                completed(1, size)
            }
            RequestKind::Head => {
                let key = self.random_key();
                let request = self.new_request(Method::HEAD, bucket, &key);
                let response = self.connection.send(request, &[StatusCode::OK]).await?;
                if response.length != Some(size) {
                    bail!(
                        "size mismatch in key {}: expected {size} bytes, found {:?}",
                        String::from_utf8_lossy(&key),
                        response.length
                    );
                }
                response.drain().await?;
                completed(1, 0)
            }
            RequestKind::Delete => {
                let n = shared.next_delete.fetch_add(1, Ordering::Relaxed);
                if n >= shared.delete_end {
                    return Ok(None);
                }
                let key = shared.name(n);
                let request = self.new_request(Method::DELETE, bucket, &key);
                self.connection.send(request, &[StatusCode::NO_CONTENT]).await?.drain().await?;
                completed(1, 0)
            }
            RequestKind::DeleteMany => {
                let first = shared.next_delete.fetch_add(DELETE_KEYS_MAX as u64, Ordering::Relaxed);
                let end = (first + DELETE_KEYS_MAX as u64).min(shared.delete_end);
                if first >= end {
                    return Ok(None);
                }
                self.delete_many(first..end).await?;
                completed(end - first, 0)
            }
            RequestKind::List => completed(self.list().await?, 0),
        }
    }

    async fn upload_parts(&mut self, key: &[u8], parts: u64) -> Result<()> {
        let shared = self.shared.clone();
        let bucket = shared.options.bucket.as_str();
        let request = Request { query: &[("uploads", "")], ..self.new_request(Method::POST, bucket, key) };
        let created = self.connection.send(request, &[StatusCode::OK]).await?.read_to_end().await?;
        let id = xml_element(&String::from_utf8_lossy(&created), "UploadId")?;
        let id = id.context("the response to CreateMultipartUpload has no upload ID")?;
        let mut list = "<CompleteMultipartUpload>".to_owned();
        for index in 0..parts {
            let number = (index + 1).to_string();
            let size = shared.keys.size.get() / parts;
            let request = Request {
                query: &[("partNumber", &number), ("uploadId", &id)],
                body: shared.contents.slices_at(key, index * size, size).collect(),
                ..self.new_request(Method::PUT, bucket, key)
            };
            let response = self.connection.send(request, &[StatusCode::OK]).await?;
            let etag = response.etag.as_ref().context("the response to UploadPart has no ETag")?.to_str()?;
            list += &format!("<Part><PartNumber>{number}</PartNumber><ETag>{}</ETag></Part>", partial_escape(etag));
            response.drain().await?;
        }
        let request = Request {
            query: &[("uploadId", &id)],
            body: std::iter::once(Bytes::from(list + "</CompleteMultipartUpload>")).collect(),
            ..self.new_request(Method::POST, bucket, key)
        };
        let response = self.connection.send(request, &[StatusCode::OK]).await?.read_to_end().await?;
        if contains(&response, b"<Error>") {
            bail!("CompleteMultipartUpload failed: {:.1000}", String::from_utf8_lossy(&response));
        }
        Ok(())
    }

    fn random_key(&mut self) -> Bytes {
        let n = self.rng.random_range(self.shared.read_start..self.shared.options.keys);
        self.shared.name(n)
    }

    async fn get(&mut self, key: &[u8]) -> Result<()> {
        let shared = self.shared.clone();
        let request = self.new_request(Method::GET, &shared.options.bucket, key);
        let mut response = self.connection.send(request, &[StatusCode::OK]).await?;
        let mut offset = 0;
        let mut content_matches = true;
        // Read the entire body even after a mismatch, so that the connection can be reused.
        while let Some(bytes) = response.next().await? {
            content_matches &= !shared.options.validate || shared.contents.matches(key, offset, &bytes);
            offset += bytes.len() as u64;
        }
        let size = shared.keys.size.get();
        if offset != size {
            bail!("size mismatch in key {}: expected {size} bytes, received {offset}", String::from_utf8_lossy(key));
        }
        if !content_matches {
            bail!("content mismatch in key {}", String::from_utf8_lossy(key));
        }
        Ok(())
    }

    async fn delete_many(&mut self, numbers: std::ops::Range<u64>) -> Result<()> {
        let shared = self.shared.clone();
        let mut body = r#"<Delete xmlns="http://s3.amazonaws.com/doc/2006-03-01/"><Quiet>true</Quiet>"#.to_owned();
        for n in numbers {
            let name = shared.name(n);
            body.push_str("<Object><Key>");
            body.push_str(&partial_escape(String::from_utf8_lossy(&name)));
            body.push_str("</Key></Object>");
        }
        body.push_str("</Delete>");
        let checksum = STANDARD.encode(digest::digest(&digest::SHA256, body.as_bytes()));
        let request = Request {
            query: &[("delete", "")],
            headers: &[("content-type", "application/xml"), ("x-amz-checksum-sha256", &checksum)],
            body: std::iter::once(Bytes::from(body)).collect(),
            ..self.new_request(Method::POST, &shared.options.bucket, b"")
        };
        let response = self.connection.send(request, &[StatusCode::OK]).await?.read_to_end().await?;
        if contains(&response, b"<Error>") {
            bail!(
                "DeleteObjects failed for some keys: {}",
                String::from_utf8_lossy(&response[..response.len().min(1000)])
            );
        }
        Ok(())
    }

    /// Lists the next page and returns the number of keys in it. Restarts from the first page after the last one.
    async fn list(&mut self) -> Result<u64> {
        let shared = self.shared.clone();
        let max_keys = LIST_LIMIT_MAX.to_string();
        let token = self.continuation_token.take();
        let prefix = format!("{}/", shared.keys.prefix);
        let mut query = vec![("list-type", "2"), ("max-keys", &max_keys), ("prefix", &prefix)];
        if let Some(token) = &token {
            query.insert(0, ("continuation-token", token));
        }
        let request = Request { query: &query, ..self.new_request(Method::GET, &shared.options.bucket, b"") };
        let page = self.connection.send(request, &[StatusCode::OK]).await?.read_to_end().await?;
        let text = std::str::from_utf8(&page).context("the list response is not valid UTF-8")?;
        self.continuation_token = xml_element(text, "NextContinuationToken")?;
        if self.continuation_token.is_none() && xml_element(text, "IsTruncated")?.as_deref() == Some("true") {
            bail!("the list response is truncated but has no continuation token");
        }
        Ok(text.matches("<Key>").count() as u64)
    }
}

impl Worker for S3Worker {
    async fn step(&mut self, _: u64) -> StepOutcome {
        let kind = self.shared.options.mix.sample(&mut self.rng);
        match self.execute(kind).await {
            Ok(Some(completed)) => StepOutcome::Completed(completed),
            Ok(None) => StepOutcome::NoMoreWork,
            Err(error) => StepOutcome::Failed(kind.name(), error),
        }
    }
}

/// Returns the unescaped text of the first XML element called `name`. A substring search is sufficient because the
/// response format is known.
fn xml_element(text: &str, name: &str) -> Result<Option<String>> {
    let element = text.split_once(&format!("<{name}>")).and_then(|(_, rest)| rest.split_once(&format!("</{name}>")));
    let unescaped = element.map(|(text, _)| unescape(text)).transpose();
    Ok(unescaped.with_context(|| format!("invalid {name} in the response"))?.map(String::from))
}

fn contains(text: &[u8], part: &[u8]) -> bool {
    text.windows(part.len()).any(|window| window == part)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parses_and_samples_mixes() {
        assert_eq!(Mix::parse("put").unwrap(), Mix(vec![(RequestKind::Put, 1)]));
        let mix = Mix::parse("get=45, head=30,delete-many=0,put=25").unwrap();
        assert!(mix.any(RequestKind::is_read) && !mix.any(RequestKind::is_delete));
        let mut rng = StdRng::seed_from_u64(1);
        let mut counts = [0; 3];
        for _ in 0..10_000 {
            match mix.sample(&mut rng) {
                RequestKind::Get => counts[0] += 1,
                RequestKind::Head => counts[1] += 1,
                RequestKind::Put => counts[2] += 1,
                other => panic!("sampled {other:?}, which has no weight"),
            }
        }
        assert!(counts[0] > 4200 && counts[1] > 2700 && counts[2] > 2200, "{counts:?}");
        for (invalid, expected) in [
            ("post", "unknown request type"),
            ("put=x", "invalid weight"),
            ("put=0", "greater than 0"),
            ("", "unknown request type"),
        ] {
            let error = format!("{:#}", Mix::parse(invalid).unwrap_err());
            assert!(error.contains(expected), "{invalid}: {error}");
        }
    }

    #[test]
    fn extracts_and_unescapes_xml_text() {
        let text = "<R><IsTruncated>true</IsTruncated><NextContinuationToken>a&amp;lt;b</NextContinuationToken></R>";
        assert_eq!(xml_element(text, "IsTruncated").unwrap().as_deref(), Some("true"));
        assert_eq!(xml_element(text, "NextContinuationToken").unwrap().as_deref(), Some("a&lt;b"));
        assert_eq!(xml_element(text, "Key").unwrap(), None);
        assert!(xml_element("<Key>a&b</Key>", "Key").is_err());
        assert!(contains(b"xx<Error>", b"<Error>") && !contains(b"", b"<Error>"));
    }
}
