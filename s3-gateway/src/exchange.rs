//! Handles one request and its response: authentication, routing, the operation, logging and the common response
//! headers.

use std::net::IpAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use http::header::{self, HeaderMap, HeaderName, HeaderValue};
use http::request::Parts;
use http::{Method, Uri, Version};
use hyper::body::Incoming;
use ozone_client::proto::site::PAIR_USER;
use ozone_common::env::Rng;
use ozone_common::name::{BucketName, S3_VOLUME};
use ozone_common::telemetry::{Outcome, Paths, Span};
use ozone_rpc::connections::ConnectionHandle;
use ozone_rpc::login_throttle::Client;

use crate::access::Extras;
use crate::access_log::{LogEntry, LoggedHeaders, redacted_uri};
use crate::audit;
use crate::auth::{AuthMethod, Claim, ClaimedKey, RequestHead, VerifiedIdentity};
use crate::body::{Algorithm, Body, BodyClaims, NetworkBody, is_checksum_of_empty_body};
use crate::connection::Peer;
use crate::error::{S3Code, S3Error, S3Result};
use crate::gateway::Gateway;
use crate::minio::health::Check;
use crate::op::{self, Admission, Backend, CrossOrigin, Request};
use crate::proxy::{AddressRange, Forwarded, read_forwarded};
use crate::response::{Payload, Response};
use crate::route::{self, Op, Query, Target};
use crate::{catalog, minio, sts};

static REQUEST_ID: HeaderName = HeaderName::from_static("x-amz-request-id");
static ID_2: HeaderName = HeaderName::from_static("x-amz-id-2");
static COPY_SOURCE: HeaderName = HeaderName::from_static("x-amz-copy-source");
const XML: HeaderValue = HeaderValue::from_static("application/xml");
const CLOSE: HeaderValue = HeaderValue::from_static("close");
const SERVER: HeaderValue = HeaderValue::from_static("Ozone");
// LIMIT: maximum total size of all header names and values, in bytes.
pub(crate) const HEADERS_MAX: usize = 32 << 10;

/// Generates request IDs. They are unique within the cluster with high probability, because each gateway starts at a
/// random 64-bit number.
pub(crate) struct RequestIds {
    next: AtomicU64,
    /// A random ID of this gateway process, returned in `x-amz-id-2`.
    gateway_id: HeaderValue,
}

impl RequestIds {
    /// Creates a generator that starts at a random number.
    pub fn new(rng: &dyn Rng) -> Self {
        let gateway_id = format!("{:016x}{:016x}", rng.next_u64(), rng.next_u64());
        let gateway_id = HeaderValue::from_str(&gateway_id).expect("hex digits are a valid header value");
        Self { next: AtomicU64::new(rng.next_u64()), gateway_id }
    }

    /// Returns the value of `x-amz-id-2`.
    pub fn gateway_id(&self) -> &str {
        self.gateway_id.to_str().unwrap_or_default()
    }

    fn next(&self) -> Arc<str> {
        // An odd step visits every number before it repeats one. A large step makes consecutive IDs look different.
        let number = self.next.fetch_add(0x9e37_79b9_7f4a_7c15, Ordering::Relaxed);
        format!("{number:016X}").into()
    }
}

/// Information that is collected while a request is processed, for the audit log, access log, metrics and CORS headers.
#[derive(Default)]
struct RequestInfo {
    op: Option<Op>,
    identity: Option<VerifiedIdentity>,
    claim: Claim,
    /// The version ID that the request names, or empty.
    version: String,
    /// The CORS headers, if this is a cross-origin request.
    cross_origin: Option<CrossOrigin>,
    /// The bucket that the request targets.
    bucket: Option<BucketName>,
    /// The source of a copy, as `BUCKET/KEY`.
    copy_source: Option<Vec<u8>>,
    /// Whether the bucket is named in the host instead of the path.
    is_virtual_hosted: bool,
    /// Whether the request is for the Security Token Service (STS).
    is_sts: bool,
}

impl RequestInfo {
    /// Returns the volume of the request's bucket. A request without a known credential targets the default S3 volume.
    fn volume(&self) -> &str {
        let verified = self.identity.as_ref().map(|identity| &*identity.account().volume);
        self.claim.volume.as_deref().or(verified).unwrap_or(S3_VOLUME)
    }

