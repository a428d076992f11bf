//! A test fixture that sends requests through the router and the operations to an in-memory fake backend.

use std::cell::Cell;
use std::net::{IpAddr, Ipv4Addr};
use std::sync::Arc;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use bytes::{Bytes, BytesMut};
use futures::FutureExt;
use http::{HeaderMap, HeaderName, HeaderValue, Method, StatusCode};
use http_body_util::BodyExt;
use ozone_client::proto::om::v1 as om;
use ozone_common::env::mem_disk::MemDisk;
use ozone_common::env::{Env, ManualClock, SeededRng};
use ozone_common::{Error, ErrorCode};

use ozone_iam::Policy;
use ozone_md5::md5;

use super::fake_backend::FakeBackend;
use super::{Admission, Request, serve};
use crate::access::Extras;
use crate::auth::{Account, VerifiedIdentity};
use crate::body::{Body, BodyClaims};
use crate::config::Config;
use crate::connection::Peer;
use crate::encryption::Keyring;
use crate::error::S3Result;
use crate::gateway::Gateway;
use crate::response::Response;
use crate::route::{self, Query, Target};
use crate::xml::parse;

/// The time at the start of a test: Sun, 06 Nov 1994 08:49:37 GMT.
pub(super) const NOW_MS: u64 = 784_111_777_000;

thread_local! {
    /// Whether this thread's new fixtures have native ACLs, which then allow nothing.
    pub(super) static HAS_NATIVE_ACLS: Cell<bool> = const { Cell::new(false) };
}

pub(super) fn base64_md5(bytes: &[u8]) -> String {
    STANDARD.encode(md5(bytes))
}

/// A gateway with a fake backend that contains a bucket named `bucket`.
pub(super) struct Fixture {
    pub gateway: Arc<Gateway<FakeBackend>>,
    pub backend: FakeBackend,
}

/// A request builder.
#[derive(Clone)]
pub(super) struct Call {
    method: Method,
    pub uri: String,
    pub headers: HeaderMap,
    pub body: Vec<Bytes>,
    user: &'static str,
    peer: Peer,
    /// The statements of the user's identity policy, if the user has one.
    policy_statements: Option<String>,
    tenant: Option<&'static str>,
}

pub(super) fn call(method: &str, uri: impl Into<String>) -> Call {
    Call {
        method: method.parse().unwrap(),
        uri: uri.into(),
        headers: HeaderMap::new(),
        body: Vec::new(),
        user: "alice",
        peer: Peer { client: Ipv4Addr::LOCALHOST.into(), secure: false, tls_version: None },
        policy_statements: None,
        tenant: None,
    }
}

impl Call {
    pub fn header(mut self, name: &str, value: impl AsRef<[u8]>) -> Self {
        let name = HeaderName::from_bytes(name.as_bytes()).unwrap();
        self.headers.append(name, HeaderValue::from_bytes(value.as_ref()).unwrap());
        self
    }

    pub fn body(mut self, body: impl Into<Bytes>) -> Self {
        self.body = vec![body.into()];
        self
    }

    /// Sets a body that arrives in fragments of `fragment_size` bytes.
    pub fn fragmented_body(mut self, body: &Bytes, fragment_size: usize) -> Self {
        self.body = (0..body.len())
            .step_by(fragment_size)
            .map(|offset| body.slice(offset..body.len().min(offset + fragment_size)))
            .collect();
        self
    }

    pub fn user(mut self, user: &'static str) -> Self {
        self.user = user;
        self
    }

    /// Sets the client's address and whether it uses TLS. The default is plain HTTP from localhost.
    pub fn peer(mut self, client: IpAddr, secure: bool) -> Self {
        self.peer = Peer { client, secure, tls_version: secure.then_some("1.3") };
        self
    }

    /// Gives the user an identity policy with these statements.
    pub fn with_policy(mut self, statements: impl Into<String>) -> Self {
        self.policy_statements = Some(statements.into());
        self
    }

    /// Makes the user a member of a tenant.
    pub fn tenant(mut self, tenant: &'static str) -> Self {
        self.tenant = Some(tenant);
        self
    }

