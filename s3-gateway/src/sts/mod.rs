//! The Security Token Service (STS), which issues temporary credentials on the S3 port (STS API Reference,
//! "AssumeRole", "AssumeRoleWithWebIdentity", "GetCallerIdentity"; MinIO's "AssumeRoleWithLDAPIdentity").
//!
//! A caller that assumes a role keeps its own identity for a limited time. The role and an optional session policy
//! restrict its permissions.

mod claims;
mod config;
mod fetch;
mod jwk;
mod key_cache;
mod ldap;
mod oidc;
#[cfg(test)]
mod oidc_test;
mod role;

use std::net::IpAddr;

use ozone_common::limits::STS_SESSION_SECONDS;
use ozone_common::telemetry::Outcome;
use ozone_iam::{Policy, ServiceAction};

#[cfg(test)]
pub(crate) use self::claims::GROUPS_MAX;
pub use self::config::Oidc;
pub(crate) use self::oidc::OidcProviders;
use self::role::Role;
use crate::access::add_warnings;
use crate::auth::{Credentials, RequestHead, Session, SessionClaims, VerifiedIdentity};
use crate::body::{Body, BodyClaims, NetworkBody};
use crate::connection::Peer;
use crate::error::{S3Code, S3Error, S3Result};
use crate::gateway::StsService;
use crate::op::Backend;
use crate::response::Response;
use crate::route::Query;
use crate::time::iso_8601;
use crate::xml::{Writer, document_in_namespace};

/// The XML namespace of STS responses.
const NAMESPACE: &str = "https://sts.amazonaws.com/doc/2011-06-15/";
const VERSION: &str = "2011-06-15";
/// LIMIT: maximum size of a request body in bytes. An identity provider's token can be 20,000 bytes long.
const REQUEST_MAX: usize = 64 << 10;
/// LIMIT: maximum length of a session policy, as in STS.
pub(crate) const POLICY_LENGTH_MAX: usize = 2048;
const DURATION_DEFAULT: u64 = 3600;

/// Returns whether a request is for STS: a form that is posted to the root path, which is not an S3 operation. MinIO's
/// clients put the form of a login into the query.
pub(crate) fn is_sts_request(head: &RequestHead<'_>) -> bool {
    let content_type = head.headers.get(http::header::CONTENT_TYPE).map_or(&b""[..], |value| value.as_bytes());
    let is_form = content_type.to_ascii_lowercase().starts_with(b"application/x-www-form-urlencoded");
    head.method == http::Method::POST
        && head.path == "/"
        && head.host_bucket.is_none()
        && (is_form || ldap::is_in_query(head))
}

fn invalid(message: impl Into<String>) -> S3Error {
    S3Error::new(S3Code::ValidationError, message.into())
}

/// The form parameters of an STS request.
struct Form(Query);

impl Form {
    fn parse(bytes: &[u8]) -> S3Result<Self> {
        let text = std::str::from_utf8(bytes).map_err(|_| invalid("the request body is not valid UTF-8"))?;
        Ok(Self(Query::parse(text).map_err(|error| invalid(error.message))?))
    }

    fn get(&self, name: &str) -> S3Result<Option<&str>> {
        if self.0.names().filter(|parameter| *parameter == name.as_bytes()).count() > 1 {
            return Err(invalid(format!("{name} is specified more than once")));
        }
        let value = self.0.text(name).map_err(|error| invalid(error.message))?;
        Ok(value.filter(|value| !value.is_empty()))
    }

    fn require(&self, name: &str) -> S3Result<&str> {
        self.get(name)?.ok_or_else(|| invalid(format!("{name} is required")))
    }

