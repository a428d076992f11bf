//! Tests the authenticator with invalid requests and with AWS's published examples (S3 API Reference, "Examples:
//! signature calculations", "Authenticating requests: using query parameters", "Signature calculations: transferring
//! payload in multiple chunks").

use std::sync::Arc;

use http::HeaderValue;
use ozone_client::proto::om::v1 as om;
use ozone_common::env::ManualClock;

use super::test_signer::{ACCESS_KEY, DATE, NOW_MS, authorization, lookup, sign_v2, signature};
use super::*;
use crate::route::{bucket_of_host, percent_decode, percent_encode};

const EMPTY_HASH: &str = "e3b0c44298fc1c149afbf4c8996fb92427ae41e4649b934ca495991b7852b855";

fn new_authenticator() -> Authenticator {
    Authenticator::new(
        lookup(),
        Arc::new(ManualClock::at(NOW_MS)),
        SignatureRules::from_config(&Config::default()),
        Duration::from_secs(10),
        crate::auth::test_keys(6),
    )
}

/// A request that a test signs or tampers with.
#[derive(Clone)]
struct TestRequest {
    method: Method,
    uri: String,
    headers: Vec<(String, String)>,
}

impl TestRequest {
    fn new(method: &str, uri: &str, headers: &[(&str, &str)]) -> Self {
        let headers = headers.iter().map(|(name, value)| ((*name).to_owned(), (*value).to_owned())).collect();
        Self { method: method.parse().unwrap(), uri: uri.to_owned(), headers }
    }

    fn header(mut self, name: &str, value: &str) -> Self {
        self.headers.retain(|(existing, _)| existing != name);
        self.headers.push((name.to_owned(), value.to_owned()));
        self
    }

    fn without(mut self, name: &str) -> Self {
        self.headers.retain(|(existing, _)| existing != name);
        self
    }

    fn sign(self, path: &str, query: &str, signed: &str) -> Self {
        let signature = signature(self.method.as_str(), path, query, &self.headers, signed);
        self.header("authorization", &authorization(signed, &signature))
    }

    async fn authenticate(&self) -> S3Result<AuthenticatedRequest> {
        self.authenticate_at(NOW_MS).await
    }

    async fn authenticate_at(&self, now_ms: u64) -> S3Result<AuthenticatedRequest> {
        self.authenticate_with(&new_authenticator(), now_ms).await
    }

    async fn authenticate_with(&self, authenticator: &Authenticator, now_ms: u64) -> S3Result<AuthenticatedRequest> {
        let uri: http::Uri = self.uri.parse().unwrap();
        let mut headers = HeaderMap::new();
        for (name, value) in &self.headers {
            headers.append(HeaderName::from_bytes(name.as_bytes()).unwrap(), HeaderValue::from_str(value).unwrap());
        }
        let query = Query::parse(uri.query().unwrap_or_default())?;
        let host = self.headers.iter().find(|(name, _)| name == "host").map_or("", |(_, value)| value);
        let host_bucket = bucket_of_host(host.as_bytes(), &["localhost".to_owned()]);
        let head = RequestHead {
            method: &self.method,
            path: uri.path(),
            query: &query,
            headers: &headers,
            host_bucket: host_bucket.as_deref(),
            other_hosts: &[],
            client: Client::default(),
        };
        authenticator.authenticate(head, now_ms).await
    }

    async fn check(&self, expected: Result<(), S3Code>) {
        let outcome = self.authenticate().await;
        let code = outcome.as_ref().map(|_| ()).map_err(|error| error.code);
        assert_eq!(code, expected, "{} {} {:?}: {:?}", self.method, self.uri, self.headers, outcome.err());
    }
}

fn example(method: &str, uri: &str, headers: &[(&str, &str)], signed: &str, signature: &str) -> TestRequest {
    TestRequest::new(method, uri, headers)
        .header("host", "examplebucket.s3.amazonaws.com")
        .header("x-amz-date", DATE)
        .header("authorization", &authorization(signed, signature))
}

