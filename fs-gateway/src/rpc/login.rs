//! Authentication of a Hadoop RPC connection, by SASL or by a claimed name.
//!
//! ```text
//!   NEGOTIATE                ──▶ the offered methods: TOKEN with a challenge, KERBEROS, SIMPLE
//!   INITIATE TOKEN, response ──▶ SUCCESS, the server's digest
//!   INITIATE KERBEROS, ticket ─▶ CHALLENGE ──▶ RESPONSE ──▶ … ──▶ SUCCESS
//!   INITIATE SIMPLE          ──▶ no response
//! ```
//! A client without credentials skips SASL. The connection context follows, and may name a user to act for.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use ozone_gssapi::{Acceptor, Mechanism};
use ozone_rpc::login_throttle::Client;

use super::frame;
use crate::auth::{self, Caller, Origin, ValidToken};
use crate::error::{Exception, HdfsError, HdfsResult};
use crate::hadoop::RpcSasl;
use crate::hadoop::rpc_sasl::Auth;
use crate::protection::Protection;
use crate::sasl::digest::{Challenge, Response, Service};
use crate::sasl::gssapi::{Negotiation, Step};
use crate::sasl::{Negotiated, SecurityLayer, level_names};
use crate::state::{Gateway, RECHECK_INTERVAL};

/// Values of `state` in a SASL message.
const SUCCESS: u32 = 0;
const NEGOTIATE: u32 = 1;
const INITIATE: u32 = 2;
const CHALLENGE: u32 = 3;
const RESPONSE: u32 = 4;
/// Names of the authentication methods.
const TOKEN: &str = "TOKEN";
const KERBEROS: &str = "KERBEROS";
const SIMPLE: &str = "SIMPLE";
const DIGEST_SERVICE: Service = Service { protocol: "", realm: "default" };

/// The authentication state of one connection. It audits each failure, after which the connection must be closed.
pub(super) struct Login {
    gateway: Arc<Gateway>,
    origin: Origin,
    /// The client's principal or user name as far as it is known, for audit records.
    name: String,
    /// The ID of the access key from which its token comes, for audit records.
    access_key: Option<Arc<str>>,
    state: State,
}

enum State {
    New,
    Offered(Challenge),
    /// The client's ticket was accepted, and the protection level is being negotiated.
    Negotiating(Negotiation),
    Simple,
    /// The client's principal maps to `user`.
    Kerberos {
        user: String,
    },
    /// The client proved that it holds `token`. `checked` is the time since boot at which the token was last validated.
    Token {
        token: ValidToken,
        checked: Duration,
    },
    Failed,
}

/// The server's reaction to a SASL message.
#[derive(Default)]
pub(super) struct Reaction {
    pub response: Option<RpcSasl>,
    /// The layer that protects all messages after the response.
    pub layer: Option<SecurityLayer>,
}

impl Reaction {
    fn challenge(token: Vec<u8>) -> Self {
        let response = RpcSasl { state: CHALLENGE, token: Some(token.into()), ..RpcSasl::default() };
        Self { response: Some(response), layer: None }
    }
}

impl Login {
    pub fn new(gateway: Arc<Gateway>, origin: Origin) -> Self {
        Self { gateway, origin, name: String::new(), access_key: None, state: State::New }
    }

    /// Processes a SASL message.
    pub async fn step(&mut self, message: Bytes) -> HdfsResult<Reaction> {
        let outcome = self.advance(message).await;
        self.audited(outcome)
    }

    /// Returns the connection's caller, given the users that the connection context names. Only a proxy user sends a
    /// `real_user`.
    pub async fn caller(&mut self, effective_user: &str, real_user: &str) -> HdfsResult<Caller> {
        let outcome = self.identify(effective_user, real_user).await;
        self.audited(outcome)
    }

