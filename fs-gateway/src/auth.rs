//! Who a client is: the owner of its delegation token, or else who it claims to be, where claims are believed.

use std::net::IpAddr;
use std::sync::Arc;

use bytes::Bytes;
use ozone_client::proto::om::v1::LookupToken;
use ozone_common::delegation::Identifier;
use ozone_common::limits::USER_LENGTH_MAX;

use crate::config::Config;
use crate::error::{Answer, Exception, Fault};
use crate::state::Gateway;

/// Why a client is taken for its user.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Proof {
    /// It says so, and could as well name an admin.
    Claim,
    /// It holds a token of that user.
    Token { is_admin: bool },
}

/// Decides whether a client at `peer` is believed without a token.
pub(crate) fn believe(config: &Config, peer: IpAddr) -> Answer<Proof> {
    if config.security_enabled || !peer.to_canonical().is_loopback() {
        let text = "SIMPLE authentication is not enabled: a delegation token is needed (`ozone sh token get`)";
        return Err(Fault::new(Exception::AccessControl, text));
    }
    Ok(Proof::Claim)
}

/// The user that a client without a token claims to be, where it is believed.
pub(crate) fn claimed(config: &Config, peer: IpAddr, user: &str) -> Answer<(Arc<str>, Proof)> {
    let proof = believe(config, peer)?;
    if user.len() > USER_LENGTH_MAX {
        let text = format!("a user name of {} bytes; {USER_LENGTH_MAX} are the most", user.len());
        return Err(Fault::new(Exception::IllegalArgument, text));
    }
    Ok((user.into(), proof))
}

/// `alice@REALM` and `alice/host@REALM` are alice.
pub(crate) fn short_name(principal: &str) -> &str {
    principal.split(['/', '@']).next().unwrap_or_default()
}

/// A token that is valid. A client has yet to show that it knows the password.
pub(crate) struct ValidToken {
    pub identifier: Bytes,
    pub password: Bytes,
    pub owner: Arc<str>,
    pub proof: Proof,
}

/// Asks the key-space manager for a token.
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
