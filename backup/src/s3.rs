//! Connects to the S3 service of a target.
//!
//! The endpoint and the credentials always come from the settings. Without credentials, `object_store` would query the
//! instance metadata service.

use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use http::Uri;
use http_body_util::BodyExt;
use object_store::aws::{AmazonS3, AmazonS3Builder, Checksum};
use object_store::client::{
    HttpClient, HttpConnector, HttpError, HttpErrorKind, HttpRequest, HttpResponse, HttpService,
};
use object_store::{ClientOptions, RetryConfig};
use ozone_common::{Error, Result};
use ozone_http_client::{BodyLimit, Client};

use crate::Config;
use crate::credentials::CredentialsFile;
use crate::target::FILE_BYTES_MAX;

pub(crate) const SCHEME: &str = "s3://";
/// The timeout of one request, which transfers at most one part.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(120);
/// LIMIT: how often a failed request is repeated.
const RETRIES_MAX: usize = 6;
/// LIMIT: the maximum size of the credentials file and of the CA file, in bytes.
pub(crate) const SETTINGS_FILE_BYTES_MAX: u64 = 1 << 20;

/// Splits `s3://BUCKET/PREFIX` into the bucket and the prefix.
pub(crate) fn split(location: &str) -> Result<(&str, object_store::path::Path)> {
    let rest = location.strip_prefix(SCHEME).unwrap_or_default();
    let (bucket, prefix) = rest.split_once('/').unwrap_or((rest, ""));
    let is_allowed = |byte: u8| byte.is_ascii_alphanumeric() || b"._-".contains(&byte);
    match object_store::path::Path::parse(prefix) {
        Ok(prefix) if !bucket.is_empty() && bucket.bytes().all(is_allowed) => Ok((bucket, prefix)),
        _ => Err(Error::invalid("invalid S3 location: expected s3://BUCKET or s3://BUCKET/PREFIX")),
    }
}

/// Validates the endpoint, and returns the path of the credentials file.
pub(crate) fn required_settings(config: &Config) -> Result<&Path> {
    let is_valid = config.s3_endpoint.parse::<Uri>().is_ok_and(|uri| {
        let has_plain_host = uri.authority().is_some_and(|authority| !authority.as_str().contains('@'));
        matches!(uri.scheme_str(), Some("http" | "https")) && has_plain_host && uri.query().is_none()
    });
    if !is_valid {
        return Err(Error::invalid("an s3:// target needs backup.s3_endpoint, as https://HOST or http://HOST:PORT"));
    }
    let file = config.s3_credentials_file.as_deref();
    file.ok_or_else(|| Error::invalid("an s3:// target needs backup.s3_credentials_file"))
}

/// Creates the client of a bucket. Also returns a warning if the credentials file has lines that are ignored. Blocks on
/// disk I/O.
pub(crate) fn connect(bucket: &str, config: &Config) -> Result<(AmazonS3, Option<String>)> {
    let (credentials, warning) = CredentialsFile::open(required_settings(config)?)?;
    let mut client = Client::new(REQUEST_TIMEOUT, BodyLimit::Reject(FILE_BYTES_MAX));
    if let Some(path) = &config.s3_ca_file {
        let invalid = |reason: String| Error::invalid(format!("backup.s3_ca_file `{}`: {reason}", path.display()));
        let pem = ozone_common::text::read_file(path, SETTINGS_FILE_BYTES_MAX);
        let pem = pem.map_err(|error| invalid(error.to_string()))?;
        client = client.with_extra_ca(pem.as_bytes()).map_err(|error| invalid(error.to_string()))?;
    }
    AmazonS3Builder::new()
        .with_endpoint(config.s3_endpoint.as_str())
        .with_region(config.s3_region.as_str())
        .with_bucket_name(bucket)
        .with_credentials(Arc::new(credentials))
        // A bucket with Object Lock refuses a PUT without a checksum.
        .with_checksum_algorithm(Checksum::SHA256)
        .with_disable_bulk_delete(true)
        .with_retry(RetryConfig { max_retries: RETRIES_MAX, ..RetryConfig::default() })
        .with_http_connector(Transport(client))
        .build()
        .map(|store| (store, warning))
        .map_err(|error| Error::invalid(format!("invalid settings for the S3 target: {error}")))
}

/// Sends the requests of `object_store` with the HTTP client that follows no redirects and uses no proxy.
#[derive(Clone, Debug)]
struct Transport(Client);

impl HttpConnector for Transport {
    fn connect(&self, _options: &ClientOptions) -> object_store::Result<HttpClient> {
        Ok(HttpClient::new(self.clone()))
    }
}

#[async_trait::async_trait]
impl HttpService for Transport {
    async fn call(&self, request: HttpRequest) -> std::result::Result<HttpResponse, HttpError> {
        let (head, body) = request.into_parts();
        let request = http::Request::from_parts(head, body.collect().await?.to_bytes());
        let has_token = request.headers().contains_key("x-amz-security-token");
        match self.0.send(request).await {
            Ok(response) if has_token && !response.status().is_success() => {
                Ok(response.map(|body| without_details(body).into()))
            }
            Ok(response) => Ok(response.map(Into::into)),
            // All requests of a backup are idempotent, so this kind makes `object_store` repeat them.
            Err(error @ (ozone_http_client::Error::Timeout(_) | ozone_http_client::Error::Transport(_))) => {
                Err(HttpError::new(HttpErrorKind::Request, error))
            }
            Err(error) => Err(HttpError::new(HttpErrorKind::Unknown, error)),
        }
    }
}

/// Removes what follows the message of an S3 error. AWS repeats the session token there, and errors reach the log and
/// the status port.
fn without_details(mut body: Bytes) -> Bytes {
    const END: &[u8] = b"</Message>";
    if let Some(start) = body.windows(END.len()).position(|window| window == END) {
        body.truncate(start + END.len());
    }
    body
}

/// Replaces the XML document at the end of an S3 error's text by its code and message.
pub(crate) fn without_xml(text: String) -> String {
    let Some((before, document)) = text.split_once("<?xml").or_else(|| text.split_once("<Error")) else { return text };
    let element = |name: &str| Some(document.split_once(&format!("<{name}>"))?.1.split_once('<')?.0);
    let parts: Vec<&str> = [element("Code"), element("Message")].into_iter().flatten().collect();
    format!("{before}{}", parts.join(": ").trim_end_matches('.'))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_error_is_shown_without_markup() {
        let error = "<Error><Code>NoSuchBucket</Code><Message>No bucket.</Message><RequestId>1</RequestId></Error>";
        for text in [format!("404: {error}"), format!("404: <?xml version=\"1.0\"?>\n{error}")] {
            assert_eq!(without_xml(text), "404: NoSuchBucket: No bucket");
        }
        assert_eq!(without_xml("502: Bad Gateway".into()), "502: Bad Gateway");
    }

    #[test]
    fn an_error_keeps_only_its_code_and_message() {
        let start = "<Error><Code>ExpiredToken</Code><Message>expired</Message>";
        assert_eq!(without_details(format!("{start}<Token-0>secret</Token-0></Error>").into()), start);
        assert_eq!(without_details("Bad Gateway".into()), "Bad Gateway");
    }
}
