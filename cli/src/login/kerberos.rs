//! Exchanges a Kerberos ticket for a delegation token over WebHDFS, with SPNEGO (RFC 4559).

use anyhow::{Context, Result, bail};
use base64::Engine;
use base64::prelude::BASE64_STANDARD;
use bytes::Bytes;
use http::Request;
use http::header::AUTHORIZATION;
use ozone_client::credentials::SavedSession;
use ozone_common::delegation::{Identifier, Token};
use ozone_gssapi::{ClientCredentials, Initiator, Mechanism};
use serde_json::Value;

use super::Gateway;
use crate::connect::block_on;

/// Returns the name of the ticket's user and a new session.
pub(super) fn login(gateway: &Gateway) -> Result<(String, SavedSession)> {
    let service = format!("HTTP@{}", gateway.url.host().unwrap_or_default());
    // TLS authenticates the gateway, so its SPNEGO response is not needed.
    let (_, ticket) = Initiator::start(Mechanism::Spnego, &service, &ClientCredentials::DefaultCache)
        .with_context(|| format!("failed to get a Kerberos ticket for {service}; run `kinit` if you have not"))?;
    let request = Request::get(format!("{}webhdfs/v1/?op=GETDELEGATIONTOKEN&login=true", gateway.url))
        .header(AUTHORIZATION, format!("Negotiate {}", BASE64_STANDARD.encode(ticket)))
        .body(Bytes::new())?;
    let response = block_on(gateway.send(request))?;
    let body: Value = serde_json::from_slice(response.body()).unwrap_or_default();
    if let Some(message) = body["RemoteException"]["message"].as_str() {
        bail!("{} refused the login: {message}", gateway.url);
    }
    let Some(text) = body["Token"]["urlString"].as_str() else {
        let status = response.status();
        bail!("{} responded with {status} and no token; check that it is WebHDFS with Kerberos", gateway.url);
    };
    let token = Token::from_url_string(text)?;
    Ok((Identifier::decode(&token.identifier)?.owner, SavedSession::DelegationToken(token)))
}
