//! The PROXY protocol, versions 1 and 2: a header with the client's address, which a load balancer sends before the
//! first byte of HTTP or TLS (HAProxy, "The PROXY protocol").

use std::io;

use ozone_common::telemetry::RateLimit;
use proxy_header::{Error, ParseConfig, ProxyHeader};
use tokio::io::AsyncReadExt;
use tokio::net::TcpStream;

use crate::connection::Peer;

// LIMIT: maximum size of a PROXY header in bytes. Only the optional fields of version 2 can exceed 232 bytes.
pub(super) const PROXY_HEADER_MAX: usize = 4096;

/// Reads the PROXY header, and no byte after it, from a connection of `proxy`. Returns the client that the header
/// names, or `proxy` itself if the header has no address, as in a health check. The caller limits the time.
///
/// # Errors
/// `InvalidData` if the header is missing, malformed or too long. `UnexpectedEof` if the connection ends first.
pub(crate) async fn read_proxy_header(stream: &mut TcpStream, proxy: Peer) -> io::Result<Peer> {
    let mut buffer = vec![0; PROXY_HEADER_MAX];
    let mut consumed = 0;
    while consumed < PROXY_HEADER_MAX {
        let available = consumed + stream.peek(&mut buffer[consumed..]).await?;
        if available == consumed {
            return Err(io::ErrorKind::UnexpectedEof.into());
        }
        let parsed = parse(&buffer[..available], proxy).map_err(|_| {
            reject(proxy, "the connection does not start with a valid PROXY header, which s3.proxy_protocol requires")
        })?;
        // The bytes of an incomplete header must be consumed too, or the next peek would not wait for more.
        let end = parsed.map_or(available, |(_, length)| length);
        stream.read_exact(&mut buffer[consumed.min(end)..end]).await?;
        if let Some((client, _)) = parsed {
            return Ok(client);
        }
        consumed = available;
    }
    Err(reject(proxy, &format!("the PROXY header exceeds the maximum of {PROXY_HEADER_MAX} bytes")))
}

/// Returns the client and the length of the header at the start of `bytes`, or `None` if the header is incomplete.
fn parse(bytes: &[u8], proxy: Peer) -> Result<Option<(Peer, usize)>, Error> {
    let (header, length) = match ProxyHeader::parse(bytes, ParseConfig::default()) {
        Err(Error::BufferTooShort) => return Ok(None),
        parsed => parsed?,
    };
    let client = header.proxied_address().map_or(proxy.client, |address| address.source.ip());
    // A proxy that terminates TLS can report that in version 2.
    let secure = header.ssl().map_or(proxy.secure, |ssl| ssl.client_ssl());
    let tls_version = header.ssl().and_then(|ssl| match ssl.version()? {
        "TLSv1" => Some("1.0"),
        name => ["1.0", "1.1", "1.2", "1.3"].into_iter().find(|version| name.strip_prefix("TLSv") == Some(version)),
    });
    Ok(Some((Peer { client, secure, tls_version }, length)))
}

fn reject(proxy: Peer, reason: &str) -> io::Error {
    static WARNINGS: RateLimit = RateLimit::every_ms(10_000);
    if let Some(suppressed) = WARNINGS.pass() {
        tracing::warn!(proxy = %proxy.client, reason, suppressed, "closing a connection from a trusted proxy");
    }
    io::Error::new(io::ErrorKind::InvalidData, reason)
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;
    use crate::proxy::proxy_test::{TLS_FIELD, header_v2};

    proptest! {
        #[test]
        fn damaged_headers_never_panic_and_partial_ones_wait(is_v2: bool, index in 0..30_usize, byte: u8) {
            let proxy = Peer { client: [10, 0, 0, 1].into(), secure: false, tls_version: None };
            let v1 = b"PROXY TCP6 2001:db8::1 ::1 4711 443\r\n".to_vec();
            let mut header = if is_v2 { header_v2([192, 0, 2, 1], TLS_FIELD) } else { v1 };
            prop_assert!(parse(&header[..index], proxy).unwrap().is_none());
            header[index] = byte;
            if let Ok(Some((_, length))) = parse(&header, proxy) {
                prop_assert!(length <= header.len());
            }
        }
    }
}