    /// Validates the connection's token again, if it has one and [`RECHECK_INTERVAL`] has passed since the last check.
    pub async fn recheck(&mut self) -> HdfsResult<()> {
        let State::Token { token, checked } = &mut self.state else { return Ok(()) };
        let now = self.gateway.env.clock.boot();
        if now <= *checked + RECHECK_INTERVAL {
            return Ok(());
        }
        *checked = now;
        // Boxed, because this rare case would otherwise enlarge the future that reads each call.
        let outcome = Box::pin(auth::lookup_token(&self.gateway, token.identifier.clone())).await.map(drop);
        self.audited(outcome)
    }

    fn audited<T>(&mut self, outcome: HdfsResult<T>) -> HdfsResult<T> {
        if let Err(error) = &outcome {
            self.state = State::Failed;
            auth::audit_refusal_with_key(self.origin, &self.name, self.access_key.as_deref(), error);
        }
        outcome
    }

    async fn advance(&mut self, mut message: Bytes) -> HdfsResult<Reaction> {
        let message: RpcSasl =
            frame::decode_next(&mut message).map_err(|error| denied(format!("SASL: malformed message: {error}")))?;
        let method = message.auths.first().map(|chosen| chosen.method.as_str());
        let token = message.token.clone().unwrap_or_default();
        let acceptor = self.gateway.kerberos.clone();
        match (std::mem::replace(&mut self.state, State::Failed), message.state, method, acceptor) {
            (State::New, NEGOTIATE, ..) => Ok(self.offer()),
            (State::Offered(challenge), INITIATE, Some(TOKEN), _) => self.verify_token(challenge, &token).await,
            (State::New | State::Offered(_), INITIATE, Some(KERBEROS), Some(acceptor)) => {
                self.accept_ticket(acceptor, token).await
            }
            (State::Negotiating(negotiation), RESPONSE, ..) => self.negotiate(negotiation, &token),
            (State::New | State::Offered(_), INITIATE, Some(SIMPLE), _) => {
                self.state = State::Simple;
                Ok(Reaction::default())
            }
            _ => Err(denied("SASL: unexpected message, or an authentication method that was not offered")),
        }
    }

    async fn identify(&mut self, effective_user: &str, real_user: &str) -> HdfsResult<Caller> {
        let gateway = self.gateway.clone();
        match (&self.state, &gateway.kerberos) {
            // A token determines the user, so Hadoop's clients send no name with it.
            (State::Token { token, .. }, _) => Ok(token.caller(self.origin)),
            (State::Kerberos { user }, Some(acceptor)) => {
                let caller = Caller::kerberos(self.origin, user)?;
                if effective_user.is_empty() {
                    return Ok(caller);
                }
                let effective_user = acceptor.user_name(effective_user).map_err(|error| denied(error.to_string()))?;
                caller.act_as(&gateway, &effective_user).await
            }
            (State::New | State::Offered(_) | State::Simple, _) => {
                self.state = State::Simple;
                let claimed = if real_user.is_empty() { effective_user } else { real_user };
                self.name = claimed.to_owned();
                self.check_simple_allowed()?;
                let caller = Caller::simple(&gateway.config, self.origin, auth::short_name(claimed))?;
                caller.act_as(&gateway, auth::short_name(effective_user)).await
            }
            _ => Err(denied("SASL: received the connection context before the end of the handshake")),
        }
    }

    fn check_simple_allowed(&self) -> HdfsResult<()> {
        let config = &self.gateway.config;
        auth::check_simple_allowed(config, self.origin)?;
        if !config.rpc_protection.contains(&Protection::Authentication) {
            let levels = level_names(&config.rpc_protection);
            return Err(denied(format!("SIMPLE authentication cannot provide fs.rpc_protection ({levels})")));
        }
        Ok(())
    }