    fn identity(&self) -> VerifiedIdentity {
        if self.policy_statements.is_none() && self.tenant.is_none() {
            return VerifiedIdentity::for_tests(self.user);
        }
        let mut account = Account::new(self.user, self.user == "root");
        let policy = |text: &String| Policy::parse_identity_policy(&format!(r#"{{"Statement": [{text}]}}"#)).unwrap();
        account.policies = self.policy_statements.as_ref().map(|text| vec![policy(text)]);
        account.volume = self.tenant.unwrap_or("s3v").into();
        VerifiedIdentity::for_test_account(account)
    }
}

/// A response whose body has been read to the end.
#[derive(Debug)]
pub(super) struct TestResponse {
    pub status: u16,
    /// The S3 error code, or empty on success.
    pub code: &'static str,
    pub headers: HeaderMap,
    pub body: Bytes,
    /// The error that aborted the body, if any.
    pub body_error: Option<Error>,
}

impl TestResponse {
    #[track_caller]
    pub fn assert_status(self, status: u16, code: &str) -> Self {
        assert_eq!((self.status, self.code), (status, code), "{self:?}");
        self
    }

    #[track_caller]
    pub fn ok(self) -> Self {
        self.assert_status(200, "")
    }

    pub fn header(&self, name: &str) -> Option<&str> {
        self.headers.get(name).map(|value| value.to_str().unwrap())
    }

    pub fn etag(&self) -> String {
        self.header("etag").unwrap().to_owned()
    }

    /// Returns the text of every XML element called `name`, at any depth.
    pub fn texts(&self, root: &str, name: &str) -> Vec<String> {
        fn walk(element: &crate::xml::Element<'_>, name: &str, out: &mut Vec<String>) {
            if element.name() == name {
                out.push(element.text().to_owned());
            }
            for child in element.children() {
                walk(child, name, out);
            }
        }
        let tree = parse(&self.body, root).unwrap();
        let mut out = Vec::new();
        walk(&tree, name, &mut out);
        out
    }

    /// Returns the text of the XML element called `name`, and asserts that there is exactly one.
    #[track_caller]
    pub fn text(&self, root: &str, name: &str) -> String {
        let found = self.texts(root, name);
        assert_eq!(found.len(), 1, "{name}: {found:?}");
        found.into_iter().next().unwrap()
    }
}

impl Fixture {
    pub async fn new() -> Self {
        Self::with_config(|_| ()).await
    }

    /// Creates a fixture with custom settings.
    pub async fn with_config(configure: impl FnOnce(&mut Config)) -> Self {
        let mut config = Config::default();
        configure(&mut config);
        let clock = Arc::new(ManualClock::at(NOW_MS));
        let backend = FakeBackend::default();
        backend.state.lock().now_ms = NOW_MS;
        backend.state.lock().native_acl_users = HAS_NATIVE_ACLS.get().then(Vec::new);
        let env = Env { clock, rng: Arc::new(SeededRng::new(1)), disk: Arc::new(MemDisk::default()) };
        let kms = ozone_kms::find(&config.kms_settings(), &env).unwrap();
        let keyring = Keyring::for_test(kms, env.rng.clone());
        // Every user exists except `nobody`.
        let lookup = Box::new(|om::LookupSecret { access_key: user, .. }| {
            let found = match &*user {
                "nobody" => Err(Error::new(ErrorCode::SecretNotFound, "no such user")),
                _ => {
                    Ok(om::Secret { access_key: user.clone(), user, secret_key: "secret".into(), ..Default::default() })
                }
            };
            async { found }.boxed()
        });
        let gateway =
            Gateway::new(backend.clone(), env.clone(), config, lookup, [7; 32], crate::auth::test_keys(6), keyring)
                .unwrap();
        let fixture = Self { gateway, backend };
        fixture.send(call("PUT", "/bucket")).await.ok();
        fixture
    }

    /// Returns a response without reading its body.
    pub async fn try_send(&self, call: Call) -> S3Result<Response> {
        let identity = call.identity();
        let Call { method, uri, mut headers, body, peer, .. } = call;
        let (path, query) = uri.split_once('?').unwrap_or((&uri, ""));
        let mut query = Query::parse(query)?;
        let target = Target::parse(path, None)?;
        let op = route::find(&method, target.scope(), &mut query, headers.contains_key("x-amz-copy-source"))?;
        route::check_headers(&headers)?;
        let length = body.iter().map(Bytes::len).sum::<usize>();
        if !headers.contains_key("transfer-encoding") {
            headers.entry("content-length").or_insert(HeaderValue::from(length));
        }
        let claims = BodyClaims::unsigned(&headers, op.checks_body())?;
        let request = Request {
            identity,
            id: "ID".into(),
            op,
            target,
            query,
            headers,
            body: Body::from_fragments(body, claims),
            peer,
            connection: Default::default(),
            extras: Extras::default(),
            admission: Admission::None,
        };
        serve(&self.gateway, request, &mut crate::auth::Claim::default()).await
    }

    pub async fn send(&self, call: Call) -> TestResponse {
        match self.try_send(call).await {
            Ok(Response { status, headers, mut body }) => {
                let mut bytes = BytesMut::new();
                let mut body_error = None;
                while let Some(frame) = body.frame().await {
                    match frame {
                        Ok(frame) => bytes.extend_from_slice(&frame.into_data().unwrap()),
                        Err(error) => {
                            body_error = Some(error);
                            break;
                        }
                    }
                }
                TestResponse { status: status.as_u16(), code: "", headers, body: bytes.freeze(), body_error }
            }
            Err(error) => {
                let headers = error.headers.iter().cloned().collect();
                let status: StatusCode = error.code.status();
                let body = error.document("", "ID");
                TestResponse { status: status.as_u16(), code: error.code.name(), headers, body, body_error: None }
            }
        }
    }

    pub async fn put(&self, key: &str, body: impl Into<Bytes>) -> TestResponse {
        self.send(call("PUT", format!("/bucket/{key}")).body(body)).await.ok()
    }

    pub async fn get(&self, key: &str) -> TestResponse {
        self.send(call("GET", format!("/bucket/{key}"))).await
    }

    /// Returns the number of keys in the bucket, which a failed request must not change.
    pub fn key_count(&self) -> usize {
        self.backend.state.lock().buckets["bucket"].keys.len()
    }
}