    /// Rejects parameters other than `names` and the members of lists with these names. Ignoring a parameter is unsafe,
    /// because it may be meant to restrict permissions.
    fn allow_only(&self, names: &[&str]) -> S3Result<()> {
        let is_allowed = |name: &[u8]| {
            let mut suffixes =
                names.iter().chain(&["Action", "Version"]).filter_map(|allowed| name.strip_prefix(allowed.as_bytes()));
            suffixes.any(|suffix| suffix.is_empty() || suffix.starts_with(b".member."))
        };
        match self.0.names().find(|name| !is_allowed(name)) {
            Some(name) => Err(invalid(format!("{} is not supported", String::from_utf8_lossy(name)))),
            None => Ok(()),
        }
    }
}

/// Returns whether `path` ends with a name, and has at most IAM's 512 bytes for a path and 64 for a name.
fn is_role_path(path: &str) -> bool {
    (1..=576).contains(&path.len()) && !path.ends_with('/')
}

/// The validated parameters of a request for a session.
struct SessionRequest {
    role: String,
    claims: SessionClaims,
}

impl SessionRequest {
    fn from_form(form: &Form, now_ms: u64) -> S3Result<Self> {
        let arn = form.require("RoleArn")?;
        let role = match arn.splitn(6, ':').collect::<Vec<_>>()[..] {
            ["arn", _, "iam", _, _, role] => role.strip_prefix("role/").filter(|role| is_role_path(role)),
            _ => None,
        };
        let role = role.ok_or_else(|| invalid(format!("{arn} is not a role ARN such as arn:aws:iam:::role/any")))?;
        let name = form.require("RoleSessionName")?;
        let is_allowed = |b: u8| b.is_ascii_alphanumeric() || b"_+=,.@-".contains(&b);
        if !(2..=64).contains(&name.len()) || !name.bytes().all(is_allowed) {
            return Err(invalid("RoleSessionName must consist of 2 to 64 letters, digits or any of _+=,.@-"));
        }
        Ok(Self { role: role.to_owned(), claims: Self::terms(form, name, now_ms)? })
    }

    /// Returns the lifetime and the policy of the session `name`.
    fn terms(form: &Form, name: &str, now_ms: u64) -> S3Result<SessionClaims> {
        let seconds = match form.get("DurationSeconds")? {
            None => DURATION_DEFAULT,
            Some(text) => {
                text.parse().ok().filter(|seconds| STS_SESSION_SECONDS.contains(seconds)).ok_or_else(|| {
                    invalid(format!(
                        "DurationSeconds must be a number from {} to {}",
                        STS_SESSION_SECONDS.start(),
                        STS_SESSION_SECONDS.end()
                    ))
                })?
            }
        };
        let policy = form.get("Policy")?.unwrap_or_default();
        if policy.len() > POLICY_LENGTH_MAX {
            return Err(invalid(format!("Policy exceeds the maximum of {POLICY_LENGTH_MAX} characters")));
        }
        if !policy.is_empty() {
            Policy::parse_identity_policy(policy)
                .and_then(Policy::validate_new)
                .map_err(|error| S3Error::new(S3Code::MalformedPolicyDocument, error.to_string()))?;
        }
        let expires_ms = now_ms + seconds * 1000;
        Ok(SessionClaims {
            issued_ms: now_ms,
            expires_ms,
            name: name.to_owned(),
            policy: policy.to_owned(),
            ..SessionClaims::default()
        })
    }
}

/// Returns the ARN of a user, or of the user's session.
fn arn(identity: &VerifiedIdentity) -> String {
    let account = identity.account();
    match identity.session() {
        Some(Session { claims: terms, .. }) => {
            format!("arn:aws:sts::{}:assumed-role/{}/{}", account.id(), account.name(), terms.name)
        }
        None => account.arn(),
    }
}

fn write_credentials(out: &mut Writer, credentials: &Credentials, expires_ms: u64) {
    out.element("Credentials", |out| {
        out.text("AccessKeyId", &credentials.access_key);
        out.text("SecretAccessKey", &credentials.secret_key);
        out.text("SessionToken", &credentials.token);
        out.value("Expiration", iso_8601(expires_ms));
    });
}

