//! Authentication of WebHDFS requests, and the operations on delegation tokens.

use ozone_common::delegation::{Token, WEBHDFS_KIND, verify_secret};
use serde_json::json;

use super::parameters::Parameters;
use super::{Reply, WebRequest};
use crate::auth::{self, Caller, Origin};
use crate::error::HdfsResult;
use crate::hadoop::{self, GetDelegationTokenRequest, TokenRequest};
use crate::namenode::delegation;
use crate::state::Gateway;

/// The user of a request that names no user, as in HDFS.
const DEFAULT_USER: &str = "dr.who";

/// Authenticates a request and returns its user. If the request has a delegation token, `user.name` is ignored.
pub(super) async fn authenticate(gateway: &Gateway, origin: Origin, parameters: &Parameters) -> HdfsResult<Caller> {
    let Some(text) = parameters.text("delegation").filter(|text| !text.is_empty()) else {
        let user = parameters.text("user.name").filter(|user| !user.is_empty()).unwrap_or(DEFAULT_USER);
        return Caller::simple(&gateway.config, origin, user);
    };
    let presented = Token::from_url_string(text)?;
    let valid = auth::lookup_token(gateway, presented.identifier).await?;
    verify_secret(&valid.password, &presented.password)?;
    Ok(valid.caller(origin))
}

pub(super) async fn get(req: WebRequest) -> HdfsResult<Reply> {
    let renewer = req.parameters.text("renewer").unwrap_or(&*req.call.user).to_owned();
    let Some(issued) = delegation::get(&req.call, GetDelegationTokenRequest { renewer }).await?.token else {
        return Ok(Reply::Json(json!({ "Token": null })));
    };
    let token = Token {
        identifier: issued.identifier,
        password: issued.password,
        kind: req.parameters.text("kind").unwrap_or(WEBHDFS_KIND).into(),
        service: req.parameters.text("service").unwrap_or_default().into(),
    };
    Ok(Reply::Json(json!({ "Token": { "urlString": token.to_url_string() } })))
}

pub(super) async fn renew(req: WebRequest) -> HdfsResult<Reply> {
    let renewed = delegation::renew(&req.call, token_request(&req.parameters)?).await?;
    Ok(Reply::Json(json!({ "long": renewed.new_expiry_time })))
}

pub(super) async fn cancel(req: WebRequest) -> HdfsResult<Reply> {
    delegation::cancel(&req.call, token_request(&req.parameters)?).await?;
    Ok(Reply::Empty)
}

fn token_request(parameters: &Parameters) -> HdfsResult<TokenRequest> {
    let Token { identifier, password, kind, service } = Token::from_url_string(parameters.required("token")?)?;
    Ok(TokenRequest { token: hadoop::Token { identifier, password, kind, service } })
}
