//! Exchanges an OpenID Connect token or a password for an STS session at an S3 gateway (STS API Reference,
//! "AssumeRoleWithWebIdentity"; MinIO's "AssumeRoleWithLDAPIdentity").

use std::io::IsTerminal;
use std::path::Path;
use std::time::Duration;

use anyhow::{Context, Result, bail, ensure};
use http::Request;
use http::header::CONTENT_TYPE;
use ozone_client::credentials::SavedSession;
use ozone_common::text;
use ozone_s3::sts;
use percent_encoding::{NON_ALPHANUMERIC, utf8_percent_encode};

use super::{Gateway, TEXT_MAX};
use crate::exit::Usage;

const SESSION_NAME: &str = "ozone-login";

/// Reads the token from a file, or from stdin if `file` is `-`.
fn read_token(file: &Path) -> Result<String> {
    let token = match file == Path::new("-") {
        true => text::read(std::io::stdin(), TEXT_MAX as u64),
        false => text::read_file(file, TEXT_MAX as u64),
    };
    // The message omits the path, in case the user passed the token itself instead of a file.
    Ok(token.context("failed to read the file that --oidc-token names")?.trim().to_owned())
}

fn read_password(user: &str) -> Result<String> {
    let read = match std::io::stdin().is_terminal() {
        true => rpassword::prompt_password(format!("Password of {user}: ")),
        false => text::read(std::io::stdin(), TEXT_MAX as u64),
    };
    let password = read.context("failed to read the password")?.lines().next().unwrap_or_default().to_owned();
    ensure!(!password.is_empty(), Usage("the password is empty".into()));
    Ok(password)
}

/// Reads the secret of the chosen method, and returns the parameters that depend on the method.
pub(super) fn form(token_file: Option<&Path>, ldap_user: Option<&str>) -> Result<Option<String>> {
    let encode = |text: &str| utf8_percent_encode(text, NON_ALPHANUMERIC).to_string();
    Ok(match (token_file, ldap_user) {
        // O3 has no roles, but the protocol requires one.
        (Some(file), _) => Some(format!(
            "Action=AssumeRoleWithWebIdentity&RoleArn=arn:aws:iam:::role/any&RoleSessionName={SESSION_NAME}\
             &WebIdentityToken={}",
            encode(&read_token(file)?)
        )),
        (None, Some(user)) => Some(format!(
            "Action=AssumeRoleWithLDAPIdentity&LDAPUsername={}&LDAPPassword={}",
            encode(user),
            encode(&read_password(user)?)
        )),
        (None, None) => None,
    })
}

/// Returns the user's name and a new session.
pub(super) async fn login(gateway: &Gateway, form: &str, duration: Duration) -> Result<(String, SavedSession)> {
    let form = format!("{form}&Version=2011-06-15&DurationSeconds={}", duration.as_secs());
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
