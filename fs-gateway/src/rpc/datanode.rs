//! A DataNode's `ClientDatanodeProtocol`, of which clients use only `getReplicaVisibleLength`.
//!
//! A located block already has all flushed data of its file, and its token ends there. The visible length is therefore
//! the one in the request. That reveals nothing, so the gateway declines SASL, and the client connects again without it.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use ozone_client::memory::Memory;
use ozone_rpc::connections::ConnectionHandle;
use prost::Message;
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio::time::timeout;
use tokio_util::sync::CancellationToken;

use super::frame::{self, FrameError};
use super::header::{
    BAD_REQUEST, CONTEXT_CALL, NO_CALL, NO_SUCH_METHOD, UNAUTHORIZED, VERSION, error_response, fatal_response,
    success_header,
};
use crate::data;
use crate::hadoop::{GetReplicaVisibleLengthRequest, GetReplicaVisibleLengthResponse, RequestHeader, RpcRequestHeader};
use crate::message::UNRESERVED_MAX;
use crate::state::Gateway;

/// Serves one connection to the data port, which is also the DataNode's RPC port.
pub(crate) async fn serve(
    mut stream: TcpStream,
    handle: ConnectionHandle,
    gateway: Arc<Gateway>,
    shutdown: CancellationToken,
) -> io::Result<()> {
    let _open = handle.open_request();
    match data::peek(&stream, &shutdown).await {
        Some(b'h') => {
            let limit = gateway.config.message_timeout();
            let responding = shutdown.run_until_cancelled(respond(&mut stream, &gateway.message_memory, limit));
            let Some(Some(response)) = Box::pin(responding).await else { return Ok(()) };
            stream.write_all(&response).await
        }
        Some(first) => data::serve((stream, first), handle, gateway, shutdown).await,
        None => Ok(()),
    }
}

/// Reads an RPC connection, and returns its only response, or `None` if the client has left or stalled.
async fn respond(stream: &mut (impl AsyncRead + Unpin), memory: &Memory, limit: Duration) -> Option<Bytes> {
    let mut header = [0; 7];
    timeout(limit, stream.read_exact(&mut header)).await.ok()?.ok()?;
    if !matches!(header, [b'h', b'r', b'p', b'c', VERSION, _, 0]) {
        let text = format!("a DataNode's port takes only version {VERSION} of Hadoop RPC, without SASL");
        return Some(fatal_response(NO_CALL, UNAUTHORIZED, "java.io.IOException", text));
    }
    match timeout(limit, serve_call(stream, memory, limit)).await.ok()? {
        Ok(response) => Some(response),
        Err(FrameError::Malformed(text)) => Some(fatal_response(NO_CALL, BAD_REQUEST, "java.io.IOException", text)),
        Err(FrameError::Incomplete) => None,
    }
}

async fn serve_call(
    stream: &mut (impl AsyncRead + Unpin),
    memory: &Memory,
    limit: Duration,
) -> Result<Bytes, FrameError> {
    let (header, mut body) = loop {
        let length = stream.read_u32().await.map_err(|_| FrameError::Incomplete)?;
        // LIMIT: an unauthenticated client reserves none of the gateway's memory.
        if length as usize > UNRESERVED_MAX {
            return Err(FrameError::Malformed(format!("a message of {length} bytes is too large for a DataNode")));
        }
        let (mut body, _) = frame::read(stream, length, memory, limit).await?;
        let header: RpcRequestHeader = frame::decode_next(&mut body)?;
        if header.call_id != CONTEXT_CALL {
            break (header, body);
        }
    };
    let RequestHeader { method_name, declaring_class_protocol_name, .. } = frame::decode_next(&mut body)?;
    if method_name != "getReplicaVisibleLength" {
        let text = format!("Unknown method {method_name} called on {declaring_class_protocol_name} protocol.");
        let class = "org.apache.hadoop.ipc.RpcNoSuchMethodException";
        return Ok(error_response(&header, Some(NO_SUCH_METHOD), class, text));
    }
    let GetReplicaVisibleLengthRequest { block } = frame::decode_next(&mut body)?;
    let response = GetReplicaVisibleLengthResponse { length: block.num_bytes() };
    Ok(frame::encode(&success_header(&header), &response.encode_length_delimited_to_vec()))
}

#[cfg(test)]
mod tests {
    use ozone_common::config::ByteSize;

    use super::*;
    use crate::hadoop::rpc_response_header::Status;
    use crate::hadoop::{ExtendedBlock, RpcResponseHeader};
    use crate::rpc::header::SASL;

    async fn send(bytes: &[u8]) -> Option<(Status, Bytes)> {
        let memory = Memory::new(ByteSize(1 << 20), Duration::ZERO, metrics::Counter::noop());
        let mut response = respond(&mut &*bytes, &memory, Duration::from_secs(60)).await?.slice(4..);
        Some((frame::decode_next::<RpcResponseHeader>(&mut response).unwrap().status(), response))
    }

    fn connection(auth: u8, method: &str) -> Vec<u8> {
        let header = |call_id| RpcRequestHeader { call_id, ..Default::default() };
        let method = RequestHeader { method_name: method.into(), ..Default::default() };
        let request =
            GetReplicaVisibleLengthRequest { block: ExtendedBlock { num_bytes: Some(7), ..Default::default() } };
        let call = [method.encode_length_delimited_to_vec(), request.encode_length_delimited_to_vec()].concat();
        let frames = [frame::encode(&header(CONTEXT_CALL), &[0]), frame::encode(&header(1), &call)];
        [&b"hrpc"[..], &[VERSION, 0, auth], &frames.concat()].concat()
    }

    #[tokio::test]
    async fn answers_only_a_whole_request_for_a_length() {
        let whole = connection(0, "getReplicaVisibleLength");
        let (status, mut body) = send(&whole).await.unwrap();
        assert_eq!(status, Status::Success);
        assert_eq!(frame::decode_next(&mut body), Ok(GetReplicaVisibleLengthResponse { length: 7 }));
        for end in 0..whole.len() {
            assert_eq!(send(&whole[..end]).await, None);
        }
        assert_eq!(send(&connection(0, "shutdownDatanode")).await.unwrap().0, Status::Error);
        assert_eq!(send(&connection(SASL, "getReplicaVisibleLength")).await.unwrap().0, Status::Fatal);
        assert_eq!(send(&[&whole[..7], &[0, 0x10, 0, 0]].concat()).await.unwrap().0, Status::Fatal);
    }
}
