//! Serves the calls of all typed methods.

use std::sync::Arc;
use std::time::Duration;

use axum::extract::Request;
use bytes::{Buf, BufMut, Bytes};
use futures::FutureExt;
use futures::future::BoxFuture;
use http::HeaderValue;
use ozone_common::{Error, ErrorCode, RetryClass};
use tokio::time::{Instant, sleep, sleep_until, timeout_at};
use tonic::Status;
use tonic::body::Body;
use tonic::codec::{Codec, DecodeBuf, Decoder, EncodeBuf, Encoder};
use tonic::server::{Grpc, UnaryService};

use super::Manager;
use super::api::wrap_request;
use super::caller::authenticate;
use super::metadata::{self, Options, REQUEST_ID, to_status};
use crate::grpc::Authentication;
use crate::session::hello::report_refusal;
use crate::session::server::DRAIN_TIMEOUT;
use crate::session::user_sessions::{Slot, UserSessions};
use crate::session::{ConnectionInfo, IncomingCall, UNNUMBERED};

/// How long a handler may continue after its call's deadline.
const HANDLER_GRACE: Duration = Duration::from_secs(30);

/// A typed service.
pub(super) struct Service {
    manager: Arc<Manager>,
    calls: UserSessions,
}

fn deadline_exceeded() -> Error {
    Error::new(ErrorCode::DeadlineExceeded, "the call's deadline expired on the server")
}

impl Service {
    pub fn new(manager: Arc<Manager>) -> Self {
        Self { manager, calls: UserSessions::default() }
    }

    /// Responds to one request.
    pub async fn serve(self: Arc<Self>, request: Request) -> http::Response<Body> {
        let request_id = match metadata::request_id(request.headers()) {
            Ok(Some(id)) => id.to_owned(),
            Ok(None) => {
                let mut random = [0; 8];
                self.manager.config.env.rng.fill(&mut random);
                format!("grpc-{:016x}", u64::from_be_bytes(random))
            }
            Err(error) => return to_status(error).into_http(),
        };
        let header = HeaderValue::from_str(&request_id);
        let mut response = self.respond(request, request_id).await.unwrap_or_else(|error| to_status(error).into_http());
        if let Ok(header) = header {
            response.headers_mut().insert(REQUEST_ID, header);
        }
        response
    }

    async fn respond(&self, request: Request, request_id: String) -> Result<http::Response<Body>, Error> {
        let Manager { api, config, .. } = &*self.manager;
        let name = request.uri().path().rsplit('/').next().unwrap_or_default();
        let operation = api.operation(name).ok_or_else(|| {
            Error::new(ErrorCode::NotSupported, format!("this version of {} has no method `{name}`", api.service))
        })?;
        if config.shutdown.is_cancelled() {
            let error = Error::new(ErrorCode::ShuttingDown, "the server is shutting down");
            return Err(error.with_retry(RetryClass::Same));
        }
        let options = Options::parse(request.headers())?;
        let deadline = Instant::now() + options.timeout;
        let connection: ConnectionInfo = request.extensions().get().cloned().unwrap_or_default();
        // ORDER: authenticate before the message is read, so that strangers cannot make the server buffer it.
        let authenticating = authenticate(config, &connection, &options);
        let peer = timeout_at(deadline, authenticating).await.map_err(|_| deadline_exceeded())?;
        let caller = peer.and_then(|peer| Ok((peer.effective_user(options.user)?, peer)));
        let (user, peer) = caller.inspect_err(|error| report_refusal(config.service, &connection, error))?;
        if let Some(authentication) = request.extensions().get::<Authentication>() {
            authentication.succeed();
        }
        let slot = match options.sequence {
            UNNUMBERED => self.calls.admit_unnumbered(&peer.user)?,
            // Each numbered call may add a session to the group's table of replies.
            _ => self.calls.admit(&peer.user, Instant::now())?,
        };
        let call = IncomingCall {
            user,
            peer: Arc::new(peer),
            sequence: options.sequence,
            lowest_unanswered: options.sequence,
            deadline,
            request_id,
            request: Bytes::new(),
        };
        let invocation = Invocation { manager: self.manager.clone(), operation, call, _slot: Arc::new(slot) };
        let mut grpc = Grpc::new(RawCodec);
        timeout_at(deadline, grpc.unary(invocation, request)).await.map_err(|_| deadline_exceeded())
    }
}

/// An authenticated call that waits for its message.
#[derive(Clone)]
struct Invocation {
    manager: Arc<Manager>,
    operation: u32,
    call: IncomingCall,
    _slot: Arc<Slot>,
}

impl Invocation {
    async fn execute(self, message: Bytes) -> Result<Bytes, Error> {
        let Self { manager, operation, call, _slot } = self;
        let end = call.deadline + HANDLER_GRACE;
        let call = IncomingCall { request: wrap_request(operation, &message), ..call };
        let drained = manager.config.shutdown.cancelled().then(|()| sleep(DRAIN_TIMEOUT));
        tokio::select! {
            response = manager.handler.call(call) => manager.api.unwrap_response(operation, response?),
            () = sleep_until(end) => Err(deadline_exceeded()),
            () = drained => {
                let error = Error::new(ErrorCode::ShuttingDown, "the server shut down during the call");
                Err(error.with_retry(RetryClass::Unknown))
            }
        }
    }
}

impl UnaryService<Bytes> for Invocation {
    type Response = Bytes;
    type Future = BoxFuture<'static, Result<tonic::Response<Bytes>, Status>>;

    fn call(&mut self, request: tonic::Request<Bytes>) -> Self::Future {
        // The handler runs in a task, so that a client that cancels its call cannot keep a change out of the audit log.
        let task = self.manager.tasks.spawn(self.clone().execute(request.into_inner()));
        Box::pin(async move {
            let outcome = task.await.unwrap_or_else(|error| Err(Error::internal(format!("the call failed: {error}"))));
            outcome.map(tonic::Response::new).map_err(to_status)
        })
    }
}

/// Passes messages through without decoding them.
#[derive(Clone, Copy)]
struct RawCodec;

impl Codec for RawCodec {
    type Encode = Bytes;
    type Decode = Bytes;
    type Encoder = Self;
    type Decoder = Self;

    fn encoder(&mut self) -> Self {
        Self
    }

    fn decoder(&mut self) -> Self {
        Self
    }
}

impl Encoder for RawCodec {
    type Item = Bytes;
    type Error = Status;

    fn encode(&mut self, message: Bytes, buffer: &mut EncodeBuf<'_>) -> Result<(), Status> {
        buffer.put_slice(&message);
        Ok(())
    }
}

impl Decoder for RawCodec {
    type Item = Bytes;
    type Error = Status;

    fn decode(&mut self, buffer: &mut DecodeBuf<'_>) -> Result<Option<Bytes>, Status> {
        Ok(Some(buffer.copy_to_bytes(buffer.remaining())))
    }
}
