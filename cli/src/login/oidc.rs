//! Exchanges an OpenID Connect token for an STS session at an S3 gateway (STS API Reference,
//! "AssumeRoleWithWebIdentity").

use std::path::Path;
use std::time::Duration;

use anyhow::{Context, Result, bail};
use http::Request;
use http::header::CONTENT_TYPE;
use ozone_client::credentials::SavedSession;
use ozone_common::text;
use ozone_s3::sts;
use percent_encoding::{NON_ALPHANUMERIC, utf8_percent_encode};

use super::{Gateway, TEXT_MAX};

const SESSION_NAME: &str = "ozone-login";

/// Reads the token from a file, or from stdin if `file` is `-`.
pub(super) fn read_token(file: &Path) -> Result<String> {
    let token = match file == Path::new("-") {
        true => text::read(std::io::stdin(), TEXT_MAX as u64),
        false => text::read_file(file, TEXT_MAX as u64),
    };
    // The message omits the path, in case the user passed the token itself instead of a file.
    Ok(token.context("failed to read the file that --oidc-token names")?.trim().to_owned())
}

/// Returns the name of the token's user and a new session.
pub(super) async fn login(gateway: &Gateway, token: &str, duration: Duration) -> Result<(String, SavedSession)> {
    // O3 has no roles, but the protocol requires one.
    let form = format!(
        "Action=AssumeRoleWithWebIdentity&Version=2011-06-15&RoleArn=arn:aws:iam:::role/login\
         &RoleSessionName={SESSION_NAME}&DurationSeconds={}&WebIdentityToken={}",
        duration.as_secs(),
        utf8_percent_encode(token, NON_ALPHANUMERIC)
    );
    let request = Request::post(gateway.url.clone()).header(CONTENT_TYPE, "application/x-www-form-urlencoded");
    let response = gateway.send(request.body(form.into())?).await?;
    let sts::Response { session, refusal } = sts::Response::parse(response.body());
    if let Some(sts::Refusal { code, message }) = refusal {
        bail!("{} refused the login: {code}: {message}", gateway.url);
    }
    let Some(session) = session.filter(|_| response.status().is_success()) else {
        bail!("{} responded with {}; check that it is an S3 gateway", gateway.url, response.status());
    };
    let user = session.user().context("the gateway's response has no AssumedRoleId")?.to_owned();
    let sts::Credentials { access_key_id, secret_access_key, session_token } = session.credentials;
    Ok((user, SavedSession::Sts { access_key: access_key_id, secret_key: secret_access_key, token: session_token }))
}
