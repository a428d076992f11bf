//! Client authentication: by delegation token, or by the claimed user name if SIMPLE authentication is allowed.

use std::net::IpAddr;
use std::sync::Arc;

use bytes::Bytes;
use ozone_client::proto::om::v1::LookupToken;
use ozone_common::delegation::Identifier;
use ozone_common::limits::USER_LENGTH_MAX;

use crate::config::Config;
use crate::error::{Exception, HdfsError, HdfsResult};
use crate::state::Gateway;

/// The way in which a client authenticated.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum AuthMethod {
    /// SIMPLE authentication: the client states a user name, which is not verified and can be an admin's.
    Simple,
    /// The client presented a valid delegation token of the user.
    Token { is_admin: bool },
}

/// Checks that a client at `peer` may use SIMPLE authentication: it must be on loopback, and security must be disabled.
pub(crate) fn check_simple_allowed(config: &Config, peer: IpAddr) -> HdfsResult<AuthMethod> {
    if config.security_enabled || !peer.to_canonical().is_loopback() {
        let text = "SIMPLE authentication is not enabled: use a delegation token (see `ozone sh token get`)";
        return Err(HdfsError::new(Exception::AccessControl, text));
    }
    Ok(AuthMethod::Simple)
}

/// Authenticates a client without a token as the user that it claims to be, if SIMPLE authentication is allowed.
pub(crate) fn authenticate_simple(config: &Config, peer: IpAddr, user: &str) -> HdfsResult<(Arc<str>, AuthMethod)> {
    let auth_method = check_simple_allowed(config, peer)?;
    if user.len() > USER_LENGTH_MAX {
        let text = format!("a user name of {} bytes exceeds the maximum of {USER_LENGTH_MAX}", user.len());
        return Err(HdfsError::new(Exception::IllegalArgument, text));
    }
    Ok((user.into(), auth_method))
}

/// Returns the user name of a Kerberos principal: `alice` for both `alice@REALM` and `alice/host@REALM`.
pub(crate) fn short_name(principal: &str) -> &str {
    principal.split(['/', '@']).next().unwrap_or_default()
}

/// A delegation token that the OM reports as valid. The client must still prove that it knows the password.
pub(crate) struct ValidToken {
    pub identifier: Bytes,
    pub password: Bytes,
    pub owner: Arc<str>,
    pub auth_method: AuthMethod,
}

/// Looks up a delegation token in the OM by its identifier.
pub(crate) async fn lookup_token(gateway: &Gateway, identifier: Bytes) -> HdfsResult<ValidToken> {
    let owner = Identifier::decode(&identifier)?.owner.into();
    let found = gateway.fs.client().lookup_token(&gateway.context(""), LookupToken { identifier }).await?;
    let auth_method = AuthMethod::Token { is_admin: found.admin };
    Ok(ValidToken { identifier: found.identifier, password: found.password, owner, auth_method })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn allows_simple_auth_only_from_loopback_without_security() {
        for (peer, is_local) in [("127.0.0.1", true), ("::1", true), ("::ffff:127.0.0.1", true), ("10.0.0.1", false)] {
            for security_enabled in [false, true] {
                let config = Config { security_enabled, ..Config::default() };
                assert_eq!(
                    check_simple_allowed(&config, peer.parse().unwrap()).is_ok(),
                    is_local && !security_enabled,
                    "{peer}"
                );
            }
        }
    }
}
