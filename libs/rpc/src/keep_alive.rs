//! Ends HTTP requests whose body was not read, and tells a client when its connection will be closed. A client cannot
//! safely retry a request that it has sent on a connection which was already closing.

use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::task::{Context, Poll, ready};
use std::time::Duration;

use axum::BoxError;
use axum::body::Body;
use axum::extract::{Request, State};
use axum::middleware::Next;
use axum::response::Response;
use bytes::Bytes;
use http::{HeaderValue, header};
use http_body_util::{BodyExt, Limited};
use hyper::body::{Body as HttpBody, Frame, SizeHint};
use tokio::runtime::Handle;
use tokio_util::sync::CancellationToken;

// LIMIT: maximum number of bytes and maximum time spent on discarding the rest of an unread body.
const DISCARD_MAX: usize = 64 << 20;
const DISCARD_TIMEOUT: Duration = Duration::from_secs(10);

/// Reads and discards the rest of a request's body in the background, because many clients see the response only after
/// they have sent all of it. The task ends with the connection, which is closed if the client exceeds a limit.
///
/// Do not pass a body whose client still waits for `100 Continue`, because a read would ask for the data.
pub fn discard_rest(body: impl HttpBody<Data = Bytes, Error: Into<BoxError>> + Send + 'static) {
    let Ok(runtime) = Handle::try_current() else { return };
    let mut body = Limited::new(Body::new(body), DISCARD_MAX);
    let discard = async move { while let Some(Ok(_)) = body.frame().await {} };
    runtime.spawn(async move { tokio::time::timeout(DISCARD_TIMEOUT, discard).await });
}

/// Middleware that adds `Connection: close` to a response if the server is `draining`, or if the request's body was not
/// read to its end, as before a redirect or a refusal. It [discards](discard_rest) the rest of such a body.
pub async fn announce_close(State(draining): State<CancellationToken>, request: Request, next: Next) -> Response {
    let (mut response, is_read);
    if request.body().is_end_stream() {
        response = next.run(request).await;
        is_read = true;
    } else {
        let has_ended = Arc::new(AtomicBool::new(false));
        let is_sending = !request.headers().contains_key(header::EXPECT);
        let watch = |body| Body::new(WatchedBody { body, is_sending, has_ended: has_ended.clone() });
        response = next.run(request.map(watch)).await;
        is_read = has_ended.load(Ordering::Relaxed);
    }
    if !is_read || draining.is_cancelled() {
        response.headers_mut().insert(header::CONNECTION, HeaderValue::from_static("close"));
    }
    response
}

struct WatchedBody {
    body: Body,
    /// False while the client waits for `100 Continue`.
    is_sending: bool,
    has_ended: Arc<AtomicBool>,
}

impl Drop for WatchedBody {
    fn drop(&mut self) {
        if self.is_sending && !self.has_ended.load(Ordering::Relaxed) {
            discard_rest(std::mem::take(&mut self.body));
        }
    }
}

impl HttpBody for WatchedBody {
    type Data = Bytes;
    type Error = axum::Error;

    fn poll_frame(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<Result<Frame<Bytes>, axum::Error>>> {
        self.is_sending = true;
        let frame = ready!(Pin::new(&mut self.body).poll_frame(cx));
        if frame.is_none() || self.body.is_end_stream() {
            self.has_ended.store(true, Ordering::Relaxed);
        }
        Poll::Ready(frame)
    }

    fn is_end_stream(&self) -> bool {
        self.body.is_end_stream()
    }

    fn size_hint(&self) -> SizeHint {
        self.body.size_hint()
    }
}

#[cfg(test)]
mod tests {
    use axum::Router;
    use axum::routing::put;
    use futures::StreamExt;
    use hyper::service::Service;
    use hyper_util::service::TowerToHyperService;

    use super::*;

    #[tokio::test]
    async fn announces_the_close_after_an_unread_body_and_while_draining() {
        let draining = CancellationToken::new();
        let router = Router::new().route("/read", put(async |_: Bytes| ())).route("/ignore", put(async || ()));
        let layer = axum::middleware::from_fn_with_state(draining.clone(), announce_close);
        let service = TowerToHyperService::new(router.layer(layer));
        let closes = async |path: &str, body: &'static str| {
            let request = http::Request::put(path).body(Body::from(body)).unwrap();
            service.call(request).await.unwrap().headers().contains_key(header::CONNECTION)
        };
        assert!(closes("/ignore", "data").await);
        assert!(!closes("/ignore", "").await && !closes("/read", "data").await);
        draining.cancel();
        assert!(closes("/read", "data").await);
    }

    #[tokio::test]
    async fn discards_an_unread_body_up_to_the_limit_unless_its_client_waits() {
        let layer = axum::middleware::from_fn_with_state(CancellationToken::new(), announce_close);
        let service = TowerToHyperService::new(Router::new().route("/", put(async || ())).layer(layer));
        let chunk = Bytes::from(vec![0; DISCARD_MAX / 64]);
        for (name, chunks, expected) in [(header::ACCEPT, 3, 3), (header::ACCEPT, 99, 65), (header::EXPECT, 3, 0)] {
            let (sender, reads) = futures::channel::mpsc::unbounded();
            let body = futures::stream::repeat(chunk.clone()).take(chunks);
            let body = Body::from_stream(body.map(move |chunk| sender.unbounded_send(()).map(|()| chunk)));
            service.call(http::Request::put("/").header(&name, "100-continue").body(body).unwrap()).await.unwrap();
            assert_eq!(reads.count().await, expected, "{name} {chunks}");
        }
    }
}