fn write_role(out: &mut Writer, account: &str, request: &SessionRequest) {
    let SessionRequest { role, claims } = request;
    out.element("AssumedRoleUser", |out| {
        out.text("AssumedRoleId", &format!("{account}:{}", claims.name));
        out.text("Arn", &format!("arn:aws:sts::{account}:assumed-role/{role}/{}", claims.name));
    });
}

fn success_response(root: &'static str, result: &'static str, id: &str, fill: impl FnOnce(&mut Writer)) -> Response {
    Response::xml(document_in_namespace(NAMESPACE, root, |out| {
        out.element(result, fill);
        out.element("ResponseMetadata", |out| out.text("RequestId", id));
    }))
}

/// Writes an audit record that links a temporary access key to its user and to the access key that obtained it, if any.
pub(crate) fn audit_session(
    signer: crate::audit::Signer<'_>,
    op: &'static str,
    credentials: &Credentials,
    request_id: &str,
    client: IpAddr,
) {
    crate::audit::records(signer, op, request_id, client).add(&credentials.access_key, "", Outcome::Success);
}

/// Returns the error document in the format of STS.
pub(crate) fn error_document(error: &S3Error, id: &str) -> bytes::Bytes {
    let code = match error.code {
        S3Code::InvalidAccessKeyId | S3Code::InvalidToken => "InvalidClientTokenId",
        S3Code::AuthorizationHeaderMalformed | S3Code::InvalidArgument => "IncompleteSignature",
        S3Code::SlowDown => "Throttling",
        code => code.name(),
    };
    let kind = if error.code.status().is_server_error() { "Receiver" } else { "Sender" };
    document_in_namespace(NAMESPACE, "ErrorResponse", |out| {
        out.element("Error", |out| {
            out.text("Type", kind);
            out.text("Code", code);
            out.text("Message", &error.message);
        });
        out.text("RequestId", id);
    })
}

/// Serves an STS request, and sets `identity` once the caller is authenticated.
///
/// # Errors
/// The error to return to the client, which the caller formats with [`error_document`].
pub(crate) async fn serve<B: Backend>(
    sts: &StsService<B>,
    head: RequestHead<'_>,
    network_body: NetworkBody,
    id: &str,
    peer: Peer,
    identity: &mut Option<VerifiedIdentity>,
) -> S3Result<Response> {
    let claims = BodyClaims::unsigned(head.headers, false)?;
    let _reservation = sts.shared.memory.reserve(REQUEST_MAX as u64).await?;
    let body_timeout = sts.shared.config.body_timeout.duration();
    let body =
        Body::from_network(network_body, claims, body_timeout, sts.shared.md5.clone()).collect(REQUEST_MAX).await?;
    let form = if body.is_empty() && ldap::is_in_query(&head) { Form(head.query.clone()) } else { Form::parse(&body)? };
    if form.require("Version")? != VERSION {
        return Err(invalid(format!("Version must be {VERSION}")));
    }
    let response = serve_action(sts, (head, peer), (&form, &body), id, identity).await?;
    // The action has refused an invalid policy.
    match form.get("Policy")?.map(Policy::parse_identity_policy) {
        Some(Ok(policy)) => add_warnings(response, &policy),
        _ => Ok(response),
    }
}