    /// Returns the key in the request's path, which is still percent-encoded. It is empty for a bucket.
    fn encoded_key<'a>(&self, uri: &'a Uri) -> &'a str {
        let path = uri.path().strip_prefix('/').unwrap_or_default();
        if self.is_virtual_hosted { path } else { path.split_once('/').map_or("", |(_, key)| key) }
    }

    /// Returns the request's target as the OM's records name it, or the URL's path if it has no valid bucket.
    fn resource(&self, uri: &Uri) -> String {
        let Some(bucket) = &self.bucket else { return uri.path().to_owned() };
        let key = audit::decode_url_path(self.encoded_key(uri));
        let slash = if key.is_empty() { "" } else { "/" };
        format!("/{}/{bucket}{slash}{key}", self.volume())
    }
}

/// Handles one request and returns its response. Errors are converted to error responses.
pub(crate) async fn handle_request<B: Backend>(
    gateway: Arc<Gateway<B>>,
    request: http::Request<Incoming>,
    peer: Peer,
    connection: ConnectionHandle,
) -> http::Response<Payload> {
    let started = gateway.shared.env.clock.boot();
    let (mut parts, incoming) = request.into_parts();
    let forwarded = identify_client(&gateway.shared.config.trusted_proxies, &mut parts, peer);
    // A probe needs no permit, because a busy gateway is healthy. Its 503 must not count as a failed request.
    if let Some(check) = Check::of(&parts, &gateway.shared.config).filter(|_| forwarded.is_ok())
        && let Some(response) = Box::pin(check.respond(&gateway)).await
    {
        return into_http(response);
    }
    let mut span = Span::root("s3g", || parts.headers.get("traceparent").map(HeaderValue::as_bytes));
    let id = span.request_id().unwrap_or_else(|| gateway.shared.request_ids.next());
    let peer = forwarded.as_ref().map_or(peer, |forwarded| forwarded.peer);
    let uri = parts.uri.clone();
    let is_head = parts.method == Method::HEAD;
    let expects_continue = parts.headers.contains_key(header::EXPECT);
    let method = parts.method.clone();
    let version = parts.version;
    let logged_headers = LoggedHeaders::from_headers(&parts.headers);
    let cross_origin = CrossOrigin::from_request(&parts.method, &parts.headers);
    let mut info = RequestInfo { cross_origin, ..RequestInfo::default() };
    let outcome = serve(&gateway, parts, incoming, forwarded, &connection, &id, &mut info).await;
    let outcome = outcome.map_err(|error| minio::explain(error, uri.path(), info.is_virtual_hosted));
    audit_request(&gateway, &info, &uri, &id, peer.client, &outcome);
    let error_code = outcome.as_ref().err().map(|error| error.code.name());
    let mut response = outcome.unwrap_or_else(|error| match info.is_sts {
        false => {
            let host_id = String::from_utf8_lossy(gateway.shared.request_ids.gateway_id.as_bytes());
            error_response(error.detail("HostId", host_id), uri.path(), &id, is_head)
        }
        true => {
            Response { body: Payload::Full(sts::error_document(&error, &id)), ..error_response(error, "", &id, true) }
        }
    });
    // A full port must not cut off the download of a public object or page, which needs no signature.
    let is_download = method == Method::GET && info.bucket.is_some() && info.op.is_none_or(|op| op == Op::GetObject);
    if is_download && response.status.is_success() {
        connection.set_authenticated();
    }
    if error_code.is_some() && expects_continue {
        // The client may or may not still send the body, so the next request could be mistaken for it (RFC 9110
        // §10.1.1).
        response.headers.insert(header::CONNECTION, CLOSE);
    }
    let volume = info.volume();
    if let (Some(cors_request), Some(bucket)) = (&info.cross_origin, &info.bucket) {
        gateway.buckets.add_cors_headers(&id, cors_request, (volume, bucket), &mut response.headers).await;
    }
    if let Some(bucket) = &info.bucket {
        // The header would tell a client without a valid signature that a tenant has this bucket.
        if volume == S3_VOLUME || info.claim.volume.is_none() {
            gateway.buckets.add_vary_header((volume, bucket), &mut response.headers);
        }
        gateway.buckets.add_region_header(info.op, error_code, &mut response.headers);
    }
    let elapsed = gateway.shared.env.clock.boot().saturating_sub(started);
    gateway.metrics.record(info.op, response.status, elapsed.as_secs_f64());
    span.set_operation(info.op.map_or("S3", Op::name));
    span.finish(error_code);
    if let Some(name) = &info.bucket
        && let Some(bucket) = gateway.shared.bucket_cache.peek(volume, name.as_str())
        && let Some(destination) = &bucket.settings.logging
        // The log's bucket is a replica too, and gets the primary's log.
        && !(bucket.site.is_some_and(|role| role.is_replica) && bucket.site_writer == PAIR_USER)
    {
        let key = info.encoded_key(&uri);
        // The destination is in the volume of a link's source. In the link's volume, its name may be the bucket of a
        // user who never enabled logging.
        let entry = LogEntry {
            volume: bucket.source.as_ref().map_or(volume, |source| &source.volume),
            bucket: &bucket.name,
            owner: &bucket.owner,
            author: bucket.log_author.as_ref(),
            time_ms: gateway.shared.env.clock.now_ms(),
            client: peer.client,
            user: info.identity.as_ref().map_or("", |identity| identity.user()),
            auth_method: info.identity.as_ref().map_or(AuthMethod::Anonymous, VerifiedIdentity::auth_method),
            request_id: &id,
            operation: info.op.map_or("-", Op::name),
            key,
            request_line: &format!("{method} {} {version:?}", redacted_uri(&uri)).replace('"', "%22"),
            status: response.status.as_u16(),
            error: error_code.unwrap_or_default(),
            bytes_sent: response.body.length(),
            duration_ms: elapsed.as_millis() as u64,
            headers: &logged_headers,
        };
        gateway.logs.access_log.record(&entry, destination);
    }
    let id = HeaderValue::from_str(&id).expect("hex digits are a valid header value");
    response.headers.insert(&REQUEST_ID, id);
    response.headers.insert(&ID_2, gateway.shared.request_ids.gateway_id.clone());
    into_http(response)
}

