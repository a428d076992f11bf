//! Serves the Iceberg REST catalog on the S3 port (docs/internals/iceberg.md). No bucket can have its path as a name.

mod budget;
mod login;

use std::sync::Arc;

use http::header::{CACHE_CONTROL, CONTENT_TYPE, HOST, RETRY_AFTER};
use http::{HeaderValue, Method, StatusCode};
use ozone_common::ErrorCode;
use ozone_common::telemetry::{Outcome, Paths};
use ozone_iceberg::{Call, DOCUMENT_MAX, Error, ErrorKind, Result, Route};

pub(crate) use self::budget::{Account, Budget, Reservation};
pub(crate) use self::login::is_vended;
use crate::audit;
use crate::auth::{ClaimedKey, RequestHead, StsCaller, VerifiedIdentity};
use crate::body::{Body, BodyClaims, NetworkBody};
use crate::connection::Peer;
use crate::error::S3Error;
use crate::gateway::Gateway;
use crate::op::{Backend, CallersBucket};
use crate::response::Response;

const TOKENS: &str = "/v1/oauth/tokens";
/// LIMIT: bytes in a body that is read before its sender is known, which is a login or a signed request.
const LOGIN_MAX: usize = 8 << 10;
const SIGNED_MAX: usize = 1 << 20;

/// Returns the path within the catalog, if the request is for it.
pub(crate) fn path_of<'a>(head: &RequestHead<'a>) -> Option<&'a str> {
    head.path.strip_prefix("/_iceberg").filter(|rest| rest.starts_with('/') && head.host_bucket.is_none())
}

/// The authenticated sender of a request.
pub(crate) struct Caller {
    pub user: StsCaller,
    pub peer: Peer,
    pub request_id: Arc<str>,
    /// The name by which it reached the gateway.
    host: String,
    wants_credentials: bool,
}

/// A request, with what is known of it for the audit log.
struct Exchange<'a, B> {
    gateway: &'a Arc<Gateway<B>>,
    head: RequestHead<'a>,
    peer: Peer,
    id: &'a Arc<str>,
    identity: Option<VerifiedIdentity>,
    op: &'static str,
    /// The warehouse as `/VOLUME/BUCKET`, once it is known.
    warehouse: String,
}

/// Clients log in again after a 401.
fn unauthenticated(error: S3Error) -> Error {
    match Error::from(error) {
        Error { kind: ErrorKind::BadRequest | ErrorKind::Forbidden, message } => ErrorKind::NotAuthorized.with(message),
        other => other,
    }
}

