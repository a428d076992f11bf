//! A test fixture that sends requests through the router and the operations to an in-memory fake backend.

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

use super::fake_backend::Twin;
use super::{Admission, Request, serve};
use crate::auth::{Account, Verified};
use crate::body::{Body, Claims, ContentHash, HashHeader};
use crate::config::Config;
use crate::connection::Peer;
use crate::encryption::{Keys, find_kms};
use crate::error::S3Result;
use crate::gateway::Gateway;
use crate::response::Response;
use crate::route::{self, Query, Target};
use crate::xml::parse;

/// The time at the start of a test: Sun, 06 Nov 1994 08:49:37 GMT.
pub(super) const NOW_MS: u64 = 784_111_777_000;

pub(super) fn base64_md5(bytes: &[u8]) -> String {
    STANDARD.encode(md5(bytes))
}

/// A gateway with a fake backend that contains a bucket named `bucket`.
pub(super) struct Fixture {
    pub gateway: Arc<Gateway<Twin>>,
    pub twin: Twin,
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
    given: Option<String>,
    tenant: Option<&'static str>,
}

pub(super) fn call(method: &str, uri: impl Into<String>) -> Call {
    Call {
        method: method.parse().unwrap(),
        uri: uri.into(),
        headers: HeaderMap::new(),
        body: Vec::new(),
        user: "alice",
        peer: Peer { client: Ipv4Addr::LOCALHOST.into(), secure: false },
        given: None,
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
    pub fn pieces(mut self, body: &Bytes, piece: usize) -> Self {
        self.body = (0..body.len()).step_by(piece).map(|at| body.slice(at..body.len().min(at + piece))).collect();
        self
    }

    pub fn user(mut self, user: &'static str) -> Self {
        self.user = user;
        self
    }

    /// Sets the client's address and whether it uses TLS. The default is plain HTTP from localhost.
    pub fn from(mut self, client: IpAddr, secure: bool) -> Self {
        self.peer = Peer { client, secure };
        self
    }

    /// Gives the user an identity policy with these statements.
    pub fn given(mut self, statements: impl Into<String>) -> Self {
        self.given = Some(statements.into());
        self
    }

    /// Makes the user a member of a tenant.
    pub fn tenant(mut self, tenant: &'static str) -> Self {
        self.tenant = Some(tenant);
        self
    }

    fn identity(&self) -> Verified {
        if self.given.is_none() && self.tenant.is_none() {
            return Verified::for_tests(self.user);
        }
        let mut account = Account::new(self.user, self.user == "root");
        let policy = |text: &String| Policy::of_identity(&format!(r#"{{"Statement": [{text}]}}"#)).unwrap();
        account.policies = self.given.as_ref().map(|text| vec![policy(text)]);
        account.volume = self.tenant.unwrap_or("s3v").into();
        Verified::of_tests(account)
    }
}

/// A response whose body has been read to the end.
#[derive(Debug)]
pub(super) struct Answer {
    pub status: u16,
    /// The S3 error code, or empty on success.
    pub code: &'static str,
    pub headers: HeaderMap,
    pub body: Bytes,
    /// The error that aborted the body, if any.
    pub broken: Option<Error>,
}

impl Answer {
    #[track_caller]
    pub fn is(self, status: u16, code: &str) -> Self {
        assert_eq!((self.status, self.code), (status, code), "{self:?}");
        self
    }

    #[track_caller]
    pub fn ok(self) -> Self {
        self.is(200, "")
    }

    pub fn header(&self, name: &str) -> Option<&str> {
        self.headers.get(name).map(|value| value.to_str().unwrap())
    }

    pub fn etag(&self) -> String {
        self.header("etag").unwrap().to_owned()
    }

    /// Returns the text of every XML element called `name`, at any depth.
    pub fn all(&self, root: &str, name: &str) -> Vec<String> {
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
    pub fn one(&self, root: &str, name: &str) -> String {
        let found = self.all(root, name);
        assert_eq!(found.len(), 1, "{name}: {found:?}");
        found.into_iter().next().unwrap()
    }
}

impl Fixture {
    pub async fn new() -> Self {
        Self::with(|_| ()).await
    }

    /// Creates a fixture with custom settings.
    pub async fn with(change: impl FnOnce(&mut Config)) -> Self {
        let mut config = Config::default();
        change(&mut config);
        let clock = Arc::new(ManualClock::at(NOW_MS));
        let twin = Twin::default();
        twin.state.lock().now_ms = NOW_MS;
        let env = Env { clock, rng: Arc::new(SeededRng::new(1)), disk: Arc::new(MemDisk::default()) };
        let kms = find_kms(&config.kms, &env).unwrap();
        let keys = Keys::new([8; 32], kms, env.rng.clone());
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
        let gateway = Gateway::new(twin.clone(), env.clone(), config, lookup, [7; 32], [6; 32], keys);
        let fixture = Self { gateway, twin };
        fixture.send(call("PUT", "/bucket")).await.ok();
        fixture
    }

    async fn try_send(&self, call: Call) -> S3Result<Response> {
        let identity = call.identity();
        let Call { method, uri, mut headers, body, peer, .. } = call;
        let (path, query) = uri.split_once('?').unwrap_or((&uri, ""));
        let query = Query::parse(query)?;
        let target = Target::parse(path, None)?;
        let op = route::find(&method, target.scope(), &query, headers.contains_key("x-amz-copy-source"))?;
        route::check_headers(&headers)?;
        let length = body.iter().map(Bytes::len).sum::<usize>();
        if !headers.contains_key("transfer-encoding") {
            headers.entry("content-length").or_insert(HeaderValue::from(length));
        }
        let hash = HashHeader { hash: ContentHash::Unsigned, signed_chunks: false };
        let claims = Claims::read(&headers, hash, None, op.checks_body())?;
        let request = Request {
            identity,
            id: "ID".into(),
            op,
            target,
            query,
            headers,
            body: Body::of_pieces(body, claims),
            peer,
            tags: None,
            admission: Admission::None,
        };
        serve(&self.gateway, request).await
    }

    pub async fn send(&self, call: Call) -> Answer {
        match self.try_send(call).await {
            Ok(Response { status, headers, mut body }) => {
                let mut bytes = BytesMut::new();
                let mut broken = None;
                while let Some(frame) = body.frame().await {
                    match frame {
                        Ok(frame) => bytes.extend_from_slice(&frame.into_data().unwrap()),
                        Err(error) => {
                            broken = Some(error);
                            break;
                        }
                    }
                }
                Answer { status: status.as_u16(), code: "", headers, body: bytes.freeze(), broken }
            }
            Err(error) => {
                let headers = error.headers.iter().cloned().collect();
                let status: StatusCode = error.code.status();
                let body = error.document("", "ID");
                Answer { status: status.as_u16(), code: error.code.name(), headers, body, broken: None }
            }
        }
    }

    pub async fn put(&self, key: &str, body: impl Into<Bytes>) -> Answer {
        self.send(call("PUT", format!("/bucket/{key}")).body(body)).await.ok()
    }

    pub async fn get(&self, key: &str) -> Answer {
        self.send(call("GET", format!("/bucket/{key}"))).await
    }

    /// Returns the number of keys in the bucket, which a failed request must not change.
    pub fn key_count(&self) -> usize {
        self.twin.state.lock().buckets["bucket"].keys.len()
    }
}