fn into_http(mut response: Response) -> http::Response<Payload> {
    response.headers.insert(header::SERVER, SERVER);
    let mut http_response = http::Response::new(response.body);
    *http_response.status_mut() = response.status;
    *http_response.headers_mut() = response.headers;
    http_response
}

/// Authenticates and routes a request, then runs its operation. Fills in `info` as each stage completes.
async fn serve<B: Backend>(
    gateway: &Arc<Gateway<B>>,
    parts: Parts,
    incoming: Incoming,
    forwarded: S3Result<Forwarded>,
    connection: &ConnectionHandle,
    id: &Arc<str>,
    info: &mut RequestInfo,
) -> S3Result<Response> {
    let now_ms = gateway.shared.env.clock.now_ms();
    let network_body = NetworkBody::new(incoming, &parts.headers);
    // LIMIT: the number of concurrent requests. Further requests would only queue until their clients time out.
    let Ok(_permit) = gateway.request_permits.try_acquire() else {
        gateway.metrics.rejected.increment(1);
        return Err(S3Code::SlowDown.into());
    };
    let Forwarded { peer, hosts } = forwarded?;
    let Parts { method, uri, mut headers, .. } = parts;
    let mut query = Query::parse(uri.query().unwrap_or_default())?;
    // The operation refuses a version ID that is not text.
    info.version = query.text("versionId").ok().flatten().unwrap_or_default().to_owned();
    let host = headers.get(header::HOST).map_or(&[][..], HeaderValue::as_bytes);
    if let Some(site) = route::bucket_of_host(host, &gateway.shared.config.website_domains) {
        info.bucket = BucketName::new(site.as_str()).ok();
        info.is_virtual_hosted = true;
        if method == Method::OPTIONS {
            return gateway
                .buckets
                .preflight(id, &headers, info.cross_origin.as_ref(), (S3_VOLUME, info.bucket.as_ref()))
                .await;
        }
        let host = String::from_utf8_lossy(host);
        let path = uri.path_and_query().map_or("/", |path| path.as_str());
        return Ok(op::serve_website(gateway, id, &method, peer, (&site, &host), path, &headers).await);
    }
    let host_bucket = route::bucket_of_host(host, &gateway.shared.config.domains);
    let host_bucket = host_bucket.as_deref();
    info.is_virtual_hosted = host_bucket.is_some();
    let other_hosts = hosts.get(1..).unwrap_or_default();
    let client = Client { address: Some(peer.client), connection: Some(connection) };
    let head = RequestHead {
        method: &method,
        path: uri.path(),
        query: &query,
        headers: &headers,
        host_bucket,
        other_hosts,
        client,
    };
    let target = Target::parse(uri.path(), host_bucket);
    info.bucket = target.as_ref().ok().and_then(Target::bucket).cloned();
    info.copy_source = headers.contains_key(&COPY_SOURCE).then(|| op::copy_source_name(&headers)).flatten();
    if method == Method::OPTIONS {
        info.claim.volume = gateway.access.authenticator.claimed_volume(ClaimedKey::of_request(head)).await;
        return gateway
            .buckets
            .preflight(id, &headers, info.cross_origin.as_ref(), (info.volume(), info.bucket.as_ref()))
            .await;
    }
    if let Some(path) = catalog::path_of(&head) {
        return Ok(op::boxed(|| catalog::serve(gateway, (head, path), network_body, peer, id)).await);
    }
    minio::refuse_extensions(&head, target.as_ref().ok())?;
    if sts::is_sts_request(&head) {
        info.is_sts = true;
        info.claim.access_key = ClaimedKey::of_request(head).id().to_owned();
        return sts::serve(&gateway.sts, head, network_body, id, peer, &mut info.identity).await;
    }
    let authenticated = match gateway.access.authenticator.authenticate(head, now_ms).await {
        Ok(authenticated) => authenticated,
        Err(error) => {
            let claimed = ClaimedKey::of_request(head);
            info.claim.access_key = claimed.id().to_owned();
            if error.code != S3Code::InvalidAccessKeyId {
                info.claim.volume = gateway.access.authenticator.claimed_volume(claimed).await;
            }
            return Err(error);
        }
    };
    info.identity = Some(authenticated.identity.clone());
    let target = target?;
    if let Some(host) = authenticated.signed_host {
        headers.insert(header::HOST, host);
    }
    if authenticated.presigned {
        add_hoisted_headers(&query, &mut headers)?;
    }
    let op = route::find(&method, target.scope(), &mut query, headers.contains_key(&COPY_SOURCE))?;
    info.op = Some(op);
    route::check_headers(&headers)?;
    strip_aws_chunked(&mut headers);
    let claims = BodyClaims::from_headers(&headers, authenticated.hash, authenticated.verifier, op.checks_body())?;
    let body = Body::from_network(
        network_body,
        claims,
        gateway.shared.config.body_timeout.duration(),
        gateway.shared.md5.clone(),
    );
    let request = Request {
        identity: authenticated.identity,
        id: id.clone(),
        op,
        target,
        query,
        headers,
        body,
        peer,
        connection: connection.clone(),
        extras: Extras::default(),
        admission: Admission::None,
    };
    op::serve(gateway, request, &mut info.claim).await
}

