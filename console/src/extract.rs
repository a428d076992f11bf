//! Extractors like axum's, whose rejections are the API's JSON errors.

use axum::extract::{FromRequest, FromRequestParts, Request};
use axum::response::{IntoResponse, Response};
use http::header::CONTENT_TYPE;
use http::request::Parts;
use serde::Serialize;
use serde::de::DeserializeOwned;

use crate::error::ApiError;
use crate::memory::read_body;
use crate::state::State;

/// A JSON request or response body.
pub(crate) struct Json<T>(pub T);

/// The parameters in the path.
pub(crate) struct Path<T>(pub T);

/// The parameters in the query. A handler may take several, such as its own and [`crate::page::Paging`].
pub(crate) struct Query<T>(pub T);

impl<T: DeserializeOwned> FromRequest<State> for Json<T> {
    type Rejection = ApiError;

    async fn from_request(request: Request, state: &State) -> Result<Self, ApiError> {
        // A form of another site cannot send this type.
        let content_type = request.headers().get(CONTENT_TYPE).and_then(|value| value.to_str().ok()?.split(';').next());
        if !content_type.is_some_and(|name| name.trim().eq_ignore_ascii_case("application/json")) {
            return Err(ApiError::bad_request("the request must have a body with `Content-Type: application/json`"));
        }
        let parsed = axum::Json::<T>::from_bytes(&read_body(state, request).await?);
        parsed.map(|json| Self(json.0)).map_err(|rejection| ApiError::bad_request(rejection.body_text()))
    }
}

impl<T: Serialize> IntoResponse for Json<T> {
    fn into_response(self) -> Response {
        axum::Json(self.0).into_response()
    }
}

impl<T: DeserializeOwned + Send, S: Send + Sync> FromRequestParts<S> for Path<T> {
    type Rejection = ApiError;

    async fn from_request_parts(parts: &mut Parts, state: &S) -> Result<Self, ApiError> {
        let extracted = axum::extract::Path::<T>::from_request_parts(parts, state).await;
        extracted.map(|path| Self(path.0)).map_err(|rejection| ApiError::bad_request(rejection.body_text()))
    }
}

impl<T: DeserializeOwned, S: Send + Sync> FromRequestParts<S> for Query<T> {
    type Rejection = ApiError;

    async fn from_request_parts(parts: &mut Parts, _: &S) -> Result<Self, ApiError> {
        // The parser would replace invalid bytes, and the request would then act on a key that it did not name.
        if percent_encoding::percent_decode_str(parts.uri.query().unwrap_or_default()).decode_utf8().is_err() {
            return Err(ApiError::bad_request("the query is not valid UTF-8"));
        }
        let extracted = axum::extract::Query::<T>::try_from_uri(&parts.uri);
        extracted.map(|query| Self(query.0)).map_err(|rejection| ApiError::bad_request(rejection.body_text()))
    }
}
