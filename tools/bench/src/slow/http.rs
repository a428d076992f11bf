//! One HTTP/1.1 request on a connection of its own. An HTTP library would read ahead and so hide a slow client.

use anyhow::{Context, Result, bail, ensure};
use hyper::Method;
use tokio::io::{AsyncBufReadExt, AsyncReadExt, AsyncWriteExt, BufReader};
use tokio::net::TcpStream;

/// LIMIT: bytes of a response's head, and of an error's body.
const TEXT_MAX: u64 = 16 << 10;

/// Receive buffer of a slow download. Linux would grow it to megabytes, and on the gateway's own host thousands of such
/// buffers exhaust `net.ipv4.tcp_mem`, so that the kernel resets connections.
const SLOW_RECEIVE_BUFFER: usize = 128 << 10;

/// Connects to `authority` (`host:port`).
pub(super) async fn connect(authority: &str) -> Result<BufReader<TcpStream>> {
    let stream = TcpStream::connect(authority).await.with_context(|| format!("connect to {authority}"))?;
    stream.set_nodelay(true)?;
    Ok(BufReader::new(stream))
}

/// A request whose head was sent.
pub(super) struct Exchange(BufReader<TcpStream>);

impl Exchange {
    /// Sends the head of a request with a body of `length` bytes.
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
            .context("limit the receive buffer")
    }

    /// Sends bytes of the request's body.
    pub async fn write(&mut self, bytes: &[u8]) -> Result<()> {
        self.0.write_all(bytes).await.context("send a request")
    }

    /// Reads the head of the response, and fails unless its status is 2xx.
    pub async fn expect_success(&mut self) -> Result<()> {
        let (mut head, mut limited) = (String::new(), (&mut self.0).take(TEXT_MAX));
        while !head.ends_with("\r\n\r\n") {
            ensure!(
                limited.read_line(&mut head).await.context("read a response")? > 0,
                "the response ends within its head"
            );
        }
        if !head.starts_with("HTTP/1.1 2") {
            let mut body = String::new();
            limited.read_to_string(&mut body).await.context("read an error response")?;
            bail!("{}: {body}", head.lines().next().unwrap_or_default());
        }
        Ok(())
    }

    /// Reads `length` bytes of the response's body.
    pub async fn read(&mut self, length: usize) -> Result<Vec<u8>> {
        let mut bytes = vec![0; length];
        self.0.read_exact(&mut bytes).await.context("read a response's body")?;
        Ok(bytes)
    }
}
