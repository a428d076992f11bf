//! Sends one HTTP/1.1 request on a dedicated connection. This module does not use an HTTP library, because a library
//! would read ahead and make a slow client appear fast.

use anyhow::{Context, Result, bail, ensure};
use hyper::Method;
use tokio::io::{AsyncBufReadExt, AsyncReadExt, AsyncWriteExt, BufReader};
use tokio::net::TcpStream;

/// LIMIT: Maximum combined size in bytes of a response's headers and error body.
const RESPONSE_TEXT_MAX: u64 = 16 << 10;

/// Size of a slow download's receive buffer in bytes. Linux would otherwise grow the buffer to megabytes. If the load
/// runs on the gateway's host, thousands of such buffers exhaust `net.ipv4.tcp_mem`, and the kernel resets connections.
const SLOW_RECEIVE_BUFFER: usize = 128 << 10;

/// Connects to `authority` (`host:port`).
pub(super) async fn connect(authority: &str) -> Result<BufReader<TcpStream>> {
    let stream = TcpStream::connect(authority).await.with_context(|| format!("failed to connect to {authority}"))?;
    stream.set_nodelay(true)?;
    Ok(BufReader::new(stream))
}

/// An HTTP request in progress, whose headers have been sent.
pub(super) struct Exchange(BufReader<TcpStream>);

impl Exchange {
    /// Connects to `host` and sends the headers of a request with a body of `length` bytes.
    pub async fn begin(
        host: &str,
        method: &Method,
        target: &str,
        headers: &[(&str, &str)],
        length: usize,
    ) -> Result<Self> {
        let mut head =
            format!("{method} {target} HTTP/1.1\r\nhost: {host}\r\nconnection: close\r\ncontent-length: {length}\r\n");
        head.extend(headers.iter().flat_map(|(name, value)| [name, ": ", value, "\r\n"]));
        head.push_str("\r\n");
        let mut exchange = Self(connect(host).await?);
        exchange.write(head.as_bytes()).await?;
        Ok(exchange)
    }

    /// Stops the kernel from growing the connection's receive buffer.
    pub fn limit_receive_buffer(&self) -> Result<()> {
        rustix::net::sockopt::set_socket_recv_buffer_size(self.0.get_ref(), SLOW_RECEIVE_BUFFER)
            .context("failed to set the receive buffer size")
    }

    /// Sends bytes of the request's body.
    pub async fn write(&mut self, bytes: &[u8]) -> Result<()> {
        self.0.write_all(bytes).await.context("failed to send the request")
    }

    /// Reads the response headers, and fails unless the status is 2xx.
    pub async fn expect_success(&mut self) -> Result<()> {
        let mut head = String::new();
        let mut limited = (&mut self.0).take(RESPONSE_TEXT_MAX);
        while !head.ends_with("\r\n\r\n") {
            ensure!(
                limited.read_line(&mut head).await.context("failed to read the response headers")? > 0,
                "the response headers are truncated or too large"
            );
        }
        if !head.starts_with("HTTP/1.1 2") {
            let mut body = String::new();
            limited.read_to_string(&mut body).await.context("failed to read the error response")?;
            bail!("{}: {body}", head.lines().next().unwrap_or_default());
        }
        Ok(())
    }

    /// Reads `length` bytes of the response's body.
    pub async fn read(&mut self, length: usize) -> Result<Vec<u8>> {
        let mut bytes = vec![0; length];
        self.0.read_exact(&mut bytes).await.context("failed to read the response body")?;
        Ok(bytes)
    }
}