fn get_object() -> TestRequest {
    example(
        "GET",
        "/test.txt",
        &[("range", "bytes=0-9"), ("x-amz-content-sha256", EMPTY_HASH)],
        "host;range;x-amz-content-sha256;x-amz-date",
        "f0e8bdb87c964420e857bd35b5d6ed310bd44f0170aba48dd91039c6036bdb41",
    )
}

const PRESIGNED: &str = "/test.txt?X-Amz-Algorithm=AWS4-HMAC-SHA256&X-Amz-Credential=AKIAIOSFODNN7EXAMPLE%2F20130524%2Fus-east-1%2Fs3%2F\
                         aws4_request&X-Amz-Date=20130524T000000Z&X-Amz-Expires=86400&X-Amz-SignedHeaders=host\
                         &X-Amz-Signature=aeeed9bbccd4d02ee5c0109b86d86835f995330da4c265957d157751f604d404";

fn presigned(from: &str, to: &str) -> TestRequest {
    assert!(PRESIGNED.contains(from));
    TestRequest::new("GET", &PRESIGNED.replace(from, to), &[("host", "examplebucket.s3.amazonaws.com")])
}

#[tokio::test]
async fn accepts_published_examples() {
    get_object().check(Ok(())).await;
    example(
        "PUT",
        "/test%24file.text",
        &[
            ("date", "Fri, 24 May 2013 00:00:00 GMT"),
            ("x-amz-storage-class", "REDUCED_REDUNDANCY"),
            ("x-amz-content-sha256", "44ce7dd67c959e0d3524ffac1771dfbba87d2b6b4b4e99e42034a8b803f8b072"),
        ],
        "date;host;x-amz-content-sha256;x-amz-date;x-amz-storage-class",
        "98ad721746da40c64f1a55b78f14c238d841ea1380cd77a1b5971af0ece108bd",
    )
    .check(Ok(()))
    .await;
    for (uri, signature) in [
        ("/?lifecycle", "fea454ca298b7da1c68078a5d1bdbfbbe0d65c699e0f91ac7a200a0136783543"),
        ("/?max-keys=2&prefix=J", "34b48302e7b5fa45bde8084f4b7868a86f0a534bc59db6670ed5711ef69dc6f7"),
        ("/?prefix=J&max-keys=2", "34b48302e7b5fa45bde8084f4b7868a86f0a534bc59db6670ed5711ef69dc6f7"),
    ] {
        let signed = "host;x-amz-content-sha256;x-amz-date";
        example("GET", uri, &[("x-amz-content-sha256", EMPTY_HASH)], signed, signature).check(Ok(())).await;
    }
    let authenticated = presigned("test", "test").authenticate().await.unwrap();
    assert_eq!((&**authenticated.identity.user(), authenticated.presigned), ("alice", true));
    let chunked = &[
        ("content-encoding", "aws-chunked"),
        ("content-length", "66824"),
        ("x-amz-content-sha256", "STREAMING-AWS4-HMAC-SHA256-PAYLOAD"),
        ("x-amz-decoded-content-length", "66560"),
        ("x-amz-storage-class", "REDUCED_REDUNDANCY"),
    ];
    let chunked = example(
        "PUT",
        "/examplebucket/chunkObject.txt",
        chunked,
        "content-encoding;content-length;host;x-amz-content-sha256;x-amz-date;x-amz-decoded-content-length;x-amz-storage-class",
        "4f232c4386841ef735655705268965c44a0e4690baa4adea153f7db9fa80a0a9",
    )
    .header("host", "s3.amazonaws.com");
    assert!(chunked.authenticate().await.unwrap().verifier.is_some());
}

#[tokio::test]
async fn rejects_requests_modified_after_signing() {
    let good = get_object();
    let with_uri = |uri: &str| TestRequest { uri: uri.into(), ..good.clone() };
    for call in [
        TestRequest { method: Method::HEAD, ..good.clone() },
        with_uri("/test.tx"),
        with_uri("/test.txt/"),
        with_uri("//test.txt"),
        with_uri("/test.txt?acl"),
        good.clone().header("range", "bytes=0-8"),
        good.clone().without("range"),
        good.clone().header("host", "other.s3.amazonaws.com"),
        good.clone().header("x-amz-content-sha256", "UNSIGNED-PAYLOAD"),
        good.clone().header("x-amz-date", "20130524T000001Z"),
        presigned("test.txt", "test.tx"),
        presigned("Expires=86400", "Expires=86401"),
        presigned("T000000Z", "T000001Z"),
        presigned("d404", "d405"),
        presigned("=aeeed9", "=zeeed9"),
        presigned("&X-Amz-Signature", "&versionId=1&X-Amz-Signature"),
    ] {
        call.check(Err(S3Code::SignatureDoesNotMatch)).await;
    }
}

