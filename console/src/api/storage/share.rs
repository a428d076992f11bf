//! Share links: presigned URLs of the S3 gateway, which are signed with the caller's credential.

use http::StatusCode;
use ozone_s3::signature::{EXPIRES_MAX, PresignedGet, object_path};
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;
use utoipa_axum::router::OpenApiRouter;
use utoipa_axum::routes;

use super::content::{attachment, reject_customer_key};
use super::{BucketPath, ObjectQuery};
use crate::auth::Caller;
use crate::config::parse_origin;
use crate::error::ApiError;
use crate::extract::{Json, Path};
use crate::origin::is_loopback;
use crate::state::State;
use crate::time::Time;

pub(super) fn routes() -> OpenApiRouter<State> {
    OpenApiRouter::new().routes(routes!(share_object))
}

/// The object to share.
#[derive(Deserialize, ToSchema)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
struct NewShareLink {
    #[schema(example = "2026/beach.jpg", min_length = 1)]
    key: String,
    /// The version to share. Without it, the link returns the version that is the latest when the link is used.
    version_id: Option<String>,
    /// The link's validity in seconds. It ends earlier if the caller's credential does.
    #[schema(example = 3600, minimum = 1, maximum = 604800)]
    expires_in_seconds: u64,
}

/// A URL with which anyone can download an object.
#[derive(Serialize, ToSchema)]
#[serde(rename_all = "camelCase")]
struct ShareLink {
    url: String,
    expires: Time,
    /// Whether the link expires earlier than requested, because the caller's credential does.
    is_shortened: bool,
    /// Whether the link has a loopback address, so that it does not work on other hosts.
    is_local: bool,
}

/// Returns the `Host` header that a browser sends to `endpoint`.
fn host_of(endpoint: &str) -> String {
    let endpoint = endpoint.to_ascii_lowercase();
    let (scheme, host) = endpoint.split_once("://").unwrap_or(("http", &endpoint));
    host.strip_suffix(if scheme == "https" { ":443" } else { ":80" }).unwrap_or(host).to_owned()
}

/// Create a share link
///
/// The link has the caller's permissions at the time of its use, and works until it expires or the caller's access key
/// is revoked. The bucket must be in the caller's S3 volume; otherwise the request fails with `NOT_REACHABLE_OVER_S3`.
#[utoipa::path(
    post, path = "/volumes/{volume}/buckets/{bucket}/object/share", tag = "Objects", params(BucketPath),
    request_body = NewShareLink, responses((status = 200, description = "The link.", body = ShareLink)),
)]
async fn share_object(
    state: State,
    caller: Caller,
    Path(path): Path<BucketPath>,
    Json(new): Json<NewShareLink>,
) -> Result<Json<ShareLink>, ApiError> {
    let NewShareLink { key, version_id, expires_in_seconds } = new;
    if !(1..=EXPIRES_MAX).contains(&expires_in_seconds) {
        return Err(ApiError::bad_request(format!("`expiresInSeconds` must be from 1 to {EXPIRES_MAX}")));
    }
    let object = ObjectQuery { key, version_id: version_id.filter(|id| !id.is_empty()) };
    reject_customer_key(&object.look_up(&state, &caller, &path, false).await?.0)?;
    if path.volume != caller.s3_volume {
        let message = format!(
            "bucket `/{}/{}` is not reachable over S3, which serves only volume `/{}` to this credential; link the \
             bucket into that volume with `ozone sh bucket link`, and share the object from there",
            path.volume, path.bucket, caller.s3_volume
        );
        return Err(ApiError::new(StatusCode::CONFLICT, "NOT_REACHABLE_OVER_S3", message));
    }
    let Some(object_path) = object_path(&path.bucket, &object.key) else {
        return Err(ApiError::bad_request("a URL cannot address the keys `.` and `..`"));
    };
    let now_seconds = state.env.clock.now_ms() / 1000;
    let remaining = caller.expires_ms.map_or(u64::MAX, |ms| (ms / 1000).saturating_sub(now_seconds).max(1));
    let expires_seconds = expires_in_seconds.min(remaining);
    // The gateway may have the console's host name, so a browser must not render the object there either.
    let disposition = attachment(&object.key);
    let mut parameters = vec![("response-content-disposition", disposition.as_str())];
    parameters.extend(object.version_id.as_deref().map(|id| ("versionId", id)));
    parameters.extend(caller.credential.session_token.as_deref().map(|token| ("X-Amz-Security-Token", token)));
    let host = host_of(&caller.s3_endpoint);
    let request = PresignedGet {
        host: &host,
        path: &object_path,
        parameters: &parameters,
        region: &state.config.s3_region,
        access_key: &caller.credential.access_key,
        secret: &caller.credential.secret_key,
        now_ms: now_seconds * 1000,
        expires_seconds,
    };
    Ok(Json(ShareLink {
        url: format!("{}{}", caller.s3_endpoint, request.sign()),
        expires: Time((now_seconds + expires_seconds) * 1000),
        is_shortened: expires_seconds < expires_in_seconds,
        is_local: parse_origin(&caller.s3_endpoint).is_some_and(|url| url.host().is_some_and(is_loopback)),
    }))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_signed_host_is_the_one_that_browsers_send() {
        for (endpoint, host) in [
            ("https://S3.example.com:443", "s3.example.com"),
            ("http://s3.example.com:80", "s3.example.com"),
            ("https://s3.example.com:80", "s3.example.com:80"),
            ("http://[::1]:9880", "[::1]:9880"),
        ] {
            assert_eq!(host_of(endpoint), host);
        }
    }
}
