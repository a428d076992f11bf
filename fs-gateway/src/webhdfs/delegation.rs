//! Authentication of WebHDFS requests, and the operations on delegation tokens.

use std::net::IpAddr;
use std::sync::Arc;

use ozone_common::delegation::{Token, WEBHDFS_KIND, verify_secret};
use serde_json::json;

use super::parameters::Parameters;
use super::{Asked, Reply};
use crate::auth::{self, Proof};
use crate::error::Answer;
use crate::hadoop::{self, GetDelegationTokenRequest, TokenRequest};
use crate::namenode::delegation;
use crate::state::Gateway;

/// The user of a request that names no user, as in HDFS.
const NOBODY: &str = "dr.who";

/// Authenticates a request and returns its user. If the request has a delegation token, `user.name` is ignored.
pub(super) async fn authenticate(
    gateway: &Gateway,
    peer: IpAddr,
    parameters: &Parameters,
) -> Answer<(Arc<str>, Proof)> {
    let Some(text) = parameters.text("delegation").filter(|text| !text.is_empty()) else {
        let user = parameters.text("user.name").filter(|user| !user.is_empty()).unwrap_or(NOBODY);
        return auth::claimed(&gateway.config, peer, user);
    };
    let offered = Token::from_url_string(text)?;
    let valid = auth::find_token(gateway, offered.identifier).await?;
    verify_secret(&valid.password, &offered.password)?;
    Ok((valid.owner, valid.proof))
}

pub(super) async fn get(asked: Asked) -> Answer<Reply> {
    let renewer = asked.parameters.text("renewer").unwrap_or(&*asked.call.user).to_owned();
    let Some(issued) = delegation::get(&asked.call, GetDelegationTokenRequest { renewer }).await?.token else {
        return Ok(Reply::Json(json!({ "Token": null })));
    };
    let token = Token {
        identifier: issued.identifier,
        password: issued.password,
        kind: asked.parameters.text("kind").unwrap_or(WEBHDFS_KIND).into(),
        service: asked.parameters.text("service").unwrap_or_default().into(),
    };
    Ok(Reply::Json(json!({ "Token": { "urlString": token.to_url_string() } })))
}

pub(super) async fn renew(asked: Asked) -> Answer<Reply> {
    let renewed = delegation::renew(&asked.call, named_token(&asked.parameters)?).await?;
    Ok(Reply::Json(json!({ "long": renewed.new_expiry_time })))
}

pub(super) async fn cancel(asked: Asked) -> Answer<Reply> {
    delegation::cancel(&asked.call, named_token(&asked.parameters)?).await?;
    Ok(Reply::Empty)
}

fn named_token(parameters: &Parameters) -> Answer<TokenRequest> {
    let Token { identifier, password, kind, service } = Token::from_url_string(parameters.needed("token")?)?;
    Ok(TokenRequest { token: hadoop::Token { identifier, password, kind, service } })
}
