//! Delivers an event message to a webhook in `om.webhooks` with one HTTP POST request.

use std::time::Duration;

use bytes::Bytes;
use http::header::{self, HeaderValue};
use http::{Request, Uri};
use ozone_common::{Error, ErrorCode};
use ozone_http_client::{BodyLimit, Client};

const JSON: HeaderValue = HeaderValue::from_static("application/json");

/// Parses the URL of a webhook.
///
/// # Errors
/// `InvalidArgument` if the URL does not have the form `http://host[:port]/path`.
pub fn parse(url: &str) -> Result<Uri, Error> {
    // A URL that cannot be parsed cannot be redacted, so the error omits it.
    let uri: Uri = url.parse().map_err(|error| Error::invalid(format!("invalid webhook URL: {error}")))?;
    match (uri.scheme_str(), uri.host()) {
        (Some("http"), Some(_)) => Ok(uri),
        _ => Err(Error::invalid(format!("invalid webhook URL `{}`: expected http://host[:port]/path", redacted(&uri)))),
    }
}

/// Formats a URL for messages. Omits the user info and the query, because they may contain a token.
fn redacted(uri: &Uri) -> String {
    let scheme = uri.scheme_str().map(|scheme| format!("{scheme}://")).unwrap_or_default();
    let port = uri.port_u16().map(|port| format!(":{port}")).unwrap_or_default();
    format!("{scheme}{}{port}{}", uri.host().unwrap_or_default(), uri.path())
}

/// Posts a JSON document to a webhook.
///
/// # Errors
/// `Unavailable` if the server is unreachable or does not respond with a success status within `timeout`.
pub async fn post(uri: &Uri, document: Bytes, timeout: Duration) -> Result<(), Error> {
    let failed = |cause: String| {
        Error::new(ErrorCode::Unavailable, format!("failed to post to webhook {}: {cause}", redacted(uri)))
    };
    let request = Request::post(uri).header(header::CONTENT_TYPE, JSON).body(document);
    let request = request.map_err(|error| failed(error.to_string()))?;
    // Only the status matters, so the client does not wait for the response body.
    let response = Client::new(timeout, BodyLimit::Truncate(0)).send(request).await;
    let status = response.map_err(|error| failed(error.to_string()))?.status();
    if status.is_success() { Ok(()) } else { Err(failed(format!("the server responded with {status}"))) }
}

#[cfg(test)]
mod tests {
    use tokio::io::{AsyncReadExt, AsyncWriteExt};
    use tokio::net::TcpListener;

    use super::*;

    #[tokio::test]
    async fn post_succeeds_only_on_success_status() {
        for bad in ["", "localhost", "https://host/", "ftp://host/", "/path"] {
            assert!(parse(bad).is_err(), "{bad}");
        }
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let uri = parse(&format!("http://{}/hook?a=b", listener.local_addr().unwrap())).unwrap();
        for (response, expected) in [
            ("HTTP/1.1 200 OK\r\ncontent-length: 2\r\n\r\nok", true),
            ("HTTP/1.1 204 No Content\r\n\r\n", true),
            ("HTTP/1.1 500 Oops\r\ncontent-length: 0\r\n\r\n", false),
            ("", false),
        ] {
            let server = async {
                let (mut stream, _) = listener.accept().await.unwrap();
                let mut request = vec![0; 4096];
                let mut length = 0;
                while !request[..length].ends_with(b"{}") {
                    length += stream.read(&mut request[length..]).await.unwrap();
                }
                stream.write_all(response.as_bytes()).await.unwrap();
                String::from_utf8_lossy(&request[..length]).into_owned()
            };
            let (sent, request) = tokio::join!(post(&uri, "{}".into(), Duration::from_secs(5)), server);
            assert_eq!(sent.is_ok(), expected, "{response}: {sent:?}");
            assert!(!format!("{sent:?}").contains("a=b"), "{sent:?}");
            assert!(request.starts_with("POST /hook?a=b HTTP/1.1\r\n"), "{request}");
        }
        drop(listener);
        assert_eq!(post(&uri, "{}".into(), Duration::from_secs(5)).await.unwrap_err().code, ErrorCode::Unavailable);
    }

    #[test]
    fn messages_omit_user_info_and_query() {
        assert_eq!(redacted(&parse("http://user:secret@host:81/hook?token=secret").unwrap()), "http://host:81/hook");
        for invalid in ["https://user:secret@host/hook?token=secret", "http://bad host/?token=secret"] {
            let error = parse(invalid).unwrap_err();
            assert!(!error.message.contains("secret"), "{error}");
        }
    }
}
