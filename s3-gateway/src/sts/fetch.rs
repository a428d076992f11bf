//! Fetches a small document from a configured location: a file, or an HTTP(S) URL. HTTPS uses the system's trusted
//! certificates.

use std::path::Path;
use std::time::Duration;

use bytes::Bytes;
use http::{Request, StatusCode, Uri, header};
use ozone_common::env::Env;
use ozone_http_client::{BodyLimit, Client};

/// The timeout for an HTTP request.
const TIMEOUT: Duration = Duration::from_secs(10);
/// LIMIT: maximum size in bytes of a document that is fetched over HTTP.
const LENGTH_MAX: usize = 256 << 10;

/// Returns whether `location` is an absolute `file:` path or an HTTP(S) URL, which [`fetch`] supports.
pub(crate) fn is_valid_location(location: &str) -> bool {
    location.strip_prefix("file:").is_some_and(|path| path.starts_with('/'))
        || location
            .parse::<Uri>()
            .is_ok_and(|uri| matches!(uri.scheme_str(), Some("http" | "https")) && uri.host().is_some())
}

/// Fetches a document from `file:/PATH` or an HTTP(S) URL.
///
/// # Errors
/// A message for the admin that describes the failure.
pub(super) async fn fetch(location: &str, env: &Env) -> Result<Bytes, String> {
    if let Some(path) = location.strip_prefix("file:") {
        return env.disk.read(Path::new(path)).map(Bytes::from).map_err(|error| error.to_string());
    }
    let request = Request::get(location).header(header::ACCEPT, "application/json").body(Bytes::new());
    let request = request.map_err(|error| format!("invalid URL: {error}"))?;
    let response = Client::new(TIMEOUT, BodyLimit::Reject(LENGTH_MAX)).send(request).await;
    let response = response.map_err(|error| error.to_string())?;
    match response.status() {
        StatusCode::OK => Ok(response.into_body()),
        status => Err(format!("the server returned HTTP status {status}")),
    }
}

#[cfg(test)]
mod tests {
    use tokio::io::{AsyncReadExt, AsyncWriteExt};
    use tokio::net::TcpListener;

    use super::*;

    #[tokio::test]
    async fn fetches_over_http_and_validates_locations() {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let url = format!("http://{}/keys?a=b", listener.local_addr().unwrap());
        for (status, expected) in [("200 OK", Some(&b"{}"[..])), ("404 Not Found", None)] {
            let server = async {
                let (mut stream, _) = listener.accept().await.unwrap();
                let mut request = Vec::new();
                while !request.ends_with(b"\r\n\r\n") {
                    stream.read_buf(&mut request).await.unwrap();
                }
                assert!(request.starts_with(b"GET /keys?a=b HTTP/1.1\r\n"));
                stream
                    .write_all(format!("HTTP/1.1 {status}\r\ncontent-length: 2\r\n\r\n{{}}").as_bytes())
                    .await
                    .unwrap();
            };
            let env = Env::system();
            let (found, ()) = tokio::join!(fetch(&url, &env), server);
            assert_eq!(found.ok().as_deref(), expected);
        }
        for (location, is_valid) in [
            ("file:/keys", true),
            ("https://idp/keys", true),
            ("file:keys", false),
            ("/keys", false),
            ("ftp://idp/keys", false),
            ("", false),
        ] {
            assert_eq!(is_valid_location(location), is_valid, "{location}");
        }
    }
}