    /// Lists the methods in the order of preference, because a client takes the first for which it has credentials.
    fn offer(&mut self) -> Reaction {
        let gateway = &*self.gateway;
        let challenge = Challenge::new(DIGEST_SERVICE, &gateway.config.rpc_protection, &*gateway.env.rng);
        let mut auths = vec![Auth {
            method: TOKEN.into(),
            mechanism: "DIGEST-MD5".into(),
            protocol: Some(DIGEST_SERVICE.protocol.into()),
            server_id: Some(DIGEST_SERVICE.realm.into()),
            challenge: Some(challenge.encode().into()),
        }];
        if let Some(principal) = gateway.kerberos.as_ref().map(Acceptor::principal) {
            auths.push(Auth {
                method: KERBEROS.into(),
                mechanism: "GSSAPI".into(),
                protocol: Some(principal.name().into()),
                server_id: principal.instance().map(Into::into),
                challenge: None,
            });
        }
        if self.check_simple_allowed().is_ok() {
            auths.push(Auth { method: SIMPLE.into(), ..Auth::default() });
        }
        self.state = State::Offered(challenge);
        Reaction { response: Some(RpcSasl { state: NEGOTIATE, auths, ..RpcSasl::default() }), layer: None }
    }

    async fn verify_token(&mut self, challenge: Challenge, response: &[u8]) -> HdfsResult<Reaction> {
        let response = Response::parse(response)?;
        let token = auth::lookup_token(&self.gateway, response.identifier()?).await?;
        self.name = token.caller(self.origin).user.to_string();
        self.access_key.clone_from(&token.access_key);
        let client = Client { address: Some(self.origin.address), connection: None };
        let verify = |password: &[u8]| challenge.verify(&response, password);
        let (proof, negotiated) = token.verify(&self.gateway, client, verify).await?;
        let state = State::Token { token, checked: self.gateway.env.clock.boot() };
        Ok(self.succeed(state, Some(proof.into()), negotiated))
    }

    async fn accept_ticket(&mut self, acceptor: Acceptor, ticket: Bytes) -> HdfsResult<Reaction> {
        let accepting = tokio::task::spawn_blocking(move || acceptor.accept(Mechanism::Kerberos, &ticket));
        let accepted = match accepting.await.map_err(|error| HdfsError::new(Exception::Io, error.to_string()))? {
            Ok(accepted) => accepted,
            Err(error) => {
                self.name = error.client().unwrap_or_default().to_owned();
                return Err(denied(format!("Kerberos: {error}")));
            }
        };
        self.name = accepted.client.to_string();
        let (negotiation, challenge) = Negotiation::start(accepted, &self.gateway.config.rpc_protection)?;
        self.state = State::Negotiating(negotiation);
        Ok(Reaction::challenge(challenge))
    }

    fn negotiate(&mut self, mut negotiation: Negotiation, response: &[u8]) -> HdfsResult<Reaction> {
        match negotiation.step(response)? {
            Step::Challenge(challenge) => {
                self.state = State::Negotiating(negotiation);
                Ok(Reaction::challenge(challenge))
            }
            Step::Done(negotiated) => Ok(self.succeed(State::Kerberos { user: negotiation.user }, None, negotiated)),
        }
    }

    fn succeed(&mut self, state: State, token: Option<Bytes>, negotiated: Negotiated) -> Reaction {
        // Policies that demand a secure transport are about file data too, which travels on other connections.
        let data_levels = &self.gateway.config.data_transfer_protection;
        let is_data_encrypted = data_levels.iter().min() == Some(&Protection::Privacy);
        self.origin.is_encrypted = negotiated.level == Protection::Privacy && is_data_encrypted;
        self.origin.is_private |= negotiated.level == Protection::Privacy;
        self.state = state;
        Reaction { response: Some(RpcSasl { state: SUCCESS, token, ..RpcSasl::default() }), layer: negotiated.layer }
    }
}

impl Drop for Login {
    /// Audits an abandoned handshake. A client that can use none of the offers closes the connection without a message.
    fn drop(&mut self) {
        let cause = match self.state {
            State::Offered(_) => "no usable credentials, or no common protection level",
            State::Negotiating(_) => "no common protection level",
            _ => return,
        };
        let levels = level_names(&self.gateway.config.rpc_protection);
        let text = format!("SASL: the client left the handshake; likely cause: {cause} (fs.rpc_protection: {levels})");
        auth::audit_refusal(self.origin, &self.name, &denied(text));
    }
}

fn denied(message: impl Into<String>) -> HdfsError {
    HdfsError::new(Exception::AccessControl, message.into())
}
