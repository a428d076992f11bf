//! The authenticated caller, from which every call to the OM is made.
//!
//! ```text
//!   claimed name ──▶ Caller::simple ─────┐
//!   Kerberos     ──▶ Caller::kerberos ───┴──▶ Caller::act_as (proxy.rs) ──┬──▶ Caller::context ──▶ the OM
//!   token        ──▶ lookup_token ──▶ ValidToken::caller ─────────────────┘
//! ```

mod proxy;

use std::net::IpAddr;
use std::sync::Arc;

use bytes::Bytes;
use ozone_client::CallContext;
use ozone_client::proto::om::v1::{CallerInfo, DescribeUser, LookupToken};
use ozone_common::delegation::Identifier;
use ozone_common::limits::USER_LENGTH_MAX;
pub(crate) use ozone_common::telemetry::Protocol;
use ozone_common::telemetry::{Outcome, Record, Source, audit_from};
use ozone_common::{Error, ErrorCode};
use ozone_rpc::https::may_carry_secret;
use ozone_rpc::login_throttle::Client;
use ozone_rpc::socket_owner::SocketOwner;

use crate::config::Config;
use crate::error::{Exception, HdfsError, HdfsResult};
use crate::state::Gateway;

/// The way in which a client authenticated.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum AuthMethod {
    /// The client stated a user name, which is not verified and can be an admin's.
    Simple,
    /// The client presented a Kerberos ticket, or the cookie that it received for one.
    Kerberos,
    /// The client presented a valid delegation token.
    Token,
}

/// The connection on which a client calls.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct Origin {
    pub address: IpAddr,
    pub owner: SocketOwner,
    pub protocol: Protocol,
    /// Whether the client's requests and its file data are encrypted, with TLS or SASL's `privacy`.
    pub is_encrypted: bool,
    /// Whether this connection may carry a secret, because it is encrypted or on loopback.
    pub is_private: bool,
}

impl Origin {
    /// Describes a connection that carries both requests and file data, or is not encrypted.
    pub const fn new(address: IpAddr, owner: SocketOwner, protocol: Protocol, is_encrypted: bool) -> Self {
        Self { address, owner, protocol, is_encrypted, is_private: may_carry_secret(is_encrypted, address) }
    }
}

/// An authenticated client.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) struct Caller {
    /// The user that the client acts as.
    pub user: Arc<str>,
    /// The proxy user that acts for `user`, or that obtained the client's token.
    pub real_user: Option<Arc<str>>,
    /// The ID of the access key from which the client's token comes, for the audit log.
    pub access_key: Option<Arc<str>>,
    /// The identifier of the client's delegation token, or nothing.
    pub token: Bytes,
    pub method: AuthMethod,
    pub origin: Origin,
}

impl Caller {
    /// Accepts the name that a client without credentials claims, if SIMPLE authentication is allowed for the client.
    pub fn simple(config: &Config, origin: Origin, user: &str) -> HdfsResult<Self> {
        check_simple_allowed(config, origin)?;
        Self::without_token(AuthMethod::Simple, origin, user)
    }

    /// Returns the caller for a verified Kerberos principal that `auth_to_local` maps to `user`.
    pub fn kerberos(origin: Origin, user: &str) -> HdfsResult<Self> {
        Self::without_token(AuthMethod::Kerberos, origin, user)
    }

    fn without_token(method: AuthMethod, origin: Origin, user: &str) -> HdfsResult<Self> {
        Ok(Self { user: checked_name(user)?, real_user: None, access_key: None, token: Bytes::new(), method, origin })
    }

    /// Returns whether the caller may administer the gateway. An unverified client could claim to be an admin anyway.
    pub async fn is_admin(&self, gateway: &Gateway) -> HdfsResult<bool> {
        Ok(self.method == AuthMethod::Simple || describe_user(gateway, &self.user).await?.admin)
    }

    /// Creates the context for one call to the cluster on behalf of this caller.
    pub fn context(&self, gateway: &Gateway) -> CallContext {
        let Origin { address, protocol, is_encrypted, .. } = self.origin;
        let mut ctx = gateway.context(&self.user).with_origin(address, "").with_protocol(protocol, is_encrypted);
        if let Some(real_user) = &self.real_user {
            ctx = ctx.with_real_user(real_user);
        }
        if let Some(access_key) = &self.access_key {
            ctx = ctx.with_access_key(access_key);
        }
        if self.method == AuthMethod::Token { ctx.with_delegation_token() } else { ctx }
    }
}

async fn describe_user(gateway: &Gateway, user: &str) -> HdfsResult<CallerInfo> {
    Ok(gateway.fs.client().describe_user(&gateway.context(""), DescribeUser { user: user.to_owned() }).await?)
}

fn checked_name(user: &str) -> HdfsResult<Arc<str>> {
    if user.len() > USER_LENGTH_MAX {
        let text = format!("a user name of {} bytes exceeds the maximum of {USER_LENGTH_MAX}", user.len());
        return Err(HdfsError::new(Exception::IllegalArgument, text));
    }
    Ok(user.into())
}