/// Identifies the request's client, and sets `Host` to the host that the client addressed.
///
/// # Errors
/// Fails if the headers are too large, the host is ambiguous, or a trusted proxy sent a malformed header.
fn identify_client(trusted: &[AddressRange], parts: &mut Parts, peer: Peer) -> S3Result<Forwarded> {
    if parts.version == Version::HTTP_2 {
        set_host_from_authority(&parts.uri, &mut parts.headers)?;
    }
    check_headers_size(&parts.headers)?;
    check_host(&parts.uri, &parts.headers)?;
    let forwarded = read_forwarded(trusted, peer, &parts.headers)?;
    if let Some(host) = forwarded.hosts.first() {
        parts.headers.insert(header::HOST, host.clone());
    }
    Ok(forwarded)
}

fn check_headers_size(headers: &HeaderMap) -> S3Result<()> {
    let size: usize = headers.iter().map(|(name, value)| name.as_str().len() + value.len()).sum();
    if size <= HEADERS_MAX {
        return Ok(());
    }
    let message = "the request's headers exceed the maximum allowed size";
    Err(S3Error::new(S3Code::RequestHeaderSectionTooLarge, message).detail("MaxSizeAllowed", HEADERS_MAX.to_string()))
}

/// Checks that a request names at most one host.
///
/// An absolute-form target also names a host, which takes precedence over `Host` (RFC 9112 §3.2.2) but is not signed.
/// If the gateway used that host, the holder of a presigned URL could choose the bucket. The two must therefore match.
fn check_host(uri: &Uri, headers: &HeaderMap) -> S3Result<()> {
    let reject = |message: &'static str| Err(S3Error::new(S3Code::InvalidRequest, message));
    let mut hosts = headers.get_all(header::HOST).iter().map(HeaderValue::as_bytes);
    let host = hosts.next().unwrap_or_default();
    if hosts.next().is_some() {
        return reject("the request has more than one Host header");
    }
    match uri.authority() {
        Some(authority) if !authority.as_str().as_bytes().eq_ignore_ascii_case(host) => {
            reject("the host in the request target does not match the Host header")
        }
        _ => Ok(()),
    }
}

