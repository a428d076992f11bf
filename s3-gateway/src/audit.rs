//! The gateway's own audit records. Successful changes are in the OM's audit log, under the same request ID.

use std::fmt::Display;
use std::net::IpAddr;

use ozone_common::telemetry::{AuditBatch, Audited, Outcome, Paths, Protocol, Source};
use ozone_common::{Error, ErrorCode};

use crate::error::{S3Code, S3Error};
use crate::route::percent_decode;

/// Decodes the path of a URL, or a part of it, for an audit record. A malformed one is returned as it is.
pub fn decode_url_path(path: &str) -> String {
    percent_decode(path.as_bytes(), false)
        .map_or_else(|_| path.to_owned(), |it| String::from_utf8_lossy(&it).into_owned())
}

/// The user of a request, the access key that she presented, and the key that started its session. Each can be empty.
pub(crate) type Signer<'a> = (&'a str, &'a str, &'a str);

/// Starts the records of a request.
pub(crate) fn records<'a>(signer: Signer<'a>, op: &'static str, request_id: &'a str, client: IpAddr) -> AuditBatch<'a> {
    records_with_paths(signer, op, request_id, client, Paths::default())
}

/// Like [`records`], for a request that has further paths.
pub(crate) fn records_with_paths<'a>(
    (who, access_key, origin_key): Signer<'a>,
    op: &'static str,
    request_id: &'a str,
    client: IpAddr,
    paths: Paths<'a>,
) -> AuditBatch<'a> {
    let source = Source { real_user: "", access_key, origin_key, client: Some(client), protocol: Protocol::S3 };
    AuditBatch::new(Audited { role: "s3g", who, op, request_id, source, paths })
}

/// Adds the record of a request, or of an entry of a batch, that has failed.
pub(crate) fn add_failure(records: &mut AuditBatch<'_>, resource: &dyn Display, version: &str, error: &S3Error) {
    let code = denial_code(error).or(error.cause.as_ref().map(|cause| cause.code)).unwrap_or(match error.code {
        S3Code::NotImplemented => ErrorCode::NotSupported,
        code if code.status().is_server_error() => ErrorCode::Internal,
        _ => ErrorCode::InvalidArgument,
    });
    records.add(resource, version, Outcome::Failure(&Error::new(code, error.to_string())));
}

/// Returns the audit log's error code for an authentication or authorization failure, or `None` for other errors.
pub(crate) fn denial_code(error: &S3Error) -> Option<ErrorCode> {
    match error.code {
        S3Code::AccessDenied if error.cause.is_some() => Some(ErrorCode::PermissionDenied),
        S3Code::AccessDenied
        | S3Code::InvalidAccessKeyId
        | S3Code::InvalidToken
        | S3Code::ExpiredToken
        | S3Code::RequestTimeTooSkewed
        | S3Code::SignatureDoesNotMatch => Some(ErrorCode::Unauthenticated),
        _ => None,
    }
}