async fn serve_action<B: Backend>(
    sts: &StsService<B>,
    (head, peer): (RequestHead<'_>, Peer),
    (form, body): (&Form, &[u8]),
    id: &str,
    identity: &mut Option<VerifiedIdentity>,
) -> S3Result<Response> {
    let now_ms = sts.shared.env.clock.now_ms();
    let action = form.require("Action")?;
    if action.starts_with("AssumeRole") {
        peer.require_privacy(&sts.shared.config, head.headers)?;
    }
    if action == "AssumeRoleWithWebIdentity" {
        return assume_role_with_web_identity(sts, form, id, peer, now_ms).await;
    }
    if action == ldap::ACTION {
        return ldap::assume_role(sts, form, (head, peer), id).await;
    }
    if !matches!(action, "AssumeRole" | "GetCallerIdentity") {
        let message = format!("the action {action} is not implemented by this server");
        return Err(S3Error::new(S3Code::InvalidAction, message));
    }
    let caller = sts.access.authenticator.authenticate_service("sts", head, body, now_ms).await?;
    *identity = Some(caller.identity.clone());
    let account = caller.identity.account().id();
    if action == "GetCallerIdentity" {
        form.allow_only(&[])?;
        return Ok(success_response("GetCallerIdentityResponse", "GetCallerIdentityResult", id, |out| {
            out.text("Arn", &arn(&caller.identity));
            out.text("UserId", caller.identity.user());
            out.text("Account", account);
        }));
    }
    // Only a role's trust policy could check these claims of the caller, so they must not affect its permissions.
    let ignored = ["ExternalId", "SourceIdentity", "Tags", "TransitiveTagKeys"];
    form.allow_only(&[["RoleArn", "RoleSessionName", "DurationSeconds", "Policy"], ignored].concat())?;
    let request = SessionRequest::from_form(form, now_ms)?;
    let role = Role { action: ServiceAction::AssumeRole, path: &request.role, peer };
    let claims = role.assume(sts, caller.identity.account(), request.claims.clone()).await?;
    let credentials = sts.access.authenticator.create_session(&caller, claims, &*sts.shared.env.rng).await?;
    audit_session(caller.identity.signer(), "AssumeRole", &credentials, id, peer.client);
    Ok(success_response("AssumeRoleResponse", "AssumeRoleResult", id, |out| {
        write_credentials(out, &credentials, request.claims.expires_ms);
        write_role(out, account, &request);
    }))
}

/// The session of a user of an identity provider.
pub(crate) struct Federated<'a> {
    pub credentials: Credentials,
    claims: SessionClaims,
    provider: &'a Oidc,
    subject: String,
}

fn require_provider<B>(sts: &StsService<B>) -> S3Result<()> {
    match sts.oidc_providers.is_empty() {
        true => Err(S3Error::new(S3Code::AccessDenied, "no identity provider is configured (s3.oidc)")),
        false => Ok(()),
    }
}

/// Issues credentials to a user that the identity provider authenticated and that an admin has given permissions.
pub(crate) async fn federate<'a, B>(
    sts: &'a StsService<B>,
    token: &str,
    terms: SessionClaims,
    role: Option<Role<'_>>,
) -> S3Result<Federated<'a>> {
    require_provider(sts)?;
    let (provider, identity) = sts.oidc_providers.verify(token).await?;
    let mut claims = SessionClaims { federated_user: identity.user, groups: identity.groups, ..terms };
    if let Some(role) = role {
        let account = sts.access.authenticator.federated_account(&claims.federated_user, &claims.groups).await?;
        claims = role.assume(sts, &account, claims).await?;
    }
    let credentials = sts.access.authenticator.create_federated_session(&claims, &*sts.shared.env.rng).await?;
    Ok(Federated { credentials, claims, provider, subject: identity.subject })
}

