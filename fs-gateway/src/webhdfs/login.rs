//! Authentication of WebHDFS requests.
//!
//! The first of these credentials that a request has decides:
//!
//! 1. a delegation token in the parameter `delegation`
//! 2. a Kerberos ticket in `Authorization: Negotiate` (SPNEGO, RFC 4559), for which the client receives a cookie
//! 3. the `signature` of a redirect URL, or that cookie
//! 4. the name in `user.name`, if SIMPLE authentication is allowed and the request names a trusted host
//!
//! Tokens and the cookie are secrets, so other hosts get and use them only over HTTPS.

use std::sync::Arc;

use base64::Engine;
use base64::prelude::BASE64_STANDARD;
use http::{HeaderMap, HeaderValue, header};
use ozone_common::Error;
use ozone_common::delegation::{Token, verify_secret};
use ozone_gssapi::{Acceptor, Mechanism};
use ozone_rpc::connections::ConnectionHandle;
use ozone_rpc::https::plain_http_refusal;
use ozone_rpc::login_throttle::Client;

use super::browser;
use super::parameters::Parameters;
use super::signed::{COOKIE_NAME, SIGNATURE_PARAMETER, Signer, Target};
use crate::auth::{self, AuthMethod, Caller, Origin};
use crate::error::{Exception, HdfsError, HdfsResult};
use crate::state::Gateway;

/// The user of a request that names no user, as in HDFS.
const DEFAULT_USER: &str = "dr.who";
/// The HTTP authentication scheme of SPNEGO.
const NEGOTIATE: &str = "Negotiate";

/// The authentication of one request.
pub(super) struct Login<'a> {
    pub gateway: &'a Gateway,
    pub origin: Origin,
    pub connection: &'a ConnectionHandle,
    pub headers: &'a HeaderMap,
    pub parameters: &'a Parameters,
    pub target: Target<'a>,
}

/// The part of a response that authentication determines.
#[derive(Default)]
pub(super) struct LoginResponse {
    pub headers: HeaderMap,
    /// Whether the request failed for lack of a Kerberos ticket, so that the status must be 401.
    pub is_challenge: bool,
}

impl Login<'_> {
    /// Returns the authenticated client, before `doas` is applied. Refusals are audited, except for the challenge that
    /// starts every SPNEGO exchange.
    pub async fn authenticate(&self, response: &mut LoginResponse) -> HdfsResult<Caller> {
        let claimed = self.parameter("user.name");
        // A claimed name normally gets no token, and its client then continues without one.
        let gets_token = |caller: &Caller| {
            self.target.operation == "GETDELEGATIONTOKEN"
                && (caller.method != AuthMethod::Simple || self.gateway.config.always_issue_tokens)
        };
        let mut access_key = None;
        let outcome = self.verify(claimed, response, &mut access_key).await.and_then(|caller| match caller {
            Some(caller) if gets_token(&caller) && !self.origin.is_private => Err(self.plain_refusal()),
            // A browser adds its address, cookies and tickets to the requests of any web page.
            Some(caller) if caller.method != AuthMethod::Token => {
                browser::reject_web_pages(self.headers).map(|()| Some(caller))
            }
            caller => Ok(caller),
        });
        match outcome {
            Ok(Some(caller)) => {
                self.connection.set_authenticated();
                Ok(caller)
            }
            Ok(None) => {
                response.challenge();
                Err(refusal("authentication is required: use Kerberos (`curl --negotiate -u :`) or a delegation token"))
            }
            Err(error) => {
                auth::audit_refusal_with_key(self.origin, claimed.unwrap_or_default(), access_key.as_deref(), &error);
                Err(error)
            }
        }
    }

    /// Applies the parameter `doas` to an authenticated client.
    pub async fn act_as(&self, caller: Caller) -> HdfsResult<Caller> {
        let (real_user, access_key) = (caller.user.clone(), caller.access_key.clone());
        let outcome = caller.act_as(self.gateway, self.parameter("doas").unwrap_or_default()).await;
        outcome.inspect_err(|error| auth::audit_refusal_with_key(self.origin, &real_user, access_key.as_deref(), error))
    }

    /// Returns `None` if the client should be asked for a Kerberos ticket. Sets `access_key` to the key from which
    /// a token comes, even if its password is wrong.
    async fn verify(
        &self,
        claimed: Option<&str>,
        response: &mut LoginResponse,
        access_key: &mut Option<Arc<str>>,
    ) -> HdfsResult<Option<Caller>> {
        let Self { gateway, origin, .. } = *self;
        if self.parameter("delegation").or(self.parameter("token")).is_some() && !origin.is_private {
            return Err(self.plain_refusal());
        }
        if let Some(text) = self.parameter("delegation") {
            let presented = Token::from_url_string(text)?;
            let valid = auth::lookup_token(gateway, presented.identifier).await?;
            access_key.clone_from(&valid.access_key);
            let client = Client { address: Some(origin.address), connection: Some(self.connection) };
            valid.verify(gateway, client, |password| verify_secret(password, &presented.password)).await?;
            return Ok(Some(valid.caller(origin)));
        }
        if let Some(acceptor) = &gateway.kerberos {
            if let Some(ticket) = negotiate_token(self.headers) {
                return self.accept(acceptor, ticket, response).await.map(Some);
            }
            if let Some(verified) = self.verify_signed() {
                return verified.inspect_err(|_| response.challenge()).map(Some);
            }
            if claimed.is_none() || auth::check_simple_allowed(&gateway.config, origin).is_err() {
                return Ok(None);
            }
        }
        let caller = Caller::simple(&gateway.config, origin, claimed.unwrap_or(DEFAULT_USER))?;
        // A certificate does not cover a name that a web page has pointed at the gateway.
        if !origin.is_encrypted {
            gateway.config.local_trust.check_host(self.headers).map_err(|error| refusal(&error.message))?;
        }
        Ok(Some(caller))
    }

    fn plain_refusal(&self) -> HdfsError {
        let host = self.headers.get(header::HOST).map_or(&b""[..], HeaderValue::as_bytes);
        refusal(&plain_http_refusal(host, self.gateway.config.https_port))
    }

    /// Verifies the URL's signature or the cookie, one of which must be valid. Returns `None` if there is neither.
    fn verify_signed(&self) -> Option<HdfsResult<Caller>> {
        let signer = Signer::new(self.gateway);
        let cookie = find_cookie(self.headers).filter(|_| self.origin.is_private);
        let by_cookie = || cookie.map(|cookie| signer.verify_cookie(cookie, self.origin));
        match self.parameter(SIGNATURE_PARAMETER).map(|text| signer.verify_url(text, self.target, self.origin)) {
            Some(Ok(caller)) => Some(Ok(caller)),
            failed => by_cookie().or(failed),
        }
    }

    async fn accept(&self, acceptor: &Acceptor, ticket: &str, response: &mut LoginResponse) -> HdfsResult<Caller> {
        let ticket = BASE64_STANDARD.decode(ticket).map_err(|_| refusal("the SPNEGO token is not valid Base64"))?;
        let acceptor = acceptor.clone();
        let accept =
            move || acceptor.accept(Mechanism::Spnego, &ticket).map(|accepted| (accepted.user, accepted.reply));
        let accepted = tokio::task::spawn_blocking(accept).await.map_err(|panic| Error::internal(panic.to_string()))?;
        let (user, reply) = accepted.map_err(|error| refusal(&format!("Kerberos authentication failed: {error}")))?;
        let caller = Caller::kerberos(self.origin, &user)?;
        if !reply.is_empty() {
            let reply = format!("{NEGOTIATE} {}", BASE64_STANDARD.encode(reply));
            response.headers.insert(header::WWW_AUTHENTICATE, header_value(reply)?);
        }
        if !self.origin.is_private {
            return Ok(caller);
        }
        let cookie = Signer::new(self.gateway).cookie(&caller)?;
        let secure = if self.origin.is_encrypted { "; Secure" } else { "" };
        let cookie = format!("{COOKIE_NAME}=\"{cookie}\"; Path=/; HttpOnly; SameSite=Strict{secure}");
        response.headers.insert(header::SET_COOKIE, header_value(cookie)?);
        Ok(caller)
    }

    fn parameter(&self, name: &str) -> Option<&str> {
        self.parameters.text(name).filter(|value| !value.is_empty())
    }
}

