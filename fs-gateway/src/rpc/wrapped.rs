//! The frames of a connection with `integrity` or `privacy`. Each is a SASL message whose token carries a part of the
//! connection's ordinary frames.

use std::io;

use bytes::Bytes;
use prost::Message;

use super::frame;
use super::header::SASL_CALL;
use crate::hadoop::rpc_response_header::Status;
use crate::hadoop::{RpcRequestHeader, RpcResponseHeader, RpcSasl};
use crate::sasl::{Unwrap, Wrap};

/// The `state` of a SASL message that carries a token of the security layer.
const WRAP: u32 = 5;

/// Unwraps the bodies of a client's frames.
pub(super) struct WrappedRequests(pub Box<dyn Unwrap>);

impl Unwrap for WrappedRequests {
    fn unwrap_token(&mut self, body: Vec<u8>) -> io::Result<Vec<u8>> {
        let invalid = |text: String| io::Error::new(io::ErrorKind::InvalidData, text);
        let mut body = Bytes::from(body);
        let header: RpcRequestHeader = frame::decode_next(&mut body).map_err(|error| invalid(error.to_string()))?;
        if header.call_id != SASL_CALL {
            return Err(invalid("SASL: received an unprotected call on a protected connection".into()));
        }
        let message: RpcSasl = frame::decode_next(&mut body).map_err(|error| invalid(error.to_string()))?;
        if message.state != WRAP {
            return Err(invalid("SASL: unexpected message after the handshake".into()));
        }
        self.0.unwrap_token(message.token().to_vec())
    }
}

/// Wraps a whole response in one frame, as Hadoop's server does. Some clients rely on that.
pub(super) fn wrap_response(layer: &mut dyn Wrap, response: &[u8]) -> io::Result<Bytes> {
    let message = RpcSasl { state: WRAP, token: Some(layer.wrap_message(response)?.into()), ..RpcSasl::default() };
    let header = RpcResponseHeader { call_id: SASL_CALL as u32, status: Status::Success.into(), ..Default::default() };
    Ok(frame::encode(&header, &message.encode_length_delimited_to_vec()))
}
