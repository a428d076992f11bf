//! The operations on delegation tokens.

use ozone_common::delegation::{SWEBHDFS_KIND, Token, WEBHDFS_KIND};
use serde_json::json;

use super::parameters::Parameters;
use super::{Reply, WebRequest};
use crate::error::HdfsResult;
use crate::hadoop::{self, GetDelegationTokenRequest, TokenRequest};
use crate::namenode::delegation;

pub(super) async fn get(req: WebRequest) -> HdfsResult<Reply> {
    let renewer = req.parameters.text("renewer").unwrap_or(&*req.call.user).to_owned();
    let response = match req.parameters.flag("login")? {
        true => delegation::get_login(&req.call).await?,
        false => delegation::get(&req.call, GetDelegationTokenRequest { renewer }).await?,
    };
    let Some(issued) = response.token else {
        return Ok(Reply::Json(json!({ "Token": null })));
    };
    let kind = if req.call.caller.origin.is_encrypted { SWEBHDFS_KIND } else { WEBHDFS_KIND };
    let token = Token {
        identifier: issued.identifier,
        password: issued.password,
        kind: req.parameters.text("kind").unwrap_or(kind).into(),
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
