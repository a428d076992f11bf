//! Client authentication: by delegation token, or by the claimed user name if SIMPLE authentication is allowed.

use std::net::IpAddr;
use std::sync::Arc;

use bytes::Bytes;
use ozone_client::proto::om::v1::LookupToken;
use ozone_common::delegation::Identifier;
use ozone_common::limits::USER_LENGTH_MAX;

use crate::config::Config;
use crate::error::{Answer, Exception, Fault};
use crate::state::Gateway;

/// The way in which a client authenticated.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Proof {
    /// SIMPLE authentication: the client states a user name, which is not verified and can be an admin's.
    Claim,
    /// The client presented a valid delegation token of the user.
    Token { is_admin: bool },
}

/// Checks that a client at `peer` may use SIMPLE authentication: it must be on loopback, and security must be disabled.
pub(crate) fn believe(config: &Config, peer: IpAddr) -> Answer<Proof> {
    if config.security_enabled || !peer.to_canonical().is_loopback() {
        let text = "SIMPLE authentication is not enabled: use a delegation token (see `ozone sh token get`)";
        return Err(Fault::new(Exception::AccessControl, text));
    }
    Ok(Proof::Claim)
}

/// Authenticates a client without a token as the user that it claims to be, if SIMPLE authentication is allowed.
pub(crate) fn claimed(config: &Config, peer: IpAddr, user: &str) -> Answer<(Arc<str>, Proof)> {
    let proof = believe(config, peer)?;
    if user.len() > USER_LENGTH_MAX {
        let text = format!("a user name of {} bytes exceeds the maximum of {USER_LENGTH_MAX}", user.len());
        return Err(Fault::new(Exception::IllegalArgument, text));
    }
    Ok((user.into(), proof))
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
    pub proof: Proof,
}

/// Looks up a delegation token in the OM by its identifier.
pub(crate) async fn find_token(gateway: &Gateway, identifier: Bytes) -> Answer<ValidToken> {
    let owner = Identifier::decode(&identifier)?.owner.into();
    let found = gateway.fs.client().lookup_token(&gateway.context(""), LookupToken { identifier }).await?;
    let proof = Proof::Token { is_admin: found.admin };
    Ok(ValidToken { identifier: found.identifier, password: found.password, owner, proof })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn claims_are_believed_from_loopback_without_security_only() {
        for (peer, is_local) in [("127.0.0.1", true), ("::1", true), ("::ffff:127.0.0.1", true), ("10.0.0.1", false)] {
            for security_enabled in [false, true] {
                let config = Config { security_enabled, ..Config::default() };
                assert_eq!(believe(&config, peer.parse().unwrap()).is_ok(), is_local && !security_enabled, "{peer}");
            }
        }
    }
}