#[tokio::test]
async fn unsigned_request_is_anonymous() {
    let unsigned = get_object().without("authorization");
    let authenticated = unsigned.clone().authenticate().await.unwrap();
    assert_eq!(
        (&**authenticated.identity.user(), authenticated.identity.account().is_admin, authenticated.presigned),
        ("", false, false)
    );
    let chunks = unsigned.header("x-amz-content-sha256", "STREAMING-AWS4-HMAC-SHA256-PAYLOAD");
    chunks.check(Err(S3Code::AccessDenied)).await;
}

#[tokio::test]
async fn invalid_authentication_returns_specific_error_codes() {
    use S3Code as S;
    let good = get_object();
    let value = good.headers.iter().find(|(name, _)| name == "authorization").unwrap().1.clone();
    let authorization = |from: &str, to: &str| {
        assert!(value.contains(from));
        good.clone().header("authorization", &value.replace(from, to))
    };
    for (call, code) in [
        (good.clone().header("authorization", ""), S::AccessDenied),
        (good.clone().header("authorization", "Bearer x"), S::InvalidArgument),
        (good.clone().header("authorization", "AWS4-HMAC-SHA256"), S::InvalidArgument),
        (good.clone().header("authorization", "AWS4-HMAC-SHA256 "), S::InvalidArgument),
        (good.clone().header("authorization", "AWS AKID:sig"), S::InvalidRequest),
        (authorization("Signature=", "Sign="), S::AuthorizationHeaderMalformed),
        (authorization("Credential=", "Signature="), S::AuthorizationHeaderMalformed),
        (authorization("/s3/", "/ec2/"), S::AuthorizationHeaderMalformed),
        (authorization("aws4_request", "aws4"), S::AuthorizationHeaderMalformed),
        (authorization("/20130524/", "/2013052/"), S::AuthorizationHeaderMalformed),
        (authorization("/20130524/", "/20130525/"), S::AuthorizationHeaderMalformed),
        (authorization("us-east-1", "eu-west-1"), S::AuthorizationHeaderMalformed),
        (authorization("us-east-1/", ""), S::AuthorizationHeaderMalformed),
        (authorization(ACCESS_KEY, ""), S::AuthorizationHeaderMalformed),
        (authorization(ACCESS_KEY, "NOBODY"), S::InvalidAccessKeyId),
        (authorization("bdb41", "bdb4"), S::SignatureDoesNotMatch),
        (authorization("host;", ""), S::AccessDenied),
        (good.clone().header("x-amz-acl", "public-read"), S::AccessDenied),
        (good.clone().header("x-amz-date", "yesterday"), S::AccessDenied),
        (good.clone().without("x-amz-date"), S::AccessDenied),
        (good.clone().without("x-amz-content-sha256"), S::InvalidRequest),
        (good.clone().header("x-amz-content-sha256", "abc"), S::InvalidArgument),
        (good.clone().header("x-amz-content-sha256", "STREAMING-AWS4-ECDSA-P256-SHA256-PAYLOAD"), S::NotImplemented),
        (good.clone().header("x-amz-security-token", "x"), S::InvalidToken),
        (TestRequest { uri: PRESIGNED.into(), ..good.clone() }, S::InvalidArgument),
        (
            TestRequest { uri: "/test.txt?AWSAccessKeyId=a&Signature=b&Expires=1".into(), ..good.clone() },
            S::InvalidArgument,
        ),
        (TestRequest::new("GET", "/k?a=%zz", &[]), S::InvalidURI),
        (presigned("HMAC-SHA256", "HMAC-SHA1"), S::AuthorizationQueryParametersError),
        (presigned("&X-Amz-Expires=86400", ""), S::AuthorizationQueryParametersError),
        (presigned("Expires=86400", "Expires=604801"), S::AuthorizationQueryParametersError),
        (presigned("Expires=86400", "Expires=-1"), S::AuthorizationQueryParametersError),
        (presigned("Expires=86400", "Expires=1e3"), S::AuthorizationQueryParametersError),
        (presigned("20130524T000000Z", "2013-05-24"), S::AuthorizationQueryParametersError),
        (presigned("us-east-1", "eu-west-1"), S::AuthorizationQueryParametersError),
        (presigned("%2Fs3%2F", "%2Fs4%2F"), S::AuthorizationQueryParametersError),
        (presigned("SignedHeaders=host", "SignedHeaders=%ff"), S::AuthorizationQueryParametersError),
        (presigned("SignedHeaders=host", "SignedHeaders=date"), S::AccessDenied),
        (presigned("SignedHeaders=host", "SignedHeaders=host;host"), S::AuthorizationQueryParametersError),
        (presigned("AKIAIOSFODNN7EXAMPLE", "NOBODY"), S::InvalidAccessKeyId),
    ] {
        call.check(Err(code)).await;
    }
}

