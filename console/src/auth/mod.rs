//! Authentication of the API's callers.
//!
//! A script sends its access key with HTTP Basic. A browser sends it once, and then a session cookie and a CSRF token.
//! In both cases the OM verifies the credential for every request, so a revocation takes effect at once.

mod caller;
pub(crate) mod oidc;
pub(crate) mod password;
pub(crate) mod sessions;

use std::sync::Arc;
use std::time::Duration;

use axum::Extension;
use axum::extract::{MatchedPath, Request};
use axum::middleware::Next;
use axum::response::Response;
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use http::header::AUTHORIZATION;
use http::{HeaderMap, Method, StatusCode};
use ozone_client::CallContext;
use ozone_client::proto::om::v1::{Login, VerifyLogin};
use ozone_common::limits::USER_LENGTH_MAX;
use ozone_common::telemetry::{Outcome, Protocol, Record, Source, audit_from};
use ozone_common::{Error, ErrorCode};
use ozone_rpc::connections::ConnectionHandle;
use ozone_rpc::login_throttle::{Client, LoginThrottle, Throttled};
use ozone_rpc::tls::Tls;

pub(crate) use self::caller::{Admin, Caller, Credential};
use self::oidc::Provider;
use self::sessions::{Sessions, TokenCheck};
use crate::error::ApiError;
use crate::exchange::request_id;
use crate::memory;
use crate::origin::Origin;
use crate::router::API_ROOT;
use crate::state::State;

/// How long a request waits for the OM to verify its credential. It covers the election of a leader.
const VERIFY_TIMEOUT: Duration = Duration::from_secs(5);
/// The same for the requests that are served during an outage.
const OUTAGE_VERIFY_TIMEOUT: Duration = Duration::from_secs(1);
/// LIMIT: how long after its last verification a session may read the cluster's status while the OM is unreachable.
const OUTAGE_GRACE: Duration = Duration::from_secs(3600);
/// LIMIT: the maximum lengths of a secret key and of a session token, in bytes.
const SECRET_BYTES_MAX: usize = 256;
const TOKEN_BYTES_MAX: usize = 24 << 10;

/// The state of authentication.
pub(crate) struct Authenticator {
    pub sessions: Sessions,
    pub provider: Option<Provider>,
    throttle: LoginThrottle,
}

impl Authenticator {
    pub fn new(config: &crate::Config, cluster: Option<&Tls>, env: &ozone_common::env::Env) -> Result<Self, Error> {
        let provider = Provider::load(&config.oidc, cluster, env)?;
        let throttle = LoginThrottle::new("console", env.clock.clone()).interactive();
        Ok(Self { sessions: Sessions::new(config, env.clone()), provider, throttle })
    }
}

/// Passes on a request with its [`Caller`], or refuses it.
pub(crate) async fn authenticate(
    state: State,
    Extension(origin): Extension<Origin>,
    Extension(connection): Extension<ConnectionHandle>,
    path: MatchedPath,
    mut request: Request,
    next: Next,
) -> Result<Response, ApiError> {
    let route = path.as_str().trim_start_matches(API_ROOT);
    let headers = request.headers().clone();
    origin.require_same_origin(&state.config, &headers)?;
    let is_read = request.method() == Method::GET || request.method() == Method::HEAD;
    let survives_outage = is_read && matches!(route, "/status" | "/session");
    let caller = match basic_credential(&headers)? {
        Some(credential) => log_in(&state, &origin, credential).await?.0,
        None => {
            let check = match (is_read, route) {
                (false, _) => TokenCheck::Change,
                (true, "/session") => TokenCheck::Required,
                (true, _) => TokenCheck::IfPresent,
            };
            resume(&state, &origin, &headers, check, survives_outage).await?
        }
    };
    connection.set_authenticated();
    request.extensions_mut().insert(caller);
    match survives_outage {
        // These must not wait behind requests that wait for the cluster.
        true => Ok(next.run(request).await),
        false => memory::run_bounded(&state, request, next).await,
    }
}

/// Verifies a credential that the client has sent, within the limits on failures.
pub(crate) async fn log_in(
    state: &State,
    origin: &Origin,
    credential: Credential,
) -> Result<(Caller, Arc<Login>), ApiError> {
    // The OM identifies an STS session by its token, so the access key that comes with one proves nothing.
    let key = credential.session_token.as_deref().unwrap_or(&credential.access_key);
    let login = throttled(state, origin, key, verify(state, origin, &credential, VERIFY_TIMEOUT)).await?;
    Ok((Caller::new(state, origin, Arc::new(credential), &login), login))
}

/// Runs an attempt to authenticate as `key`, unless too many have failed.
pub(crate) async fn throttled<T>(
    state: &State,
    origin: &Origin,
    key: &str,
    authenticate: impl Future<Output = Result<T, ApiError>>,
) -> Result<T, ApiError> {
    let is_wrong = |error: &ApiError| {
        let is_wrong = error.status == StatusCode::UNAUTHORIZED;
        metrics::counter!("ozone_console_login_failures_total").increment(is_wrong.into());
        is_wrong
    };
    let client = Client { address: Some(origin.address), connection: None };
    state.auth.throttle.attempt(client, key.as_bytes(), authenticate, is_wrong).await.map_err(too_many_failures)?
}

