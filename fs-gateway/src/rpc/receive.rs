//! Reads a connection: first its header, the SASL handshake and the connection context, and then its calls.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use ozone_client::memory::Reservation;
use prost::Message;
use tokio::io::{AsyncReadExt, BufReader};
use tokio::net::tcp::{OwnedReadHalf, OwnedWriteHalf};
use tokio::time::timeout;

use super::frame::{self, FrameError};
use super::header::{
    BAD_REQUEST, CONTEXT_CALL, INVALID_HEADER, NO_CALL, PING_CALL, PROTOCOL_BUFFERS, SASL, SASL_CALL, UNAUTHORIZED,
    VERSION, VERSION_MISMATCH, fatal_response, success_header,
};
use super::login::{Login, Reaction};
use super::send::Sender;
use super::wrapped::WrappedRequests;
use crate::auth::{Caller, Origin};
use crate::error::HdfsError;
use crate::hadoop::{IpcConnectionContext, RpcRequestHeader};
use crate::message::UNRESERVED_MAX;
use crate::sasl::SecurityLayer;
use crate::sasl::stream::{Incoming, ProtectedReader, TokenReader};
use crate::state::Gateway;

/// Length of a client ID, which is a UUID.
const CLIENT_ID_BYTES: usize = 16;
/// Time for which a connection may be idle. Clients close unused connections sooner than this.
const IDLE_TIMEOUT: Duration = Duration::from_secs(600);

/// A received frame.
pub(super) struct Request {
    pub header: RpcRequestHeader,
    /// The messages that follow the header.
    pub body: Bytes,
    pub _memory: Option<Reservation>,
}

/// The way in which a connection ends once nothing more can be read from it.
pub(super) enum Closing {
    /// The client has disconnected or stalled.
    Silently,
    /// The client gets a last response, which names its mistake.
    With(Bytes),
}

impl Closing {
    fn fatal(call: i32, detail: u32, message: impl ToString) -> Self {
        Self::With(fatal_response(call, detail, "java.io.IOException", message.to_string()))
    }

    fn unauthorized(call: i32, error: HdfsError) -> Self {
        Self::With(fatal_response(call, UNAUTHORIZED, error.exception.class(), error.message))
    }

    fn version_mismatch(message: String) -> Self {
        Self::With(fatal_response(NO_CALL, VERSION_MISMATCH, "org.apache.hadoop.ipc.RPC$VersionMismatch", message))
    }

    fn before_context(call: i32) -> Self {
        Self::fatal(call, INVALID_HEADER, "received a call before the connection context")
    }
}

/// The receiving half of a connection.
pub(super) struct Receiver {
    stream: BufReader<ProtectedReader<OwnedReadHalf>>,
    gateway: Arc<Gateway>,
    login: Login,
    is_authenticated: bool,
}

impl Receiver {
    pub fn new(stream: OwnedReadHalf, gateway: &Arc<Gateway>, origin: Origin) -> Self {
        let stream = ProtectedReader::buffered(stream);
        let login = Login::new(gateway.clone(), origin);
        Self { stream, gateway: gateway.clone(), login, is_authenticated: false }
    }

    /// Authenticates the client. Returns the caller and the protocol that the connection context names.
    pub async fn accept(&mut self, sender: &mut Sender<OwnedWriteHalf>) -> Result<(Caller, String), Closing> {
        self.read_connection_header().await?;
        loop {
            let Request { header, mut body, .. } = self.read_frame().await?;
            match header.call_id {
                SASL_CALL => {
                    let step = self.login.step(body).await;
                    self.react(step.map_err(|error| Closing::unauthorized(SASL_CALL, error))?, &header, sender).await?;
                }
                CONTEXT_CALL => {
                    let IpcConnectionContext { user_info, protocol } = frame::decode_next(&mut body)
                        .map_err(|error| Closing::fatal(NO_CALL, INVALID_HEADER, error))?;
                    let users = user_info.unwrap_or_default();
                    let caller = self.login.caller(users.effective_user(), users.real_user()).await;
                    let caller = caller.map_err(|error| Closing::unauthorized(NO_CALL, error))?;
                    self.is_authenticated = true;
                    return Ok((caller, protocol.unwrap_or_default()));
                }
                call => return Err(Closing::before_context(call)),
            }
        }
    }

