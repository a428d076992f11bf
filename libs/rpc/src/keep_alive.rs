//! Tells a client when its connection will be closed. A client cannot safely retry a request that it has sent on a
//! connection which was already closing.

use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::task::{Context, Poll, ready};

use axum::body::Body;
use axum::extract::{Request, State};
use axum::middleware::Next;
use axum::response::Response;
use bytes::Bytes;
use http::{HeaderValue, header};
use hyper::body::{Body as HttpBody, Frame, SizeHint};
use tokio_util::sync::CancellationToken;

/// Middleware that adds `Connection: close` to a response if the server is `draining`, or if the request's body was not
/// read to its end, as before a redirect or a refusal.
pub async fn announce_close(State(draining): State<CancellationToken>, request: Request, next: Next) -> Response {
    let (mut response, is_read);
    if request.body().is_end_stream() {
        (response, is_read) = (next.run(request).await, true);
    } else {
        let has_ended = Arc::new(AtomicBool::new(false));
        response = next.run(request.map(|body| Body::new(WatchedBody { body, has_ended: has_ended.clone() }))).await;
        is_read = has_ended.load(Ordering::Relaxed);
    }
    if !is_read || draining.is_cancelled() {
        response.headers_mut().insert(header::CONNECTION, HeaderValue::from_static("close"));
    }
    response
}

struct WatchedBody {
    body: Body,
    has_ended: Arc<AtomicBool>,
}

impl HttpBody for WatchedBody {
    type Data = Bytes;
    type Error = axum::Error;

    fn poll_frame(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<Result<Frame<Bytes>, axum::Error>>> {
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
}
