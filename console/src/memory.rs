//! Bounds the memory that the JSON bodies of all connections take together.
//!
//! Each connection may hold one small body. Larger ones share a budget, which only authenticated callers can use.

use std::sync::{Arc, OnceLock};

use axum::body::{Body, HttpBody};
use axum::extract::Request;
use axum::middleware::Next;
use axum::response::Response;
use bytes::Bytes;
use http::header::CONTENT_TYPE;
use http::{Method, StatusCode};
use http_body_util::BodyExt;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};

use crate::error::ApiError;
use crate::state::State;

/// LIMIT: the size of a body that needs no budget, in bytes. It is also the maximum size of a login.
const SMALL_BYTES: usize = 32 << 10;
/// LIMIT: the maximum size of a JSON request body, in bytes.
const REQUEST_BYTES_MAX: usize = 1 << 20;
/// LIMIT: the number of large request bodies in memory.
const LARGE_REQUESTS_MAX: usize = 4;
/// LIMIT: the number of GET requests whose responses are being prepared.
const READS_MAX: usize = 16;
/// LIMIT: the total size of the large responses that clients have not yet received, in bytes.
const UNSENT_BYTES_MAX: usize = 16 << 20;

/// The budgets that all requests share.
pub(crate) struct Budgets {
    large_requests: Arc<Semaphore>,
    reads: Arc<Semaphore>,
    unsent_bytes: Arc<Semaphore>,
}

impl Default for Budgets {
    fn default() -> Self {
        let [large_requests, reads, unsent_bytes] =
            [LARGE_REQUESTS_MAX, READS_MAX, UNSENT_BYTES_MAX].map(|permits| Arc::new(Semaphore::new(permits)));
        Self { large_requests, reads, unsent_bytes }
    }
}

/// Lets a request have a large body, and keeps its permit until the handler returns.
#[derive(Clone, Default)]
struct LargeBodySlot(Arc<OnceLock<OwnedSemaphorePermit>>);

/// The bytes of a response, which return their budget when the connection has written them.
struct Unsent {
    bytes: Bytes,
    _permit: OwnedSemaphorePermit,
}

impl AsRef<[u8]> for Unsent {
    fn as_ref(&self) -> &[u8] {
        &self.bytes
    }
}

fn overloaded() -> ApiError {
    let error = ApiError::new(StatusCode::SERVICE_UNAVAILABLE, "OVERLOADED", "the console is busy; try again");
    ApiError { retry_after: Some(1), ..error }
}

async fn acquire(state: &State, semaphore: &Arc<Semaphore>) -> Result<OwnedSemaphorePermit, ApiError> {
    let acquired = tokio::time::timeout(state.config.request_timeout.duration(), semaphore.clone().acquire_owned());
    acquired.await.ok().and_then(Result::ok).ok_or_else(overloaded)
}

/// Runs the handler of an authenticated request within the budgets.
pub(crate) async fn run_bounded(state: &State, mut request: Request, next: Next) -> Result<Response, ApiError> {
    if request.method() != Method::GET && request.method() != Method::HEAD {
        let slot = LargeBodySlot::default();
        request.extensions_mut().insert(slot.clone());
        return Ok(next.run(request).await);
    }
    let _read = acquire(state, &state.budgets.reads).await?;
    hold_until_sent(&state.budgets, next.run(request).await).await
}

async fn hold_until_sent(budgets: &Budgets, response: Response) -> Result<Response, ApiError> {
    let is_json = response.headers().get(CONTENT_TYPE).is_some_and(|value| value == "application/json");
    let size = HttpBody::size_hint(response.body()).exact().filter(|size| is_json && *size > SMALL_BYTES as u64);
    let Some(size) = size else { return Ok(response) };
    let permits = size.min(UNSENT_BYTES_MAX as u64) as u32;
    let permit = budgets.unsent_bytes.clone().try_acquire_many_owned(permits).map_err(|_| overloaded())?;
    let (parts, body) = response.into_parts();
    let bytes = body.collect().await.map_err(|error| ozone_common::Error::internal(error.to_string()))?.to_bytes();
    Ok(Response::from_parts(parts, Body::from(Bytes::from_owner(Unsent { bytes, _permit: permit }))))
}

/// Reads a request's whole body, which must arrive within `console.body_timeout`.
pub(crate) async fn read_body(state: &State, request: Request) -> Result<Vec<u8>, ApiError> {
    let slot = request.extensions().get::<LargeBodySlot>().cloned();
    let size_max = if slot.is_some() { REQUEST_BYTES_MAX } else { SMALL_BYTES };
    let mut body = request.into_body();
    let mut bytes = Vec::new();
    let read = async move {
        let declared = HttpBody::size_hint(&body).lower() as usize;
        loop {
            // A request that waits for the budget leaves its body in the socket.
            if let Some(LargeBodySlot(slot)) = &slot
                && declared.max(bytes.len()) > SMALL_BYTES
                && slot.get().is_none()
            {
                let permit = acquire(state, &state.budgets.large_requests).await?;
                slot.get_or_init(|| permit);
            }
            let Some(frame) = body.frame().await else { break };
            let frame = frame.map_err(|error| ApiError::bad_request(format!("failed to read the body: {error}")))?;
            let data = frame.into_data().unwrap_or_default();
            if bytes.len() + data.len() > size_max {
                let text = format!("the request's body exceeds the maximum of {size_max} bytes");
                return Err(ApiError::new(StatusCode::PAYLOAD_TOO_LARGE, "TOO_LARGE", text));
            }
            bytes.extend_from_slice(&data);
        }
        Ok::<_, ApiError>(bytes)
    };
    let timed_out =
        |_| ApiError::new(StatusCode::REQUEST_TIMEOUT, "TIMEOUT", "the request's body did not arrive in time");
    tokio::time::timeout(state.config.body_timeout.duration(), read).await.map_err(timed_out)?
}

#[cfg(test)]
mod tests {
    use axum::response::IntoResponse;

    use super::*;

    #[tokio::test]
    async fn unread_responses_exhaust_only_the_budget_for_large_ones() {
        let budgets = Budgets::default();
        let respond = |size: usize| hold_until_sent(&budgets, axum::Json("x".repeat(size - 2)).into_response());
        let unread = respond(UNSENT_BYTES_MAX - SMALL_BYTES).await.unwrap().into_body().collect().await.unwrap();
        assert_eq!(respond(SMALL_BYTES + 1).await.unwrap_err().code, "OVERLOADED");
        assert!(respond(SMALL_BYTES).await.is_ok());
        drop(unread);
        assert!(respond(SMALL_BYTES + 1).await.is_ok());
    }
}
