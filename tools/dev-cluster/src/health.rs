//! Checks the health of a role through its `/health/ready` HTTP endpoint.

use std::time::Duration;

use bytes::Bytes;
use http::{Request, StatusCode};
use ozone_http_client::{BodyLimit, Client, Error};

/// LIMIT: timeout for one health check.
const CHECK_TIMEOUT: Duration = Duration::from_secs(2);
/// LIMIT: maximum size of a response body, in bytes. A longer body is truncated.
const RESPONSE_BYTES_MAX: usize = 64 << 10;

/// The result of a health check. Its `Display` form is the `health` field of `ozone dev status --json`.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Health {
    /// The role is ready to serve requests.
    Ready,
    /// The role responded that it is not ready, for these reasons.
    NotReady(Vec<String>),
    /// The role did not return a valid response, for this reason.
    Unreachable(String),
}

impl std::fmt::Display for Health {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self {
            Self::Ready => f.write_str("ready"),
            Self::NotReady(reasons) => write!(f, "not ready: {}", reasons.join("; ")),
            Self::Unreachable(reason) => write!(f, "does not answer: {reason}"),
        }
    }
}

/// Checks the health of the role whose status server is at `address` (`host:port`).
pub async fn check_health(address: &str) -> Health {
    check_health_with_warnings(address).await.0
}

/// Like [`check_health`], but also returns the warnings of a role that is ready.
pub async fn check_health_with_warnings(address: &str) -> (Health, Vec<String>) {
    let mut warnings = Vec::new();
    let request = match Request::get(format!("http://{address}/health/ready")).body(Bytes::new()) {
        // Without a valid port, the client would connect to port 80.
        Ok(request) if request.uri().port().is_some() => request,
        _ => return (Health::Unreachable(format!("invalid address `{address}`: expected host:port")), warnings),
    };
    let health = match Client::new(CHECK_TIMEOUT, BodyLimit::Truncate(RESPONSE_BYTES_MAX)).send(request).await {
        Ok(response) => match response.status() {
            StatusCode::OK => {
                let body = String::from_utf8_lossy(response.body());
                warnings.extend(body.lines().filter_map(|line| line.strip_prefix("warning: ")).map(str::to_owned));
                Health::Ready
            }
            StatusCode::SERVICE_UNAVAILABLE => {
                Health::NotReady(String::from_utf8_lossy(response.body()).lines().map(str::to_owned).collect())
            }
            status => Health::Unreachable(format!("status {}", status.as_u16())),
        },
        Err(Error::InvalidResponse(_)) => Health::Unreachable("not an HTTP answer".to_owned()),
        Err(Error::Timeout(_)) => Health::Unreachable(format!("no answer within {} s", CHECK_TIMEOUT.as_secs())),
        Err(error) => Health::Unreachable(error.to_string()),
    };
    (health, warnings)
}

#[cfg(test)]
mod tests {
    use tokio::io::{AsyncReadExt, AsyncWriteExt};
    use tokio::net::TcpListener;

    use super::*;

    #[tokio::test]
    async fn maps_http_responses_to_health() {
        for (response, expected) in [
            ("HTTP/1.1 200 OK\r\n\r\nready\n", Health::Ready),
            ("HTTP/1.1 503 X\r\n\r\none\ntwo\n", Health::NotReady(vec!["one".into(), "two".into()])),
            ("HTTP/1.1 404 X\r\n\r\n", Health::Unreachable("status 404".into())),
            ("SSH-2.0\r\n", Health::Unreachable("not an HTTP answer".into())),
        ] {
            let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
            let address = listener.local_addr().unwrap().to_string();
            let server = tokio::spawn(async move {
                let (mut stream, _) = listener.accept().await.unwrap();
                let mut request = [0; 512];
                let n = stream.read(&mut request).await.unwrap();
                assert!(request[..n].starts_with(b"GET /health/ready HTTP/1.1\r\n"));
                stream.write_all(response.as_bytes()).await.unwrap();
            });
            assert_eq!(check_health(&address).await, expected);
            server.await.unwrap();
            assert!(matches!(check_health(&address).await, Health::Unreachable(_)));
        }
    }
}