impl LoginResponse {
    fn challenge(&mut self) {
        self.is_challenge = true;
        self.headers.insert(header::WWW_AUTHENTICATE, HeaderValue::from_static(NEGOTIATE));
    }
}

fn refusal(text: &str) -> HdfsError {
    HdfsError::new(Exception::AccessControl, text)
}

fn header_value(text: String) -> Result<HeaderValue, Error> {
    HeaderValue::try_from(text.into_bytes())
        .map_err(|error| Error::internal(format!("failed to encode a header: {error}")))
}

/// Returns the Base64 token of an `Authorization: Negotiate` header.
fn negotiate_token(headers: &HeaderMap) -> Option<&str> {
    let (scheme, token) = headers.get(header::AUTHORIZATION)?.to_str().ok()?.split_once(' ')?;
    scheme.eq_ignore_ascii_case(NEGOTIATE).then(|| token.trim())
}

/// Returns the value of the authentication cookie, without its quotes.
fn find_cookie(headers: &HeaderMap) -> Option<&str> {
    let lines = headers.get_all(header::COOKIE).into_iter().filter_map(|line| line.to_str().ok());
    let mut pairs = lines.flat_map(|line| line.split(';')).filter_map(|pair| pair.trim().split_once('='));
    let (_, value) = pairs.find(|(name, _)| *name == COOKIE_NAME)?;
    Some(value.trim_matches('"')).filter(|value| !value.is_empty())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn finds_credentials_among_other_headers() {
        for (name, value, cookie, token) in [
            ("cookie", "hadoop.auth=\"u=a&s=1\"", Some("u=a&s=1"), None),
            ("cookie", "$Version=\"1\"; x=y; hadoop.auth=u=a;$Path=\"/\"", Some("u=a"), None),
            ("cookie", "hadoop.auth=; other.hadoop.auth=1", None, None),
            ("authorization", "negotiate  YWJj", None, Some("YWJj")),
            ("authorization", "Basic YWJj", None, None),
        ] {
            let mut headers = HeaderMap::new();
            headers.insert(name, HeaderValue::from_static(value));
            assert_eq!((find_cookie(&headers), negotiate_token(&headers)), (cookie, token), "{value}");
        }
    }
}