/// Sets a missing `Host` header from HTTP/2's `:authority` (RFC 9113 §8.3.1), which clients sign as `host`.
fn set_host_from_authority(uri: &Uri, headers: &mut HeaderMap) -> S3Result<()> {
    if let (Some(authority), false) = (uri.authority(), headers.contains_key(header::HOST)) {
        let host = HeaderValue::from_str(authority.as_str());
        headers.insert(
            header::HOST,
            host.map_err(|_| S3Error::new(S3Code::InvalidRequest, "the :authority header is not a valid host"))?,
        );
    }
    Ok(())
}

/// Copies headers that a presigned URL carries as signed query parameters into `headers`. Existing headers are kept.
fn add_hoisted_headers(query: &Query, headers: &mut HeaderMap) -> S3Result<()> {
    const SIGNATURE_PARAMETERS: [&str; 9] = [
        "x-amz-algorithm",
        "x-amz-credential",
        "x-amz-date",
        "x-amz-expires",
        "x-amz-signedheaders",
        "x-amz-signature",
        "x-amz-security-token",
        "x-amz-content-sha256",
        // SDKs add this parameter even to URLs whose user will not send a checksum.
        "x-amz-sdk-checksum-algorithm",
    ];
    for (name, value) in query.pairs() {
        let name = name.to_ascii_lowercase();
        let is_header = name.starts_with(b"x-amz-") || matches!(&name[..], b"content-type" | b"content-md5");
        if !is_header || SIGNATURE_PARAMETERS.iter().any(|parameter| parameter.as_bytes() == name) {
            continue;
        }
        if is_placeholder_checksum(&name, value, query, headers) {
            continue;
        }
        let invalid = || {
            S3Error::invalid_argument(
                &String::from_utf8_lossy(&name),
                value,
                "the query parameter is not a valid header",
            )
        };
        let header = HeaderName::from_bytes(&name).map_err(|_| invalid())?;
        let value = HeaderValue::from_bytes(value).map_err(|_| invalid())?;
        headers.entry(header).or_insert(value);
    }
    Ok(())
}

/// Returns whether a query parameter is the checksum that an SDK computed without knowing the body. The AWS SDK for
/// JavaScript puts the checksum of an empty body into every presigned PutObject and UploadPart, and S3 ignores it.
fn is_placeholder_checksum(name: &[u8], value: &[u8], query: &Query, headers: &HeaderMap) -> bool {
    // For an empty object the checksum is correct, and selects the algorithm that is stored.
    let is_empty_object = !query.has("uploadId") && headers.get(header::CONTENT_LENGTH).is_some_and(|n| n == "0");
    is_checksum_of_empty_body(name, value) && !(is_empty_object && Algorithm::from_header(name).is_some())
}

/// Removes `aws-chunked` from every `Content-Encoding` line, because it describes the transfer and not the object.
fn strip_aws_chunked(headers: &mut HeaderMap) {
    let is_chunked = |coding: &&[u8]| coding.eq_ignore_ascii_case(b"aws-chunked");
    let lines = headers.get_all(header::CONTENT_ENCODING);
    let codings = || lines.iter().flat_map(|line| line.as_bytes().split(|byte| *byte == b',')).map(<[u8]>::trim_ascii);
    if !codings().any(|coding| is_chunked(&coding)) {
        return;
    }
    let remaining: Vec<&[u8]> = codings().filter(|coding| !coding.is_empty() && !is_chunked(coding)).collect();
    match HeaderValue::from_bytes(&remaining.join(&b","[..])) {
        Ok(value) if !remaining.is_empty() => {
            headers.insert(header::CONTENT_ENCODING, value);
        }
        Ok(_) | Err(_) => {
            headers.remove(header::CONTENT_ENCODING);
        }
    }
}

/// Logs an error and converts it to a response. A response to a HEAD request has no body.
pub(crate) fn error_response(error: S3Error, resource: &str, id: &str, is_head: bool) -> Response {
    error.log(id);
    let mut response = Response::for_error(&error).header(header::CONTENT_TYPE, XML);
    if !is_head {
        response.body = Payload::Full(error.document(resource, id));
    }
    response
}