#[tokio::test]
async fn enforces_clock_skew_and_expiry() {
    let minutes = |minutes: u64| minutes * 60_000;
    for (call, now_ms, expected) in [
        (get_object(), NOW_MS + minutes(15), None),
        (get_object(), NOW_MS - minutes(15), None),
        (get_object(), NOW_MS + minutes(15) + 1, Some(S3Code::RequestTimeTooSkewed)),
        (get_object(), NOW_MS - minutes(15) - 1, Some(S3Code::RequestTimeTooSkewed)),
        (presigned("test", "test"), NOW_MS + 86_400_000, None),
        (presigned("test", "test"), NOW_MS + 86_400_001, Some(S3Code::AccessDenied)),
        (presigned("test", "test"), NOW_MS - minutes(15), None),
        (presigned("test", "test"), NOW_MS - minutes(15) - 1, Some(S3Code::AccessDenied)),
    ] {
        let code = call.authenticate_at(now_ms).await.err().map(|error| error.code);
        assert_eq!(code, expected, "{} at {now_ms}", call.uri);
    }
}

#[tokio::test]
async fn accepts_path_signed_as_sent_or_reencoded() {
    let call = |uri: &str| {
        TestRequest::new(
            "GET",
            uri,
            &[("host", "h"), ("x-amz-date", DATE), ("x-amz-content-sha256", "UNSIGNED-PAYLOAD")],
        )
    };
    let signed = "host;x-amz-content-sha256;x-amz-date";
    for (sent, canonical) in [
        ("/b/a//b/../c", "/b/a//b/../c"),
        ("/b/a+b", "/b/a+b"),
        ("/b/a+b", "/b/a%2Bb"),
        ("/b/a(b)", "/b/a%28b%29"),
        ("/b/a%2Fb", "/b/a%2Fb"),
        ("/b/a%2Fb", "/b/a/b"),
        ("/b/%c3%a9", "/b/%C3%A9"),
    ] {
        call(sent).sign(canonical, "", signed).check(Ok(())).await;
    }
    call("/b/a").sign("/b/%61", "", signed).check(Err(S3Code::SignatureDoesNotMatch)).await;
    call("/b?prefix=a%2Fb+c&list-type=2").sign("/b", "list-type=2&prefix=a%2Fb%20c", signed).check(Ok(())).await;
    let spaced = call("/b").header("x-amz-meta-a", "one two");
    let signed = "host;x-amz-content-sha256;x-amz-date;x-amz-meta-a";
    spaced.sign("/b", "", signed).header("x-amz-meta-a", "  one   two ").check(Ok(())).await;
}