    /// Reads the next call of an authenticated client.
    pub async fn next_call(&mut self) -> Result<Request, Closing> {
        loop {
            let request = self.read_frame().await?;
            match (request.header.call_id, request.header.rpc_kind) {
                (PING_CALL, _) => {}
                (SASL_CALL | CONTEXT_CALL, _) => {
                    return Err(Closing::fatal(NO_CALL, INVALID_HEADER, "the connection context was already received"));
                }
                (call @ ..0, _) => return Err(Closing::before_context(call)),
                (call, Some(PROTOCOL_BUFFERS)) => {
                    self.login.recheck().await.map_err(|error| Closing::unauthorized(call, error))?;
                    return Ok(request);
                }
                (call, kind) => {
                    let text = format!("unsupported RPC kind {kind:?}; expected 2 (protocol buffers)");
                    return Err(Closing::fatal(call, INVALID_HEADER, text));
                }
            }
        }
    }

    async fn read_connection_header(&mut self) -> Result<(), Closing> {
        let mut header = [0; 7];
        let reading = timeout(self.gateway.config.message_timeout(), self.stream.read_exact(&mut header));
        let Ok(Ok(_)) = reading.await else { return Err(Closing::Silently) };
        Err(match header {
            [b'h', b'r', b'p', b'c', VERSION, _, 0 | SASL] => return Ok(()),
            [b'h', b'r', b'p', b'c', VERSION, _, auth] => {
                let text = format!("unsupported authentication protocol {auth:#x}; expected 0 (none) or 0xdf (SASL)");
                Closing::fatal(NO_CALL, UNAUTHORIZED, text)
            }
            [b'h', b'r', b'p', b'c', version, ..] => Closing::version_mismatch(format!(
                "Server IPC version {VERSION} cannot communicate with client version {version}"
            )),
            [b'G', b'E', b'T', b' ', ..] => Closing::With(Bytes::from_static(
                b"HTTP/1.1 404 Not Found\r\nContent-type: text/plain\r\n\r\n\
                  This is the Hadoop RPC port, not an HTTP port. WebHDFS uses a separate port.\r\n",
            )),
            _ => Closing::version_mismatch(
                "invalid connection header: a Hadoop RPC connection must begin with `hrpc`".to_owned(),
            ),
        })
    }

    async fn read_frame(&mut self) -> Result<Request, Closing> {
        let stall_timeout = self.gateway.config.message_timeout();
        // LIMIT: an unauthenticated client may neither stay idle nor reserve any of the gateway's memory.
        let read_timeout = if self.is_authenticated { IDLE_TIMEOUT } else { stall_timeout };
        let Ok(Ok(length)) = timeout(read_timeout, self.stream.read_u32()).await else { return Err(Closing::Silently) };
        if !self.is_authenticated && length as usize > UNRESERVED_MAX {
            let text = format!("a message of {length} bytes is too large before the connection context");
            return Err(Closing::fatal(NO_CALL, BAD_REQUEST, text));
        }
        let read = frame::read(&mut self.stream, length, &self.gateway.message_memory, stall_timeout).await;
        let (mut body, _memory) = read.map_err(|error| match error {
            FrameError::Incomplete => Closing::Silently,
            FrameError::Malformed(text) => Closing::fatal(NO_CALL, BAD_REQUEST, text),
        })?;
        let header: RpcRequestHeader =
            frame::decode_next(&mut body).map_err(|error| Closing::fatal(NO_CALL, INVALID_HEADER, error))?;
        if header.client_id.len() > CLIENT_ID_BYTES {
            let text =
                format!("a client ID of {} bytes exceeds the maximum of {CLIENT_ID_BYTES}", header.client_id.len());
            return Err(Closing::fatal(header.call_id, INVALID_HEADER, text));
        }
        Ok(Request { header, body, _memory })
    }

    /// Sends the response to a SASL message, and then protects the connection if the handshake negotiated that.
    async fn react(
        &mut self,
        reaction: Reaction,
        request: &RpcRequestHeader,
        sender: &mut Sender<OwnedWriteHalf>,
    ) -> Result<(), Closing> {
        let mut outgoing = None;
        if let Some(SecurityLayer { sender: wrap, receiver: unwrap }) = reaction.layer {
            let requests = TokenReader::new(Box::new(WrappedRequests(unwrap)), self.gateway.message_memory.clone());
            ProtectedReader::protect(&mut self.stream, Incoming::Wrapped(requests))
                .map_err(|error| Closing::fatal(SASL_CALL, UNAUTHORIZED, error))?;
            outgoing = Some(wrap);
        }
        if let Some(response) = reaction.response {
            let response = frame::encode(&success_header(request), &response.encode_length_delimited_to_vec());
            if let Err(error) = sender.send(response).await {
                tracing::debug!(%error, "failed to send a SASL message; closing the connection");
                return Err(Closing::Silently);
            }
        }
        if let Some(layer) = outgoing {
            sender.protect(layer);
        }
        Ok(())
    }
}
