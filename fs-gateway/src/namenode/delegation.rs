//! Handlers that issue, renew and cancel delegation tokens. The OM stores the tokens and authorizes these operations.

use ozone_client::proto::om::v1::{CancelToken, IssueToken, RenewToken};
use ozone_common::delegation::HDFS_KIND;

use super::Call;
use crate::auth::{AuthMethod, audit_refusal_with_key, short_name};
use crate::error::{Exception, HdfsError, HdfsResult};
use crate::hadoop::{
    GetDelegationTokenRequest, GetDelegationTokenResponse, RenewDelegationTokenResponse, Token, TokenRequest, Void,
};

pub async fn get(call: &Call, request: GetDelegationTokenRequest) -> HdfsResult<GetDelegationTokenResponse> {
    let config = &call.gateway.config;
    let is_issuing = match call.caller.method {
        AuthMethod::Kerberos => true,
        AuthMethod::Token => config.security_enabled,
        // A token would let a client from `fs.simple_auth_networks` keep its claimed name on any other network.
        AuthMethod::Simple => false,
    };
    if !is_issuing && !config.always_issue_tokens {
        return Ok(GetDelegationTokenResponse { token: None });
    }
    reject_token_auth(call, "issued")?;
    issue(call, IssueToken { renewer: renewer_name(call, &request.renewer)?, login: false }).await
}

/// Issues the token for `ozone login`, with which its owner can also create access keys.
pub async fn get_login(call: &Call) -> HdfsResult<GetDelegationTokenResponse> {
    if call.caller.method != AuthMethod::Kerberos {
        return Err(refuse(call, "a login requires Kerberos authentication"));
    }
    issue(call, IssueToken { renewer: String::new(), login: true }).await
}

async fn issue(call: &Call, request: IssueToken) -> HdfsResult<GetDelegationTokenResponse> {
    require_privacy(call)?;
    let issued = call.fs.client().issue_token(&call.ctx, request).await?;
    // The client sets the service to the address under which it knows this gateway.
    let kind = HDFS_KIND.into();
    let service = String::new();
    let token = Token { identifier: issued.identifier, password: issued.password, kind, service };
    Ok(GetDelegationTokenResponse { token: Some(token) })
}

pub async fn renew(call: &Call, request: TokenRequest) -> HdfsResult<RenewDelegationTokenResponse> {
    reject_token_auth(call, "renewed")?;
    require_privacy(call)?;
    let Token { identifier, password, .. } = request.token;
    let renewed = call.fs.client().renew_token(&call.ctx, RenewToken { identifier, password }).await?;
    Ok(RenewDelegationTokenResponse { new_expiry_time: renewed.expires_ms })
}

pub async fn cancel(call: &Call, request: TokenRequest) -> HdfsResult<Void> {
    require_privacy(call)?;
    let Token { identifier, password, .. } = request.token;
    call.fs.client().cancel_token(&call.ctx, CancelToken { identifier, password }).await?;
    Ok(Void {})
}

/// Returns the user that a renewer authenticates as. YARN names its ResourceManager by its principal.
fn renewer_name(call: &Call, renewer: &str) -> HdfsResult<String> {
    match &call.gateway.kerberos {
        Some(acceptor) if !renewer.is_empty() => acceptor
            .user_name(renewer)
            .map_err(|error| HdfsError::new(Exception::IllegalArgument, format!("invalid renewer: {error}"))),
        _ => Ok(short_name(renewer).to_owned()),
    }
}

/// Rejects a caller that authenticated with a token, so that a stolen token cannot be used to extend access.
fn reject_token_auth(call: &Call, action: &str) -> HdfsResult<()> {
    match call.caller.method {
        AuthMethod::Simple | AuthMethod::Kerberos => Ok(()),
        AuthMethod::Token => Err(refuse(
            call,
            &format!("a delegation token cannot be {action} for a client that authenticated by token"),
        )),
    }
}

/// Refuses a call that has a token's password in its request or response, if others on the network can read it. SIMPLE
/// authentication cannot encrypt, and an admin who allows it trusts the network.
fn require_privacy(call: &Call) -> HdfsResult<()> {
    if call.caller.origin.is_private || call.caller.method == AuthMethod::Simple {
        return Ok(());
    }
    let text = "delegation tokens travel between hosts only encrypted; put `privacy` first in the client's \
                hadoop.rpc.protection";
    Err(refuse(call, text))
}

/// Audits a refusal, and returns its error.
fn refuse(call: &Call, reason: &str) -> HdfsError {
    let error = HdfsError::new(Exception::AccessControl, reason.to_owned());
    audit_refusal_with_key(call.caller.origin, &call.user, call.caller.access_key.as_deref(), &error);
    error
}