async fn assume_role_with_web_identity<B>(
    sts: &StsService<B>,
    form: &Form,
    id: &str,
    peer: Peer,
    now_ms: u64,
) -> S3Result<Response> {
    form.allow_only(&["RoleArn", "RoleSessionName", "DurationSeconds", "Policy", "ProviderId", "WebIdentityToken"])?;
    require_provider(sts)?;
    let request = SessionRequest::from_form(form, now_ms)?;
    let role = Role { action: ServiceAction::AssumeRoleWithWebIdentity, path: &request.role, peer };
    let Federated { credentials, claims, provider, subject } =
        federate(sts, form.require("WebIdentityToken")?, request.claims.clone(), Some(role)).await?;
    audit_session((&claims.federated_user, "", ""), "AssumeRoleWithWebIdentity", &credentials, id, peer.client);
    Ok(success_response("AssumeRoleWithWebIdentityResponse", "AssumeRoleWithWebIdentityResult", id, |out| {
        write_credentials(out, &credentials, claims.expires_ms);
        write_role(out, &claims.federated_user, &request);
        out.text("SubjectFromWebIdentityToken", &subject);
        out.text("Provider", &provider.issuer);
        out.text("Audience", &provider.client_id);
    }))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn parse_request(extra: &str) -> S3Result<SessionRequest> {
        SessionRequest::from_form(
            &Form::parse(format!("RoleArn=arn:aws:iam::1:role/r/x&RoleSessionName=me{extra}").as_bytes())?,
            1000,
        )
    }

    #[test]
    fn validates_session_parameters() {
        let policy = "%7B%22Statement%22%3A%7B%22Effect%22%3A%22Allow%22%2C%22Action%22%3A%22s3%3A*%22%2C%22Resource%22%3A%22*%22%7D%7D";
        let session = parse_request(&format!("&DurationSeconds=900&Policy={policy}")).unwrap();
        assert_eq!((session.role.as_str(), session.claims.expires_ms), ("r/x", 901_000));
        assert_eq!(parse_request("").unwrap().claims.expires_ms, 3_601_000);
        for (extra, code) in [
            ("&DurationSeconds=899", S3Code::ValidationError),
            ("&DurationSeconds=43201", S3Code::ValidationError),
            ("&DurationSeconds=1h", S3Code::ValidationError),
            ("&RoleSessionName=you", S3Code::ValidationError),
            ("&Policy=%7B%7D", S3Code::MalformedPolicyDocument),
            (&format!("&Policy={}", "x".repeat(POLICY_LENGTH_MAX + 1)), S3Code::ValidationError),
        ] {
            assert_eq!(parse_request(extra).err().map(|error| error.code), Some(code), "{extra}");
        }
        for form in [
            "",
            "RoleArn=arn:aws:iam::1:role/r",
            "RoleArn=x&RoleSessionName=me",
            "RoleArn=arn:aws:iam::1:role/readonly/&RoleSessionName=me",
            "RoleArn=arn:aws:iam::1:user/r&RoleSessionName=me",
        ] {
            assert!(SessionRequest::from_form(&Form::parse(form.as_bytes()).unwrap(), 0).is_err(), "{form}");
        }
        assert!(Form::parse(b"PolicyArns.member.1.arn=x").unwrap().allow_only(&["Policy"]).is_err());
        assert!(Form::parse(b"Tags.member.1.Key=a&Tags.member.1.Value=b").unwrap().allow_only(&["Tags"]).is_ok());
    }

    #[test]
    fn errors_use_the_sts_format() {
        let text = error_document(&S3Code::InvalidAccessKeyId.into(), "ID");
        let text = String::from_utf8_lossy(&text).into_owned();
        let error =
            "<Error><Type>Sender</Type><Code>InvalidClientTokenId</Code><Message>no such access key</Message></Error>";
        assert!(text.contains(&format!("{error}<RequestId>ID</RequestId></ErrorResponse>")), "{text}");
    }

    #[test]
    fn names_are_escaped_in_responses() {
        let request = SessionRequest { role: "r&d".into(), ..parse_request("").unwrap() };
        let xml = document_in_namespace(NAMESPACE, "Result", |out| write_role(out, "oidc:Bob <b>", &request));
        let expected = "<AssumedRoleId>oidc:Bob &lt;b&gt;:me</AssumedRoleId>\
                        <Arn>arn:aws:sts::oidc:Bob &lt;b&gt;:assumed-role/r&amp;d/me</Arn>";
        assert!(String::from_utf8_lossy(&xml).contains(expected), "{xml:?}");
    }
}
