//! Routes requests to the API and to the web application.

use axum::Router;
use axum::middleware::from_fn_with_state;
use axum::response::{IntoResponse, Response};
use axum::routing::get;
use bytes::Bytes;
use http::header::{ALLOW, CONTENT_TYPE};
use http::{HeaderMap, Method, StatusCode, Uri};
use ozone_rpc::keep_alive::announce_close;
use tokio_util::sync::CancellationToken;

use crate::error::ApiError;
use crate::state::State;
use crate::{api, assets, auth, exchange, openapi};

/// The path under which the API is served.
pub(crate) const API_ROOT: &str = "/api/v1";

/// Returns the service for all requests. `draining` is cancelled when the console begins to shut down.
pub(crate) fn build(state: State, draining: CancellationToken) -> Router {
    let document = Bytes::from(openapi::document().to_string());
    let describe = move || std::future::ready(([(CONTENT_TYPE, "application/json")], document.clone()));
    let (authenticated, _) = api::routes().split_for_parts();
    let (public, _) = api::public_routes().split_for_parts();
    let api = authenticated
        .route_layer(from_fn_with_state(state.clone(), auth::authenticate))
        .merge(public)
        .route("/openapi.json", get(describe));
    Router::new()
        .nest(API_ROOT, api)
        .method_not_allowed_fallback(async || method_not_allowed())
        .fallback(outside_api)
        .layer(from_fn_with_state(state.clone(), exchange::handle))
        .layer(from_fn_with_state(draining, announce_close))
        .with_state(state)
}

fn method_not_allowed() -> ApiError {
    ApiError::new(StatusCode::METHOD_NOT_ALLOWED, "METHOD_NOT_ALLOWED", "the path does not support this method")
}

async fn outside_api(method: Method, uri: Uri, headers: HeaderMap) -> Response {
    if uri.path() == "/api" || uri.path().starts_with("/api/") {
        ApiError::not_found(format!("the API has no such path; see {API_ROOT}/openapi.json")).into_response()
    } else if method == Method::GET || method == Method::HEAD {
        assets::respond(uri.path(), &headers)
    } else {
        ([(ALLOW, "GET,HEAD")], method_not_allowed()).into_response()
    }
}
