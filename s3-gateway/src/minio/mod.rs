//! Responds to the requests that are specific to MinIO: `health` serves its probes, and this module tells the clients
//! of its other extensions what to use instead.

pub(crate) mod health;
#[cfg(test)]
mod minio_test;

use http::Method;
use http::header::AUTHORIZATION;

use crate::auth::RequestHead;
use crate::error::{S3Code, S3Error, S3Result};
use crate::route::Target;

/// Returns whether a path-style request is for MinIO's admin API or its KMS API.
fn is_admin_path(path: &str) -> bool {
    let version = path.strip_prefix("/minio/admin/v").or_else(|| path.strip_prefix("/minio/kms/v"));
    version.is_some_and(|rest| matches!(rest.as_bytes(), [b'0'..=b'9', b'/', ..]))
}

fn admin_error() -> S3Error {
    let text = "this server is O3, which does not have MinIO's admin API; see \"Equivalents of mc admin\" in \
                docs/operations/migration.md for the `ozone` command to use";
    S3Error::new(S3Code::NotImplemented, text)
}

/// Refuses the requests of `mc admin` and `mc watch`. This must precede the authentication, whose error would mislead:
/// the first signs for an empty region, and the second does not sort its parameters as S3 requires.
pub(crate) fn refuse_extensions(head: &RequestHead<'_>, target: Option<&Target>) -> S3Result<()> {
    let has_empty_region = || {
        let authorization = head.headers.get(AUTHORIZATION).and_then(|value| value.to_str().ok());
        authorization.is_some_and(|text| text.contains("//s3/aws4_request"))
    };
    if head.host_bucket.is_none() && is_admin_path(head.path) && has_empty_region() {
        return Err(admin_error());
    }
    if matches!(target, Some(Target::Service | Target::Bucket(_)))
        && head.method == Method::GET
        && head.query.has("events")
    {
        let text = "this server is O3, which does not stream events to clients; send bucket notifications to a webhook \
                    or to Kafka instead (docs/reference/notifications.md)";
        return Err(S3Error::new(S3Code::NotImplemented, text));
    }
    Ok(())
}

/// Explains the error of another client's request for the admin API, unless there is a bucket named `minio`.
pub(crate) fn explain(error: S3Error, path: &str, is_virtual_hosted: bool) -> S3Error {
    if error.code == S3Code::NoSuchBucket && !is_virtual_hosted && is_admin_path(path) { admin_error() } else { error }
}