/// Checks that a client may use SIMPLE authentication. It must be in `fs.simple_auth_networks`, or on loopback with
/// security disabled. On loopback, its Unix user must also be trusted.
pub(crate) fn check_simple_allowed(config: &Config, origin: Origin) -> HdfsResult<()> {
    let is_listed = config.simple_auth_networks.iter().any(|network| network.contains(origin.address));
    if origin.address.to_canonical().is_loopback() && (is_listed || !config.security_enabled) {
        let checked = config.local_trust.check_user(origin.owner);
        return checked.map_err(|error| HdfsError::new(Exception::AccessControl, error.message));
    }
    if is_listed {
        return Ok(());
    }
    let text = "SIMPLE authentication is not enabled: use Kerberos or a delegation token (see `ozone sh token get`)";
    Err(HdfsError::new(Exception::AccessControl, text))
}

/// Writes the audit record of a client that failed to authenticate. `user` is the name that it claimed, if any.
pub(crate) fn audit_refusal(origin: Origin, user: &str, error: &HdfsError) {
    audit_refusal_with_key(origin, user, None, error);
}

/// Like [`audit_refusal`], for a client whose token comes from an access key.
pub(crate) fn audit_refusal_with_key(origin: Origin, user: &str, access_key: Option<&str>, error: &HdfsError) {
    // The credentials could not be checked if the OM is unavailable, which is not a denial.
    let code =
        if error.exception == Exception::Retriable { ErrorCode::Unavailable } else { ErrorCode::Unauthenticated };
    let error = Error::new(code, error.message.clone());
    let who = &user[..user.floor_char_boundary(USER_LENGTH_MAX)];
    let outcome = Outcome::Failure(&error);
    let record = Record { role: "fs", who, op: "AUTHENTICATE", resource: &"", outcome, request_id: "" };
    let (access_key, client) = (access_key.unwrap_or_default(), Some(origin.address));
    audit_from(&record, Source { access_key, client, protocol: origin.protocol, ..Source::default() });
}

/// Returns the first component of a Kerberos principal, for a name that is claimed and not verified.
pub(crate) fn short_name(principal: &str) -> &str {
    principal.split(['/', '@']).next().unwrap_or_default()
}

/// A delegation token that the OM reports as valid. The client must still prove that it knows the password.
pub(crate) struct ValidToken {
    pub identifier: Bytes,
    password: Bytes,
    owner: Arc<str>,
    real_user: Option<Arc<str>>,
    pub access_key: Option<Arc<str>>,
}

impl ValidToken {
    /// Runs `verify` with the token's password, unless too many proofs were wrong.
    pub async fn verify<T>(
        &self,
        gateway: &Gateway,
        client: Client<'_>,
        verify: impl FnOnce(&[u8]) -> Result<T, Error>,
    ) -> HdfsResult<T> {
        let is_wrong = |error: &Error| error.code == ErrorCode::InvalidToken;
        let attempt =
            gateway.login_throttle.attempt(client, &self.identifier, async { verify(&self.password) }, is_wrong);
        Ok(attempt.await.map_err(Error::from)??)
    }

    /// Returns the caller for a client that has proved that it holds this token.
    pub fn caller(&self, origin: Origin) -> Caller {
        let (user, real_user, access_key) = (self.owner.clone(), self.real_user.clone(), self.access_key.clone());
        Caller { user, real_user, access_key, token: self.identifier.clone(), method: AuthMethod::Token, origin }
    }
}

/// Looks up a delegation token in the OM by its identifier.
pub(crate) async fn lookup_token(gateway: &Gateway, identifier: Bytes) -> HdfsResult<ValidToken> {
    let owner = Identifier::decode(&identifier)?.owner.into();
    let real_user = Some(Identifier::real_user(&identifier)?).filter(|name| !name.is_empty()).map(Arc::from);
    let found = gateway.fs.client().lookup_token(&gateway.context(""), LookupToken { identifier }).await?;
    let access_key = Some(found.access_key).filter(|id| !id.is_empty()).map(Arc::from);
    Ok(ValidToken { identifier: found.identifier, password: found.password, owner, real_user, access_key })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn allows_simple_auth_from_listed_networks_or_from_loopback_without_security() {
        for (peer, networks, without_security, with_security) in [
            ("127.0.0.1", None, true, false),
            ("::1", None, true, false),
            ("::ffff:127.0.0.1", None, true, false),
            ("127.0.0.1", Some("127.0.0.0/8"), true, true),
            ("10.0.0.1", None, false, false),
            ("10.0.0.1", Some("10.0.0.0/24"), true, true),
            ("::ffff:10.0.0.1", Some("10.0.0.0/24"), true, true),
            ("10.0.1.1", Some("10.0.0.0/24"), false, false),
            ("127.0.0.1", Some("10.0.0.0/24"), true, false),
        ] {
            for (security_enabled, expected) in [(false, without_security), (true, with_security)] {
                let simple_auth_networks = networks.iter().map(|text| (*text).to_owned().try_into().unwrap()).collect();
                let config = Config { security_enabled, simple_auth_networks, ..Config::default() };
                let address: IpAddr = peer.parse().unwrap();
                let allows = |owner| {
                    let origin = Origin::new(address, owner, Protocol::Hdfs, false);
                    check_simple_allowed(&config, origin).is_ok()
                };
                assert_eq!(allows(SocketOwner::User(0)), expected, "{peer}");
                let is_remote = !address.to_canonical().is_loopback();
                assert_eq!(allows(SocketOwner::User(u32::MAX)), expected && is_remote, "{peer}");
            }
        }
    }
}
