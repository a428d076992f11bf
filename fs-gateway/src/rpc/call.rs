//! Executes one call: finds its method, runs it at most once if it is a modification, and encodes the response.

use std::sync::Arc;

use bytes::Bytes;
use ozone_common::telemetry::{Span, traffic};
use tokio::time::Instant;

use super::header::{BAD_REQUEST, NO_SUCH_METHOD, NO_SUCH_PROTOCOL, error_response, success_header};
use super::receive::Request;
use super::{Session, frame};
use crate::error::HdfsError;
use crate::hadoop::{RequestHeader, RpcRequestHeader};
use crate::message::charge_response;
use crate::namenode::{self, Call};
use crate::state::{Gateway, RetryCacheKey};

const CLIENT_PROTOCOL: &str = "org.apache.hadoop.hdfs.protocol.ClientProtocol";

/// Hashes the user, client ID and call ID into 64 bits. Returns 0 if the client sent no client ID.
fn hash_call_id(user: &str, header: &RpcRequestHeader) -> u64 {
    let input = [&header.client_id[..], &header.call_id.to_be_bytes(), user.as_bytes()].concat();
    let digest = ring::digest::digest(&ring::digest::SHA256, &input);
    digest.as_ref().first_chunk().filter(|_| !header.client_id.is_empty()).map_or(0, |first| u64::from_be_bytes(*first))
}

/// Returns the call's key in the retry cache, or `None` if the client sent no client ID. Clients choose their own IDs,
/// so the key includes the user to keep one user from reading another's responses.
fn retry_cache_key(user: &Arc<str>, header: &RpcRequestHeader) -> Option<RetryCacheKey> {
    // Copy the client ID, because a slice would keep the whole request in memory.
    (!header.client_id.is_empty()).then(|| (user.clone(), Bytes::copy_from_slice(&header.client_id), header.call_id))
}

/// Executes a call and returns its encoded response, which is charged to the gateway's memory if it is large.
pub(super) async fn respond(gateway: &Arc<Gateway>, session: &Session, request: Request) -> Bytes {
    let Request { header, body, _memory } = request;
    let response = handle_call(gateway, session, &header, body).await;
    // This never rejects the response of a completed modification, because such responses are small.
    charge_response(response, &gateway.message_memory)
        .unwrap_or_else(|error| error_response(&header, Some(1), error.exception.class(), error.message))
}

async fn handle_call(gateway: &Arc<Gateway>, session: &Session, header: &RpcRequestHeader, mut frame: Bytes) -> Bytes {
    let failed = |detail: Option<u32>, class: &str, message: String| error_response(header, detail, class, message);
    let request: RequestHeader = match frame::decode_next(&mut frame) {
        Ok(request) => request,
        Err(error) => return failed(Some(BAD_REQUEST), "java.io.IOException", error.to_string()),
    };
    if session.protocol != CLIENT_PROTOCOL || request.declaring_class_protocol_name != CLIENT_PROTOCOL {
        let text = format!("Unknown protocol: {}", request.declaring_class_protocol_name);
        return failed(Some(NO_SUCH_PROTOCOL), "org.apache.hadoop.ipc.RpcNoSuchProtocolException", text);
    }
    let Some(method) = namenode::find_method(&request.method_name) else {
        let text = format!("Unknown method {} called on {CLIENT_PROTOCOL} protocol.", request.method_name);
        return failed(Some(NO_SUCH_METHOD), "org.apache.hadoop.ipc.RpcNoSuchMethodException", text);
    };
    let run = async {
        let Session { caller, addresses, fs, .. } = session;
        let id = if method.at_most_once { hash_call_id(&caller.user, header) } else { 0 };
        let mut span = Span::root("httpfs", || None);
        span.set_operation(method.name);
        let call = Call::new(gateway.clone(), fs.clone(), caller.clone(), *addresses, id).with_span(&span);
        let started = Instant::now();
        let outcome = async {
            call.admit(method.name).await?;
            gateway.ensure_root(&call.ctx).await?;
            (method.run)(call, frame).await
        }
        .await;
        gateway.rpc_requests.record(&outcome);
        let seconds = started.elapsed().as_secs_f64();
        method.seconds().record(seconds);
        traffic::FS.request(seconds, outcome.as_ref().is_err_and(HdfsError::is_server_fault));
        span.finish(outcome.as_ref().err().map(|error| error.exception.class()));
        match outcome {
            Ok(reply) => Ok(frame::encode(&success_header(header), &reply)),
            Err(HdfsError { exception, message }) => Err(failed(Some(1), exception.class(), message)),
        }
    };
    let Some(cache_key) = method.at_most_once.then(|| retry_cache_key(&session.caller.user, header)).flatten() else {
        return run.await.unwrap_or_else(|failure| failure);
    };
    let cell = gateway.retry_cache.get_or_put(&cache_key, Arc::default);
    // Failures are not cached, because a retry may succeed.
    match cell.get_or_try_init(|| run).await {
        Ok(reply) => reply.clone(),
        Err(failure) => failure,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn retry_cache_key_needs_client_id_and_differs_by_user() {
        let key = |user: &str, id: &'static str| {
            retry_cache_key(&Arc::from(user), &RpcRequestHeader { client_id: id.into(), ..Default::default() })
        };
        assert_ne!(key("alice", "id"), key("bob", "id"));
        assert_eq!(key("alice", ""), None);
    }
}
