//! Who the client of a connection is.
//!
//! ```text
//!   NEGOTIATE ──▶ we offer TOKEN with a challenge, and SIMPLE where claims are believed
//!   INITIATE TOKEN, response ──▶ SUCCESS, our own proof        INITIATE SIMPLE ──▶ no answer
//! ```
//! User name and password of DIGEST-MD5 are the token's identifier and password in Base64. A client without tokens skips all of this.

use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use base64::Engine;
use base64::prelude::BASE64_STANDARD;
use bytes::Bytes;

use super::digest::{Challenge, Response};
use super::frame;
use crate::auth::{self, Proof, ValidToken};
use crate::error::{Answer, Exception, Fault};
use crate::hadoop::RpcSasl;
use crate::hadoop::rpc_sasl::Auth;
use crate::state::Gateway;

/// `state` of a message.
const SUCCESS: u32 = 0;
const NEGOTIATE: u32 = 1;
const INITIATE: u32 = 2;
/// Methods.
const TOKEN: &str = "TOKEN";
const SIMPLE: &str = "SIMPLE";
/// LIMIT: how long an open connection goes on with a token that was cancelled or has expired.
const RECHECK: Duration = Duration::from_secs(60);

/// The authentication of one connection, which has to end after any error.
pub(super) struct Login {
    gateway: Arc<Gateway>,
    peer: IpAddr,
    state: State,
}

enum State {
    New,
    Challenged(Challenge),
    Simple,
    /// `checked`: when the token was last found valid, as time since boot.
    Proven {
        token: ValidToken,
        checked: Duration,
    },
}

impl Login {
    pub fn new(gateway: Arc<Gateway>, peer: IpAddr) -> Self {
        Self { gateway, peer, state: State::New }
    }

    /// Takes a message of SASL, and returns the answer if the client waits for one.
    pub async fn step(&mut self, mut message: Bytes) -> Answer<Option<RpcSasl>> {
        let message: RpcSasl = frame::part(&mut message).map_err(|_| refusal("a malformed message"))?;
        let method = message.auths.first().map(|chosen| chosen.method.as_str());
        match (std::mem::replace(&mut self.state, State::Simple), message.state, method) {
            (State::New, NEGOTIATE, _) => Ok(Some(self.offer())),
            (State::Challenged(challenge), INITIATE, Some(TOKEN)) => {
                self.verify(challenge, message.token()).await.map(Some)
            }
            (State::New | State::Challenged(_), INITIATE, Some(SIMPLE)) => Ok(None),
            _ => Err(refusal("a message out of order, or a method that was not offered")),
        }
    }

    /// The user of the connection. Beside a token, the `claimed` name has no say.
    pub fn user(&self, claimed: &str) -> Answer<(Arc<str>, Proof)> {
        match &self.state {
            State::Proven { token, .. } => Ok((token.owner.clone(), token.proof)),
            _ => auth::claimed(&self.gateway.config, self.peer, auth::short_name(claimed)),
        }
    }

    /// Makes sure that the connection's token, if it has one, was valid lately.
    pub async fn recheck(&mut self) -> Answer<()> {
        let State::Proven { token, checked } = &mut self.state else { return Ok(()) };
        let now = self.gateway.env.clock.boot();
        if now > *checked + RECHECK {
            auth::find_token(&self.gateway, token.identifier.clone()).await?;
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
        if auth::believe(&self.gateway.config, self.peer).is_ok() {
            auths.push(Auth { method: SIMPLE.into(), ..Auth::default() });
        }
        self.state = State::Challenged(challenge);
        RpcSasl { state: NEGOTIATE, auths, ..RpcSasl::default() }
    }

    async fn verify(&mut self, challenge: Challenge, response: &[u8]) -> Answer<RpcSasl> {
        let response = Response::parse(response).ok_or_else(|| refusal("a malformed response"))?;
        let identifier =
            BASE64_STANDARD.decode(&response.username).map_err(|_| refusal("a name that is not Base64"))?;
        let token = auth::find_token(&self.gateway, identifier.into()).await?;
        let proof = challenge.verify(&response, &BASE64_STANDARD.encode(&token.password))?;
        self.state = State::Proven { token, checked: self.gateway.env.clock.boot() };
        Ok(RpcSasl { state: SUCCESS, token: Some(proof.into()), ..RpcSasl::default() })
    }
}

fn refusal(why: &str) -> Fault {
    Fault::new(Exception::AccessControl, format!("SASL: {why}"))
}
