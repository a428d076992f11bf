//! SASL authentication of a Hadoop RPC connection.
//!
//! ```text
//!   NEGOTIATE ──▶ the gateway offers TOKEN with a challenge, and SIMPLE if it is allowed
//!   INITIATE TOKEN, response ──▶ SUCCESS, the server's digest        INITIATE SIMPLE ──▶ no response
//! ```
//! The DIGEST-MD5 user name and password are the delegation token's identifier and password in Base64. A client without
//! tokens skips SASL.

use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use base64::Engine;
use base64::prelude::BASE64_STANDARD;
use bytes::Bytes;

use super::digest::{Challenge, Response};
use super::frame;
use crate::auth::{self, Caller, Origin, Protocol, ValidToken};
use crate::error::{Exception, HdfsError, HdfsResult};
use crate::hadoop::RpcSasl;
use crate::hadoop::rpc_sasl::Auth;
use crate::state::Gateway;

/// Values of `state` in a SASL message.
const SUCCESS: u32 = 0;
const NEGOTIATE: u32 = 1;
const INITIATE: u32 = 2;
/// Names of the authentication methods.
const TOKEN: &str = "TOKEN";
const SIMPLE: &str = "SIMPLE";
/// LIMIT: maximum time for which an open connection keeps working after its token is canceled or expires.
const RECHECK_INTERVAL: Duration = Duration::from_secs(60);

/// The authentication state of one connection. After any error, the caller must close the connection.
pub(super) struct SaslServer {
    gateway: Arc<Gateway>,
    peer: IpAddr,
    state: State,
}

enum State {
    New,
    Challenged(Challenge),
    Simple,
    /// The client proved that it holds `token`. `checked` is the time since boot at which the token was last validated.
    Authenticated {
        token: ValidToken,
        checked: Duration,
    },
}

impl SaslServer {
    pub fn new(gateway: Arc<Gateway>, peer: IpAddr) -> Self {
        Self { gateway, peer, state: State::New }
    }

    /// Processes a SASL message, and returns the response if the client expects one.
    pub async fn step(&mut self, mut message: Bytes) -> HdfsResult<Option<RpcSasl>> {
        let message: RpcSasl =
            frame::decode_next(&mut message).map_err(|error| sasl_error(&format!("malformed message: {error}")))?;
        let method = message.auths.first().map(|chosen| chosen.method.as_str());
        match (std::mem::replace(&mut self.state, State::Simple), message.state, method) {
            (State::New, NEGOTIATE, _) => Ok(Some(self.offer())),
            (State::Challenged(challenge), INITIATE, Some(TOKEN)) => {
                self.verify(challenge, message.token()).await.map(Some)
            }
            (State::New | State::Challenged(_), INITIATE, Some(SIMPLE)) => Ok(None),
            _ => Err(sasl_error("unexpected message, or an authentication method that was not offered")),
        }
    }

    /// Returns the connection's user. If the client authenticated with a token, the `claimed` name is ignored.
    pub fn user(&self, claimed: &str) -> HdfsResult<Caller> {
        let origin = Origin { address: self.peer, protocol: Protocol::Hdfs, is_encrypted: false };
        match &self.state {
            State::Authenticated { token, .. } => Ok(token.caller(origin)),
            _ => Caller::simple(&self.gateway.config, origin, auth::short_name(claimed)),
        }
    }

    /// Validates the connection's token again, if it has one and [`RECHECK_INTERVAL`] has passed since the last check.
    pub async fn recheck(&mut self) -> HdfsResult<()> {
        let State::Authenticated { token, checked } = &mut self.state else { return Ok(()) };
        let now = self.gateway.env.clock.boot();
        if now > *checked + RECHECK_INTERVAL {
            auth::lookup_token(&self.gateway, token.identifier.clone()).await?;
            *checked = now;
        }
        Ok(())
    }

    fn offer(&mut self) -> RpcSasl {
        let mut nonce = [0_u8; 24];
        self.gateway.env.rng.fill(&mut nonce);
        let challenge = Challenge { protocol: "", realm: "default", nonce: hex::encode(nonce) };
        let mut auths = vec![Auth {
            method: TOKEN.into(),
            mechanism: "DIGEST-MD5".into(),
            protocol: Some(challenge.protocol.into()),
            server_id: Some(challenge.realm.into()),
            challenge: Some(challenge.encode().into()),
        }];
        if auth::check_simple_allowed(&self.gateway.config, self.peer).is_ok() {
            auths.push(Auth { method: SIMPLE.into(), ..Auth::default() });
        }
        self.state = State::Challenged(challenge);
        RpcSasl { state: NEGOTIATE, auths, ..RpcSasl::default() }
    }

    async fn verify(&mut self, challenge: Challenge, response: &[u8]) -> HdfsResult<RpcSasl> {
        let response = Response::parse(response).ok_or_else(|| sasl_error("malformed DIGEST-MD5 response"))?;
        let identifier =
            BASE64_STANDARD.decode(&response.username).map_err(|_| sasl_error("the user name is not valid Base64"))?;
        let token = auth::lookup_token(&self.gateway, identifier.into()).await?;
        let server_digest = challenge.verify(&response, &BASE64_STANDARD.encode(&token.password))?;
        self.state = State::Authenticated { token, checked: self.gateway.env.clock.boot() };
        Ok(RpcSasl { state: SUCCESS, token: Some(server_digest.into()), ..RpcSasl::default() })
    }
}

fn sasl_error(reason: &str) -> HdfsError {
    HdfsError::new(Exception::AccessControl, format!("SASL: {reason}"))
}