/// Writes an audit record if a mutating request failed or any request was denied, and for every read if `audit_reads`
/// is set.
fn audit_request<B: Backend>(
    gateway: &Gateway<B>,
    info: &RequestInfo,
    uri: &Uri,
    id: &str,
    client: IpAddr,
    outcome: &S3Result<Response>,
) {
    let audit_reads = gateway.shared.config.audit_reads;
    let error = outcome.as_ref().err();
    let is_change = info.op.is_some_and(Op::is_mutating);
    // An STS request writes its own record if it succeeds.
    let is_audited_read = audit_reads && !is_change && !info.is_sts && (info.op.is_some() || info.bucket.is_some());
    if !(is_audited_read || error.is_some_and(|error| is_change || audit::denial_code(error).is_some())) {
        return;
    }
    let signer = match info.identity.as_ref().filter(|identity| !identity.access_key().is_empty()) {
        Some(identity) => identity.signer(),
        None => (
            info.claim.user.as_deref().unwrap_or_default(),
            info.claim.access_key.as_str(),
            info.claim.origin_key.as_str(),
        ),
    };
    // Websites and CORS preflights have no S3 operation.
    let op = info.op.map_or(if error.is_some() { "Authenticate" } else { "WebRequest" }, Op::name);
    let from = info.copy_source.as_ref().map(|name| format!("/{}/{}", info.volume(), String::from_utf8_lossy(name)));
    let bucket = info.bucket.as_ref().map(|name| gateway.shared.bucket_cache.behind_link(info.volume(), name.as_str()));
    let paths =
        Paths { from: from.as_deref().unwrap_or_default(), to: "", bucket: bucket.as_deref().unwrap_or_default() };
    let (mut records, resource) = (audit::records_with_paths(signer, op, id, client, paths), info.resource(uri));
    match outcome {
        Ok(response) => {
            let served = response.headers.get("x-amz-version-id").and_then(|version| version.to_str().ok());
            records.add(&resource, served.unwrap_or(&info.version), Outcome::Success);
        }
        Err(error) => audit::add_failure(&mut records, &resource, &info.version, error),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn strips_aws_chunked_from_content_encoding() {
        for (before, after) in [
            (&["aws-chunked"][..], None),
            (&["aws-chunked,gzip"], Some("gzip")),
            (&["gzip, aws-chunked"], Some("gzip")),
            (&["gzip, AWS-Chunked"], Some("gzip")),
            (&["gzip"], Some("gzip")),
            (&["gzip, br"], Some("gzip, br")),
            (&[" aws-chunked , "], None),
            (&["gzip", "aws-chunked"], Some("gzip")),
            (&["aws-chunked", "gzip", "br"], Some("gzip,br")),
            (&["aws-chunked", "aws-chunked"], None),
            (&["gzip", "br"], Some("gzip|br")),
            (&["\u{e9}", "aws-chunked"], Some("\u{e9}")),
        ] {
            let mut headers = HeaderMap::new();
            for line in before {
                headers.append(header::CONTENT_ENCODING, HeaderValue::from_bytes(line.as_bytes()).unwrap());
            }
            strip_aws_chunked(&mut headers);
            let lines: Vec<&str> = headers
                .get_all(header::CONTENT_ENCODING)
                .iter()
                .map(|value| std::str::from_utf8(value.as_bytes()).unwrap())
                .collect();
            assert_eq!(lines.join("|"), after.unwrap_or_default(), "{before:?}");
        }
    }

    #[test]
    fn hoisted_parameters_do_not_replace_headers() {
        let query =
            Query::parse("X-Amz-Signature=1&x-amz-meta-a=b&X-Amz-Meta-C=d&x-id=PutObject&prefix=p&content-type=t")
                .unwrap();
        let mut headers = HeaderMap::new();
        headers.insert("x-amz-meta-c", HeaderValue::from_static("kept"));
        add_hoisted_headers(&query, &mut headers).unwrap();
        assert_eq!(
            (headers.len(), &headers["x-amz-meta-a"], &headers["x-amz-meta-c"]),
            (3, &HeaderValue::from_static("b"), &HeaderValue::from_static("kept"))
        );
        assert!(add_hoisted_headers(&Query::parse("x-amz-meta-%20=b").unwrap(), &mut headers).is_err());
        assert!(add_hoisted_headers(&Query::parse("x-amz-meta-a=%0a").unwrap(), &mut headers).is_err());
    }

    #[test]
    fn limits_total_header_size() {
        let mut headers = HeaderMap::new();
        headers.insert("a", HeaderValue::from_str(&"x".repeat(HEADERS_MAX - 1)).unwrap());
        assert!(check_headers_size(&headers).is_ok());
        headers.insert("b", HeaderValue::from_static(""));
        assert_eq!(check_headers_size(&headers).unwrap_err().code, S3Code::RequestHeaderSectionTooLarge);
    }
}
