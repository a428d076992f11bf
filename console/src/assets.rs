//! The web application, which is embedded in the program.

use std::sync::LazyLock;

use axum::response::{IntoResponse, Response};
use http::header::{CACHE_CONTROL, CONTENT_TYPE, ETAG, IF_NONE_MATCH};
use http::{HeaderMap, StatusCode};
use ring::digest::{SHA256, digest};

struct Asset {
    path: &'static str,
    content_type: &'static str,
    bytes: &'static [u8],
    etag: String,
}

macro_rules! asset {
    ($name:literal, $content_type:literal) => {{
        let bytes: &[u8] = include_bytes!(concat!("../web/dist/", $name));
        let etag = format!("\"{}\"", hex::encode(&digest(&SHA256, bytes).as_ref()[..16]));
        Asset { path: concat!("/", $name), content_type: $content_type, bytes, etag }
    }};
}

/// The first file is the application's only page.
static ASSETS: LazyLock<[Asset; 6]> = LazyLock::new(|| {
    [
        asset!("index.html", "text/html; charset=utf-8"),
        asset!("app.js", "text/javascript; charset=utf-8"),
        asset!("vendor.js", "text/javascript; charset=utf-8"),
        asset!("app.css", "text/css; charset=utf-8"),
        asset!("icon.svg", "image/svg+xml"),
        asset!("licenses.txt", "text/plain; charset=utf-8"),
    ]
});

/// Returns the file at `path`. Every other path gets the page, which routes in the browser.
pub(crate) fn respond(path: &str, request: &HeaderMap) -> Response {
    let asset = ASSETS.iter().find(|asset| asset.path == path).unwrap_or(&ASSETS[0]);
    // Browsers validate their copy at each use, so that an upgrade takes effect at once.
    let headers = [(ETAG, asset.etag.as_str()), (CACHE_CONTROL, "no-cache")];
    let cached = request.get(IF_NONE_MATCH).and_then(|tags| tags.to_str().ok());
    match cached.is_some_and(|tags| tags.contains(&asset.etag)) {
        true => (StatusCode::NOT_MODIFIED, headers).into_response(),
        false => (headers, [(CONTENT_TYPE, asset.content_type)], asset.bytes).into_response(),
    }
}