#[test]
fn fuzz_authorization_header() {
    let corpus = concat!(env!("CARGO_MANIFEST_DIR"), "/corpus/authorization");
    let words: [&[u8]; 6] =
        [b"AWS4-HMAC-SHA256 ", b"Credential=", b"SignedHeaders=", b"Signature=", b"/s3/aws4_request", b"20130524"];
    let mut headers = HeaderMap::new();
    headers.insert("x-amz-date", HeaderValue::from_static("20130524T000000Z"));
    ozone_fuzz::fuzz(corpus, &words, |bytes| match sigv4::from_header(bytes, &headers, "s3") {
        Ok(params) => {
            assert!(params.date.starts_with(&params.day) && !params.access_key.is_empty());
            String::new()
        }
        Err(error) => error.message.chars().take(60).collect(),
    });
}

#[test]
fn fuzz_presigned_query() {
    let corpus = concat!(env!("CARGO_MANIFEST_DIR"), "/corpus/query");
    let words: [&[u8]; 5] = [b"X-Amz-Credential=", b"X-Amz-Expires=", b"&", b"%2F", b"+"];
    ozone_fuzz::fuzz(corpus, &words, |bytes| {
        let Ok(text) = std::str::from_utf8(bytes) else { return "not text".to_owned() };
        let query = match Query::parse(text) {
            Ok(query) => query,
            Err(error) => return error.to_string(),
        };
        let mut canonical = Vec::new();
        query.write_canonical(&mut canonical);
        // Canonicalization is idempotent. It drops only the signature parameter.
        let mut canonical_twice = Vec::new();
        Query::parse(std::str::from_utf8(&canonical).unwrap()).unwrap().write_canonical(&mut canonical_twice);
        assert_eq!(canonical, canonical_twice);
        for (name, value) in query.pairs() {
            for part in [name, value] {
                let mut encoded = Vec::new();
                percent_encode(part, false, &mut encoded);
                assert_eq!(percent_decode(&encoded, true).unwrap(), part);
            }
        }
        let version_2 = sigv2::from_query(&query).map(|params| params.time);
        match sigv4::from_query(&query) {
            Ok(params) => {
                assert!(params.expires.is_some_and(|seconds| seconds <= 604_800));
                String::new()
            }
            Err(error) => {
                let other = version_2.err().map(|error| error.message).unwrap_or_default();
                [error.message, other].map(|message| message.chars().take(40).collect::<String>()).concat()
            }
        }
    });
}

/// Builds a URL presigned with Signature Version 2, as botocore does (`auth.py`, `HmacV1QueryAuth`).
fn presigned_v2(method: &str, uri: &str, headers: &[(&str, &str)], resource: &str) -> TestRequest {
    let expires = NOW_MS / 1000 + 60;
    let get = |name: &str| headers.iter().find(|(header, _)| *header == name).map_or("", |(_, value)| *value);
    let mut amz: Vec<_> = headers.iter().filter(|(name, _)| name.starts_with("x-amz-")).collect();
    amz.sort();
    let amz: String = amz.iter().map(|(name, value)| format!("{name}:{value}\n")).collect();
    let (md5, content_type) = (get("content-md5"), get("content-type"));
    let signature = sign_v2(&format!("{method}\n{md5}\n{content_type}\n{expires}\n{amz}{resource}"));
    let mut encoded = Vec::new();
    percent_encode(signature.as_bytes(), false, &mut encoded);
    let separator = if uri.contains('?') { '&' } else { '?' };
    let signature = String::from_utf8(encoded).unwrap();
    let uri = format!("{uri}{separator}AWSAccessKeyId={ACCESS_KEY}&Signature={signature}&Expires={expires}");
    TestRequest::new(method, &uri, headers).header("host", "localhost:9878")
}