pub(crate) async fn serve<B: Backend>(
    gateway: &Arc<Gateway<B>>,
    (head, path): (RequestHead<'_>, &str),
    body: NetworkBody,
    peer: Peer,
    id: &Arc<str>,
) -> Response {
    let mut exchange =
        Exchange { gateway, head, peer, id, identity: None, op: "IcebergLogin", warehouse: String::new() };
    let memory = gateway.catalog_memory.account();
    let outcome = match exchange.run(path, body, &memory).await {
        Ok(body) => memory.respond(body, !head.method.is_safe()).await,
        Err(error) => Err(error),
    };
    // A login writes its own record if it succeeds.
    if path != TOKENS || outcome.is_err() {
        exchange.audit(outcome.as_ref().err());
    }
    let (status, body) = match outcome {
        Ok(body) if body.is_empty() => return Response::no_content(),
        Ok(body) => (200, body),
        Err(Error { kind, message }) if path == TOKENS => {
            let code = if kind == ErrorKind::NotAuthorized { "invalid_client" } else { "invalid_request" };
            (kind.status(), serde_json::json!({ "error": code, "error_description": message }).to_string().into())
        }
        Err(error) => (error.kind.status(), error.to_json().into()),
    };
    let response = Response::new(StatusCode::from_u16(status).unwrap_or(StatusCode::INTERNAL_SERVER_ERROR))
        .header(CONTENT_TYPE, HeaderValue::from_static("application/json"))
        .header(CACHE_CONTROL, HeaderValue::from_static("no-store"));
    let response = if status == 429 { response.number(RETRY_AFTER, 1) } else { response };
    if head.method == Method::HEAD { response } else { response.bytes(body) }
}

impl<B: Backend> Exchange<'_, B> {
    async fn run(&mut self, path: &str, body: NetworkBody, memory: &Account<'_>) -> Result<Vec<u8>> {
        let Self { gateway, head: head @ RequestHead { method, query, headers, .. }, peer, id, .. } = *self;
        let claims = BodyClaims::unsigned(headers, false)?;
        let mut body =
            Body::from_network(body, claims, gateway.shared.config.body_timeout.duration(), gateway.shared.md5.clone());
        if path == TOKENS && method == Method::POST {
            let form = body.collect(LOGIN_MAX).await?;
            return login::issue_token(&gateway.sts, head, peer, id, &form)
                .await
                .map(Vec::from)
                .map_err(unauthenticated);
        }
        let user = login::by_token(&gateway.sts, head, peer).await.map_err(unauthenticated)?;
        let max = if method == Method::POST { user.as_ref().map_or(SIGNED_MAX, |_| DOCUMENT_MAX) } else { 0 };
        let length = body.length().unwrap_or(u64::MAX).min(max as u64) as usize;
        let _reservation = gateway.catalog_memory.reserve_body(length, user.is_some()).await?;
        let body = body.collect(max).await?;
        let user = match user {
            Some(user) => user,
            None => login::by_signature(&gateway.sts, head, &body).await.map_err(unauthenticated)?,
        };
        self.identity = Some(user.identity.clone());
        self.op = "IcebergRequest";
        let host = headers.get(HOST).and_then(|host| host.to_str().ok()).unwrap_or_default().to_owned();
        // Java does not send the header by default.
        let delegation = headers.get("x-iceberg-access-delegation").and_then(|value| value.to_str().ok());
        let wants_credentials = delegation.is_none_or(|kinds| kinds.contains("vended-credentials"));
        let caller = Caller { user, peer, request_id: id.clone(), host, wants_credentials };
        if path == "/v1/config" && method == Method::GET {
            let name =
                query.text("warehouse")?.ok_or_else(|| ErrorKind::BadRequest.with("set `warehouse` to a bucket"))?;
            let name = name.trim_start_matches("s3://").trim_end_matches('/');
            return CallersBucket::open(gateway, (&caller, memory), name, false)
                .await
                .map(|_| ozone_iceberg::config(name).into());
        }
        let route = Route::find(method.as_str(), path)?;
        self.op = route.name;
        self.warehouse = format!("/{}/{}", caller.user.identity.account().volume, route.warehouse);
        let purges = query.text("purgeRequested")?.map_or(Ok(false), |text| text.to_ascii_lowercase().parse());
        let call = Call {
            parent: query.text("parent")?.unwrap_or_default(),
            page_token: query.text("pageToken")?,
            page_size: query.number("pageSize")?.map(|size| size as usize),
            purges: purges.map_err(|_| ErrorKind::BadRequest.with("`purgeRequested` must be true or false"))?,
            snapshots: query.text("snapshots")?,
            plan_id: query.text("planId")?,
            footprint: query.text("footprint")?,
            body: &body,
        };
        let bucket = CallersBucket::open(gateway, (&caller, memory), &route.warehouse, method == Method::POST).await?;
        Box::pin(route.serve(&bucket, &call)).await
    }

    fn audit(&self, error: Option<&Error>) {
        let code = error.map(|error| match error.kind.status() {
            401 => ErrorCode::Unauthenticated,
            403 => ErrorCode::PermissionDenied,
            404 => ErrorCode::KeyNotFound,
            409 => ErrorCode::PreconditionFailed,
            500.. => ErrorCode::Unavailable,
            _ => ErrorCode::InvalidArgument,
        });
        let is_denied = matches!(code, Some(ErrorCode::Unauthenticated | ErrorCode::PermissionDenied));
        if is_denied || !self.head.method.is_safe() || self.gateway.shared.config.audit_reads {
            let cause = code.zip(error).map(|(code, error)| ozone_common::Error::new(code, error.message.clone()));
            let outcome = cause.as_ref().map_or(Outcome::Success, Outcome::Failure);
            let claimed = || ("", ClaimedKey::of_request(self.head).id(), "");
            let signer = self.identity.as_ref().map_or_else(claimed, VerifiedIdentity::signer);
            let paths = Paths { bucket: &self.warehouse, ..Paths::default() };
            audit::records_with_paths(signer, self.op, self.id, self.peer.client, paths).add(
                &self.head.path,
                "",
                outcome,
            );
        }
    }
}