fn too_many_failures(throttled: Throttled) -> ApiError {
    metrics::counter!("ozone_console_logins_throttled_total").increment(1);
    let seconds = throttled.seconds();
    let text = format!("too many logins have failed; try again in {seconds} s");
    ApiError { retry_after: Some(seconds), ..ApiError::new(StatusCode::TOO_MANY_REQUESTS, "TOO_MANY_FAILURES", text) }
}

/// Returns the caller of the request's browser session.
async fn resume(
    state: &State,
    origin: &Origin,
    headers: &HeaderMap,
    check: TokenCheck,
    survives_outage: bool,
) -> Result<Caller, ApiError> {
    let sessions = &state.auth.sessions;
    let session = sessions.find(&sessions::cookie_name(&state.config, origin), headers, check)?;
    let age = state.env.clock.boot().saturating_sub(session.verified_at);
    let has_grace = survives_outage && age < OUTAGE_GRACE;
    let timeout = if has_grace { OUTAGE_VERIFY_TIMEOUT } else { VERIFY_TIMEOUT };
    let ended = || {
        sessions.end(session.key);
        ApiError::unauthenticated("the session's credential was revoked or has expired; log in again")
    };
    let login = match verify(state, origin, &session.credential, timeout).await {
        // A key works again after a suspension, but the logins with it do not.
        Ok(login) if login.credential_origin != session.login.credential_origin => return Err(ended()),
        Ok(login) => {
            sessions.record_verification(session.key, login.clone());
            login
        }
        Err(error) if error.status == StatusCode::UNAUTHORIZED => return Err(ended()),
        Err(error) if error.status == StatusCode::SERVICE_UNAVAILABLE && has_grace => session.login,
        Err(error) => return Err(error),
    };
    Ok(Caller::new(state, origin, session.credential, &login))
}

/// Asks the OM whose credential this is. The OM audits a refusal with its cause, which the client does not learn.
async fn verify(
    state: &State,
    origin: &Origin,
    credential: &Credential,
    timeout: Duration,
) -> Result<Arc<Login>, ApiError> {
    let refused = || ApiError::unauthenticated("the access key or its secret is wrong, revoked, expired or suspended");
    let Credential { access_key, secret_key, session_token } = credential.clone();
    let session_token = session_token.unwrap_or_default();
    if access_key.len() > USER_LENGTH_MAX
        || secret_key.len() > SECRET_BYTES_MAX
        || session_token.len() > TOKEN_BYTES_MAX
    {
        return Err(refused());
    }
    let context = context(origin, None, timeout).with_access_key(&access_key);
    match state.client.verify_login(&context, VerifyLogin { access_key, secret_key, session_token }).await {
        Ok(login) => Ok(Arc::new(login)),
        Err(error) if error.code == ErrorCode::Unauthenticated => Err(refused()),
        // No other error is the user's fault, not even that the OM refuses the console.
        Err(error) => Err(ApiError::new(
            StatusCode::SERVICE_UNAVAILABLE,
            ErrorCode::Unavailable.name(),
            format!("the cluster is down, or the console cannot use the OM: {}", error.message),
        )),
    }
}

/// Returns the context of the current request's calls.
fn context(origin: &Origin, user: Option<Arc<str>>, timeout: Duration) -> CallContext {
    CallContext::new(request_id(), user, timeout)
        .with_origin(origin.address, "console")
        .with_protocol(Protocol::Console, origin.is_encrypted)
}

/// Returns the credential in the `Authorization` header, if the request has that header.
fn basic_credential(headers: &HeaderMap) -> Result<Option<Credential>, ApiError> {
    let Some(value) = headers.get(AUTHORIZATION) else { return Ok(None) };
    let parse = || {
        let (_, encoded) =
            value.to_str().ok()?.split_once(' ').filter(|(scheme, _)| scheme.eq_ignore_ascii_case("basic"))?;
        let decoded = String::from_utf8(STANDARD.decode(encoded.trim()).ok()?).ok()?;
        let (access_key, secret_key) = decoded.split_once(':')?;
        let token = headers.get("x-amz-security-token").map(|token| token.to_str()).transpose().ok()?;
        Some(Credential::new(access_key.to_owned(), secret_key.to_owned(), token.map(str::to_owned)))
    };
    let malformed =
        || ApiError::unauthenticated("`Authorization` must be HTTP Basic with an access key and its secret");
    parse().map(Some).ok_or_else(malformed)
}

/// Writes the audit record of a decision that the console makes itself. The names are those of [`Source`].
pub(crate) fn audit(
    origin: &Origin,
    (user, access_key, origin_key): (&str, &str, &str),
    op: &'static str,
    resource: &str,
    outcome: Outcome<'_>,
) {
    let record = Record { role: "console", who: user, op, resource: &resource, outcome, request_id: &request_id() };
    audit_from(
        &record,
        Source { real_user: "", access_key, origin_key, client: Some(origin.address), protocol: Protocol::Console },
    );
}