#[tokio::test]
async fn accepts_fully_signed_v2_urls() {
    let get = || presigned_v2("GET", "/bucket/k", &[], "/bucket/k");
    get().check(Ok(())).await;
    assert!(get().authenticate().await.unwrap().presigned);
    let typed = [("content-type", "text/plain"), ("x-amz-meta-b", "2"), ("x-amz-meta-a", "1")];
    presigned_v2("PUT", "/bucket/k", &typed, "/bucket/k").check(Ok(())).await;
    let uri_with_parameters = "/bucket/k?versionId=null&response-content-type=a%2Fb";
    presigned_v2("GET", uri_with_parameters, &[], "/bucket/k?response-content-type=a/b&versionId=null")
        .check(Ok(()))
        .await;
    presigned_v2("GET", "/bucket?uploads", &[], "/bucket?uploads").check(Ok(())).await;
    presigned_v2("GET", "/bucket/a%20b%2Bc", &[], "/bucket/a%20b%2Bc").check(Ok(())).await;
    let virtual_hosted = presigned_v2("GET", "/k", &[], "/bucket/k").header("host", "bucket.localhost");
    virtual_hosted.check(Ok(())).await;
    // A header value that the SDK moves into the URL is signed like the header.
    presigned_v2("PUT", "/bucket/k?content-type=text%2Fplain&x-amz-meta-a=1&x-amz-meta-b=2", &typed, "/bucket/k")
        .without("content-type")
        .without("x-amz-meta-a")
        .without("x-amz-meta-b")
        .check(Ok(()))
        .await;
}

#[tokio::test]
async fn rejects_invalid_v2_urls() {
    use S3Code as S;
    let good = presigned_v2("GET", "/bucket/k", &[], "/bucket/k");
    let change = |from: &str, to: &str| {
        assert!(good.uri.contains(from));
        TestRequest { uri: good.uri.replace(from, to), ..good.clone() }
    };
    for (call, code) in [
        (TestRequest { method: Method::PUT, ..good.clone() }, S::SignatureDoesNotMatch),
        (change("/bucket/k", "/bucket/l"), S::SignatureDoesNotMatch),
        (change("/bucket/k?", "/bucket/k?acl&"), S::SignatureDoesNotMatch),
        (change("/bucket/k?", "/bucket/k?attributes&"), S::AccessDenied),
        (change("/bucket/k?", "/bucket/k?prefix=a&"), S::AccessDenied),
        (change("Expires=", "Expires=1"), S::SignatureDoesNotMatch),
        (change("Expires=", "Expires=-"), S::AccessDenied),
        (change("Expires=", "Expires=x"), S::AccessDenied),
        (change("Expires=", "Exp="), S::AccessDenied),
        (change("Signature=", "Signature=AAAA"), S::SignatureDoesNotMatch),
        (change("Signature=", "Sig="), S::AccessDenied),
        (change(ACCESS_KEY, "NOBODY"), S::InvalidAccessKeyId),
        (change("AWSAccessKeyId=", "AWSAccessKeyId=&a="), S::AccessDenied),
        (good.clone().header("host", "other.localhost"), S::SignatureDoesNotMatch),
        (good.clone().header("x-amz-acl", "public-read"), S::SignatureDoesNotMatch),
        (good.clone().header("content-type", "text/html"), S::SignatureDoesNotMatch),
        (good.clone().header("authorization", "AWS a:b"), S::InvalidArgument),
        (change("/bucket/k?", "/bucket/k?X-Amz-Signature=00&"), S::InvalidArgument),
        // A URL with a separate `versionId` parameter has the same string to sign.
        (
            presigned_v2(
                "GET",
                "/bucket/k?response-content-type=a%26versionId%3Dnull",
                &[],
                "/bucket/k?response-content-type=a&versionId=null",
            ),
            S::AccessDenied,
        ),
    ] {
        call.check(Err(code)).await;
    }
    let streaming = [("x-amz-content-sha256", "STREAMING-AWS4-HMAC-SHA256-PAYLOAD")];
    presigned_v2("PUT", "/bucket/k", &streaming, "/bucket/k").check(Err(S::InvalidRequest)).await;
    assert!(good.authenticate_at(NOW_MS + 60_000).await.is_ok());
    assert_eq!(good.authenticate_at(NOW_MS + 60_001).await.err().unwrap().code, S::AccessDenied);
}

