//! Exchanges an OpenID Connect token for an STS session at an S3 gateway (STS API Reference,
//! "AssumeRoleWithWebIdentity").

use std::path::Path;
use std::time::Duration;

use anyhow::{Context, Result, bail};
use http::Request;
use http::header::CONTENT_TYPE;
use ozone_client::credentials::SavedSession;
use ozone_common::text;
use percent_encoding::{NON_ALPHANUMERIC, utf8_percent_encode};
use quick_xml::Reader;
use quick_xml::escape::unescape;
use quick_xml::events::Event;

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
    let document = String::from_utf8_lossy(response.body());
    if !response.status().is_success() {
        match (element(&document, "Code"), element(&document, "Message")) {
            (Some(code), Some(message)) => bail!("{} refused the login: {code}: {message}", gateway.url),
            _ => bail!("{} responded with {}; check that it is an S3 gateway", gateway.url, response.status()),
        }
    }
    let field = |name| element(&document, name).with_context(|| format!("the gateway's response has no {name}"));
    let access_key = field("AccessKeyId")?;
    let secret_key = field("SecretAccessKey")?;
    let token = field("SessionToken")?;
    let role_id = field("AssumedRoleId")?;
    let user = role_id.rsplit_once(':').map_or(&*role_id, |(user, _)| user);
    Ok((user.to_owned(), SavedSession::Sts { access_key, secret_key, token }))
}

/// Returns the text of the first element with this name.
fn element(document: &str, name: &str) -> Option<String> {
    let mut reader = Reader::from_str(document);
    loop {
        match reader.read_event().ok()? {
            Event::Start(start) if start.local_name().as_ref() == name => {
                let text = reader.read_text(start.name()).ok()?;
                return unescape(&text).ok().map(String::from);
            }
            Event::Eof => return None,
            _ => {}
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn finds_and_unescapes_an_element() {
        let document = "<?xml version='1.0'?><A xmlns='x'><B>oidc:r&amp;d</B><C>";
        assert_eq!(["B", "C", "D"].map(|name| element(document, name)), [Some("oidc:r&d".into()), None, None]);
    }
}
