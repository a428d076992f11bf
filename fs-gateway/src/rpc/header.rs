//! The values in the headers of Hadoop RPC, and the responses that consist of a header alone.

use bytes::Bytes;

use super::frame;
use crate::hadoop::rpc_response_header::Status;
use crate::hadoop::{RpcRequestHeader, RpcResponseHeader};

/// The supported version of Hadoop RPC.
pub(super) const VERSION: u8 = 9;
/// The authentication protocol in the connection header that selects SASL.
pub(super) const SASL: u8 = 0xdf;
/// Reserved call IDs, which mark messages that are not calls.
pub(super) const CONTEXT_CALL: i32 = -3;
pub(super) const PING_CALL: i32 = -4;
pub(super) const SASL_CALL: i32 = -33;
pub(super) const NO_CALL: i32 = -1;
/// The `rpc_kind` value for protocol buffers.
pub(super) const PROTOCOL_BUFFERS: u32 = 2;
/// Values of `error_detail` in a response header.
pub(super) const NO_SUCH_METHOD: u32 = 2;
pub(super) const NO_SUCH_PROTOCOL: u32 = 3;
pub(super) const INVALID_HEADER: u32 = 12;
pub(super) const BAD_REQUEST: u32 = 13;
pub(super) const VERSION_MISMATCH: u32 = 14;
pub(super) const UNAUTHORIZED: u32 = 15;

pub(super) fn success_header(header: &RpcRequestHeader) -> RpcResponseHeader {
    RpcResponseHeader {
        call_id: header.call_id as u32,
        status: Status::Success.into(),
        server_ipc_version_num: Some(VERSION.into()),
        client_id: Some(header.client_id.clone()),
        retry_count: header.retry_count,
        ..Default::default()
    }
}

/// Encodes the response to a failed call.
pub(super) fn error_response(header: &RpcRequestHeader, detail: Option<u32>, class: &str, message: String) -> Bytes {
    let header = RpcResponseHeader {
        status: Status::Error.into(),
        exception_class_name: Some(class.to_owned()),
        error_msg: Some(message),
        error_detail: detail,
        ..success_header(header)
    };
    frame::encode(&header, &[])
}

/// Encodes the last response of a connection that the gateway closes because of an error.
pub(super) fn fatal_response(call: i32, detail: u32, class: &str, message: String) -> Bytes {
    tracing::debug!(message, "closing a Hadoop RPC connection after a fatal error");
    let header = RpcResponseHeader {
        call_id: call as u32,
        status: Status::Fatal.into(),
        server_ipc_version_num: Some(VERSION.into()),
        exception_class_name: Some(class.to_owned()),
        error_msg: Some(message),
        error_detail: Some(detail),
        ..Default::default()
    };
    frame::encode(&header, &[])
}