#[tokio::test]
async fn session_ends_on_expiry_or_parent_secret_change() {
    let (authenticator, rng) = (new_authenticator(), ozone_common::env::SeededRng::new(1));
    let caller = async |access_key: &str, token: Option<&str>| {
        let key_owner = authenticator.resolve_access_key(access_key, token.map(str::as_bytes), NOW_MS).await.unwrap();
        StsCaller::new(key_owner, NOW_MS)
    };
    let claims = SessionClaims { expires_ms: NOW_MS + 1000, ..SessionClaims::default() };
    let credentials =
        authenticator.create_session(&caller(ACCESS_KEY, None).await, claims.clone(), &rng).await.unwrap();
    let resolve_user = async |authenticator: &Authenticator, access_key: &str, token: &str, now_ms| {
        let found = authenticator.resolve_access_key(access_key, Some(token.as_bytes()), now_ms).await;
        found.map(|key_owner| key_owner.entry.account.user.to_string()).map_err(|error| error.code)
    };
    let (access_key, token) = (&*credentials.access_key, &*credentials.token);
    assert_eq!(resolve_user(&authenticator, access_key, token, NOW_MS + 999).await.as_deref(), Ok("alice"));
    assert_eq!(resolve_user(&authenticator, access_key, token, NOW_MS + 1000).await, Err(S3Code::ExpiredToken));
    assert_eq!(resolve_user(&authenticator, ACCESS_KEY, token, NOW_MS).await, Err(S3Code::InvalidToken));
    assert_eq!(
        authenticator.resolve_access_key(access_key, None, NOW_MS).await.err().unwrap().code,
        S3Code::InvalidAccessKeyId
    );
    let chained = authenticator.create_session(&caller(access_key, Some(token)).await, claims, &rng).await;
    assert_eq!(chained.err().unwrap().code, S3Code::AccessDenied, "chained sessions would never expire");

    let issued = authenticator.sessions.decode(token.as_bytes()).unwrap().claims.clone();
    assert_eq!(issued.user, "alice");
    let invalid = || Err(S3Code::InvalidToken);
    for (user, expected) in [("alice", Ok("alice".to_owned())), ("", invalid()), ("bob", invalid())] {
        let key = ozone_iam::session::SessionKey::current(&crate::auth::test_keys(6)).unwrap();
        let other = key.issue(&SessionClaims { user: user.into(), ..issued.clone() }, &rng);
        assert_eq!(resolve_user(&authenticator, &other.access_key, &other.token, NOW_MS).await, expected);
    }

    let rotated_lookup: SecretFetcher = Box::new(|request| {
        let found = om::Secret { user: "alice".into(), secret_key: "another".into(), ..Default::default() };
        Box::pin(async move { Ok(om::Secret { access_key: request.access_key, ..found }) })
    });
    let clock = Arc::new(ManualClock::at(NOW_MS));
    let after_rotation = Authenticator::new(
        rotated_lookup,
        clock,
        SignatureRules::from_config(&Config::default()),
        Duration::from_secs(10),
        crate::auth::test_keys(6),
    );
    assert_eq!(
        resolve_user(&after_rotation, access_key, token, NOW_MS).await,
        Err(S3Code::InvalidToken),
        "the secret was replaced"
    );
}

#[tokio::test]
async fn only_a_right_signature_is_reported_as_a_use_and_only_if_the_om_asks() {
    for is_use_due in [true, false] {
        let uses = Arc::new(parking_lot::Mutex::new(Vec::new()));
        let (reported, lookup) = (uses.clone(), lookup());
        let fetcher: SecretFetcher = Box::new(move |request| {
            reported.lock().extend((!request.is_unverified).then(|| request.access_key.clone()));
            let found = lookup(request);
            Box::pin(async move { Ok(om::Secret { is_use_due, ..found.await? }) })
        });
        let secrets = SecretCache::new(fetcher, Arc::new(ManualClock::at(NOW_MS)), Duration::from_secs(10));
        let authenticator = Authenticator { secrets, ..new_authenticator() };
        let tampered = get_object().header("range", "bytes=0-8");
        assert!(tampered.authenticate_with(&authenticator, NOW_MS).await.is_err());
        assert!(uses.lock().is_empty());
        for _ in 0..3 {
            assert!(get_object().authenticate_with(&authenticator, NOW_MS).await.is_ok());
        }
        assert_eq!(*uses.lock(), Vec::from_iter(is_use_due.then_some(ACCESS_KEY)));
    }
}
