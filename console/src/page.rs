//! Lists that are returned one page at a time.

use base64::Engine;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use serde::{Deserialize, Deserializer, Serialize};
use utoipa::{IntoParams, ToSchema};

use crate::error::ApiError;

/// LIMIT: the maximum number of items in a page.
const LIMIT_MAX: u32 = 1000;
const LIMIT_DEFAULT: u32 = 100;

/// One page of a list.
#[derive(Serialize, ToSchema)]
pub(crate) struct Page<T> {
    /// The items of this page.
    pub items: Vec<T>,
    /// The value of `after` for the next page, or null if this page is the last.
    #[schema(required = true)]
    pub next: Option<String>,
}

/// The query parameters that select a page.
#[derive(Deserialize, IntoParams)]
#[into_params(parameter_in = Query)]
pub(crate) struct Paging {
    /// The maximum number of items to return.
    #[serde(default = "default_limit", deserialize_with = "limit_in_range")]
    #[param(required = false, minimum = 1, maximum = 1000, default = 100)]
    pub limit: u32,
    /// The value of `next` in the previous page.
    pub after: Option<String>,
}

impl Paging {
    /// Returns `after` for a list whose positions are numbers.
    pub fn after_number(&self) -> Result<Option<u64>, ApiError> {
        self.after.as_deref().map(str::parse).transpose().map_err(|_| invalid_after())
    }
}

fn invalid_after() -> ApiError {
    ApiError::bad_request("`after` must be the `next` of an earlier page")
}

const fn default_limit() -> u32 {
    LIMIT_DEFAULT
}

fn limit_in_range<'de, D: Deserializer<'de>>(deserializer: D) -> Result<u32, D::Error> {
    match u32::deserialize(deserializer)? {
        limit @ 1..=LIMIT_MAX => Ok(limit),
        _ => Err(serde::de::Error::custom(format!("must be between 1 and {LIMIT_MAX}"))),
    }
}

/// Encodes a position that is not text, for [`Page::next`].
pub(crate) fn encode_cursor(position: &[u8]) -> String {
    URL_SAFE_NO_PAD.encode(position)
}

/// Decodes what [`encode_cursor`] returned.
pub(crate) fn decode_cursor(cursor: &str) -> Result<Vec<u8>, ApiError> {
    URL_SAFE_NO_PAD.decode(cursor).map_err(|_| invalid_after())
}
